//! What operators write: flags, variables, configuration files, and the input of commands.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use clap::{Args, FromArgMatches};
use kvorum_cli::escape;
use kvorum_cli::moment::{self, Moment, format_time};
use kvorum_cli::records::record::{ExportLine, parse_line};
use kvorum_commands::settings::config::{Configuration, Flags, Sources, auth_token};
use kvorum_commands::settings::etcd::{self, urls, values};
use kvorum_commands::settings::start::{EnvFile, StoreFlags, Variables};
use kvorum_model::SkipEntry;
use kvorum_model::units::{format_duration, format_size, parse_duration, parse_size};
use kvorum_options::join_token::JoinToken;
use kvorum_options::{Address, InitialMember};

use crate::{Target, in_file, split, texts};

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "join-token",
        examples: join_token_examples,
        check: join_token,
        rounds: 5000,
    },
    Target {
        name: "address",
        examples: address_examples,
        check: address,
        rounds: 5000,
    },
    Target {
        name: "value",
        examples: value_examples,
        check: value,
        rounds: 10_000,
    },
    Target {
        name: "moment",
        examples: moment_examples,
        check: moment,
        rounds: 5000,
    },
    Target {
        name: "escaped-key",
        examples: escaped_key_examples,
        check: escaped_key,
        rounds: 3000,
    },
    Target {
        name: "completed-line",
        examples: completed_line_examples,
        check: kvorum_commands::commands::completion::fuzz,
        rounds: 1000,
    },
    Target {
        name: "flags",
        examples: flags_examples,
        check: flags,
        rounds: 1000,
    },
    Target {
        name: "toml",
        examples: toml_examples,
        check: toml,
        rounds: 500,
    },
    Target {
        name: "env-file",
        examples: env_file_examples,
        check: env_file,
        rounds: 800,
    },
    Target {
        name: "etcd-flags",
        examples: etcd_flags_examples,
        check: etcd_flags,
        rounds: 2000,
    },
    Target {
        name: "etcd-yaml",
        examples: etcd_yaml_examples,
        check: etcd_yaml,
        rounds: 1500,
    },
    Target {
        name: "hosts",
        examples: hosts_examples,
        check: kvorum_commands::settings::start::fuzz_hosts,
        rounds: 2000,
    },
    Target {
        name: "key-file",
        examples: key_file_examples,
        check: key_file,
        rounds: 300,
    },
    Target {
        name: "export",
        examples: export_examples,
        check: export,
        rounds: 5000,
    },
    Target {
        name: "import",
        examples: import_examples,
        check: kvorum_cli::records::import::fuzz,
        rounds: 2000,
    },
    Target {
        name: "txn",
        examples: txn_examples,
        check: kvorum_commands::commands::txn::fuzz,
        rounds: 5000,
    },
    Target {
        name: "etcdctl-line",
        examples: etcdctl_examples,
        check: kvorum_commands::etcdctl::fuzz,
        rounds: 500,
    },
    Target {
        name: "history",
        examples: history_examples,
        check: history,
        rounds: 2000,
    },
];

/// One argument on each line.
fn arguments(input: &[u8]) -> Vec<OsString> {
    let lines = input.split(|byte| *byte == b'\n');
    lines.map(|line| OsString::from_vec(line.to_vec())).collect()
}

fn join_token_examples() -> Vec<Vec<u8>> {
    texts(&["7.0123456789abcdef0123456789abcdef.fedcba9876543210FEDCBA9876543210"])
}

fn join_token(input: &[u8]) -> bool {
    let Ok(token) = String::from_utf8_lossy(input).parse::<JoinToken>() else {
        return false;
    };
    assert_eq!(token.text().parse(), Ok(token));
    true
}

fn address_examples() -> Vec<Vec<u8>> {
    texts(&[
        "127.0.0.1:2379",
        "[::1]:2380",
        "a=localhost:2380",
        "https://localhost:2379/,unix://a.sock:0",
        "a=http://127.0.0.1:1,b=http://[::1]:2",
    ])
}

