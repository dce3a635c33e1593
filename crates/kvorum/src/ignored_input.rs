//! The warning for piped input that a command has not read.

use kvorum_cli::stdin;

use crate::command::Command;

/// The warning of a command into which people are likely to pipe something.
pub struct Warning {
    advice: &'static str,
}

impl Warning {
    pub fn of(command: &Command) -> Option<Warning> {
        let advice = match command {
            Command::Put(_) => "the argument was stored as the value; to store the input, give only the key",
            Command::Import(_) => "to import it, give - as the file",
            Command::Get(_) | Command::Del(_) => "to take keys from it, use xargs -n1",
            Command::User(_) => "a password is read from it only for a NAME without :PASSWORD",
            _ => return None,
        };

        // A file that is opened again by such a name looks unread.
        if std::env::args_os().any(|arg| stdin::is_named_by(&arg)) {
            return None;
        }
        Some(Warning { advice })
    }

    /// Call it after the command, when the writer of a pipe has had time to begin.
    pub fn print_if_due(&self) {
        // In `while read …; do kvorum put …; done`, the input is meant for the loop.
        if stdin::has_unread_bytes() && stdin::is_redirected_here() {
            eprintln!("warning: standard input was ignored; {}", self.advice);
        }
    }
}
