//! The command line: commands, help texts and usage errors.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use kvorum_cli::failure::{self, Code, Failure};
use kvorum_commands::etcdctl::utl;
use kvorum_commands::{completion, context, in_background};
use kvorum_mvcc::FEATURE_LEVEL;

use crate::{arguments, demo, etcd, serve};

#[derive(Parser)]
#[command(
    name = "kvorum",
    version = version(),
    about = "A replicated key-value store with etcd's v3 API",
    max_term_width = 110
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// The commands.
#[derive(Subcommand)]
pub enum Command {
    /// Run a member
    Serve(serve::ServeArgs),
    /// Run a member with etcd's flags, variables and configuration file
    Etcd(etcd::EtcdArgs),
    /// Check or restore a snapshot, with etcdutl's flags and output
    Etcdutl(utl::EtcdutlArgs),
    /// Run a local cluster to try kvorum out
    Demo(demo::DemoArgs),
    /// Print the effective configuration of `serve` and the origin of each value
    Config(serve::ConfigArgs),
    /// Measure the throughput and latency of a cluster
    Bench(kvorum_bench::BenchArgs),
    /// Show, hold or finish the upgrade of a cluster
    Upgrade(kvorum_commands::upgrade::UpgradeArgs),
    /// List, verify and restore a continuous backup
    Backup(kvorum_commands::backup::BackupArgs),
    /// Found or resize a cluster that looks after itself
    Cluster(kvorum_commands::cluster::ClusterArgs),
    /// Let a cluster that follows etcd take over from it
    Promote(kvorum_commands::follow::PromoteArgs),
    /// Choose whose etcd data the cluster takes over, if no majority agrees
    Choose(kvorum_commands::swap::ChooseArgs),
    /// Give a data directory back to etcd, as it was before kvorum took it over
    Unswap(kvorum_commands::swap::UnswapArgs),
    /// Save the endpoints, certificates and user of clusters, and switch between them
    Context(context::ContextArgs),
    /// Print the script that completes commands and keys in a shell
    Completion(completion::CompletionArgs),
    /// Print the version
    Version,
    #[command(flatten)]
    Other(kvorum_commands::Command),
    #[command(flatten)]
    Inspect(kvorum_commands::inspect::Command),
}

/// The commands grouped by purpose, in the order of the help.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Start a cluster", &["demo", "serve", "config", "ui"]),
    (
        "Read and write keys",
        &[
            "put", "get", "del", "ls", "tree", "watch", "txn", "history", "import", "export",
        ],
    ),
    (
        "Find a problem, and undo a mistake",
        &["doctor", "top", "du", "search", "diff", "undo"],
    ),
    ("Coordinate processes", &["lease", "lock", "elect"]),
    (
        "Operate a cluster",
        &[
            "status", "member", "cluster", "upgrade", "backup", "snapshot", "restore", "compact", "defrag",
            "alarm", "auth", "user", "role", "cert", "bench", "send",
        ],
    ),
    (
        "Replace etcd",
        &["etcd", "etcdctl", "etcdutl", "promote", "choose", "unswap"],
    ),
    ("Set up the shell", &["context", "completion"]),
];

/// Examples for the help of commands.
const EXAMPLES: [(&str, &str); 41] = [
    (
        "context",
        "kvorum context add prod --endpoints 10.0.0.1:2379,10.0.0.2:2379 --cacert certs/ca.crt\n  kvorum context use prod",
    ),
    ("completion", "kvorum completion bash"),
    (
        "cert",
        "kvorum cert member a --host 10.0.0.1\n  kvorum cert client alice",
    ),
    ("demo", "kvorum demo --members 5"),
    (
        "serve",
        "kvorum serve --name a --data-dir /var/lib/kvorum --listen-client 127.0.0.1:2379",
    ),
    ("config", "kvorum config --config kvorum.toml"),
    ("ui", "kvorum ui --endpoints 127.0.0.1:2379"),
    ("put", "kvorum put greeting hello"),
    (
        "get",
        "kvorum get greeting\n  kvorum get --prefix app/ --limit 10\n  kvorum get greeting --at 10m",
    ),
    ("del", "kvorum del --prefix app/"),
    ("ls", "kvorum ls app/\n  kvorum ls --children app/"),
    ("tree", "kvorum tree app/ --depth 2"),
    ("watch", "kvorum watch --prefix app/"),
    (
        "txn",
        "printf 'if:\\n missing(k)\\nthen:\\n put k v\\n' | kvorum txn",
    ),
    (
        "history",
        "kvorum history greeting\n  kvorum history --prefix app/ --since 15m",
    ),
    (
        "doctor",
        "kvorum doctor\n  kvorum doctor -o json --ignore open-access",
    ),
    ("top", "kvorum top --watch --by bytes"),
    ("du", "kvorum du app/"),
    ("search", "kvorum search db.example.com app/ --values"),
    ("diff", "kvorum diff app/ --from 1h --to 10m"),
    (
        "undo",
        "kvorum undo app/ --to 15m\n  kvorum undo app/ --to 41 --until 42 --yes",
    ),
    ("import", "kvorum import records.jsonl"),
    ("export", "kvorum export records.jsonl"),
    ("lock", "kvorum lock nightly -- ./backup.sh"),
    (
        "elect",
        "kvorum elect scheduler host-1\n  kvorum elect scheduler --listen",
    ),
    (
        "status",
        "kvorum status --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379",
    ),
    (
        "restore",
        "kvorum restore backup.snapshot --data-dir /var/lib/kvorum",
    ),
    ("compact", "kvorum compact 1000 --physical"),
    ("defrag", "kvorum defrag"),
    ("bench", "kvorum bench put --seconds 5"),
    ("send", "kvorum send 1000"),
    ("etcdctl", "kvorum etcdctl endpoint health"),
    ("etcdutl", "kvorum etcdutl snapshot status backup.db"),
    ("promote", "kvorum promote --endpoints 10.0.0.4:2379"),
    ("choose", "kvorum choose --data-dir /var/lib/etcd"),
    ("unswap", "kvorum unswap --data-dir /var/lib/etcd"),
    ("lease", "kvorum lease grant 60"),
    (
        "member",
        "kvorum member list\n  kvorum member replace b --peer 10.0.0.4:2380",
    ),
    ("upgrade", "kvorum upgrade status\n  kvorum upgrade finish"),
    (
        "backup",
        "kvorum backup list s3://backups/kvorum\n  kvorum backup restore /mnt/backup --at 14:05 --data-dir /var/lib/kvorum",
    ),
    ("snapshot", "kvorum snapshot save backup.snapshot"),
];