/// Addresses of members, URLs of etcd's flags, and endpoints of clients.
fn address(input: &[u8]) -> bool {
    let text = &*String::from_utf8_lossy(input);
    let address = text.parse::<Address>();
    if let Ok(address) = &address {
        assert_eq!(address.to_string().parse().as_ref(), Ok(address));
    }
    let list = urls::parse_list(text);
    for url in list.iter().flatten() {
        let _ = (url.address(), url.bind_address(), url.path(), url.to_string());
    }
    // A client connects only at its first call. With these options it does not load the system's certificates.
    let options = kvorum_client::Options {
        endpoints: vec![text.to_owned()],
        ..Default::default()
    };
    let tls = kvorum_client::TlsOptions {
        insecure_skip_verify: true,
        ..Default::default()
    };
    let client = kvorum_client::Client::over_tls(options, &tls);
    let others = [
        text.parse::<InitialMember>().is_ok(),
        urls::parse_cluster(text).is_ok(),
    ];
    address.is_ok() || list.is_ok() || client.is_ok() || others.contains(&true)
}

fn moment_examples() -> Vec<Vec<u8>> {
    texts(&[
        "41",
        "1h30m",
        "an hour 10 minutes ago",
        "14:05",
        "2026-03-01 14:05:30.5",
        "9999-12-30 23:59",
        "2026-03-01T14:05:30+01:00",
        "9999-12-31T23:59:59-23:00",
    ])
}

/// The revisions and times of `--at`.
fn moment(input: &[u8]) -> bool {
    let moment = moment::parse(&String::from_utf8_lossy(input));
    match moment {
        Ok(Moment::Revision(revision)) => assert!(revision > 0),
        Ok(Moment::Time(ms @ 1000..)) if format_time(ms) != "-" => {
            assert_eq!(moment::parse(&format_time(ms)), Ok(Moment::Time(ms - ms % 1000)));
        }
        _ => {}
    }
    moment.is_ok()
}

fn escaped_key_examples() -> Vec<Vec<u8>> {
    texts(&["app/é", r"a\x1b[2J\x5c\x00", "'\u{9b}\u{202e}\r\n"])
}

/// The keys of `--escaped`. The input is also a key, which must be shown without control characters and be read back.
fn escaped_key(input: &[u8]) -> bool {
    let shown = escape::key(input);
    assert!(!shown.contains(char::is_control), "{shown:?}");
    match shown.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        Some(quoted) => assert_eq!(escape::unescape(quoted.as_bytes()).unwrap(), input),
        None => assert_eq!(shown.as_bytes(), input),
    }
    escape::unescape(input).is_ok()
}

