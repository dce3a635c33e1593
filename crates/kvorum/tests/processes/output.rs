//! Outputs that do not take what is written: a full disk, a pipe without a reader, a pipe that nobody reads.

use std::fs::{File, OpenOptions};
use std::io::{PipeReader, Write, pipe};
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster::{Cluster, Member, PATIENCE, client, turn};
use crate::http::request;
use crate::program::{Ran, command, eventually, free_base_port};

const WRITERS: usize = 50;
/// Longest that a graceful stop may take: its drain, and the wait for the last lines.
const STOP_MAX: Duration = Duration::from_secs(15);

/// `/dev/full`: every write fails for lack of space.
fn full() -> File {
    OpenOptions::new().write(true).open("/dev/full").unwrap()
}

/// A pipe whose reader is gone.
fn closed() -> Stdio {
    let (reader, writer) = pipe().unwrap();
    drop(reader);
    writer.into()
}

/// A pipe that is full already: the next write waits until somebody reads.
fn unread() -> (PipeReader, Stdio) {
    let (reader, mut writer) = pipe().unwrap();
    let flags = fcntl_getfl(&writer).unwrap();
    fcntl_setfl(&writer, flags | OFlags::NONBLOCK).unwrap();
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    while writer.write(b"\n").is_ok() {}
    fcntl_setfl(&writer, flags).unwrap();
    (reader, writer.into())
}

/// Once the first line ended a member whose standard error was on a full disk, a leader panicked when journald
/// restarted, and a member whose log nobody read stood still, `/livez` included, and ignored SIGTERM.
#[tokio::test]
async fn members_serve_and_stop_whatever_becomes_of_their_log() {
    serve_without_a_log(500).await;
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn members_serve_many_writes_whatever_becomes_of_their_log() {
    serve_without_a_log(10_000).await;
}

async fn serve_without_a_log(writes: usize) {
    let turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let settings = ["--log-level", "debug", "--log-outputs", "stderr,/dev/full"];
    let mut members: Vec<Member> = (1..=3)
        .map(|n| Member::new(&format!("n{n}"), dir.path(), &settings))
        .collect();
    let founders: Vec<String> = members
        .iter()
        .map(|member| format!("{}={}", member.name, member.peer))
        .collect();
    let (_reader, unread) = unread();
    for (member, stderr) in members.iter_mut().zip([full().into(), closed(), unread]) {
        let command = member.command(&["--initial-cluster", &founders.join(",")]);
        member.start_with(command, stderr);
    }
    let mut cluster = Cluster::of(members, dir, turn);
    for member in &mut cluster.members {
        member.wait_for_status().await;
    }
    cluster.leader().await;

    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let client = client(&cluster.endpoints(writer));
        writers.spawn(async move {
            for n in 0..writes / WRITERS {
                client.put(format!("{writer}/{n}"), "value").await.unwrap();
            }
        });
    }
    writers.join_all().await;
    for status in cluster.check_agreement().await {
        assert_eq!(status.keys, writes as u64);
    }
    for member in &mut cluster.members {
        let (status, _) = request("GET", &member.client, "/livez", b"").await.unwrap();
        assert_eq!(status, 200, "{}", member.name);
        member.terminate();
        assert_eq!(member.end(STOP_MAX).await.code(), Some(0), "{}", member.name);
    }
}

/// The reason is the last line that a member writes, after its log.
#[tokio::test]
async fn the_reason_of_an_end_arrives_after_all_lines_of_the_log() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut member = Member::new("n1", dir.path(), &["--log-format", "json"]);
    member.client = taken.local_addr().unwrap().to_string();
    let ran = member.refused(&[]).await;
    ran.failed(1, &[&member.client, "in use"]);

    // And nobody waits for it long if it cannot be written.
    let (_reader, unread) = unread();
    for stderr in [full().into(), closed(), unread] {
        let command = member.command(&[]);
        member.start_with(command, stderr);
        assert_eq!(member.ended(PATIENCE).await.code(), Some(1));
    }
}

