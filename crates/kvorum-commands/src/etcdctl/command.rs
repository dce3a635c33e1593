//! The command line of `etcdctl`, with the commands, flags and variables of etcd 3.7.

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{Arg, ArgAction, Command, value_parser};

use crate::etcdctl::{NAME, utl};
use crate::settings::etcd::values;

const TXN: &str = r#"The input has three sections, and an empty line ends each of them:
  conditions             TARGET("KEY") OP "OPERAND"    TARGET: value version create mod lease; OP: = != < >
  requests if all hold   put, get and del, with their flags
  requests otherwise     the same"#;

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
        .allow_hyphen_values(true)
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

/// Makes `arg` a global flag that can also be set through the environment variable `variable`. An empty variable
/// counts as not set.
fn global(arg: Arg, variable: &'static str) -> Arg {
    let is_empty = std::env::var_os(variable).is_some_and(|value| value.is_empty());
    arg.global(true)
        .env((!is_empty).then_some(variable))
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
    const IGNORED: [(&str, &str); 8] = [
        ("dial-timeout", "ETCDCTL_DIAL_TIMEOUT"),
        ("keepalive-time", "ETCDCTL_KEEPALIVE_TIME"),
        ("keepalive-timeout", "ETCDCTL_KEEPALIVE_TIMEOUT"),
        ("max-request-bytes", "ETCDCTL_MAX_REQUEST_BYTES"),
        ("max-recv-bytes", "ETCDCTL_MAX_RECV_BYTES"),
        ("discovery-srv-name", "ETCDCTL_DISCOVERY_SRV_NAME"),
        ("insecure-discovery", "ETCDCTL_INSECURE_DISCOVERY"),
        ("debug", "ETCDCTL_DEBUG"),
    ];
    let ignored = IGNORED.iter().map(|(name, variable)| {
        let arg = match *name {
            "insecure-discovery" | "debug" => switch(name, ""),
            name => text(name, "", ""),
        };
        global(arg, variable).hide(true)
    });
    let discovery = global(text("discovery-srv", "", "").short('d'), "ETCDCTL_DISCOVERY_SRV").hide(true);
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
        text(
            "endpoints",
            "127.0.0.1:2379",
            "Client addresses or URLs, comma-separated",
        )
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
    .arg(global(
        text(
            "auth-jwt-token",
            "",
            "Token to authenticate with, instead of --user",
        ),
        "ETCDCTL_AUTH_JWT_TOKEN",
    ))
    .arg(global(
        plaintext("insecure-transport"),
        "ETCDCTL_INSECURE_TRANSPORT",
    ))
    .args(ignored)
    .args(certificates)
    .arg(unverified)
    .arg(discovery)
}

/// The flag that selects TLS if it is false.
fn plaintext(name: &'static str) -> Arg {
    let help = "With =false, use TLS for addresses without a scheme, even without certificate files";
    switch(name, help).default_value("true")
}

/// The help text of `etcdctl options`.
pub fn options() -> Command {
    with_globals(Command::new(NAME))
        .help_template("{all-args}")
        .disable_help_flag(true)
}

/// A command with subcommands.
fn group(name: &'static str, about: &'static str) -> Command {
    Command::new(name)
        .about(about)
        .subcommand_required(true)
        .arg_required_else_help(true)
}

/// Adds `status` and `restore` to the group `snapshot` of a program.
fn with_snapshot_files(snapshot: Command, program: &str) -> Command {
    let status = command(
        "status",
        "FILE",
        "Check a saved file, and print its hash, revision and size",
    );
    let restore = command(
        "restore",
        "FILE",
        "Create the data directory of one member of a new cluster from a saved file",
    )
    .arg(text("data-dir", "", "Data directory to create [default: NAME.etcd]").value_name("DIR"))
    .arg(
        text(
            "wal-dir",
            "",
            "Directory for the log, if the member has --wal-dir",
        )
        .value_name("DIR"),
    )
    .arg(text("name", "default", "Name of this member"))
    .arg(
        text(
            "initial-cluster",
            "default=http://localhost:2380",
            "All members of the new cluster",
        )
        .value_name("NAME=URL,..."),
    )
    .arg(text(
        "initial-cluster-token",
        "etcd-cluster",
        "Token of the new cluster",
    ))
    .arg(
        text(
            "initial-advertise-peer-urls",
            "http://localhost:2380",
            "Peer URLs of this member",
        )
        .value_name("URL"),
    )
    .arg(switch(
        "skip-hash-check",
        "Accept a file whose checksum is missing or wrong",
    ))
    .arg(number("bump-revision", "Add this to the revision").value_parser(value_parser!(u64)))
    .arg(switch(
        "mark-compacted",
        "Compact the history at the new revision; required with --bump-revision",
    ))
    .arg(text("initial-memory-map-size", "", "").hide(true));
    snapshot.subcommands([status, restore].map(|command| {
        let usage = format!("{program} snapshot {} [OPTIONS] FILE", command.get_name());
        command.override_usage(usage)
    }))
}