fn completed_line_examples() -> Vec<Vec<u8>> {
    texts(&[r#"kvorum get --cert=~/a "${B}!" $(c (d)) `e` 2>f 'g h'\ é"#])
}

fn value_examples() -> Vec<Vec<u8>> {
    texts(&[
        "1h30m",
        "1.5s",
        "250ms",
        "-2.5h3µs",
        "30d",
        "64MiB",
        "1.5GB",
        "4096",
        "694d7a3b5c2e1f00",
        "12-0badf00d",
        "jwt,priv-key=k,pub-key=p,sign-method=ES256,ttl=10m",
        "alice:secret",
    ])
}

/// The values of single flags: durations, sizes, IDs, `--auth-token`, `--user` and `KVORUM_SKIP_ENTRY`.
fn value(input: &[u8]) -> bool {
    let text = &*String::from_utf8_lossy(input);
    let (duration, size) = (parse_duration(text), parse_size(text));
    if let Ok(duration) = duration {
        assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
    }
    if let Ok(size) = size {
        assert_eq!(parse_size(&format_size(size)), Ok(size));
    }
    let _ = kvorum_cli::password::parse_user(text);
    [
        duration.is_ok(),
        size.is_ok(),
        values::nanoseconds(text).is_some(),
        kvorum_commands::commands::lease::parse_id(text).is_ok(),
        text.parse::<SkipEntry>().is_ok(),
        auth_token::read(text)
            .map(|token| auth_token::show(&token))
            .is_ok(),
    ]
    .contains(&true)
}

/// Combines the sources of a member's settings, and prints the result as `kvorum config` does.
fn load(file: Option<&Path>, env_file: EnvFile<'_>, arguments: Vec<OsString>) -> Option<()> {
    let command = StoreFlags::augment_args(Flags::augment_args(clap::Command::new("serve")));
    let matches = command
        .no_binary_name(true)
        .try_get_matches_from(arguments)
        .ok()?;
    let outside = [("OUTSIDE".into(), "1".into())];
    let config = Configuration::load(Sources {
        file,
        variables: &Variables::read(outside, env_file, Path::new("")).ok()?,
        flags: &Flags::from_arg_matches(&matches).ok()?,
        store_flags: &StoreFlags::from_arg_matches(&matches).ok()?,
        started_as: None,
    });
    let config = config.ok()?;
    config.print_toml(&mut Vec::new()).unwrap();
    config.print_json(&mut Vec::new()).unwrap();
    Some(())
}

fn flags_examples() -> Vec<Vec<u8>> {
    texts(&[
        "--name=a\n--listen-peer=127.0.0.1:1\n--initial-cluster=a=127.0.0.1:1,b=127.0.0.1:2",
        "--election-timeout=2s\n--heartbeat-interval=100ms\n--history=1h\n--lease-reads",
        "--memory-budget=256MiB\n--request-bytes-max=2MiB\n--requests-max=100\n--log-bytes-max=64MiB",
        "--id=node-1\n--port=8080\n--peers=node-2=localhost:8081,node-3=localhost:8082",
        "--id=node-1\n--http-port=9000\n--peers=node-2,node-3",
    ])
}

fn flags(input: &[u8]) -> bool {
    load(None, EnvFile::None, arguments(input)).is_some()
}

fn toml_examples() -> Vec<Vec<u8>> {
    let text = "name = \"a\" # é\nlisten-client = [\"127.0.0.1:1\", '127.0.0.1:2']\r\nrequests-max = 100\nlease-reads = true\n";
    let utf16 = format!("\u{feff}{text}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    vec![text.into(), utf16]
}

fn toml(input: &[u8]) -> bool {
    in_file(input, |path| load(Some(path), EnvFile::None, Vec::new())).is_some()
}

fn env_file_examples() -> Vec<Vec<u8>> {
    texts(&[
        include_str!("../included/env2"),
        "export A='x y' # c\nB=\"é\\n${A}$OUTSIDE\nz\"\nKVORUM_NAME=n${OUTSIDE}\nKVORUM_HISTORY=5m\n",
        "RAFT_ID=1\nRAFT_CLUSTER=1@localhost:8000,2@localhost:8001\nRAFT_ELECTION_TIMEOUT=2000\n\
         BADGER_KV_PATH=/d/kv\nBADGER_ENTRY_PATH=/d/entry\nBADGER_STATE_PATH=/d/state\n",
    ])
}

/// The syntax of `.env` and of systemd's files, and the variables of kvorum and of the replaced systems.
fn env_file(input: &[u8]) -> bool {
    kvorum_commands::settings::config::installed::environment_file::parse(&String::from_utf8_lossy(input));
    in_file(input, |path| load(None, EnvFile::Given(path), Vec::new())).is_some()
}

/// An input is etcd's arguments. Variables follow after an empty line.
fn etcd_flags_examples() -> Vec<Vec<u8>> {
    texts(&[
        "--name\na\n-initial-cluster=a=http://localhost:2380,b=http://127.0.0.1:2\n--initial-cluster-state=new",
        "--heartbeat-interval=100\n--election-timeout=1000\n--quota-backend-bytes=0x10000000\n--max-request-bytes=2000000",
        "--auto-compaction-mode=periodic\n--auto-compaction-retention=1\n--grpc-keepalive-interval=1h30m\n--auth-token-ttl=300",
        "--feature-gates=InitialCorruptCheck=true\n--cors=http://a,*\n\nETCD_NAME=b\nETCD_SNAPSHOT_COUNT=5",
    ])
}

fn etcd_flags(input: &[u8]) -> bool {
    let (flags, variables) = split(input, b"\n\n");
    let variables = variables.split(|byte| *byte == b'\n').map(|line| {
        let (name, value) = split(line, b"=");
        (
            OsString::from_vec(name.to_vec()),
            OsString::from_vec(value.to_vec()),
        )
    });
    etcd::fuzzing::flags(&arguments(flags), variables).is_some()
}

fn etcd_yaml_examples() -> Vec<Vec<u8>> {
    texts(&[
        "name: &n 'a'\ndata-dir: *n\nelection-timeout: 1000\nlog-outputs: [stderr]\nclient-transport-security:\n  auto-tls: false\n",
        "{\"name\": \"a\", \"auto-compaction-retention\": \"1\", \"grpc-keepalive-timeout\": 20000000000}",
    ])
}

fn etcd_yaml(input: &[u8]) -> bool {
    in_file(input, etcd::fuzzing::file).is_some()
}

fn hosts_examples() -> Vec<Vec<u8>> {
    texts(&["127.0.0.1 localhost # a comment\n127.0.0.2\tnode.kvorum.local node\n"])
}

fn key_file_examples() -> Vec<Vec<u8>> {
    texts(&[
        include_str!("../included/ed25519.key"),
        include_str!("../included/p256.key"),
        include_str!("../included/p256.pub"),
        include_str!("../included/rsa.pub"),
    ])
}

fn key_file(input: &[u8]) -> bool {
    use kvorum_tls::keys::{private_key, public_key};
    in_file(input, |path| {
        public_key("key", path).is_ok() | private_key("key", path).is_ok()
    })
}

fn export_examples() -> Vec<Vec<u8>> {
    texts(&[
        r#"{"key":"a\u00e9\n","value":"1"}"#,
        r#"{"key_b64":"/wA=","value_b64":""}"#,
    ])
}

/// Whatever `import` accepts, and whatever bytes a record has, `export` writes a line that gives the same record.
fn export(input: &[u8]) -> bool {
    let survives = |key: &[u8], value: &[u8]| {
        let line = serde_json::to_vec(&ExportLine::new(key, value)).unwrap();
        let read = parse_line(&line).unwrap();
        assert_eq!((&read.0[..], &read.1[..]), (key, value));
    };
    survives(b"key", input);
    parse_line(input)
        .map(|(key, value)| survives(&key, &value))
        .is_ok()
}

fn import_examples() -> Vec<Vec<u8>> {
    texts(&[
        r#"[{"key":"a\"]","value":"1"}, {"key_b64":"/wA=","value":""}]"#,
        r#"{"header":{"revision":3},"kvs":[{"key":"YQ==","version":1,"lease":7}],"more":true}"#,
        r#"{"revision":3,"count":1,"kvs":[{"key":"a","value":"\\","version":1}]}"#,
    ])
}

fn txn_examples() -> Vec<Vec<u8>> {
    texts(&[
        "if:\n mod(\"a\") = 0\n value(\"é\\xff\") != \"b\"\nthen:\n put \"a\" 'b c'\nelse:\n get a --prefix\n# c\n",
        "version(\"a\") > \"1\"\nlease(\"a\") < 7\n\ndel a\n\nget \"\\t\\\"\"\n",
    ])
}

fn etcdctl_examples() -> Vec<Vec<u8>> {
    texts(&[
        r#"value("é\xff\u00e4\101") != `b`"#,
        r#"put "a\t\U0001f600" 'b c' --lease 1f"#,
        "--rev 3 -w json watch --prefix k -- echo -n",
    ])
}

fn history_examples() -> Vec<Vec<u8>> {
    texts(&[
        r#"{"op":{"client":1,"invoked":2,"op":{"put":{"key":"clé","value":{"hex":"00ff"}}},"outcome":"unknown"}}"#,
    ])
}

fn history(input: &[u8]) -> bool {
    kvorum_testkit::check::History::read_json_lines(input).is_ok()
}
