//! One session of `etcdctl`, run three times. Exit codes and output must be the same:
//!
//! - of etcd's own etcdctl on the reference and on kvorum, which compares the servers;
//! - of etcd's own etcdctl and `kvorum etcdctl`, each on a kvorum, which compares the programs. Both also send each
//!   command that only reads to the same server, and must print the same bytes.
//!
//! [`session`] has the commands. [`own`] has the intended differences, and what needs two commands at once.

mod own;
mod session;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use kvorum_client::proto::etcd::{self, cluster_client::ClusterClient, lease_client::LeaseClient};
use prost::Message;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::cluster::{Cluster, Member};
use crate::program::binary;
use crate::reference::{Reference, tool};

/// Longest that a command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// How what is printed is compared.
enum As {
    /// Word for word.
    Text,
    /// As JSON with the order of its fields, but for the values that are a server's own.
    Json,
    /// Line by line, but for words with digits: identifiers, addresses, sizes, times.
    Shape,
    /// The same, where the order of lines is that of identifiers.
    Sorted,
    /// As a message, but for the header's own fields.
    Message(fn(&[u8]) -> String),
    /// The first so many lines word for word; then the command, which goes on, gets SIGTERM.
    Lines(usize),
    /// The same, but for words with digits.
    ShapedLines(usize),
    /// Word for word, but the error must only contain this text.
    Naming(&'static str),
}
use As::{Json, Lines, Message as AsMessage, Naming, Shape, ShapedLines, Sorted, Text};

/// One command: its arguments, divided at spaces, its standard input, and how it is compared. In the arguments, `$OWN`
/// is the ID of the first member, `$LEARNER` that of the learner, `$FILE` a file that is not there, `$PORT`
/// the server's port, and `''` an empty argument. Variables come first, as in a shell.
struct Row(&'static str, &'static str, As);

/// A lease that both have from the beginning: those of `lease grant` have IDs of their own.
const LEASE: i64 = 0x10e1;

/// Fields of JSON that are a server's own.
const OWN_FIELDS: [&str; 16] = [
    "cluster_id",
    "member_id",
    "raft_term",
    "raftTerm",
    "raftIndex",
    "raftAppliedIndex",
    "leader",
    "dbSize",
    "dbSizeInUse",
    "took",
    "ID",
    "id",
    "ttl",
    "name",
    "clientURLs",
    "peerURLs",
];

/// Commands that kvorum answers as etcd 3.7 does, and not as the reference: RangeStream, and AuthStatus without a user.
const NEWER: [&str; 2] = ["--stream", "auth status --user=:"];

/// Commands that change nothing, and print the same each time.
const READS: [&str; 12] = [
    "get ",
    "watch ",
    "member list",
    "endpoint status",
    "endpoint hashkv",
    "alarm list",
    "lease list",
    "auth status",
    "user get",
    "user list",
    "role get",
    "role list",
];

/// What a command left behind.
#[derive(Debug, PartialEq)]
struct Left {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

/// A server, and the `etcdctl` that asks it.
#[derive(Clone)]
struct Side {
    etcdctl: PathBuf,
    endpoint: String,
    channel: Channel,
    /// Where `$FILE` is.
    file: String,
}

impl Side {
    async fn of(etcdctl: PathBuf, endpoint: &str, dir: &Path, name: &str) -> Side {
        let address = Channel::from_shared(format!("http://{endpoint}")).unwrap();
        let channel = address.connect().await.unwrap();
        let lease = etcd::LeaseGrantRequest { id: LEASE, ttl: 1000 };
        LeaseClient::new(channel.clone())
            .lease_grant(lease)
            .await
            .unwrap();
        Side {
            etcdctl,
            endpoint: endpoint.to_owned(),
            channel,
            file: dir.join(name).display().to_string(),
        }
    }

    /// The same server with etcd's own `etcdctl`.
    fn with_reference(&self) -> Side {
        Side {
            etcdctl: tool("etcd-ref-ctl"),
            ..self.clone()
        }
    }

    fn port(&self) -> &str {
        self.endpoint.rsplit(':').next().unwrap()
    }

    async fn arguments(&self, args: &str) -> Vec<String> {
        let mut args = args.replace("$FILE", &self.file).replace("$PORT", self.port());
        if args.contains("$OWN") || args.contains("$LEARNER") {
            let request = etcd::MemberListRequest { linearizable: true };
            let mut client = ClusterClient::new(self.channel.clone());
            let members = client.member_list(request).await.unwrap().into_inner().members;
            for (name, is_learner) in [("$OWN", false), ("$LEARNER", true)] {
                if let Some(member) = members.iter().find(|member| member.is_learner == is_learner) {
                    args = args.replace(name, &format!("{:x}", member.id));
                }
            }
        }
        args.split(' ').map(|word| word.replace("''", "")).collect()
    }

