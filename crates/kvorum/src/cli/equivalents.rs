//! Hints for the commands and flags of etcdctl that kvorum's own command line lacks.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command};
use kvorum_commands::commands::etcdctl;

/// Commands of etcdctl, each with its equivalent.
const COMMANDS: &[(&str, &str)] = &[
    ("compaction", "`kvorum compact REVISION`"),
    ("downgrade", "`kvorum upgrade`"),
    ("downgrade cancel", "`kvorum upgrade`"),
    ("downgrade enable", "`kvorum upgrade`"),
    ("downgrade validate", "`kvorum upgrade status`"),
    ("endpoint", "`kvorum status`"),
    ("endpoint health", "`kvorum status` or `kvorum doctor`"),
    ("endpoint status", "`kvorum status`"),
    ("lease timetolive", "`kvorum lease ttl ID`"),
    ("move-leader", "`kvorum member lead MEMBER`"),
    ("snapshot restore", "`kvorum restore FILE --data-dir DIR`"),
];

/// Flags of etcdctl, each with its equivalent. An equivalent flag is suggested only for commands that have it.
const FLAGS: &[(&str, &str)] = &[
    ("command-timeout", "--timeout DURATION"),
    ("consistency", "--serializable for a local read"),
    ("count-only", "--count"),
    ("dial-timeout", "--timeout DURATION"),
    ("keys-only", "`kvorum ls PREFIX`"),
    ("new-user-password", "`kvorum user add NAME:PASSWORD`"),
    ("password", "--user NAME:PASSWORD"),
    ("peer-urls", "--peer HOST:PORT"),
    ("print-value-only", "--output raw"),
    ("range", "--range-end KEY"),
    ("rev", "--at REVISION"),
    ("write-out", "--output FORMAT"),
];

/// The hint for the command line `args`, if etcdctl has the word that `program` has refused.
pub fn hint(error: &clap::Error, args: &[OsString], program: &Command) -> Option<String> {
    let etcdctl = etcdctl::definition();
    let path = commands_in(args, &etcdctl);
    let names: Vec<&str> = path.iter().map(|command| command.get_name()).collect();
    let name = names.join(" ");

    let equivalent = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let typed = error.get(ContextKind::InvalidSubcommand)?.to_string();
            // `kvorum etcdctl` lacks this command.
            if typed == "check" && args.get(1)? == "check" {
                return Some(
                    "in kvorum, use `kvorum doctor` for health, or `kvorum bench` for speed".to_owned(),
                );
            }
            if !names.contains(&typed.as_str()) {
                return None;
            }
            look_up(COMMANDS, &name)
        }
        ErrorKind::UnknownArgument => {
            let typed = error.get(ContextKind::InvalidArg)?.to_string();
            let flag = path
                .iter()
                .copied()
                .chain([&etcdctl])
                .find_map(|command| flag_of(command, &typed))?;
            let own = commands_in(args, program).pop()?;
            look_up(FLAGS, flag.get_long()?).filter(|equivalent| suits(equivalent, own))
        }
        _ => return None,
    };

    let own = equivalent.map(|equivalent| format!("in kvorum, use {equivalent}"));
    // Without this warning, a user who follows the hint could write to another cluster.
    let unchanged = (!path.is_empty()).then(|| {
        format!(
            "`kvorum etcdctl {name}` accepts etcdctl's arguments, but ignores contexts and KVORUM_ENDPOINTS"
        )
    });
    own.into_iter()
        .chain(unchanged)
        .reduce(|own, unchanged| format!("{own}; {unchanged}"))
}

/// The command that `args` begins with, and its subcommands. Options may stand between them.
fn commands_in<'a>(args: &[OsString], program: &'a Command) -> Vec<&'a Command> {
    let mut path = Vec::from_iter(args.get(1).and_then(|word| program.find_subcommand(word)));
    for word in args.iter().skip(2) {
        let next = path
            .last()
            .copied()
            .and_then(|command| command.find_subcommand(word));
        path.extend(next);
    }
    path
}

fn flag_of<'a>(command: &'a Command, typed: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| {
        arg.get_long().is_some_and(|long| typed == format!("--{long}"))
            || arg.get_short().is_some_and(|short| typed == format!("-{short}"))
    })
}

fn suits(equivalent: &str, command: &Command) -> bool {
    let mut flags = equivalent.split(' ').filter(|word| word.starts_with("--"));
    flags.all(|flag| flag_of(command, flag).is_some())
}

fn look_up(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    table
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, equivalent)| *equivalent)
}
