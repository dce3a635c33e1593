//! The command line of `etcdctl`, with the commands, flags and variables of etcd 3.6.

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use kvorum_settings::etcd::values;

use super::{Failed, NAME};

/// Commands of etcd's `etcdctl` that are not supported here, each with its replacement, if any.
const ELSEWHERE: [(&str, &str); 12] = [
    ("auth", "kvorum auth"),
    ("downgrade", ""),
    ("elect", "kvorum elect"),
    ("lease", "kvorum lease"),
    ("lock", "kvorum lock"),
    ("make-mirror", "kvorum export and kvorum import"),
    ("check", "kvorum bench"),
    ("completion", ""),
    ("role", "kvorum role"),
    ("txn", "kvorum txn"),
    ("user", "kvorum user"),
    ("watch", "kvorum watch"),
];

/// A flag with a string value.
fn text(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    let value = match default {
        "" => Resettable::Reset,
        default => Resettable::Value(default.into()),
    };
    Arg::new(name)
        .long(name)
        .value_name("TEXT")
        .default_value(value)
        .help(help)
}

/// A flag with an integer value.
fn number(name: &'static str, help: &'static str) -> Arg {
    text(name, "0", help)
        .value_name("N")
        .value_parser(value_parser!(i64))
}

/// A boolean flag: without a value it is true; `=true` and `=false` are accepted.
fn switch(name: &'static str, help: &'static str) -> Arg {
    let boolean = |text: &str| values::boolean(text).ok_or("write true or false");
    Arg::new(name)
        .long(name)
        .action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_value("false")
        .default_missing_value("true")
        .hide_default_value(true)
        .value_name("BOOL")
        .value_parser(boolean)
        .help(help)
}

/// Accepts any number of positional arguments. Each command validates its own, so that errors have etcd's wording.
fn words(names: &'static str) -> Arg {
    Arg::new("words")
        .num_args(0..)
        .value_name(names)
        .value_parser(value_parser!(OsString))
        .hide(true)
}

/// A command with positional arguments.
fn command(path: &'static str, names: &'static str, about: &'static str) -> Command {
    let name = path.rsplit(' ').next().unwrap_or(path);
    let usage = format!("etcdctl {path} [OPTIONS] {names}").trim_end().to_owned();
    Command::new(name)
        .about(about)
        .override_usage(usage)
        .arg(words(names))
}

/// Makes `arg` a global flag that can also be set through the environment variable `variable`.
fn global(arg: Arg, variable: &'static str) -> Arg {
    arg.global(true)
        .env(variable)
        .hide_env_values(true)
        .help_heading("Options of all commands")
}

fn duration(text: &str) -> Result<Duration, String> {
    let nanoseconds = values::nanoseconds(text).and_then(|nanoseconds| u64::try_from(nanoseconds).ok());
    nanoseconds
        .map(Duration::from_nanos)
        .ok_or_else(|| format!("`{text}` is not a duration; write for example 5s"))
}

/// Adds the global flags. The flags in `IGNORED` have no effect; they exist so that scripts for etcd keep working.
fn with_globals(root: Command) -> Command {
    const IGNORED: [(&str, &str); 9] = [
        ("dial-timeout", "ETCDCTL_DIAL_TIMEOUT"),
        ("keepalive-time", "ETCDCTL_KEEPALIVE_TIME"),
        ("keepalive-timeout", "ETCDCTL_KEEPALIVE_TIMEOUT"),
        ("max-request-bytes", "ETCDCTL_MAX_REQUEST_BYTES"),
        ("max-recv-bytes", "ETCDCTL_MAX_RECV_BYTES"),
        ("discovery-srv-name", "ETCDCTL_DISCOVERY_SRV_NAME"),
        ("insecure-transport", "ETCDCTL_INSECURE_TRANSPORT"),
        ("insecure-discovery", "ETCDCTL_INSECURE_DISCOVERY"),
        ("debug", "ETCDCTL_DEBUG"),
    ];
    let ignored = IGNORED.iter().map(|(name, variable)| {
        let arg = match *name {
            name if name.starts_with("insecure") || name == "debug" => switch(name, ""),
            name => text(name, "", ""),
        };
        global(arg, variable).hide(true)
    });
    let discovery = global(text("discovery-srv", "", ""), "ETCDCTL_DISCOVERY_SRV").hide(true);
    let certificates = [
        (
            "cacert",
            "ETCDCTL_CACERT",
            "CA certificates that verify the servers' certificates",
        ),
        ("cert", "ETCDCTL_CERT", "Client certificate"),
        ("key", "ETCDCTL_KEY", "Private key of the client certificate"),
    ];
    let certificates =
        certificates.map(|(name, variable, help)| global(text(name, "", help).value_name("FILE"), variable));
    let unverified = global(
        switch(
            "insecure-skip-tls-verify",
            "Skip verification of server certificates; for tests only",
        ),
        "ETCDCTL_INSECURE_SKIP_TLS_VERIFY",
    );
    root.arg(global(
        text("endpoints", "127.0.0.1:2379", "Client addresses, comma-separated")
            .value_name("HOST:PORT")
            .value_delimiter(',')
            .action(ArgAction::Append),
        "ETCDCTL_ENDPOINTS",
    ))
    .arg(global(
        text(
            "write-out",
            "simple",
            "Output format: fields, json, protobuf, simple or table",
        )
        .value_name("FORMAT")
        .short('w'),
        "ETCDCTL_WRITE_OUT",
    ))
    .arg(global(
        switch("hex", "Print keys, values and member IDs in hexadecimal"),
        "ETCDCTL_HEX",
    ))
    .arg(global(
        text("command-timeout", "5s", "Time limit of the command")
            .value_name("DURATION")
            .value_parser(duration),
        "ETCDCTL_COMMAND_TIMEOUT",
    ))
    .arg(global(
        text("user", "", "User to authenticate as").value_name("NAME[:PASSWORD]"),
        "ETCDCTL_USER",
    ))
    .arg(global(
        text("password", "", "Password of the user"),
        "ETCDCTL_PASSWORD",
    ))
    .args(ignored)
    .args(certificates)
    .arg(unverified)
    .arg(discovery)
}