/// The definition of the command line of `etcdutl`.
pub fn etcdutl() -> Command {
    let format = text(
        "write-out",
        "simple",
        "Output format: fields, json, simple or table",
    );
    Command::new(utl::NAME)
        .about("The commands of etcd's etcdutl for snapshots")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args_override_self(true)
        .infer_subcommands(true)
        .arg(format.value_name("FORMAT").short('w').global(true))
        .arg(text("timeout", "", "").hide(true).global(true))
        .subcommand(with_snapshot_files(
            group("snapshot", "Check and restore snapshots"),
            utl::NAME,
        ))
        .subcommand(Command::new("version").about("Print the version"))
}

/// The definition of the command line.
pub fn definition() -> Command {
    let root = with_globals(Command::new(NAME))
        .about("The commands of etcd's etcdctl")
        .after_help("kvorum's own commands are in `kvorum --help`.")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args_override_self(true)
        .infer_subcommands(true);
    with_auth(with_cluster(with_coordination(with_keys(root))))
        .subcommand(make_mirror())
        .subcommand(command("options", "", "List the options of all commands"))
        .subcommand(command("version", "", "Print the version"))
}

fn consistency() -> Arg {
    text("consistency", "l", "l for linearizable, s for serializable reads")
}

fn prefix() -> Arg {
    switch("prefix", "All keys that start with KEY")
}

fn range() -> [Arg; 2] {
    let help = "All keys that are greater than or equal to KEY, compared byte by byte";
    [prefix(), switch("from-key", help)]
}

fn with_keys(root: Command) -> Command {
    let prev_kv = |help| switch("prev-kv", help);
    let interactive = |help| switch("interactive", help).short('i');
    root.subcommand(
        command("get", "KEY [RANGE_END]", "Read a key or a range of keys")
            .args(range())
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
            .arg(number("max-mod-rev", "Maximum modification revision"))
            .arg(switch(
                "stream",
                "Receive the keys in parts, with the method RangeStream",
            )),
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
            .args(range())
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
        command("txn", "", "Run a transaction from standard input")
            .after_help(TXN)
            .arg(interactive("Print a prompt before each section")),
    )
    .subcommand(
        command(
            "watch",
            "KEY [RANGE_END] [-- COMMAND...]",
            "Print changes of keys, and run a command for each",
        )
        .arg(prefix())
        .arg(number("rev", "First revision; 0 for the next change"))
        .arg(prev_kv("Print the previous record, too"))
        .arg(switch(
            "progress-notify",
            "Print the revision periodically while nothing changes",
        ))
        .arg(interactive(
            "Read the lines `watch ARGUMENTS` and `progress` from standard input",
        )),
    )
}

fn with_coordination(root: Command) -> Command {
    root.subcommand(
        group("lease", "Grant, renew, list and revoke leases")
            .subcommand(command("lease grant", "SECONDS", "Create a lease"))
            .subcommand(command("lease revoke", "ID", "End a lease and delete its keys"))
            .subcommand(
                command("lease timetolive", "ID", "Print the remaining time of a lease")
                    .arg(switch("keys", "Print its keys, too")),
            )
            .subcommand(command("lease list", "", "List the leases"))
            .subcommand(
                command("lease keep-alive", "ID", "Renew a lease until it ends")
                    .arg(switch("once", "Renew it once")),
            ),
    )
    .subcommand(
        command(
            "lock",
            "NAME [--] [COMMAND...]",
            "Hold a lock while a command runs, or until interrupted",
        )
        .arg(number("ttl", "Time to live of the lock's lease, in seconds").default_value("10")),
    )
    .subcommand(
        command(
            "elect",
            "NAME [VALUE]",
            "Take part in a leader election, or observe it",
        )
        .arg(switch("listen", "Print each leader until interrupted").short('l')),
    )
}

