//! The demo's output: plain lines, and on a terminal a status line above the prompt that is updated in place.

use std::io;
use std::time::Duration;

use kvorum_cli::output::{self, Stream};
use kvorum_client::proto::v1::StatusResponse;
use kvorum_http::console::demo::State;
use tokio::time::Instant;

use super::is_screen;
use kvorum_commands::commands::status::{notes, role};

/// Minimum interval between status lines that differ only in numbers, if the output is not a terminal.
const PLAIN_INTERVAL: Duration = Duration::from_secs(10);
const PROMPT: &str = "kvorum> ";

const BOLD_GREEN: &str = "\x1b[1;32m";
const RED: &str = "\x1b[31m";
const DIM: &str = "\x1b[2m";
const RESET: &str = "\x1b[0m";

/// A status line, as pieces with a colour each.
#[derive(Clone, Debug, Default)]
pub struct Line {
    pieces: Vec<(&'static str, String)>,
    /// The state of each member and the term, without indexes. A change is reported at once.
    shape: String,
}

impl Line {
    /// Adds a member. `majority` is true if a majority of the members runs and is connected.
    pub fn member(&mut self, name: &str, state: State, majority: bool, status: Option<&StatusResponse>) {
        let (colour, word, applied) = match status {
            // A member detects the loss of the majority a little later than the demo.
            Some(status) if state == State::CutOff || !majority || !status.majority_contact => {
                (RED, "partitioned", Some(status.applied_index))
            }
            Some(status) => {
                let role = role(status);
                let colour = if role == "leader" { BOLD_GREEN } else { "" };
                let word = if notes(status).is_empty() || role == "leader" {
                    role
                } else {
                    "no leader"
                };
                (colour, word, Some(status.applied_index))
            }
            None if state == State::Killed => (RED, "down", None),
            None if state == State::Paused => (RED, "paused", None),
            None if state == State::Empty => (RED, "empty", None),
            None => (RED, "no answer", None),
        };
        self.shape.push_str(&format!("{name}={word} "));
        let applied = applied.map_or(String::new(), |index| format!(" {index}"));
        self.pieces.push((colour, format!("{name} {word}{applied}")));
    }

    /// Adds the term, the revision and the write rate of the cluster.
    pub fn cluster(&mut self, term: u64, revision: i64, rate: f64) {
        self.shape.push_str(&term.to_string());
        self.pieces.push((DIM, format!("term {term}")));
        self.pieces.push((DIM, format!("revision {revision}")));
        if rate >= 1.0 {
            self.pieces.push((DIM, format!("{rate:.0}/s")));
        }
    }

    /// Formats the line with at most `width` columns.
    fn render(&self, width: usize, colours: bool) -> String {
        let mut text = String::new();
        let mut used = 0;
        for (colour, piece) in &self.pieces {
            let separator = if used == 0 { "" } else { "  " };
            let columns = separator.len() + piece.chars().count();
            if used + columns > width {
                break;
            }
            used += columns;
            text.push_str(separator);
            match colours && !colour.is_empty() {
                true => text.push_str(&format!("{colour}{piece}{RESET}")),
                false => text.push_str(piece),
            }
        }
        text
    }
}

/// The output of the demo.
pub struct Screen {
    in_place: bool,
    colours: bool,
    prompt: bool,
    /// The status line that is currently shown.
    shown: Option<Line>,
    plain_at: Option<Instant>,
}

impl Screen {
    /// Uses standard output.
    pub fn new() -> Self {
        let in_place = is_screen();
        let colours = in_place && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Screen {
            in_place,
            colours,
            prompt: false,
            shown: None,
            plain_at: None,
        }
    }

    /// Enables or disables the prompt below the status line.
    pub fn set_prompt(&mut self, prompt: bool) {
        self.prompt = prompt;
    }

    /// Handles a line that the user entered. Deletes the status line above it, which would stay on the screen and become
    /// outdated.
    pub fn entered(&mut self, typed: &str) {
        if self.in_place && self.shown.take().is_some() && self.prompt {
            self.print(&above_gone(typed, columns()));
        }
    }

    /// Prints the response to a command.
    pub fn say(&mut self, text: &str) {
        let erase = self.erase();
        self.print(&format!("{erase}{text}\n"));
    }

    /// Prints an event, such as a new leader, and keeps the status line below it.
    pub fn event(&mut self, text: &str) {
        let line = self.shown.clone();
        let erase = self.erase();
        let text = match self.colours {
            true => format!("{DIM}*{RESET} {text}"),
            false => format!("* {text}"),
        };
        self.print(&format!("{erase}{text}\n"));
        if let (true, Some(line)) = (self.in_place, line) {
            self.status(line);
        }
    }

