//! The commands of the demo, from its prompt and from the console.

use kvorum_http::console::demo::Action;

pub const HELP: &str = "\
status       show the state of the members
kill N       kill member N (SIGKILL)
restart N    restart member N
pause N      freeze member N (SIGSTOP)
resume N     let a paused member continue
cut-off N    partition member N from its peers; clients still reach it
reconnect N  connect member N to its peers again
lose-disks   erase the data of a majority, to try `kvorum recover`
sample       load sample data, and keep reading and writing a little
quit         stop all members and exit";

#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    Status,
    /// Changes the member with this number, counted from 1.
    Member(Change, u16),
    LoseDisks,
    Sample,
    Quit,
    Help,
    Nothing,
}

/// What the demo can do to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Kill,
    Restart,
    Pause,
    Resume,
    CutOff,
    Reconnect,
}

impl Command {
    /// Parses a line typed at the prompt of a demo with this many members.
    pub fn parse(line: &str, members: u16) -> Result<Command, String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let change = match words.first().copied() {
            Some("kill") => Some(Change::Kill),
            Some("restart") => Some(Change::Restart),
            Some("pause") => Some(Change::Pause),
            Some("resume") => Some(Change::Resume),
            Some("cut-off") => Some(Change::CutOff),
            Some("reconnect") => Some(Change::Reconnect),
            _ => None,
        };
        match (change, words.as_slice()) {
            (_, []) => Ok(Command::Nothing),
            (_, ["status" | "s"]) => Ok(Command::Status),
            (_, ["lose-disks"]) => Ok(Command::LoseDisks),
            (_, ["sample"]) => Ok(Command::Sample),
            (_, ["quit" | "exit" | "q"]) => Ok(Command::Quit),
            (_, ["help" | "?"]) => Ok(Command::Help),
            (Some(change), [_, member]) => Ok(Command::Member(change, number(member, members)?)),
            (Some(_), [word]) => Err(format!("{word}: write the number of a member, 1 to {members}")),
            _ => Err(format!(
                "unknown command `{}`; write status, kill N, restart N, quit or help",
                words.join(" ")
            )),
        }
    }

    /// The command for a button of the console.
    pub fn of_action(action: &Action, members: u16) -> Result<Command, String> {
        let (change, member) = match action {
            Action::Kill { member } => (Change::Kill, member),
            Action::Restart { member } => (Change::Restart, member),
            Action::Pause { member } => (Change::Pause, member),
            Action::Resume { member } => (Change::Resume, member),
            Action::CutOff { member } => (Change::CutOff, member),
            Action::Reconnect { member } => (Change::Reconnect, member),
            Action::LoseDisks => return Ok(Command::LoseDisks),
            Action::Sample => return Ok(Command::Sample),
        };
        Ok(Command::Member(change, number(member, members)?))
    }
}

/// The number in `N` or `node-N`.
fn number(word: &str, members: u16) -> Result<u16, String> {
    match word.strip_prefix("node-").unwrap_or(word).parse::<u16>() {
        Ok(n) if (1..=members).contains(&n) => Ok(n),
        _ => Err(format!(
            "there is no member {word}; write a number from 1 to {members}"
        )),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn commands_parse() {
        for (line, expected) in [
            (" kill 2 ", Command::Member(Change::Kill, 2)),
            ("restart node-3", Command::Member(Change::Restart, 3)),
            ("cut-off 1", Command::Member(Change::CutOff, 1)),
            ("sample", Command::Sample),
            ("", Command::Nothing),
            ("quit", Command::Quit),
        ] {
            assert_eq!(Command::parse(line, 3), Ok(expected));
        }
        for (bad, expected) in [
            ("kill 4", "1 to 3"),
            ("kill 0", "1 to 3"),
            ("kill", "the number of a member"),
            ("pause 1 2", "unknown"),
            ("x", "unknown"),
        ] {
            let error = Command::parse(bad, 3).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn every_command_in_the_help_parses() {
        for line in HELP.lines() {
            let typed = line.split("  ").next().unwrap().replace('N', "1");
            assert!(Command::parse(&typed, 3).is_ok(), "{line}");
        }
    }
}