/// A command with subcommands.
fn group(name: &'static str, about: &'static str) -> Command {
    Command::new(name)
        .about(about)
        .subcommand_required(true)
        .arg_required_else_help(true)
}

/// A stub for the unsupported `snapshot restore`. It accepts any flags, so that the user gets an error that points to
/// `kvorum restore` instead of a usage error.
fn restore() -> Command {
    let words = words("FILE").trailing_var_arg(true).allow_hyphen_values(true);
    Command::new("restore").hide(true).arg(words)
}

/// The definition of the command line.
pub fn definition() -> Command {
    let peer_urls = || text("peer-urls", "", "Peer URLs of the member, comma-separated").value_name("URL");
    let consistency = || text("consistency", "l", "l for linearizable, s for serializable reads");
    let prev_kv = |help| switch("prev-kv", help);
    let cluster = || {
        let help = "Use the client URLs of all members instead of --endpoints";
        switch("cluster", help)
    };
    let range = [
        switch("prefix", "All keys that start with KEY"),
        switch(
            "from-key",
            "All keys that are greater than or equal to KEY, compared byte by byte",
        ),
    ];
    with_globals(Command::new(NAME))
        .about("etcdctl's commands for keys, members and maintenance")
        .after_help("Other commands are in `kvorum --help`.")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .allow_external_subcommands(true)
        .args_override_self(true)
        .infer_subcommands(true)
        .disable_help_subcommand(true)
        .subcommand(
            command("get", "KEY [RANGE_END]", "Read a key or a range of keys")
                .args(range.clone())
                .arg(consistency())
                .arg(text("order", "", "ASCEND or DESCEND"))
                .arg(text("sort-by", "", "CREATE, KEY, MODIFY, VALUE or VERSION"))
                .arg(number("limit", "Maximum number of keys; 0 for all"))
                .arg(number("rev", "Revision to read at; 0 for the newest"))
                .arg(switch("keys-only", "Print the keys only"))
                .arg(switch("count-only", "Print the number of keys only"))
                .arg(switch("print-value-only", "Print the values only"))
                .arg(number("min-create-rev", "Minimum create revision"))
                .arg(number("max-create-rev", "Maximum create revision"))
                .arg(number("min-mod-rev", "Minimum modification revision"))
                .arg(number("max-mod-rev", "Maximum modification revision")),
        )
        .subcommand(
            command(
                "put",
                "KEY [VALUE]",
                "Write a key; the value is read from standard input if omitted",
            )
            .arg(text("lease", "0", "Lease to attach the key to, in hexadecimal").value_name("ID"))
            .arg(prev_kv("Print the previous record, too"))
            .arg(switch("ignore-value", "Keep the key's value"))
            .arg(switch("ignore-lease", "Keep the key's lease")),
        )
        .subcommand(
            command("del", "KEY [RANGE_END]", "Delete a key or a range of keys")
                .args(range)
                .arg(prev_kv("Print the deleted records, too"))
                .arg(switch("range", "Skip the 2-second wait before deleting a range")),
        )
        .subcommand(
            command("compaction", "REVISION", "Discard the history before a revision").arg(switch(
                "physical",
                "Wait until the server has removed the discarded versions from its store",
            )),
        )
        .subcommand(
            group("endpoint", "Check the servers at --endpoints")
                .subcommand(command("endpoint health", "", "Check that requests are served").arg(cluster()))
                .subcommand(
                    command("endpoint status", "", "Print version, size, leader and indexes").arg(cluster()),
                )
                .subcommand(
                    command("endpoint hashkv", "", "Print a hash over the history of the keys")
                        .arg(cluster())
                        .arg(number("rev", "Newest revision to include; 0 for all")),
                ),
        )
        .subcommand(
            group("member", "List and change the members")
                .subcommand(command("member list", "", "List the members").arg(consistency()))
                .subcommand(
                    command("member add", "NAME", "Add a member; start it afterwards")
                        .arg(peer_urls())
                        .arg(switch("learner", "Add the member as a learner")),
                )
                .subcommand(command("member remove", "MEMBER_ID", "Remove a member"))
                .subcommand(
                    command("member update", "MEMBER_ID", "Change the peer URLs of a member")
                        .arg(peer_urls()),
                )
                .subcommand(command("member promote", "MEMBER_ID", "Make a learner a voter")),
        )
        .subcommand(
            group("alarm", "List and disarm alarms")
                .subcommand(command("alarm list", "", "List the alarms"))
                .subcommand(command("alarm disarm", "", "Disarm all alarms")),
        )
        .subcommand(command("defrag", "", "Free disk space of the servers at --endpoints").arg(cluster()))
        .subcommand(
            group("snapshot", "Save and check backups")
                .subcommand(command(
                    "snapshot save",
                    "FILE",
                    "Save the state of a server to a file, for `kvorum restore`",
                ))
                .subcommand(command(
                    "snapshot status",
                    "FILE",
                    "Check a saved file, and print its hash, revision and size",
                ))
                .subcommand(restore()),
        )
        .subcommand(command(
            "move-leader",
            "MEMBER_ID",
            "Transfer leadership to a member",
        ))
        .subcommand(command("version", "", "Print the version"))
}

