//! A stopped cluster of three members of any release starts with this version, although no member of it could run beside one.
//!
//! Each member gets the store and the log entries that the release wrote for its cluster of one. Two more entries follow them: a
//! committed one that makes three voters of that release, and a put that a majority has stored, but that nobody knows to be committed.

use std::fs;
use std::path::Path;

use kvorum_model::{Caller, Command, LogEntry, MemberRecord, Origin, PutRequest};
use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_raft::{ConfigEntry, Configuration, EntryKind};
use kvorum_wal::{Entry, Options, RealDisk, Recovered, Wal, Write};

use super::{RELEASED, once_it_works, unpack, versions, wait_until_ready};
use crate::cluster::{Cluster, Member, PATIENCE, SHORT_TIMERS, turn};
use crate::poison::{identity_number, log_mark};
use crate::program::{eventually, run};
use crate::sites::scratch;

/// The commit of each release, and its feature level.
const LEVELS: [(&str, u32); 7] = [
    ("5153b51", 1),
    ("12b72f6", 4),
    ("454c1b4", 6),
    ("16700545", 7),
    ("5cdbad4e", 8),
    ("84d3af61", 9),
    ("5c70a6a1", 10),
];
/// It sorts after all keys of the releases.
const LAST_KEY: &str = "zz/uncommitted";

fn log_options() -> Options {
    Options {
        segment_bytes: 32 << 20,
        ..Options::default()
    }
}

fn open_log(member: &Member) -> (Wal<RealDisk>, Recovered) {
    let dir = member.data_dir.join("log");
    Wal::open(RealDisk, &dir, log_options(), &log_mark(member)).unwrap()
}

/// Turns a copy of the release's directory into that of a member that has joined with this ID.
fn make_joiner(member: &Member, id: u64) {
    let (_, copied) = open_log(member);
    assert!(copied.terms.is_empty(), "all entries were read");

    let path = member.data_dir.join("identity");
    let mut identity = String::new();
    for line in fs::read_to_string(&path).unwrap().lines() {
        identity += &match line.split_once(' ').unwrap().0 {
            "member" => format!("member {id:016x}\n"),
            "name" => format!("name {}\n", member.name),
            "incarnation" => format!("incarnation {id:032x}\n"),
            "founders" => "founders \n".to_owned(),
            "checksum" => format!("checksum {:08x}\n", crc32c::crc32c(identity.as_bytes())),
            _ => format!("{line}\n"),
        };
    }
    fs::write(path, identity).unwrap();

    // A log names its owner.
    let dir = member.data_dir.join("log");
    fs::remove_dir_all(&dir).unwrap();
    let whole = Write {
        hard_state: Some(copied.hard_state),
        reset: Some(copied.base),
        entries: copied.entries,
        commit_mark: copied.commit_mark,
        ..Write::default()
    };
    let log = Wal::create(RealDisk, &dir, log_options(), &log_mark(member), &whole).unwrap();
    log.close().unwrap();
}

/// The entry after which these members are the voters, and have last run a binary of `feature_level`.
fn membership(members: &[Member], feature_level: u32) -> ConfigEntry {
    let records = members.iter().map(|member| MemberRecord {
        id: identity_number(member, "member ") as u64,
        name: member.name.clone(),
        peer_addresses: vec![member.peer.clone()],
        incarnation: identity_number(member, "incarnation "),
        feature_level,
        ..MemberRecord::default()
    });
    let additions = Command::Batch(records.clone().map(Command::AddMember).collect());
    ConfigEntry {
        configuration: Configuration::of_voters(records.map(|record| record.id)),
        context: LogEntry::new(Origin::default(), additions).encode(),
    }
}

fn last_put() -> LogEntry {
    let put = Command::Put(PutRequest {
        key: LAST_KEY.into(),
        value: "kept".into(),
        ..PutRequest::default()
    });
    LogEntry {
        caller: Some(Caller {
            user: "root".to_owned(),
            auth_revision: Caller::INTERNAL_REVISION,
        }),
        ..LogEntry::new(Origin::default(), put)
    }
}

fn append(member: &Member, kind: EntryKind, data: bytes::Bytes, is_committed: bool) {
    let (mut log, recovered) = open_log(member);
    let entry = Entry {
        index: recovered.last_index + 1,
        term: recovered.hard_state.term,
        kind: kind as u8,
        data,
    };
    let write = Write {
        commit_mark: if is_committed { entry.index } else { 0 },
        entries: vec![entry],
        ..Write::default()
    };
    log.append(&[write]).unwrap();
    log.close().unwrap();
}

fn stopped_members(version: &Path, feature_level: u32, dir: &Path) -> Vec<Member> {
    let settings = [&["--bcrypt-cost=4", "--history=0s"][..], &SHORT_TIMERS].concat();
    let members = Vec::from(["a", "b", "c"].map(|name| Member::new(name, dir, &settings)));
    for member in &members {
        unpack(version, &member.data_dir);
    }
    make_joiner(&members[1], 2);
    make_joiner(&members[2], 3);

    let membership = membership(&members, feature_level);
    for member in &members {
        append(member, EntryKind::Config, membership.encode(), true);
    }
    for member in &members[..2] {
        append(member, EntryKind::Command, last_put().encode(), false);
    }
    members
}

async fn check_writes(version: &Path, member: &Member) {
    let stored = |name: &str| fs::read_to_string(version.join(name)).unwrap();
    let at = format!("--endpoints={}", member.client);
    let export = run(&["export", "-", "--include-leased", &at]).await;
    let added = export.strip_prefix(&stored("export.jsonl"));
    assert!(
        added.is_some_and(|added| added.lines().count() == 1 && added.contains(LAST_KEY)),
        "{version:?} at {}: {export}",
        member.name
    );
    assert_eq!(run(&["history", "key/20", &at]).await, stored("history"));
}

#[tokio::test]
async fn stopped_cluster_of_each_release_starts_with_all_writes_at_its_level_and_rises() {
    assert_eq!(versions().len(), LEVELS.len(), "each release needs its level");
    for (commit, level) in LEVELS {
        let version = Path::new(RELEASED).join(commit);
        let (turn, dir) = (turn().await, scratch());
        let members = stopped_members(&version, level, dir.path());
        let mut cluster = Cluster::of(members, dir, turn);
        cluster.members.iter_mut().for_each(Member::start);
        for member in &mut cluster.members {
            wait_until_ready(member).await;
        }
        once_it_works(&cluster.members[0], &["auth", "disable"]).await;

        for status in cluster.check_agreement().await {
            assert_eq!(status.cluster_feature_level, level, "{commit}");
        }
        for member in &cluster.members {
            check_writes(&version, member).await;
        }

        let client = cluster.members[0].client();
        eventually("the upgrade is finished", PATIENCE, async || {
            let upgrade = client.upgrade_finish().await.ok()?;
            (upgrade.feature_level == FEATURE_LEVEL).then_some(())
        })
        .await;
        // A status shows the new level a moment after its applied index.
        for member in &mut cluster.members {
            eventually("the member runs at the new level", PATIENCE, async || {
                (member.status().await?.cluster_feature_level == FEATURE_LEVEL).then_some(())
            })
            .await;
        }
        cluster.check_agreement().await;
        check_writes(&version, &cluster.members[2]).await;
    }
}