    async fn start(&self, args: &str) -> Running {
        let mut command = Command::new(&self.etcdctl);
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        if !args.to_lowercase().contains("endpoints") {
            command.args(["--endpoints", &self.endpoint]);
        }
        for word in self.arguments(args).await {
            match word.split_once('=').filter(|_| word.starts_with("ETCDCTL_")) {
                Some((name, value)) => command.env(name, value),
                None => command.arg(word),
            };
        }
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        Running {
            name: format!("{} {args} on {}", self.etcdctl.display(), self.endpoint),
            output: BufReader::new(child.stdout.take().unwrap()),
            child,
        }
    }

    async fn run(&self, Row(args, stdin, how): &Row) -> Left {
        let mut running = self.start(args).await;
        running.write(stdin).await;
        let (Lines(count) | ShapedLines(count)) = how else {
            return running.end(how).await;
        };
        drop(running.child.stdin.take());
        let stdout = running.lines(*count).await;
        Left {
            stdout,
            ..running.terminate().await
        }
    }

    /// What is left if the server's own values are replaced.
    fn levelled(&self, left: &Left, how: &As) -> Left {
        let stderr = self.level(&left.stderr, how);
        Left {
            code: left.code,
            stdout: self.level(&left.stdout, how),
            stderr: match how {
                Naming(text) if stderr.contains(text) => (*text).to_owned(),
                Naming(_) => format!("on {}: {stderr}", self.endpoint),
                _ => stderr,
            },
        }
    }