/// True if this module supports the command.
pub fn is_known(name: &str) -> bool {
    definition()
        .get_subcommands()
        .any(|command| command.get_name() == name)
}

/// The error for an unsupported command.
pub fn not_here(name: &str) -> Failed {
    Failed::error(match ELSEWHERE.iter().find(|(known, _)| *known == name) {
        Some((_, "")) => format!("`etcdctl {name}` is not supported by kvorum"),
        Some((_, instead)) => {
            format!("`etcdctl {name}` is not supported by kvorum: use {instead}, or etcd's own etcdctl")
        }
        None => format!("unknown command \"{name}\" for \"{NAME}\"\nRun '{NAME} --help' for usage."),
    })
}

/// The positional arguments.
pub fn given(matches: &ArgMatches) -> Vec<&OsString> {
    matches.get_many("words").into_iter().flatten().collect()
}

/// The value of a string flag.
pub fn text_of<'a>(matches: &'a ArgMatches, name: &str) -> &'a str {
    matches.get_one::<String>(name).map_or("", String::as_str)
}

/// The value of an integer flag.
pub fn number_of(matches: &ArgMatches, name: &str) -> i64 {
    *matches.get_one(name).expect("numbers have defaults")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_sound() {
        definition().debug_assert();
    }

    #[test]
    fn flags_stand_anywhere_and_the_last_of_two_counts() {
        let words =
            "etcdctl --endpoints=a:1,b:2 get k -w json --prefix --write-out=table --limit=3 --hex=false";
        let matches = definition().try_get_matches_from(words.split(' ')).unwrap();
        let (name, get) = matches.subcommand().unwrap();
        assert_eq!(name, "get");
        assert!(get.get_flag("prefix") && !get.get_flag("hex") && !get.get_flag("keys-only"));
        assert_eq!((text_of(get, "write-out"), number_of(get, "limit")), ("table", 3));
        let endpoints: Vec<&String> = get.get_many("endpoints").unwrap().collect();
        assert_eq!(endpoints, ["a:1", "b:2"]);
        assert_eq!(given(get), ["k"]);
    }

    #[test]
    fn a_command_may_be_shortened() {
        let matches = definition()
            .try_get_matches_from(["etcdctl", "compact", "7"])
            .unwrap();
        assert_eq!(matches.subcommand_name(), Some("compaction"));
    }

    #[test]
    fn other_commands_name_their_replacement() {
        assert!(not_here("watch").message.contains("use kvorum watch"));
        assert!(not_here("nonsense").message.starts_with("unknown command"));
        assert!(is_known("get") && !is_known("watch"));
    }
}
