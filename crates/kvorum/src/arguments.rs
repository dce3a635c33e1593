//! Brings a command line into the form that the parser expects. Options may stand before their command, as with etcdctl. A
//! command line without a command means `serve`, because the replaced systems have no commands.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use clap::{Arg, Command};
use kvorum_commands::commands::{etcdctl, etcdutl, lease};
use kvorum_commands::settings::etcd;
use kvorum_commands::settings::start::REPLACED;

/// Arguments of the program itself, not of `serve`.
const OWN: [&str; 4] = ["-h", "--help", "-V", "--version"];
/// If one of these variables is set, a call without arguments starts a member.
const STARTERS: [&str; 2] = ["RAFT_ID", "SERVICE_RAFT_NODE_ID"];

/// Inserts the command `serve` where the command line has none. That is the case if the program has the name of a replaced
/// one, if it has only options of `serve`, or if there are no arguments and a variable of [`STARTERS`] is set (`is_set`).
/// Long flags of `serve` may have a single dash, as in Go.
pub fn arguments(mut args: Vec<OsString>, program: &Command, is_set: impl Fn(&str) -> bool) -> Vec<OsString> {
    if let Some(name) = command_of_program(&args) {
        args.insert(1, name.into());
        return args;
    }
    let replaced = REPLACED
        .into_iter()
        .find(|replaced| program_name(&args) == Some(*replaced));
    let asks_itself = |arg: &OsString| OWN.iter().any(|own| arg == own);
    if !args.get(1).is_some_and(asks_itself) {
        commands_first(&mut args, program);
    }
    let is_of_clients =
        |arg| option(program, "get", arg).is_some() && option(program, "serve", arg).is_none();
    let serves = match args.get(1) {
        None => replaced.is_some() || STARTERS.iter().any(|name| is_set(name)),
        Some(first) if asks_itself(first) => replaced.is_some() && first != "-V" && first != "--version",
        Some(first) => is_option(first) && !is_of_clients(first),
    };
    if serves {
        args.insert(1, "serve".into());
    }
    let Some(command) = args.get(1).cloned() else {
        return args;
    };
    if command == "serve" {
        for arg in &mut args[2..] {
            double_dash(arg);
        }
    }
    if serves && replaced.is_none() {
        args.insert(2, "--without-command".into());
    }
    if let Some(replaced) = replaced
        && (command == "serve" || command == "config")
    {
        args.insert(2, format!("--started-as={replaced}").into());
    }
    args
}

fn program_name(args: &[OsString]) -> Option<&str> {
    Path::new(args.first()?).file_name()?.to_str()
}

/// The command that the program's name stands for.
fn command_of_program(args: &[OsString]) -> Option<&'static str> {
    [etcd::NAME, etcdctl::NAME, etcdutl::NAME]
        .into_iter()
        .find(|own| program_name(args) == Some(*own))
}

/// The word that names the command, unless an option stands before it.
pub fn first_word(args: &[OsString]) -> Option<&str> {
    command_of_program(args).or_else(|| args.get(1)?.to_str())
}

/// Whether the command and all its subcommands stand before the options. If so, [`arguments`] looks at no other command.
pub fn are_commands_first(args: &[OsString], program: &Command) -> bool {
    let mut command = program;
    for word in args.iter().skip(1) {
        let Some(inner) = command.find_subcommand(word) else {
            break;
        };
        command = inner;
    }
    !command.has_subcommands() || command_of_program(args).is_some()
}

fn is_option(arg: &OsString) -> bool {
    arg.as_bytes().starts_with(b"-")
}

/// The option of the command `name` that `arg` gives.
fn option<'a>(program: &'a Command, name: &str, arg: &OsString) -> Option<&'a Arg> {
    let given = arg.to_str()?.trim_start_matches('-').split('=').next()?;
    let is_given = |option: &&Arg| {
        option.get_long() == Some(given)
            || option
                .get_all_aliases()
                .is_some_and(|names| names.contains(&given))
            || option.get_short().is_some_and(|short| given.chars().eq([short]))
    };
    program.find_subcommand(name)?.get_arguments().find(is_given)
}

/// Moves the command and its subcommands in front of the options that stand before them.
fn commands_first(args: &mut [OsString], program: &Command) {
    let (mut command, mut place, mut at) = (program, 1, 1);
    while let Some(arg) = args
        .get(at)
        .filter(|arg| command.has_subcommands() && *arg != "--")
    {
        if is_option(arg) {
            let known = option(program, "serve", arg).or_else(|| option(program, "get", arg));
            let next = args.get(at + 1).filter(|_| !arg.as_bytes().contains(&b'='));
            let has_value = next.is_some_and(|next| match known {
                Some(known) => known.get_action().takes_values() && !known.is_require_equals_set(),
                None => !is_option(next) && command.find_subcommand(next).is_none(),
            });
            at += 1 + usize::from(has_value);
            continue;
        }
        let found = command.find_subcommand(arg);
        // A misspelt command moves, too, so that the error names it. Among the options of `serve` it is a stray value.
        if found.is_some() || place > 1 || option(program, "serve", &args[1]).is_none() {
            args[place..=at].rotate_right(1);
        }
        let Some(found) = found else { return };
        (command, place, at) = (found, place + 1, at + 1);
    }
}

