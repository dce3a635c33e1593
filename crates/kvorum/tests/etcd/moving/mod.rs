//! Data moves from etcd to kvorum and back: as a snapshot, by starting kvorum on etcd's directories, and through a standby.
//!
//! `KVORUM_MOVE_ROUNDS` repeats the random tests with other seeds. `tests/etcd-move/run` does that, also with other versions of etcd.

mod migration;
mod snapshots;
mod standby;

use std::path::Path;

use kvorum_client::proto::etcd;
use kvorum_client::{Client, Credentials, Options};
use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::place::{Words, command, settings};
use crate::program::{Ran, clean, eventually};
use crate::reference::tool;

fn rounds() -> u64 {
    kvorum_testkit::count_from("KVORUM_MOVE_ROUNDS", 1)
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Program {
    Etcd,
    Kvorum,
}

/// Members that are not started yet. Either program can run on them.
async fn planned(count: usize) -> Cluster {
    let (turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let members = (1..=count).map(|n| Member::new(&format!("m{n}"), dir.path(), &[]));
    Cluster::of(members.collect(), dir, turn)
}

/// The flags of a member, which are the same for both programs.
fn flags(cluster: &Cluster, at: usize) -> Vec<String> {
    let all = cluster
        .members
        .iter()
        .map(|member| (member.name.clone(), member.peer.clone()));
    let more = [
        ("bcrypt-cost", "4"),
        ("election-timeout", "500"),
        ("snapshot-count", "150"),
        ("strict-reconfig-check", "false"),
    ];
    let flags = settings(&cluster.members[at], &all.collect::<Vec<_>>(), &more).into_iter();
    flags.map(|(name, value)| format!("--{name}={value}")).collect()
}

fn member_command(cluster: &Cluster, at: usize, program: Program, more: &[&str]) -> Command {
    let member = &cluster.members[at];
    let mut command = match program {
        Program::Kvorum => command(cluster.dir.path(), Words::Flags, &Vec::new()),
        Program::Etcd => {
            let mut etcd = Command::new(tool("etcd-ref"));
            clean(&mut etcd);
            for (flag, address) in [("client", &member.client), ("peer", &member.peer)] {
                etcd.arg(format!("--{flag}-port={}", address.rsplit_once(':').unwrap().1));
            }
            etcd
        }
    };
    command.args(flags(cluster, at)).args(more).kill_on_drop(true);
    command
}

fn start(cluster: &mut Cluster, at: usize, program: Program, more: &[&str]) {
    let command = member_command(cluster, at, program, more);
    cluster.members[at].start_as(command);
}

/// Runs `snapshot ARGUMENTS` of etcd's own etcdutl, or of kvorum's. It must succeed.
async fn etcdutl(program: Program, arguments: &[&str]) -> String {
    let mut etcdutl = match program {
        Program::Etcd => Command::new(tool("etcd-ref-utl")),
        Program::Kvorum => crate::program::command(["etcdutl"]),
    };
    etcdutl.arg("snapshot").args(arguments);
    let ran = Ran::of(etcdutl).await;
    assert_eq!(ran.code, Some(0), "{arguments:?}: {ran:?}");
    ran.stdout
}

async fn restore(cluster: &Cluster, at: usize, program: Program, file: &Path) {
    let flags = flags(cluster, at);
    let is_known = |flag: &&str| {
        ["--name", "--data-dir", "--initial"]
            .iter()
            .any(|known| flag.starts_with(known))
    };
    let flags = flags.iter().map(String::as_str).filter(is_known);
    etcdutl(
        program,
        &Vec::from_iter(["restore", text(file)].into_iter().chain(flags)),
    )
    .await;
}

/// A client for one member, once that serves. The user's password is its name.
async fn client_as(member: &Member, user: Option<&str>) -> Client {
    let credentials = user.map(|user| Credentials {
        user: user.to_owned(),
        password: user.to_owned(),
    });
    let options = Options {
        endpoints: vec![member.client.clone()],
        credentials,
        ..Options::default()
    };
    let client = Client::new(options).unwrap();
    let what = format!("{} serves", member.name);
    eventually(&what, PATIENCE, async || client.get("app/").await.ok()).await;
    client
}

/// Adds `root`, and `app`, who may use the keys below `app/`; then enables authentication.
async fn add_users(member: &Member) {
    for line in [
        "user add root:root",
        "user grant-role root root",
        "user add app:app",
        "user add certified --no-password",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        let mut etcdctl = Command::new(tool("etcd-ref-ctl"));
        etcdctl
            .args(line.split(' '))
            .args(["--endpoints", &member.client, "--command-timeout=30s"]);
        let ran = Ran::of(etcdctl).await;
        assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
    }
}

/// What must survive a move.
#[derive(Debug, PartialEq)]
struct Summary {
    revision: i64,
    /// HashKV, and its compacted revision.
    hash: (u32, i64),
    /// ID, TTL and keys of each lease.
    leases: Vec<(i64, i64, Vec<bytes::Bytes>)>,
}

/// Also checks that both users can log in, and that `app` is confined. The revision must be above the last compaction, where
/// etcd answers from a cache.
async fn summary(member: &Member) -> Summary {
    let (root, app) = (
        client_as(member, Some("root")).await,
        client_as(member, Some("app")).await,
    );
    assert!(
        app.get("other")
            .await
            .unwrap_err()
            .to_string()
            .contains("permission denied")
    );
    assert!(member.client().get("app/").await.is_err());
    let mut leases = Vec::new();
    for etcd::LeaseStatus { id } in root.leases().await.unwrap().leases {
        let mut lease = root.lease_time_to_live(id, true).await.unwrap();
        lease.keys.sort();
        leases.push((id, lease.granted_ttl, lease.keys));
    }
    leases.sort();
    let hash = root.hash_kv(0).await.unwrap();
    Summary {
        revision: hash.header.unwrap().revision,
        hash: (hash.hash, hash.compact_revision),
        leases,
    }
}
