//! Gives suggested commands the caller's connection options, so that a pasted command acts on the cluster that it was meant for.
//!
//! Advice is written without these options: as a command line, or as a sentence with commands in backquotes. Advice for another cluster
//! names `--endpoints` itself, with a placeholder.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use kvorum_model::shell;

use crate::member_settings;

const PROGRAM: &str = "kvorum";
/// A waiting member gives this placeholder as the endpoint of a command that it cannot serve itself.
const OTHER_MEMBER: &str = "OTHER_MEMBER";

static DEFINITION: OnceLock<fn() -> clap::Command> = OnceLock::new();
static CONNECTION: OnceLock<Vec<String>> = OnceLock::new();
static ENDPOINT_COUNT: OnceLock<usize> = OnceLock::new();
static NEEDS_LOGIN: AtomicBool = AtomicBool::new(false);

/// Records the program's definition, which says what commands connect to a cluster. It is built only if there is advice.
pub fn set_definition(definition: fn() -> clap::Command) {
    DEFINITION.get_or_init(|| definition);
}

/// Records the options with which this process connects. Only the first call counts.
pub(crate) fn set_connection(endpoint_count: usize, words: impl FnOnce() -> Vec<String>) {
    ENDPOINT_COUNT.get_or_init(|| endpoint_count);
    CONNECTION.get_or_init(words);
}

/// Records that the caller has no role, and no `--user`. Commands that may need a role then log in as root.
pub fn set_needs_login() {
    NEEDS_LOGIN.store(true, Ordering::Relaxed);
}

fn completed(line: &str, connection: &[String]) -> String {
    let login = if NEEDS_LOGIN.load(Ordering::Relaxed) {
        " --user root"
    } else {
        ""
    };
    format!("{line} {}{login}", connection.join(" "))
}

/// A command line for the caller's cluster.
pub fn command(line: &str) -> String {
    let (Some(definition), Some(words)) = (DEFINITION.get(), CONNECTION.get()) else {
        return line.to_owned();
    };
    if let Some((bare, OTHER_MEMBER)) = line.split_once(" --endpoints ") {
        // With several endpoints, the command finds a serving member by itself.
        return match ENDPOINT_COUNT.get() {
            Some(2..) => command(bare),
            _ => command_at(bare, &[OTHER_MEMBER.to_owned()]),
        };
    }
    let program = definition();
    if let Some(settings) = member_settings::in_use()
        && let Some((command, _)) = unbound_command(line, &program)
        // The `--config` of `serve` belongs to the member that is to be started.
        && has_option(command, "config") && !has_option(command, "listen-peer")
    {
        return settings.suggest(line, command, words);
    }
    match !words.is_empty() && lacks_connection(line, &program) {
        true => completed(line, words),
        false => line.to_owned(),
    }
}

/// Like [`command`], for the one site at `endpoints` among those that the caller has listed.
pub fn command_at(line: &str, endpoints: &[String]) -> String {
    match (DEFINITION.get(), CONNECTION.get()) {
        (Some(definition), Some(words)) if lacks_connection(line, &definition()) => {
            let mut words = words.clone();
            if let Some(at) = words.iter().position(|word| word == "--endpoints") {
                words.drain(at..at + 2);
            }
            words.extend(["--endpoints".to_owned(), shell::word(&endpoint_list(endpoints))]);
            completed(line, &words)
        }
        _ => line.to_owned(),
    }
}

/// The value of `--endpoints` in advice. It lacks the `USER:PASSWORD@` of a URL, which the client does not use.
pub(crate) fn endpoint_list(endpoints: &[String]) -> String {
    let without_password = |endpoint: &String| match endpoint.rsplit_once('@') {
        Some((start, host)) if !start.starts_with("unix:") => {
            let scheme_end = start.find("://").map_or(0, |at| at + "://".len());
            format!("{}{host}", &start[..scheme_end])
        }
        _ => endpoint.clone(),
    };
    let endpoints: Vec<String> = endpoints.iter().map(without_password).collect();
    endpoints.join(",")
}

/// A text whose commands in backquotes are for the caller's cluster.
pub fn text(text: &str) -> String {
    with_commands(text, command)
}

/// Like [`text`], for the one site at `endpoints`.
pub fn text_at(text: &str, endpoints: &[String]) -> String {
    with_commands(text, |line| command_at(line, endpoints))
}

fn with_commands(text: &str, command: impl Fn(&str) -> String) -> String {
    let opening = format!("`{PROGRAM} ");
    let (mut rendered, mut rest) = (String::new(), text);
    while let Some(at) = rest.find(&opening)
        && let Some((line, after)) = rest[at + 1..].split_once('`')
    {
        rendered += &format!("{}`{}`", &rest[..at], command(line));
        rest = after;
    }
    rendered + rest
}

/// Whether a line runs a command that connects to a cluster, and does not say to which.
fn lacks_connection(line: &str, program: &clap::Command) -> bool {
    unbound_command(line, program).is_some_and(|(command, next)| {
        let takes_location = command
            .get_positionals()
            .any(|argument| argument.get_id() == "location");
        let has_location = takes_location && next.is_some_and(|word| !word.starts_with('-'));
        has_option(command, "context") && !has_location
    })
}

/// The command that a line runs, and the word after its name. `None` if the line names its cluster, or runs another program.
fn unbound_command<'a>(
    line: &'a str,
    program: &'a clap::Command,
) -> Option<(&'a clap::Command, Option<&'a str>)> {
    let mut words = line.split(' ');
    let is_complete = |word: &str| ["--endpoints", "--context", "--config", "--help", "--"].contains(&word);
    if words.next() != Some(PROGRAM) || words.clone().any(is_complete) {
        return None;
    }

    let mut command = program;
    for word in words {
        match command.find_subcommand(word) {
            Some(inner) => command = inner,
            None => return Some((command, Some(word))),
        }
    }
    Some((command, None))
}

pub(crate) fn has_option(command: &clap::Command, long: &str) -> bool {
    command
        .get_arguments()
        .any(|option| option.get_long() == Some(long))
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command};

    use super::*;

    #[test]
    fn endpoints_lose_their_passwords() {
        let endpoints = ["https://root:se@cret@a:1", "root:secret@b:2", "c:3"].map(str::to_owned);
        assert_eq!(endpoint_list(&endpoints), "https://a:1,b:2,c:3");
    }

    #[test]
    fn only_commands_for_the_callers_cluster_get_its_options() {
        set_connection(1, || vec!["--context".to_owned(), "staging".to_owned()]);
        set_definition(|| {
            let client = |name| Command::new(name).arg(Arg::new("context").long("context"));
            let member = Command::new("member").subcommand(client("remove"));
            Command::new(PROGRAM).subcommands([member, client("promote"), Command::new("restore")])
        });

        assert_eq!(
            text("a ` is odd; run `kvorum member remove c`, or `kvorum promote`."),
            "a ` is odd; run `kvorum member remove c --context staging`, or `kvorum promote --context staging`."
        );
        for unchanged in [
            "`kvorum restore DIR`, `kvorum member`, `iostat -x 1`",
            "`kvorum promote --help`, `kvorum promote --endpoints STANDBY`",
            "`kvorum promote",
        ] {
            assert_eq!(text(unchanged), unchanged);
        }
    }
}