/// The command line without the time to live that a shell adds for `$(kvorum lease grant 60)` without quotes. `None` if
/// it has none.
pub fn without_granted_ttl(args: &[OsString]) -> Option<Vec<OsString>> {
    let at = args.windows(2).position(|pair| {
        let id = pair[0].to_string_lossy();
        lease::is_granted_line(id.trim_start_matches("--lease="), &pair[1].to_string_lossy())
    })?;
    Some([&args[..=at], &args[at + 2..]].concat())
}

/// Turns `-flag` and `-flag=value` into `--flag` and `--flag=value`. Single letters stay unchanged.
fn double_dash(arg: &mut OsString) {
    if let [b'-', first, _, ..] = arg.as_bytes()
        && first.is_ascii_alphabetic()
    {
        *arg = OsString::from_vec([b"-", arg.as_bytes()].concat());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, set: &[&str], expected: &str) {
        let args = line.split(' ').map(OsString::from).collect();
        let found = arguments(args, &crate::cli::definition(), |name| set.contains(&name));
        let found: Vec<_> = found.iter().map(|arg| arg.to_string_lossy()).collect();
        assert_eq!(found.join(" "), expected);
    }

    #[test]
    fn serve_is_put_where_it_is_left_out() {
        check("kvorum", &[], "kvorum");
        check("kvorum", &["RAFT_ID"], "kvorum serve --without-command");
        check(
            "kvorum",
            &["SERVICE_RAFT_NODE_ID"],
            "kvorum serve --without-command",
        );
        check("kvorum status", &["RAFT_ID"], "kvorum status");
        check(
            "kvorum --env-file .env1",
            &[],
            "kvorum serve --without-command --env-file .env1",
        );
        check(
            "kvorum -id=a -port 1",
            &[],
            "kvorum serve --without-command --id=a --port 1",
        );
        check(
            "raft-kv-store",
            &[],
            "raft-kv-store serve --started-as=raft-kv-store",
        );
        check(
            "./bin/raft-kv-store --id=a",
            &[],
            "./bin/raft-kv-store serve --started-as=raft-kv-store --id=a",
        );
        check(
            "/x/raft-kv",
            &["RAFT_ID"],
            "/x/raft-kv serve --started-as=raft-kv",
        );
    }

    #[test]
    fn options_may_stand_before_their_command() {
        for (line, expected) in [
            ("--endpoints a:1 put k v", "put --endpoints a:1 k v"),
            ("-o json --user=u member list", "member list -o json --user=u"),
            ("member --user list token list", "member token list --user list"),
            (
                "--insecure-skip-tls-verify set k",
                "set --insecure-skip-tls-verify k",
            ),
            ("--timeout 5 lock l -- ls -l", "lock --timeout 5 l -- ls -l"),
            ("--endpoints a:1 etcdctl get k", "etcdctl --endpoints a:1 get k"),
            ("--only --endpoints a:1 status", "status --only --endpoints a:1"),
            ("--join --name status config", "config --join --name status"),
            ("--endpoints a:1 gett k", "gett --endpoints a:1 k"),
            ("--endpoints a:1", "--endpoints a:1"),
            ("--name status", "serve --without-command --name status"),
            (
                "-id demo --join true",
                "serve --without-command --id demo --join true",
            ),
            ("member --help", "member --help"),
        ] {
            check(&format!("kvorum {line}"), &[], &format!("kvorum {expected}"));
        }
    }

    #[test]
    fn programs_called_etcd_and_etcdctl_take_their_arguments() {
        check("etcd", &["RAFT_ID"], "etcd etcd");
        check(
            "/usr/bin/etcd -name a --version",
            &[],
            "/usr/bin/etcd etcd -name a --version",
        );
        check("kvorum etcd -name a", &[], "kvorum etcd -name a");
        check("/bin/etcdctl get k", &[], "/bin/etcdctl etcdctl get k");
    }

    #[test]
    fn commands_help_and_short_flags_stay() {
        check("kvorum --help", &["RAFT_ID"], "kvorum --help");
        check("kvorum -V", &[], "kvorum -V");
        check("kvorum put -k v", &[], "kvorum put -k v");
        check("kvorum serve -name a -h", &[], "kvorum serve --name a -h");
        check("raft-kv-store status", &[], "raft-kv-store status");
        check(
            "raft-kv-store config -o json",
            &[],
            "raft-kv-store config --started-as=raft-kv-store -o json",
        );
        check(
            "raft-kv-store -help",
            &[],
            "raft-kv-store serve --started-as=raft-kv-store --help",
        );
        check(
            "raft-kv-store --help",
            &[],
            "raft-kv-store serve --started-as=raft-kv-store --help",
        );
        check("raft-kv-store --version", &[], "raft-kv-store --version");
    }
}