    fn level(&self, text: &str, how: &As) -> String {
        let text = text
            .replace(&self.endpoint, "ENDPOINT")
            .replace(&self.file, "FILE");
        let text = voters_first(text);
        let shaped = || text.lines().map(|line| shape(line) + "\n");
        match how {
            Text | Lines(_) | AsMessage(_) | Naming(_) => text,
            Shape | ShapedLines(_) => shaped().collect(),
            Sorted => {
                let mut lines: Vec<String> = shaped().collect();
                lines.sort();
                lines.concat()
            }
            Json => match serde_json::from_str(&text) {
                Ok(mut json) => {
                    level_json(&mut json);
                    let names = text.split("\":").filter_map(|before| before.rsplit_once('"'));
                    let names = names.map(|(_, name)| name).filter(|name| *name != "dbSizeQuota");
                    format!("{json} in the order {}", names.collect::<Vec<_>>().join(" "))
                }
                Err(_) => text,
            },
        }
    }
}

/// Reorders a list of members in JSON. Servers order it by IDs, which are hashes of ports and times.
fn voters_first(text: String) -> String {
    let Some((head, rest)) = text.split_once(r#""members":[{"#) else {
        return text;
    };
    let Some((list, tail)) = rest.split_once("}]") else {
        return text;
    };
    let mut members: Vec<&str> = list.split("},{").collect();
    members.sort_by_key(|member| member.contains("isLearner"));
    format!(r#"{head}"members":[{{{}}}]{tail}"#, members.join("},{"))
}

/// A command that has started.
struct Running {
    name: String,
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Running {
    async fn write(&mut self, text: &str) {
        // A command that reads nothing may be gone already.
        let _ = self
            .child
            .stdin
            .as_mut()
            .unwrap()
            .write_all(text.as_bytes())
            .await;
    }

    /// The next lines of its output; fewer if it ends.
    async fn lines(&mut self, count: usize) -> String {
        let mut text = String::new();
        for _ in 0..count {
            let read = timeout(COMMAND_TIMEOUT, self.output.read_line(&mut text)).await;
            read.unwrap_or_else(|_| panic!("{} prints only: {text}", self.name))
                .unwrap();
        }
        text
    }

    async fn terminate(self) -> Left {
        let pid = Pid::from_raw(self.child.id().unwrap() as i32).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        self.end(&Text).await
    }

    /// Closes its input, and waits for its end.
    async fn end(mut self, how: &As) -> Left {
        let mut stdout = Vec::new();
        drop(self.child.stdin.take());
        let both = async {
            tokio::join!(
                self.output.read_to_end(&mut stdout),
                self.child.wait_with_output()
            )
        };
        let Ok((read, ended)) = timeout(COMMAND_TIMEOUT, both).await else {
            panic!("{} does not end; so far: {}", self.name, stdout.escape_ascii())
        };
        let (_, ended) = (read.unwrap(), ended.unwrap());
        // Lines of its log tell of retries, with times and addresses.
        let stderr = String::from_utf8_lossy(&ended.stderr);
        let stderr = stderr.split_inclusive('\n').filter(|line| !line.starts_with('{'));
        Left {
            code: ended.status.code(),
            stdout: match how {
                AsMessage(decode) => decode(&stdout),
                _ => ascii_table(&String::from_utf8_lossy(&stdout)),
            },
            stderr: stderr.collect(),
        }
    }
}

/// Replaces the borders of etcdctl 3.7 by those of earlier versions, which `kvorum etcdctl` prints.
fn ascii_table(text: &str) -> String {
    let corners = ['┌', '┬', '┐', '├', '┼', '┤', '└', '┴', '┘'];
    text.replace('│', "|").replace('─', "-").replace(corners, "+")
}

/// A message that was printed, with a levelled header.
macro_rules! message {
    ($name:ident, $message:ty) => {
        fn $name(bytes: &[u8]) -> String {
            let mut message = <$message>::decode(bytes).unwrap();
            let header = message.header.as_mut().expect("there is a header");
            (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
            format!("{message:?}")
        }
    };
}
message!(range, etcd::RangeResponse);
message!(put, etcd::PutResponse);
message!(delete, etcd::DeleteRangeResponse);
message!(txn, etcd::TxnResponse);

/// A line with words that have digits in them, and the lines of tables, replaced.
fn shape(line: &str) -> String {
    let is_unit = |word: &str| matches!(word.trim_end_matches(','), "B" | "kB" | "MB" | "GB" | "|");
    line.split_whitespace()
        .filter(|word| !is_unit(word) && !word.starts_with('+'))
        .map(|word| {
            if word.contains(|c: char| c.is_ascii_digit()) {
                "#"
            } else {
                word
            }
        })
        .collect::<Vec<_>>()
        .join(" ")
}

/// Replaces what is a server's own.
fn level_json(json: &mut Value) {
    match json {
        Value::Array(all) => all.iter_mut().for_each(level_json),
        Value::Object(fields) => {
            for (name, value) in fields {
                // A record's version is a number, and compared.
                if name == "Status"
                    && let Value::Object(status) = value
                {
                    // Without a quota the field is absent.
                    status.remove("dbSizeQuota");
                }
                // etcd's come in no order.
                if name == "keys"
                    && let Value::Array(keys) = value
                {
                    keys.sort_by_key(Value::to_string);
                }
                let is_own = match name.as_str() {
                    "version" => value.is_string(),
                    name => OWN_FIELDS.contains(&name),
                };
                if is_own {
                    *value = Value::from("OWN");
                } else {
                    level_json(value);
                }
            }
        }
        _ => {}
    }
}

/// The program under the name `etcdctl`.
fn own_etcdctl(dir: &Path) -> PathBuf {
    let path = dir.join("etcdctl");
    std::os::unix::fs::symlink(std::path::absolute(binary()).unwrap(), &path).unwrap();
    path
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn etcdctl_says_the_same() {
    // etcdctl gives a login two seconds, which a busy machine can spend on a hash of the default cost.
    let cheap_hashes = "--bcrypt-cost=4";
    let cluster = Cluster::start(1, &[cheap_hashes]).await;
    let dir = cluster.dir.path();
    let other_dir = tempfile::tempdir_in(dir).unwrap();
    let mut other = Member::new("n1", other_dir.path(), &[cheap_hashes]);
    other.start();
    other.wait_for_status().await;
    other.client().get("ready").await.unwrap();
    let etcd = Reference::start(&["--name=n1", cheap_hashes]).await;
    let reference = Side::of(tool("etcd-ref-ctl"), &etcd.client, dir, "reference").await;
    let served = Side::of(tool("etcd-ref-ctl"), &cluster.members[0].client, dir, "served").await;
    let own = Side::of(own_etcdctl(dir), &other.client, dir, "own").await;
    let mut differences = Vec::new();
    let mut reads = 0;
    for row @ Row(args, _, how) in session::SESSION {
        let mut compare = |[one, other]: [&str; 2], left: &Left, right: &Left| {
            if left != right {
                differences.push(format!("etcdctl {args}\n  {one}: {left:?}\n  {other}: {right:?}"));
            }
        };
        let (on_etcd, on_kvorum, ours) = tokio::join!(reference.run(row), served.run(row), own.run(row));
        let on_kvorum = served.levelled(&on_kvorum, how);
        if !NEWER.iter().any(|newer| args.contains(newer)) {
            compare(
                ["on etcd", "on kvorum"],
                &reference.levelled(&on_etcd, how),
                &on_kvorum,
            );
        }
        compare(["etcd's", "kvorum's"], &on_kvorum, &own.levelled(&ours, how));
        if ours.code.unwrap_or(0) == 0 && READS.iter().any(|read| args.starts_with(read)) {
            let (ours, theirs) = read_by_both(&own, row, ours).await;
            compare(["bytes of etcd's", "bytes of kvorum's"], &theirs, &ours);
            reads += 1;
        }
    }
    println!(
        "{} commands of etcdctl, {reads} of them byte for byte; {} differences",
        session::SESSION.len(),
        differences.len()
    );
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// What both programs print for one server. Indexes and sizes change by themselves, so a difference must last.
async fn read_by_both(own: &Side, row: &Row, mut ours: Left) -> (Left, Left) {
    let reference = own.with_reference();
    let mut theirs = reference.run(row).await;
    for _ in 0..5 {
        if ours != theirs {
            (ours, theirs) = tokio::join!(own.run(row), reference.run(row));
        }
    }
    (ours, theirs)
}
