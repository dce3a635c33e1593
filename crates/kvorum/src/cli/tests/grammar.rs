//! All commands keep the grammar of CONTRIBUTING.md.

use clap::{Arg, Command};

use crate::cli::commands;

/// These take the settings of a member, or the flags of etcd's programs.
const OTHER_GRAMMARS: [&str; 5] = ["serve", "config", "etcd", "etcdctl", "etcdutl"];

/// Each command that the help shows, at any depth.
fn shown_commands() -> Vec<Command> {
    let mut program = commands();
    program.build();
    let (mut waiting, mut shown) = (vec![program], Vec::new());
    while let Some(command) = waiting.pop() {
        let is_own =
            |inner: &&Command| inner.get_name() != "help" && !OTHER_GRAMMARS.contains(&inner.get_name());
        waiting.extend(
            command
                .get_subcommands()
                .filter(is_own)
                .filter(|inner| !inner.is_hide_set())
                .cloned(),
        );
        shown.push(command);
    }
    shown
}

fn placeholder(arg: &Arg) -> &str {
    let name = arg.get_value_names().and_then(<[_]>::first);
    name.filter(|_| arg.get_action().takes_values())
        .map_or("", |name| name.as_str())
}

#[test]
fn flags_and_their_values_are_named_alike() {
    for command in shown_commands() {
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let (flag, value) = (arg.get_long().unwrap_or_default(), placeholder(arg));
            let place = format!("{} {arg}", command.get_bin_name().unwrap_or_default());
            assert_eq!(
                ["at", "since", "until"].contains(&flag),
                value == "MOMENT",
                "{place}"
            );
            assert!(
                arg.is_positional() || (flag == "from") == (value == "LOCATION"),
                "{place}"
            );
            assert!(
                !value.contains("s3:") && !["SECONDS", "DAYS", "TTL"].contains(&value),
                "{place}"
            );
            if ["ttl", "valid", "wait", "timeout", "interval", "duration"].contains(&flag) {
                assert_eq!(value, "DURATION", "{place}");
            }
            for default in arg.get_default_values().iter().filter(|_| value == "DURATION") {
                assert!(
                    default.to_string_lossy().ends_with(char::is_alphabetic),
                    "{place}: no unit"
                );
            }
        }
    }
}

#[test]
fn each_command_with_a_prefix_takes_the_flag() {
    for command in shown_commands() {
        let has_prefix = command.get_arguments().any(|arg| placeholder(arg) == "PREFIX");
        let has_flag = command
            .get_arguments()
            .any(|arg| arg.get_long() == Some("prefix"));
        assert!(
            has_flag || !has_prefix,
            "{}: flatten `ImpliedPrefix`",
            command.get_name()
        );
    }
}

#[test]
fn help_teaches_no_former_spelling_and_calls_no_snapshot_a_backup() {
    for mut command in shown_commands() {
        let help = command.render_long_help().to_string();
        for former in ["cluster found", "backup.snapshot", "backup.db"] {
            assert!(!help.contains(former), "{help}");
        }
    }
}

#[test]
fn implied_spellings_parse() {
    for line in [
        "lease grant 60",
        "ls --prefix a/",
        "undo --prefix a/ --since 1",
        "search --prefix a/ text",
        "search text a/ --prefix",
    ] {
        let parsed = commands().try_get_matches_from(format!("kvorum {line}").split(' '));
        assert!(parsed.is_ok(), "{line}: {:?}", parsed.err());
    }
}
