//! An entry that no member can apply: each stops there and says how to go on, and that works.

use std::fs;

use bytes::Bytes;
use kvorum_wal::{Entry, Options, RealDisk, Wal, Write};
use rustix::process::Signal;

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::program::{Ran, command, eventually, run};

/// A version of the encoding that no kvorum writes yet.
const NEWER: u8 = 200;

/// The number in the line of a member's identity that begins with `key`.
pub fn identity_number(member: &Member, key: &str) -> u128 {
    let identity = fs::read_to_string(member.data_dir.join("identity")).unwrap();
    let line = identity.lines().find_map(|line| line.strip_prefix(key));
    u128::from_str_radix(line.unwrap().trim(), 16).unwrap()
}

/// The mark of a member's log: its identity without the names, see `docs/internals/design/log-format.md`.
pub fn log_mark(member: &Member) -> Vec<u8> {
    let value = |key| identity_number(member, key);
    let mut mark = value("token-hash ").to_le_bytes().to_vec();
    mark.extend((value("member ") as u64).to_le_bytes());
    mark.extend(value("incarnation ").to_le_bytes());
    mark
}

/// Appends an entry to the log of a member that does not run, as a newer version may have written it; gives its index.
fn append_newer_entry(member: &Member) -> u64 {
    let options = Options {
        segment_bytes: 32 << 20,
        ..Options::default()
    };
    let dir = member.data_dir.join("log");
    let (mut wal, recovered) = Wal::open(RealDisk, &dir, options, &log_mark(member)).unwrap();
    let last = recovered.entries.last().unwrap();
    let is_put = |entry: &&Entry| entry.data.windows(6).any(|part| part == b"poison");
    let put = recovered.entries.iter().rfind(is_put).expect("it was written");
    let mut data = put.data.to_vec();
    data[0] = NEWER;
    let entry = Entry {
        index: last.index + 1,
        term: last.term,
        kind: put.kind,
        data: Bytes::from(data),
    };
    let index = entry.index;
    let write = Write {
        entries: vec![entry],
        ..Write::default()
    };
    wal.append(&[write]).unwrap();
    wal.close().unwrap();
    index
}

/// What the members' logs advise: the words between `set ` and ` for all of them`.
fn advice(member: &Member) -> Option<String> {
    let log = fs::read_to_string(&member.log).unwrap();
    let error = log.lines().rfind(|line| line.starts_with("error: "))?;
    let (_, rest) = error.split_once("if it stops every member, set ")?;
    Some(rest.split_once(" for all of them")?.0.to_owned())
}

/// Starts all members and waits until a majority stopped; the last one cannot know that the entry is committed.
async fn stops_again(cluster: &mut Cluster, variable: Option<(&str, &str)>) -> String {
    for member in &mut cluster.members {
        fs::write(&member.log, "").unwrap();
        let mut command = member.command(&[]);
        command.envs(variable);
        member.start_as(command);
    }
    let members = &mut cluster.members;
    let advice = eventually("a majority stops", PATIENCE, async || {
        let mut all: Vec<String> = members.iter().filter_map(advice).collect();
        let stopped = all.len();
        all.dedup();
        assert!(all.len() <= 1, "all say the same: {all:?}");
        (stopped >= 2).then(|| all.remove(0))
    })
    .await;
    for member in members {
        member.signal(Signal::KILL);
        member.end(PATIENCE).await;
    }
    advice
}

/// Once the message recommended a flag that did not exist.
#[tokio::test]
async fn an_entry_that_stops_every_member_is_skipped_as_the_message_says() {
    let mut cluster = Cluster::start_with_short_timers(3, &[]).await;
    cluster.members[0].client().put("before", "poison").await.unwrap();
    cluster.wait_for_setup().await;
    for member in &cluster.members {
        member.signal(Signal::KILL);
    }
    for member in &mut cluster.members {
        member.end(PATIENCE).await;
    }
    let at: Vec<u64> = cluster.members.iter().map(append_newer_entry).collect();
    assert_eq!(at, [at[0]; 3], "the logs are the same");

    let advice = stops_again(&mut cluster, None).await;
    let (variable, value) = advice.split_once('=').unwrap();
    // A name that is not the entry's skips nothing.
    let (index, checksum) = value.split_once('-').unwrap();
    assert_eq!(index, at[0].to_string());
    let other = u32::from_str_radix(checksum, 16).unwrap() ^ 1;
    let again = stops_again(&mut cluster, Some((variable, &format!("{index}-{other:08x}")))).await;
    assert_eq!(again, advice);

    // `restore` applies a member's log, too.
    let restored = cluster.dir.path().join("restored");
    let restore = async |set: Option<(&str, &str)>| {
        let mut command = command(["restore", "--data-dir"]);
        command.arg(&restored).arg(&cluster.members[0].data_dir).envs(set);
        Ran::of(command).await
    };
    restore(None).await.failed(1, &[&advice]);
    let ran = restore(Some((variable, value))).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");

    for member in &mut cluster.members {
        let mut command = member.command(&[]);
        command.env(variable, value);
        member.start_as(command);
    }
    let endpoints = cluster.endpoints(0).join(",");
    run(&["put", "after", "1", "--endpoints", &endpoints, "--timeout", "60s"]).await;
    assert_eq!(
        run(&["get", "before", "--endpoints", &endpoints]).await,
        "poison\n"
    );
    cluster.check_agreement().await;
    // A member that starts late may get a snapshot from after the entry.
    eventually("each member logs how it passed the entry", PATIENCE, async || {
        let logs = cluster
            .members
            .iter()
            .map(|member| fs::read_to_string(&member.log).unwrap());
        let late: Vec<String> = logs.filter(|log| !log.contains("skipped an entry")).collect();
        late.iter()
            .all(|log| log.contains("installed a snapshot"))
            .then_some(())
    })
    .await;
    for member in &mut cluster.members {
        member.terminate();
        assert_eq!(member.end(PATIENCE).await.code(), Some(0));
    }
    // What was skipped is behind them: another start does not need the variable.
    for member in &mut cluster.members {
        member.start();
    }
    run(&["put", "later", "1", "--endpoints", &endpoints, "--timeout", "60s"]).await;
    cluster.check_agreement().await;
}
