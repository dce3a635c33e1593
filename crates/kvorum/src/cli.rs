//! The command line: its parsing, the layout of the help, and usage errors.

mod equivalents;
mod secrets;
mod successors;

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{FromArgMatches, Subcommand};
use kvorum_cli::failure::{self, Code, Failure};
use kvorum_commands::commands::context;
use kvorum_commands::local;
use kvorum_mvcc::FEATURE_LEVEL;

use crate::arguments;
use crate::command::{self, Command, GROUPS};

/// Shows usage and example before the options.
const HELP_TEMPLATE: &str = "\
{about-with-newline}
{usage-heading} {usage}

{before-help}{all-args}{after-help}";

/// The version, and the newest feature level that it runs.
pub fn version() -> &'static str {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| format!("{} (feature level {FEATURE_LEVEL})", env!("CARGO_PKG_VERSION")));
    &TEXT
}

/// The program without its commands.
fn program() -> clap::Command {
    clap::Command::new("kvorum")
        .version(version())
        .about("A replicated key-value store with etcd's v3 API")
        .max_term_width(110)
        .subcommand_required(true)
        .arg_required_else_help(true)
}

/// The commands with their options and examples. Unlike [`definition`], it names each variable, even an empty one.
fn commands() -> clap::Command {
    with_shared_options(Command::augment_subcommands(program()))
}

fn with_shared_options(program: clap::Command) -> clap::Command {
    local::with_option(context::with_option(program))
}

/// The definition of the command line, with its help.
pub fn definition() -> clap::Command {
    let command = commands();
    let overview = overview(&command);
    command.mut_subcommands(finished).override_help(overview)
}

/// The part of [`definition`] that a command line needs, if it begins with its command. The whole would delay each start.
fn partial_definition(args: &[OsString]) -> Option<clap::Command> {
    let command = command::definition_of(arguments::first_word(args)?)?;
    let program = with_shared_options(program().subcommand(command)).mut_subcommands(finished);
    arguments::are_commands_first(args, &program).then_some(program)
}

fn finished(command: clap::Command) -> clap::Command {
    // An empty variable counts as unset, as for settings.
    let is_empty = |arg: &clap::Arg| {
        arg.get_env()
            .is_some_and(|name| std::env::var_os(name).is_some_and(|value| value.is_empty()))
    };
    let command = command.mut_args(|arg| match is_empty(&arg) {
        true => arg.env(None),
        false => arg,
    });
    command.help_template(HELP_TEMPLATE).mut_subcommands(finished)
}

/// The help of the program itself.
fn overview(command: &clap::Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = format!("{about}\n\nUsage: kvorum <COMMAND>\n");
    for group in GROUPS {
        text.push_str(&format!("\n{}:\n", group.heading));
        for command in group.commands(command) {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            text.push_str(&format!("  {name:<10} {about}\n"));
        }
    }
    text.push_str(
        "\nOptions:\n  -h, --help     Print help; `kvorum COMMAND --help` has the options of a command\n",
    );
    text.push_str("  -V, --version  Print the version\n\n");
    text + failure::HELP
}

/// Parses the command line, and completes it with its context or the member's settings. Prints help and version itself.
///
/// # Errors
/// The exit code: success after help or version, else that of a usage error, which is already printed.
pub fn parse(args: Vec<OsString>) -> Result<Command, ExitCode> {
    let mut definition = partial_definition(&args).unwrap_or_else(definition);
    let mut args = arguments::arguments(args, &definition, kvorum_commands::settings::start::is_set);
    let mut parsed = definition.try_get_matches_from_mut(&args);
    if parsed.is_err()
        && let Some(shorter) = arguments::without_granted_ttl(&args)
        && let Ok(matches) = definition.try_get_matches_from_mut(&shorter)
    {
        (args, parsed) = (shorter, Ok(matches));
    }
    if let Ok(matches) = &parsed {
        let completed = local::complete_arguments(&definition, matches, &args);
        if let Some(completed) = completed.map_err(|failure| failure.report())? {
            parsed = definition.try_get_matches_from_mut(completed);
        }
    }
    let error = match parsed.and_then(|matches| Command::from_arg_matches(&matches)) {
        Ok(command) => return Ok(command),
        Err(error) => explained(error, &args),
    };
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Err(match failure::printed(error.print()) {
            Ok(()) => ExitCode::SUCCESS,
            Err(failure) => failure.report(),
        }),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            Err(ExitCode::from(Code::Usage as u8))
        }
        _ => Err(Failure::usage(one_line(&error.render().to_string(), &args)).report()),
    }
}

