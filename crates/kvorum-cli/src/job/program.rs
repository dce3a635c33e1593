//! The description of a job's first process.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

/// A command of the user, in a form that can be sent to the keeper.
#[derive(Serialize, Deserialize)]
pub struct Program {
    /// The program's name and its arguments; never empty.
    pub words: Vec<OsString>,
    /// Changes of the inherited environment, in order. `None` removes a variable.
    pub variables: Vec<(String, Option<OsString>)>,
    /// Whether the program gets kvorum's standard input.
    pub has_input: bool,
}

impl Program {
    /// The command that runs the program.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]);
        for (name, value) in &self.variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if !self.has_input {
            command.stdin(Stdio::null());
        }
        command
    }

    /// At a terminal, a job stays in kvorum's process group, so that input, Ctrl-C and Ctrl-Z work as they do without
    /// kvorum. Elsewhere it gets its own group, so that a signal to kvorum's group does not reach it twice.
    pub(super) fn job_command(&self) -> Command {
        let mut command = self.command();
        if File::open("/dev/tty").is_err() {
            command.process_group(0);
        }
        command
    }
}