#[tokio::test]
async fn commands_whose_output_fails_say_so_and_do_not_panic() {
    let cluster = Cluster::start(1, &[]).await;
    let endpoint = cluster.members[0].client.clone();
    let client = cluster.members[0].client();
    for batch in 0..20 {
        let puts = (0..100).map(|n| client.put(format!("k{batch}/{n}"), "v".repeat(100)));
        futures_util::future::try_join_all(puts).await.unwrap();
    }
    let empty = cluster.dir.path().join("empty");
    std::fs::write(&empty, "").unwrap();
    let empty = empty.to_str().unwrap();
    let reading = [
        vec!["get", "k", "--prefix", "--endpoints", &endpoint],
        vec!["import", empty, "-o", "json", "--endpoints", &endpoint],
        vec!["config"],
    ];
    let help = [
        vec!["--help"],
        vec!["--version"],
        vec!["etcd", "--help"],
        vec!["etcd", "--version"],
    ];
    for args in reading.iter().chain(&help) {
        let mut command = command(args);
        command.stdout(full());
        let ran = ran_with_stderr(command).await;
        assert_eq!(ran.code, Some(1), "{args:?}: {ran:?}");
        let said = "error: cannot write the output: no space left on device\n";
        assert!(ran.stderr.ends_with(said), "{args:?}: {ran:?}");
    }
    let mut save = command(["snapshot", "save", "-", "--endpoints", &endpoint]);
    save.stdout(full());
    ran_with_stderr(save).await.failed(1, &["cannot write"]);
    // A reader that went away is no news; whether it got all that it wanted is not known.
    for (args, code) in reading
        .iter()
        .map(|args| (args, 1))
        .chain(help.iter().map(|args| (args, 0)))
    {
        let mut command = command(args);
        command.stdout(closed());
        let ran = ran_with_stderr(command).await;
        assert_eq!(ran.code, Some(code), "{args:?}: {ran:?}");
        assert!(
            !ran.stderr.contains("panicked") && !ran.stderr.contains("error"),
            "{args:?}: {ran:?}"
        );
    }
    // Standard error that fails changes no exit code.
    for stderr in [full().into(), closed()] {
        let mut command = command(["get", "nothing", "--endpoints", &endpoint, "--bogus"]);
        let status = command
            .stdout(Stdio::null())
            .stderr(stderr)
            .status()
            .await
            .unwrap();
        assert_eq!(status.code(), Some(2));
    }
}

/// The command, ended, with what it said on standard error.
async fn ran_with_stderr(mut command: tokio::process::Command) -> Ran {
    let child = command.stderr(Stdio::piped()).spawn().unwrap();
    let output = timeout(PATIENCE, child.wait_with_output())
        .await
        .unwrap()
        .unwrap();
    Ran {
        code: output.status.code(),
        stdout: String::new(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Once it was the first line printed that hung, with all signals caught before.
#[tokio::test]
async fn demo_and_console_stop_though_nobody_reads_their_output() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let port = free_base_port();
    let (listen, base_port) = (format!("127.0.0.1:{port}"), port.to_string());
    for (args, address, path) in [
        (["ui", "--listen", &listen].as_slice(), listen.clone(), "/"),
        (
            &["demo", "--no-prompt", "--base-port", &base_port],
            format!("127.0.0.1:{}", port + 3),
            "/readyz",
        ),
    ] {
        let (_reader, unread) = unread();
        let mut command = command(args);
        let mut process = command.env("TMPDIR", dir.path()).stdout(unread).spawn().unwrap();
        eventually("it serves", PATIENCE, async || {
            let (status, _) = request("GET", &address, path, b"").await.ok()?;
            (status == 200).then_some(())
        })
        .await;
        let pid = Pid::from_raw(process.id().unwrap() as i32).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        let status = timeout(PATIENCE, process.wait())
            .await
            .expect("it stops")
            .unwrap();
        assert_eq!(status.code(), Some(0), "{args:?}");
    }
}