    /// Updates the status line.
    pub fn status(&mut self, line: Line) {
        if !self.in_place {
            let due = self.plain_at.is_none_or(|at| at.elapsed() >= PLAIN_INTERVAL);
            let shape_changed = self.shown.as_ref().is_none_or(|shown| shown.shape != line.shape);
            let text = line.render(usize::MAX, false);
            let changed = self
                .shown
                .as_ref()
                .is_none_or(|shown| shown.render(usize::MAX, false) != text);
            if shape_changed || (due && changed) {
                self.print(&format!("{text}\n"));
                self.plain_at = Some(Instant::now());
                self.shown = Some(line);
            }
            return;
        }
        let text = line.render(columns() - 1, self.colours);
        if self
            .shown
            .as_ref()
            .is_some_and(|shown| shown.pieces == line.pieces)
        {
            return;
        }
        let output = match (self.shown.is_some(), self.prompt) {
            // Save the cursor in the prompt line, and restore it there.
            (true, true) => format!("\x1b7\x1b[1A\r\x1b[2K{text}\x1b8"),
            (true, false) => format!("\r\x1b[2K{text}"),
            (false, true) => format!("\r\x1b[2K{text}\n{PROMPT}"),
            (false, false) => format!("\r\x1b[2K{text}"),
        };
        self.print(&output);
        self.shown = Some(line);
    }

    /// Moves to a new line below the status line.
    pub fn end(&mut self) {
        if self.in_place && self.shown.take().is_some() {
            self.print("\n");
        }
    }

    /// The control sequence that erases the status line and the prompt.
    fn erase(&mut self) -> &'static str {
        if !self.in_place || self.shown.take().is_none() {
            return "";
        }
        if self.prompt {
            "\r\x1b[2K\x1b[1A\x1b[2K"
        } else {
            "\r\x1b[2K"
        }
    }

    fn print(&self, text: &str) {
        output::print(Stream::Stdout, format_args!("{text}"));
    }
}

/// The control sequence that deletes the line above the prompt. The typed text may take several rows.
fn above_gone(typed: &str, columns: usize) -> String {
    let rows = (PROMPT.len() + typed.chars().count()) / columns + 1;
    format!("\x1b[{}A\r\x1b[M\x1b[{rows}B\r", rows + 1)
}

/// The width of the terminal, in columns.
fn columns() -> usize {
    match rustix::termios::tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 1 => size.ws_col.into(),
        _ => 80,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_client::proto::v1::{Role, Suffrage};

    #[test]
    fn the_old_status_goes_when_a_line_is_entered() {
        assert_eq!(above_gone("kill 1", 80), "\x1b[2A\r\x1b[M\x1b[1B\r");
        assert_eq!(above_gone(&"x".repeat(80), 80), "\x1b[3A\r\x1b[M\x1b[2B\r");
    }

    #[test]
    fn the_status_line() {
        let mut status = StatusResponse {
            majority_contact: true,
            leader_id: 1,
            applied_index: 7,
            ..Default::default()
        };
        status.set_role(Role::Leader);
        status.set_suffrage(Suffrage::Voter);
        let mut line = Line::default();
        line.member("node-1", State::Running, true, Some(&status));
        line.member("node-2", State::Killed, true, None);
        status.majority_contact = false;
        line.member("node-3", State::Running, true, Some(&status));
        line.cluster(2, 40, 12.4);
        let full = "node-1 leader 7  node-2 down  node-3 partitioned 7  term 2  revision 40  12/s";
        assert_eq!(line.render(200, false), full);
        assert_eq!(line.render(30, false), "node-1 leader 7  node-2 down");
        assert!(
            line.render(200, true)
                .starts_with("\x1b[1;32mnode-1 leader 7\x1b[0m")
        );
        assert_eq!(line.shape, "node-1=leader node-2=down node-3=partitioned 2");

        // A leader does not notice at once that its followers were killed.
        status.majority_contact = true;
        let mut line = Line::default();
        line.member("node-1", State::Running, false, Some(&status));
        assert_eq!(line.render(200, false), "node-1 partitioned 7");

        let mut line = Line::default();
        line.member("node-1", State::CutOff, true, Some(&status));
        line.member("node-2", State::Paused, true, None);
        assert_eq!(line.render(200, false), "node-1 partitioned 7  node-2 paused");
    }
}