fn with_cluster(root: Command) -> Command {
    let peer_urls = || text("peer-urls", "", "Peer URLs of the member, comma-separated").value_name("URL");
    let cluster = || {
        let help = "Use the client URLs of all members instead of --endpoints";
        switch("cluster", help)
    };
    root.subcommand(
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
                command("member update", "MEMBER_ID", "Change the peer URLs of a member").arg(peer_urls()),
            )
            .subcommand(command("member promote", "MEMBER_ID", "Make a learner a voter")),
    )
    .subcommand(
        group("alarm", "List and disarm alarms")
            .subcommand(command("alarm list", "", "List the alarms"))
            .subcommand(command("alarm disarm", "", "Disarm all alarms")),
    )
    .subcommand(command("defrag", "", "Free disk space of the servers at --endpoints").arg(cluster()))
    .subcommand(with_snapshot_files(
        group("snapshot", "Save, check and restore snapshots").subcommand(command(
            "snapshot save",
            "FILE",
            "Save the state of a server to a file",
        )),
        NAME,
    ))
    .subcommand(command(
        "move-leader",
        "MEMBER_ID",
        "Transfer leadership to a member",
    ))
    .subcommand(
        group(
            "downgrade",
            "Downgrade a cluster of etcd; for kvorum, see `kvorum upgrade`",
        )
        .subcommand(command(
            "downgrade validate",
            "VERSION",
            "Check that a downgrade is possible",
        ))
        .subcommand(command("downgrade enable", "VERSION", "Start a downgrade"))
        .subcommand(command("downgrade cancel", "", "Cancel a downgrade")),
    )
}

fn with_auth(root: Command) -> Command {
    let interactive = || {
        switch(
            "interactive",
            "With =false, read the password from standard input once, not twice",
        )
        .default_value("true")
    };
    root.subcommand(
        group("auth", "Enable and disable authentication")
            .subcommand(command("auth enable", "", "Require a user for all requests"))
            .subcommand(command("auth disable", "", "Allow all requests without a user"))
            .subcommand(command(
                "auth status",
                "",
                "Print whether authentication is enabled",
            )),
    )
    .subcommand(
        group("user", "Manage users")
            .subcommand(
                command("user add", "NAME[:PASSWORD]", "Add a user")
                    .arg(interactive())
                    .arg(text("new-user-password", "", "Password of the new user"))
                    .arg(switch(
                        "no-password",
                        "Add a user that only a certificate can identify",
                    )),
            )
            .subcommand(command("user delete", "NAME", "Delete a user"))
            .subcommand(
                command("user get", "NAME", "Print the roles of a user")
                    .arg(switch("detail", "Print the permissions of the roles, too")),
            )
            .subcommand(command("user list", "", "List the users"))
            .subcommand(command("user passwd", "NAME", "Change the password of a user").arg(interactive()))
            .subcommand(command("user grant-role", "NAME ROLE", "Give a user a role"))
            .subcommand(command(
                "user revoke-role",
                "NAME ROLE",
                "Take a role from a user",
            )),
    )
    .subcommand(
        group("role", "Manage roles and their permissions")
            .subcommand(command("role add", "ROLE", "Add a role"))
            .subcommand(command("role delete", "ROLE", "Delete a role"))
            .subcommand(command("role get", "ROLE", "Print the permissions of a role"))
            .subcommand(command("role list", "", "List the roles"))
            .subcommand(
                command(
                    "role grant-permission",
                    "ROLE read|write|readwrite KEY [RANGE_END]",
                    "Give a role access to keys",
                )
                .args(range()),
            )
            .subcommand(
                command(
                    "role revoke-permission",
                    "ROLE KEY [RANGE_END]",
                    "Take a permission from a role",
                )
                .args(range()),
            ),
    )
}

fn make_mirror() -> Command {
    let file = |name, help| text(name, "", help).value_name("FILE");
    command(
        "make-mirror",
        "DESTINATION",
        "Copy keys to another cluster, and then all of their changes",
    )
    .arg(text("prefix", "", "Copy only the keys that start with this"))
    .arg(number("rev", "Copy only the changes from this revision on"))
    .arg(number("max-txn-ops", "Maximum number of changes in one transaction").default_value("128"))
    .arg(text(
        "dest-prefix",
        "",
        "Replacement of --prefix at the destination",
    ))
    .arg(switch("no-dest-prefix", "Remove --prefix at the destination"))
    .arg(file("dest-cacert", "CA certificates that verify the destination"))
    .arg(file("dest-cert", "Client certificate for the destination"))
    .arg(file("dest-key", "Private key of that certificate"))
    .arg(plaintext("dest-insecure-transport"))
    .arg(text("dest-user", "", "User at the destination").value_name("NAME[:PASSWORD]"))
    .arg(text("dest-password", "", "Password of that user"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_sound() {
        definition().debug_assert();
    }
}
