//! A member under systemd: the data directory of `deploy/kvorum.service`, and what the member tells its supervisor.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use tokio::net::UnixDatagram;
use tokio::process::Command;
use tokio::time::timeout;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::http::request;
use crate::program::{Ran, command, eventually, run, try_run};

const UNIT: &str = include_str!("../../../../deploy/kvorum.service");

/// The command of the unit with its variables, with the member's directory in place of `/var/lib/kvorum`.
fn by_unit(member: &Member) -> Command {
    let values = |key| UNIT.lines().filter_map(move |line| line.strip_prefix(key));
    let mut unit = command(values("ExecStart=").next().unwrap().split(' ').skip(1));
    for variable in values("Environment=") {
        let (name, value) = variable.split_once('=').unwrap();
        unit.env(
            name,
            value.replace("/var/lib/kvorum", member.data_dir.to_str().unwrap()),
        );
    }
    unit.args(["--name", &member.name]);
    unit.args(["--listen-client", &member.client, "--listen-peer", &member.peer]);
    unit
}

/// Starts the member by the unit, and returns the value of `k`.
async fn value_by_unit(member: &mut Member) -> Option<bytes::Bytes> {
    member.start_as(by_unit(member));
    member.wait_for_status().await;
    let found = member.client().get("k").await.unwrap();
    member.kill().await;
    found.map(|record| record.value)
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test]
async fn the_unit_finds_the_data_in_either_place_and_founds_no_cluster_beside_it() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (snapshot, aside) = (dir.path().join("snapshot"), dir.path().join("aside"));
    let mut member = Member::new("a", dir.path(), &[]);
    let (present, former) = (member.data_dir.clone(), member.data_dir.join("data"));
    let mut old = Member::new("a", dir.path(), &[]);
    old.data_dir = former.clone();

    // The unit of 0.2.0 ran here.
    old.start();
    old.client().put("k", "v").await.unwrap();
    run(&["snapshot", "save", text(&snapshot), "--endpoints", &old.client]).await;
    old.kill().await;
    assert_eq!(value_by_unit(&mut member).await.unwrap(), "v");
    assert!(!present.join("identity").exists() && former.join("identity").exists());
    let refused = member.refused(&[]).await;
    refused.failed(1, &[text(&former), "the data directory of a member"]);
    let rescue = command(["restore", text(&present), "--data-dir", text(&aside)]);
    Ran::of(rescue).await.failed(1, &[text(&former)]);

    // A member that lost its identity is not replaced by an empty one.
    std::fs::rename(former.join("identity"), &aside).unwrap();
    Ran::of(by_unit(&member))
        .await
        .failed(1, &["`identity` is missing"]);
    std::fs::rename(&aside, former.join("identity")).unwrap();

    // A restore as documented.
    std::fs::rename(&former, &aside).unwrap();
    run(&[
        "restore",
        text(&snapshot),
        "--data-dir",
        text(&present),
        "--name",
        "a",
    ])
    .await;
    assert_eq!(value_by_unit(&mut member).await.unwrap(), "v");
    old.refused(&[]).await.failed(1, &["is inside", text(&present)]);
    assert!(!former.exists());

    std::fs::rename(&aside, &former).unwrap();
    Ran::of(by_unit(&member))
        .await
        .failed(1, &["both", text(&former)]);

    // A new installation.
    std::fs::remove_dir_all(&present).unwrap();
    std::fs::create_dir(&present).unwrap();
    assert_eq!(value_by_unit(&mut member).await, None);
    assert!(present.join("identity").exists());
}

/// Receives states until one contains `wanted`. Returns all of them.
async fn states_until(supervisor: &UnixDatagram, wanted: &str) -> String {
    let (mut states, mut buffer) = (String::new(), [0; 1024]);
    let receive = async {
        while !states.contains(wanted) {
            let length = supervisor.recv(&mut buffer).await.unwrap();
            states.push_str(&format!("{}\n", String::from_utf8_lossy(&buffer[..length])));
        }
    };
    let received = timeout(PATIENCE, receive).await;
    assert!(received.is_ok(), "no `{wanted}` in: {states}");
    states
}

#[tokio::test]
async fn a_member_is_ready_only_with_a_majority_and_asks_for_time_until_then() {
    let mut cluster = Cluster::start_with_short_timers(2, &[]).await;
    cluster.wait_for_setup().await;
    let path = cluster.dir.path().join("notify");
    let supervisor = UnixDatagram::bind(&path).unwrap();
    let [member, other] = &mut cluster.members[..] else {
        unreachable!()
    };
    member.kill().await;
    other.kill().await;

    let mut supervised = member.command(&[]);
    supervised.env("NOTIFY_SOCKET", &path);
    member.start_as(supervised);
    let states = states_until(&supervisor, "EXTEND_TIMEOUT_USEC=").await;
    assert!(
        states.contains("STATUS=no majority") && !states.contains("READY"),
        "{states}"
    );

    other.start();
    states_until(&supervisor, "READY=1").await;
    let status = member.client().status().await.unwrap();
    assert!(status.majority_contact, "{status:?}");
    assert_eq!(
        request("GET", &member.client, "/readyz", b"").await.unwrap().0,
        200
    );
    states_until(&supervisor, "STATUS=serving").await;

    other.kill().await;
    states_until(&supervisor, "STATUS=no majority").await;
}

/// `path` and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten();
    let below = entries.flat_map(|entry| tree(&entry.unwrap().path()));
    below.chain([path.to_owned()]).collect()
}

#[tokio::test]
async fn commands_of_root_leave_their_files_to_the_service() {
    const SERVICE: u32 = 991;
    if !rustix::process::geteuid().is_root() {
        return kvorum_testkit::skip("only root can change owners");
    }
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let backup = dir.path().join("backup");
    let verify = ["backup", "verify", text(&backup)];
    let certify = ["cert", "client", "a", "--replace", "--dir", text(dir.path())];
    let mut member = Member::new("a", dir.path(), &["--backup-to", text(&backup)]);
    member.start();
    member.client().put("k", "v").await.unwrap();
    eventually("a backup", PATIENCE, async || {
        (try_run(&verify).await.code == Some(0)).then_some(())
    })
    .await;
    member.kill().await;
    run(&certify).await;
    // Data that a member has set aside has no lock file, so the restore creates one.
    std::fs::remove_file(member.data_dir.join("lock")).unwrap();
    std::fs::create_dir(dir.path().join("volume")).unwrap();
    std::os::unix::fs::symlink("volume", dir.path().join("link")).unwrap();
    for path in tree(dir.path()) {
        chown(path, Some(SERVICE), Some(SERVICE)).unwrap();
    }

    run(&verify).await;
    run(&certify).await;
    run(&["backup", "base", "--anew", text(&dir.path().join("vanished"))]).await;
    for (source, target) in [
        (&backup, "from-backup"),
        (&member.data_dir, "from-directory"),
        (&backup, "link/"),
    ] {
        run(&[
            "restore",
            text(source),
            "--data-dir",
            text(&dir.path().join(target)),
        ])
        .await;
    }
    for path in tree(dir.path()) {
        assert_eq!(path.metadata().unwrap().uid(), SERVICE, "{}", path.display());
    }
}