/// The error with the tips that fit the command line, and without secrets.
fn explained(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    let hint = successors::hint(&error, args).or_else(|| equivalents::hint(&error, args, &commands()));
    let Some(hint) = hint else {
        return secrets::conceal(suggest_deletion(error, args), args);
    };
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![hint.into()]),
    );
    error
}

/// clap suggests names with a similar spelling, such as `promote` for `rm`. A word for deleting gets the command that deletes.
fn suggest_deletion(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    const SYNONYMS: [&str; 4] = ["del", "delete", "remove", "rm"];
    let typed = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    if !typed.is_some_and(|typed| SYNONYMS.contains(&typed.as_str())) {
        return error;
    }
    let program = commands();
    let group = args
        .get(1)
        .and_then(|name| program.find_subcommand(name))
        .unwrap_or(&program);
    if let Some(meant) = SYNONYMS.iter().find_map(|name| group.find_subcommand(name)) {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::String(meant.get_name().to_owned()),
        );
    }
    error
}

/// The command in a command line, such as `kvorum member add`, for a hint to its help.
fn named_command(args: &[OsString]) -> String {
    let mut words = vec!["kvorum"];
    let mut command = &commands();
    for word in args.iter().skip(1).filter_map(|arg| arg.to_str()) {
        let Some(found) = command.find_subcommand(word) else {
            break;
        };
        words.push(found.get_name());
        command = found;
    }
    words.join(" ")
}

/// Joins clap's error into one line: the error, the tips, and the command whose help to read.
fn one_line(rendered: &str, args: &[OsString]) -> String {
    let text = rendered.strip_prefix("error: ").unwrap_or(rendered);
    let complaint: Vec<&str> = text
        .lines()
        .map(str::trim)
        .take_while(|line| !line.is_empty())
        .collect();
    let tips = text.lines().filter_map(|line| line.trim().strip_prefix("tip: "));
    let mut line = tips.fold(complaint.join(" "), |line, tip| format!("{line}; {tip}"));
    line.push_str(&format!("; see `{} --help`", named_command(args)));
    line
}

#[cfg(test)]
mod tests {
    mod advice;
    mod grammar;
    mod reference;

    use super::*;

    #[test]
    fn the_definition_is_sound() {
        definition().debug_assert();
    }

    #[test]
    fn each_command_has_one_place_in_the_help() {
        let command = definition();
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|group| group.commands(&command))
            .map(clap::Command::get_name)
            .collect();
        let mut all: Vec<&str> = command
            .get_subcommands()
            .map(clap::Command::get_name)
            .filter(|name| *name != "version")
            .collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    fn partial(line: &str) -> Option<clap::Command> {
        partial_definition(&Vec::from_iter(line.split(' ').map(OsString::from)))
    }

    #[test]
    fn command_is_the_same_when_it_is_defined_alone() {
        let whole = definition();
        for command in GROUPS.iter().flat_map(|group| group.commands(&whole)) {
            let path = std::iter::successors(Some(command), |outer| outer.get_subcommands().next());
            let names: Vec<&str> = path.map(clap::Command::get_name).collect();
            let program = partial(&format!("kvorum {}", names.join(" "))).unwrap();
            // Only the place in the program's own help differs.
            let text = |command: &clap::Command| format!("{:?}", command.clone().display_order(0));
            assert_eq!(
                Vec::from_iter(program.get_subcommands().map(text)),
                [text(command)]
            );
        }
    }

    #[test]
    fn only_a_line_that_begins_with_its_commands_has_a_partial_definition() {
        for line in [
            "kvorum get k -o json",
            "kvorum member list",
            "/bin/etcdctl -w json get k",
        ] {
            assert!(partial(line).is_some(), "{line}");
        }
        for line in [
            "kvorum",
            "kvorum GET k",
            "kvorum list",
            "kvorum help get",
            "kvorum -o json get k",
            "kvorum member --user list token list",
        ] {
            assert!(partial(line).is_none(), "{line}");
        }
    }

    #[test]
    fn short_help_of_serve_fits_on_two_screens() {
        let command = definition().mut_subcommand("serve", |serve| serve.term_width(100));
        let shown = command
            .try_get_matches_from(["kvorum", "serve", "-h"])
            .unwrap_err();
        let help = shown.render().to_string();
        assert!(help.lines().count() <= 80, "{help}");
        assert!(help.contains("`kvorum serve --help`"), "{help}");
    }