/// Shows usage and example before the options.
const HELP_TEMPLATE: &str = "\
{about-with-newline}
{usage-heading} {usage}

{before-help}{all-args}{after-help}";

/// The version, and the newest feature level that it runs.
fn version() -> &'static str {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| format!("{} (feature level {FEATURE_LEVEL})", env!("CARGO_PKG_VERSION")));
    &TEXT
}

/// The commands with their options and examples. Unlike [`definition`], it names each variable, even an empty one.
fn commands() -> clap::Command {
    let command = context::with_option(Cli::command());
    EXAMPLES.iter().fold(command, |command, (name, example)| {
        command.mut_subcommand(name, |command| {
            command.before_help(format!("Example:\n  {example}"))
        })
    })
}

/// The definition of the command line, with its help.
pub fn definition() -> clap::Command {
    let command = commands();
    let overview = overview(&command);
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
    command.mut_subcommands(finished).override_help(overview)
}

/// The help of the program itself.
fn overview(command: &clap::Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = format!("{about}\n\nUsage: kvorum <COMMAND>\n");
    for (heading, names) in GROUPS {
        text.push_str(&format!("\n{heading}:\n"));
        for name in names {
            let command = command.find_subcommand(name).expect("groups name commands");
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

/// Parses the command line, and completes it with its context. Prints help and version itself.
///
/// # Errors
/// The exit code: success after help or version, else that of a usage error, which is already printed.
pub fn parse(args: Vec<OsString>) -> Result<Command, ExitCode> {
    let mut definition = definition();
    let mut args = arguments::arguments(args, &definition, kvorum_settings::start::is_set);
    let mut parsed = definition.try_get_matches_from_mut(&args);
    if parsed.is_err()
        && let Some(shorter) = arguments::without_granted_ttl(&args)
        && let Ok(matches) = definition.try_get_matches_from_mut(&shorter)
    {
        (args, parsed) = (shorter, Ok(matches));
    }
    if let Ok(matches) = &parsed {
        let completed = context::complete_arguments(&definition, matches, &args);
        if let Some(completed) = completed.map_err(|failure| failure.report())? {
            parsed = definition.try_get_matches_from_mut(completed);
        }
    }
    let error = match parsed.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => return Ok(cli.command),
        Err(error) => error,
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

/// The command in a command line, such as `kvorum member add`, for a hint to its help.
fn named_command(args: &[OsString]) -> String {
    let mut words = vec!["kvorum"];
    let mut command = &Cli::command();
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

/// Runs a command.
///
/// # Errors
/// The error of the command.
pub fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Serve(args) => serve::run(args),
        Command::Etcd(args) => etcd::run(&args),
        Command::Etcdutl(args) => utl::run(args),
        Command::Config(args) => serve::print_config(&args),
        Command::Bench(args) => kvorum_bench::run(args),
        Command::Demo(args) => in_background(demo::run(args)),
        Command::Upgrade(args) => kvorum_commands::upgrade::run(args),
        Command::Backup(args) => kvorum_commands::backup::run(args),
        Command::Cluster(args) => kvorum_commands::cluster::run(args),
        Command::Promote(args) => kvorum_commands::follow::promote(args),
        Command::Choose(args) => kvorum_commands::swap::choose(&args),
        Command::Unswap(args) => kvorum_commands::swap::unswap(&args),
        Command::Context(args) => context::run(args),
        Command::Completion(args) => completion::run(&args, definition()),
        Command::Version => {
            println!("kvorum {}", version());
            Ok(())
        }
        Command::Inspect(command) => kvorum_commands::inspect::run(command),
        Command::Other(command) => kvorum_commands::run(command),
    }
}

#[cfg(test)]
mod tests {
    mod reference;

    use super::*;

    #[test]
    fn the_definition_is_sound() {
        definition().debug_assert();
    }

    #[test]
    fn each_command_has_one_place_in_the_help() {
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.iter().copied())
            .collect();
        let command = definition();
        let mut all: Vec<&str> = command
            .get_subcommands()
            .map(clap::Command::get_name)
            .filter(|name| *name != "version")
            .collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn examples_are_accepted() {
        for (_, examples) in EXAMPLES {
            for line in examples.lines().map(str::trim) {
                let line = line.rsplit_once(" | ").map_or(line, |(_, command)| command);
                let parsed = definition().try_get_matches_from(line.split(' '));
                assert!(parsed.is_ok(), "{line}: {:?}", parsed.err());
            }
        }
    }

    #[track_caller]
    fn check(args: &[&str], expected: &str) {
        let words: Vec<OsString> = args.iter().map(OsString::from).collect();
        let error = Cli::try_parse_from(args).err();
        let error = error.map(|e| one_line(&e.render().to_string(), &words));
        let error = error.unwrap_or_else(|| panic!("{args:?} was taken"));
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains('\n'), "{error}");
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