    #[test]
    fn examples_are_accepted() {
        for command in definition().get_subcommands() {
            let Some(example) = command.get_before_help() else {
                let name = command.get_name();
                let needs_none = command.has_subcommands() || ["etcd", "version"].contains(&name);
                assert!(
                    needs_none,
                    "`{name}` has no example; add `before_help` to its arguments"
                );
                continue;
            };
            // The first line is the heading.
            for line in example.to_string().lines().skip(1).map(str::trim) {
                let line = line.rsplit_once(" | ").map_or(line, |(_, command)| command);
                let parsed = definition().try_get_matches_from(line.split(' '));
                assert!(parsed.is_ok(), "{line}: {:?}", parsed.err());
            }
        }
    }

    #[track_caller]
    fn check(args: &[&str], expected: &str) {
        let words: Vec<OsString> = args.iter().map(OsString::from).collect();
        let error = commands().try_get_matches_from(args).err();
        let error = error.map(|e| one_line(&explained(e, &words).render().to_string(), &words));
        let error = error.unwrap_or_else(|| panic!("{args:?} was taken"));
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains('\n'), "{error}");
    }

    #[test]
    fn errors_do_not_repeat_secrets() {
        for line in [
            "put k two hunter2",
            "put k -----hunter2",
            "user add alice hunter2",
            "user add :hunter2",
            "user add alice --no-password=hunter2",
            "get k --user :hunter2",
            "hunter2 --user alice get k",
        ] {
            let args: Vec<OsString> = format!("kvorum {line}").split(' ').map(OsString::from).collect();
            let error = definition().try_get_matches_from(&args).unwrap_err();
            let text = explained(error, &args).render().to_string();
            assert!(text.contains("***") && !text.contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn removed_spelling_names_its_successor() {
        check(
            &["kvorum", "import", "f", "--with-leased"],
            "use --include-leased",
        );
        check(&["kvorum", "undo", "a/", "--to", "3"], "use --since");
        check(&["kvorum", "backup", "restore", "x"], "use `kvorum restore");
    }

    #[test]
    fn words_for_deleting_suggest_the_command_that_deletes() {
        check(&["kvorum", "rm", "k"], "exists: 'del';");
        check(&["kvorum", "remove", "k"], "exists: 'del';");
        check(&["kvorum", "member", "rm", "a"], "exists: 'remove';");
    }

    #[test]
    fn words_of_etcdctl_get_their_equivalent() {
        for (line, expected) in [
            ("endpoint health", "'endpoint'; in kvorum, use `kvorum status`"),
            ("endpoint --user a hashkv", "`kvorum etcdctl endpoint hashkv`"),
            ("lease timetolive 1", "`kvorum lease ttl ID`"),
            ("get k --keys-only", "found; in kvorum, use `kvorum ls PREFIX`"),
            ("get k --sort-by=KEY", "found; `kvorum etcdctl get` accepts"),
            ("put k v --ignore-lease", "ignores contexts and KVORUM_ENDPOINTS"),
            ("get a z", "with --range-end"),
            ("del a z", "with --range-end"),
            ("member list -w table", "use --output"),
            ("status --write-out=json", "use --output"),
            ("member add a --peer-urls=b", "use --peer HOST:PORT"),
            ("put k --keys-only", "a similar argument exists"),
        ] {
            let words: Vec<&str> = ["kvorum"].into_iter().chain(line.split(' ')).collect();
            check(&words, expected);
        }
    }

    #[test]
    fn mistakes_take_one_line() {
        check(
            &["kvorum", "put", "k", "v", "--bogus"],
            "unexpected argument '--bogus' found",
        );
        check(&["kvorum", "put", "k", "v", "--bogus"], "see `kvorum put --help`");
        check(
            &["kvorum", "serve", "--nam", "x"],
            "a similar argument exists: '--name'",
        );
        check(&["kvorum", "get"], "<KEY>");
        check(&["kvorum", "put", "k", "--lease", "x"], "see `kvorum put --help`");
        check(
            &["kvorum", "member", "add", "n"],
            "see `kvorum member add --help`",
        );
        check(&["kvorum", "frobnicate"], "unrecognized subcommand 'frobnicate'");
        check(
            &["kvorum", "get", "k", "--timeout", "5x"],
            "`5x` is not a duration",
        );
    }
}
