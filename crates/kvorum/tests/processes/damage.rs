//! Disks that rot and disks that fill up: nothing acknowledged is lost, and a person is told what to do.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use kvorum_client::proto::etcd::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op};
use kvorum_client::proto::v1::CheckupRequest;
use kvorum_client::{Client, Error, Options};
use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::program::{Ran, command, eventually, run};

/// The files of a directory with their content.
fn content(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut paths: Vec<PathBuf> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    paths
        .into_iter()
        .map(|path| {
            let bytes = fs::read(&path).unwrap();
            (path, bytes)
        })
        .collect()
}

#[tokio::test]
async fn a_rotten_log_record_stops_the_member_and_is_not_cut() {
    let mut cluster = Cluster::start(1, &[]).await;
    let client = cluster.members[0].client();
    for n in 0..50 {
        client
            .put(format!("key-{n:02}"), format!("value-number-{n:02}"))
            .await
            .unwrap();
    }
    cluster.members[0].kill().await;
    let log = cluster.members[0].data_dir.join("log");
    let (path, mut bytes) = content(&log)
        .into_iter()
        .find(|(_, bytes)| bytes.windows(15).any(|window| window == b"value-number-20"))
        .expect("the record is in the log");
    let at = bytes
        .windows(15)
        .position(|window| window == b"value-number-20")
        .unwrap();
    bytes[at] ^= 0x10;
    fs::write(&path, &bytes).unwrap();
    let before = content(&log);

    cluster.members[0]
        .kept_waiting(&[], &["corrupt", "restore a backup"])
        .await;
    for (path, bytes) in before {
        let name = path.file_name().unwrap().to_owned();
        if name == "lock" {
            continue;
        }
        assert!(fs::read(&path).unwrap() == bytes, "{name:?} was changed");
    }

    // The bit set right, all is well again: nothing had been thrown away.
    bytes[at] ^= 0x10;
    fs::write(&path, &bytes).unwrap();
    cluster.members[0].start();
    cluster.members[0].wait_for_status().await;
    // Answered once everything that was acknowledged is applied again.
    cluster.members[0].client().get("any").await.unwrap();
    assert_eq!(cluster.members[0].local_records("key-").await.len(), 50);
}

/// A program with its arguments in a mount namespace of its own, where `dir` is a small file system in memory: the
/// mount goes with the process, and is reached from outside through `/proc/PID/root`.
fn on_small_disk(dir: &Path, mebibytes: u32, program: &std::process::Command) -> Command {
    with_mount(&format!("-t tmpfs -o size={mebibytes}m tmpfs"), dir, program)
}

/// Runs the program after `mount ARGUMENTS DIR`, in a mount namespace of its own. `$0` stands for the directory.
pub fn with_mount(arguments: &str, dir: &Path, program: &std::process::Command) -> Command {
    let mount = format!("mount {arguments} \"$0\" && exec \"$@\"");
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private"]);
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["sh", "-c", &mount]).arg(dir);
    command.arg(program.get_program()).args(program.get_args());
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Makes the directory, and says whether this machine lets us mount there.
pub async fn can_mount(dir: &Path) -> bool {
    fs::create_dir_all(dir).unwrap();
    let probe = on_small_disk(dir, 1, &std::process::Command::new("true"))
        .output()
        .await;
    match probe {
        Ok(output) if output.status.success() => true,
        other => {
            kvorum_testkit::skip(&format!("no file system can be mounted here: {other:?}"));
            false
        }
    }
}

#[tokio::test]
async fn a_full_disk_refuses_writes_until_there_is_space() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut member = Member::new(
        "n1",
        dir.path(),
        &["--memtable-bytes", "1MiB", "--log-bytes-max", "2MiB"],
    );
    if !can_mount(&member.data_dir).await {
        return;
    }
    member.start_as(on_small_disk(&member.data_dir, 256, member.command(&[]).as_std()));
    member.wait_for_status().await;
    let client = Client::new(Options {
        endpoints: vec![member.client.clone()],
        timeout: Duration::from_secs(5),
        ..Options::default()
    })
    .unwrap();
    client.put("before", "1").await.unwrap();
    let filler = PathBuf::from(format!(
        "/proc/{}/root{}/filler",
        member.pid(),
        member.data_dir.display()
    ));
    fill_up(&filler);

    // Claimed space serves for a while; then writes are refused, and nothing else is.
    let value = vec![b'v'; 64 * 1024];
    let mut acknowledged = 0;
    let refusal = loop {
        match client.put(format!("key-{acknowledged:05}"), value.clone()).await {
            Ok(_) => acknowledged += 1,
            Err(error) => break error,
        }
        assert!(acknowledged < 16_384, "a gigabyte went onto a full disk");
    };
    match &refusal {
        Error::Rejected { message, .. } => assert!(message.contains("space"), "{message}"),
        other => panic!("a full disk is told otherwise: {other:?}"),
    }
    assert!(member.is_running());
    assert_eq!(&client.get("before").await.unwrap().unwrap().value[..], b"1");
    // Whoever makes room begins with a session of their own, which used to be refused.
    let request = DeleteRangeRequest {
        key: "before".into(),
        ..DeleteRangeRequest::default()
    };
    assert_eq!(member.client().delete(request).await.unwrap().deleted, 1);
    eventually("the status tells of the full disk", PATIENCE, async || {
        let status = member.status().await?;
        status
            .errors
            .iter()
            .any(|error| error.contains("disk is full"))
            .then_some(())
    })
    .await;

    fs::remove_file(&filler).unwrap();
    eventually("writes are taken again", PATIENCE, async || {
        client.put("after", "1").await.is_ok().then_some(())
    })
    .await;
    let records = member.local_records("key-").await;
    assert!(
        records.len() >= acknowledged,
        "{} of {acknowledged} are left",
        records.len()
    );
    assert!(records[..acknowledged].iter().all(|kv| kv.value == value));
    member.kill().await;
}

#[tokio::test]
async fn a_disk_that_is_too_small_to_begin_on() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let member = Member::new("n1", dir.path(), &[]);
    if !can_mount(&member.data_dir).await {
        return;
    }
    let ran = Ran::of(on_small_disk(&member.data_dir, 8, member.command(&[]).as_std())).await;
    let words = ["not enough space in", "needs 129 MiB free", "then start it again"];
    ran.failed(1, &words);
    // As much as it says is enough.
    let mut member = Member::new("n2", dir.path(), &[]);
    fs::create_dir(&member.data_dir).unwrap();
    member.start_as(on_small_disk(&member.data_dir, 129, member.command(&[]).as_std()));
    member.wait_for_status().await;
    member.kill().await;
}

/// A start leaves the used part of the log's last segment on the disk, and claims a new one.
#[tokio::test]
async fn deleting_frees_a_small_disk_whose_reserve_a_restart_has_taken() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut member = Member::new("n1", dir.path(), &[]);
    if !can_mount(&member.data_dir).await {
        return;
    }
    start_twice_on_small_disk(&mut member, 142).await;
    let client = member.client();
    // These take 10 of the 14 free MiB in the log, and 5 in the store, where half of them compress.
    for n in 0..5 {
        client.put(format!("plain-{n}"), vec![0; 1 << 20]).await.unwrap();
    }
    run(&["defrag", "--endpoints", &member.client]).await;
    for n in 0..5 {
        client
            .put(format!("noise-{n}"), incompressible(1 << 20))
            .await
            .unwrap();
    }
    kill_and_await_second_start(&mut member).await;
    member.wait_for_log("disk is full").await;

    let request = DeleteRangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        ..DeleteRangeRequest::default()
    };
    let deleted = client.delete(request).await.unwrap();
    client
        .compact(deleted.header.unwrap().revision, false)
        .await
        .unwrap();
    eventually("writes are taken again", PATIENCE, async || {
        client.put("after", "1").await.ok()
    })
    .await;
    member.kill().await;
}

/// Runs the member in a shell that starts it again, in the same file system, when it is killed.
async fn start_twice_on_small_disk(member: &mut Member, mebibytes: u32) {
    let dir = member.data_dir.clone();
    start_twice_with_small_disk_at(member, &dir, mebibytes).await;
}

async fn start_twice_with_small_disk_at(member: &mut Member, dir: &Path, mebibytes: u32) {
    let serve = member.command(&[]);
    let mut twice = std::process::Command::new("sh");
    twice.args(["-c", "\"$@\"; exec \"$@\"", "sh"]);
    twice
        .arg(serve.as_std().get_program())
        .args(serve.as_std().get_args());
    member.start_as(on_small_disk(dir, mebibytes, &twice));
    member.wait_for_status().await;
}

async fn kill_and_await_second_start(member: &mut Member) {
    kill_first_process(member).await;
    member.wait_for_status().await;
}

/// Returns when the second process has locked the directory.
async fn kill_first_process(member: &Member) {
    let lock = format!("/proc/{}/root{}/lock", member.pid(), member.data_dir.display());
    let holder = || fs::read_to_string(&lock).unwrap();
    let first = holder();
    let pid = rustix::process::Pid::from_raw(first.trim().parse().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
    eventually("the member is started again", PATIENCE, async || {
        (holder() != first).then_some(())
    })
    .await;
}

/// Started with a full disk, a member serves what it has, refuses writes, and goes on when there is space.
#[tokio::test]
async fn a_full_disk_does_not_keep_a_member_from_starting() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut member = Member::new("n1", dir.path(), &[]);
    if !can_mount(&member.data_dir).await {
        return;
    }
    start_twice_on_small_disk(&mut member, 256).await;
    let client = member.client();
    client.put("before", "1").await.unwrap();
    let root = format!("/proc/{}/root{}", member.pid(), member.data_dir.display());
    let filler = PathBuf::from(&root).join("filler");
    fill_up(&filler);
    kill_and_await_second_start(&mut member).await;

    assert_eq!(&client.get("before").await.unwrap().unwrap().value[..], b"1");
    eventually("writes are refused", PATIENCE, async || {
        match client.put("full", "1").await {
            Err(Error::Rejected { message, .. }) if message.contains("space") => Some(()),
            _ => None,
        }
    })
    .await;
    fs::remove_file(&filler).unwrap();
    eventually("writes are taken again", PATIENCE, async || {
        client.put("after", "1").await.is_ok().then_some(())
    })
    .await;
    let log = member.wait_for_log("has space again").await;
    assert!(
        log.contains("disk is full: ")
            && log.contains(" MiB must be free in ")
            && log.contains("has space again"),
        "{log}"
    );
    member.kill().await;
}

/// Another program has taken the reserve, and the end of the lease writes more than the memtables hold.
#[tokio::test]
async fn the_end_of_a_lease_waits_for_space_through_a_restart() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut member = Member::new("n1", dir.path(), &["--memtable-bytes=1MiB"]);
    let store = member.data_dir.join("store");
    if !can_mount(&store).await {
        return;
    }
    start_twice_with_small_disk_at(&mut member, &store, 256).await;
    let client = member.client();
    let lease = client.lease_grant(3600, 0).await.unwrap().id;
    let put = |_| RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest {
            key: [b"k".to_vec(), incompressible(1000)].concat().into(),
            lease,
            ..PutRequest::default()
        })),
    };
    for _ in 0..60 {
        let success = (0..100).map(put).collect();
        client
            .txn(TxnRequest {
                success,
                ..TxnRequest::default()
            })
            .await
            .unwrap();
    }

    // No merge frees space after this. A few parts of the deletion still fit.
    run(&["defrag", "--endpoints", &member.client]).await;
    let disk = PathBuf::from(format!("/proc/{}/root{}", member.pid(), store.display()));
    let used_bytes = member.status().await.unwrap().db_bytes as usize;
    fs::write(disk.join("gap"), vec![0; 3 << 20]).unwrap();
    eventually("the replaced files are removed", PATIENCE, async || {
        let space = rustix::fs::statvfs(&disk).unwrap();
        (((space.f_blocks - space.f_bfree) * space.f_frsize) as usize <= used_bytes + (4 << 20)).then_some(())
    })
    .await;
    fill_up(&disk.join("filler"));
    fs::remove_file(disk.join("gap")).unwrap();

    tokio::spawn(async move { client.lease_revoke(lease).await });
    wait_until_out_of_space(&member).await;
    eventually("the end of the lease is committed", PATIENCE, async || {
        member
            .status()
            .await
            .filter(|status| status.commit_index > status.applied_index)
    })
    .await;
    assert_eq!(member.local_records("k").await.len(), 6000);
    kill_first_process(&member).await;
    wait_until_out_of_space(&member).await;

    fs::remove_file(disk.join("filler")).unwrap();
    let client = member.client();
    eventually("writes are taken again", PATIENCE, async || {
        client.put("after", "1").await.ok()
    })
    .await;
    assert_eq!(member.local_records("k").await.len(), 0);
    member.kill().await;
}

async fn wait_until_out_of_space(member: &Member) {
    eventually("the member asks for space", PATIENCE, async || {
        let mut status = command(["status", "--endpoints", &member.client]);
        let output = status.output().await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (text.contains(" MiB must be free in ") && text.contains("the reserve is used up")).then_some(())
    })
    .await;
}

/// What is damaged is named with its path, and what to do; nothing is changed, and put back it serves.
#[tokio::test]
async fn damage_beside_the_log_is_named_with_what_to_do() {
    let mut cluster = Cluster::start(1, &[]).await;
    let member = &mut cluster.members[0];
    member.client().put("key-1", "1").await.unwrap();
    member.kill().await;
    let remedy = [
        "if its cluster has other members, run `kvorum member replace n1`",
        "empty directory and --join",
    ];

    let store = member.data_dir.join("store");
    let shown = store.display().to_string();
    for file in ["CURRENT", "g-1/MANIFEST"] {
        let path = store.join(file);
        let whole = fs::read(&path).unwrap();
        fs::write(&path, b"x").unwrap();
        let refused = member.refused(&[]).await;
        let name = path.file_name().unwrap().to_str().unwrap();
        refused.failed(1, &[&shown, "damaged", name, "restore a backup"]);
        assert!(!refused.stderr.contains("replace"), "{refused:?}");
        fs::write(&path, whole).unwrap();
    }

    let identity = member.data_dir.join("identity");
    let whole = fs::read(&identity).unwrap();
    fs::remove_file(&identity).unwrap();
    let refused = member.refused(&[]).await;
    refused.failed(1, &["`identity` is missing", remedy[0], remedy[1]]);
    fs::write(&identity, whole).unwrap();

    fs::remove_file(member.data_dir.join("log/vote")).unwrap();
    member.start();
    member.wait_for_status().await;
    let log = member.wait_for_log("copy of the vote").await;
    assert!(log.contains("copy of the vote") && log.contains("WARN"), "{log}");
    let kept = member.client().get("key-1").await.unwrap().unwrap();
    assert_eq!(&kept.value[..], b"1");
}

/// Somebody's directory that is named by mistake is left as it is: no file is made, no right changed.
#[tokio::test]
async fn a_directory_of_somebody_else_is_not_touched() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let member = Member::new("n1", dir.path(), &[]);
    fs::create_dir(&member.data_dir).unwrap();
    fs::write(member.data_dir.join("notes.txt"), "mine").unwrap();
    fs::set_permissions(&member.data_dir, fs::Permissions::from_mode(0o755)).unwrap();
    let refused = member.refused(&[]).await;
    refused.failed(1, &["holds `notes.txt`", "empty --data-dir"]);
    assert_eq!(fs::read_dir(&member.data_dir).unwrap().count(), 1);
    let mode = fs::metadata(&member.data_dir).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o755);
}

/// Once the rebuilding was done in silence, and nobody learnt that a directory had gone.
#[tokio::test]
async fn a_store_that_is_gone_is_rebuilt_from_a_complete_log_and_the_log_says_so() {
    let mut cluster = Cluster::start(1, &[]).await;
    let member = &mut cluster.members[0];
    for n in 0..20 {
        member.client().put(format!("key-{n:02}"), "1").await.unwrap();
    }
    let told = |member: &Member| {
        fs::read_to_string(&member.log)
            .unwrap()
            .contains("rebuilding it from the log")
    };
    assert!(!told(member), "a new member has no store to miss");
    member.kill().await;
    fs::remove_dir_all(member.data_dir.join("store")).unwrap();
    member.start();
    member.wait_for_status().await;
    member.client().get("any").await.unwrap();
    assert_eq!(member.local_records("key-").await.len(), 20);
    member.wait_for_log("rebuilding it from the log").await;
}

/// Three members whose stores have disks of these sizes, led by the first. `None` if nothing can be mounted here.
pub async fn with_small_stores(mebibytes: [u32; 3], settings: &[&str]) -> Option<Cluster> {
    let turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut members = ["n1", "n2", "n3"].map(|name| Member::new(name, dir.path(), settings));
    let initial = members
        .each_ref()
        .map(|member| format!("{}={}", member.name, member.peer));
    for (member, size) in members.iter_mut().zip(mebibytes) {
        member
            .settings
            .push(format!("--initial-cluster={}", initial.join(",")));
        let store = member.data_dir.join("store");
        if !can_mount(&store).await {
            return None;
        }
        member.start_as(on_small_disk(&store, size, member.command(&[]).as_std()));
    }
    let mut cluster = Cluster::of(members.into(), dir, turn);
    cluster.wait_for_setup().await;
    run(&["member", "lead", "n1", "--endpoints", &cluster.members[0].client]).await;
    Some(cluster)
}

pub fn incompressible(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    fastrand::fill(&mut value);
    value
}

/// Waits for a finding of `doctor` with this code and these words in its cause.
async fn found(client: &Client, code: &str, words: &str) {
    eventually(&format!("{code} is found: {words}"), PATIENCE, async || {
        let checkup = client.inspect().checkup(CheckupRequest::default()).await.ok()?;
        let mut findings = checkup.findings.into_iter();
        findings.find(|finding| finding.code == code && finding.cause.contains(words))
    })
    .await;
}

#[tokio::test]
async fn a_download_that_holds_files_on_a_tight_disk_is_named() {
    use std::io::Write;
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut member = Member::new("n1", dir.path(), &[]);
    if !can_mount(&member.data_dir).await {
        return;
    }
    member.start_as(on_small_disk(&member.data_dir, 200, member.command(&[]).as_std()));
    member.wait_for_status().await;
    let client = member.client();
    // This is more than the buffers of a connection take.
    let value = incompressible(1 << 20);
    for n in 0..20 {
        client.put(format!("key-{n}"), value.clone()).await.unwrap();
    }

    let mut download = std::net::TcpStream::connect(&member.client).unwrap();
    let request = "POST /v3/maintenance/snapshot HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 2\r\n\r\n{}";
    download.write_all(request.as_bytes()).unwrap();
    let holder = format!("a snapshot download (client {})", download.local_addr().unwrap());
    found(&client, "held-files", &holder).await;
    let status = run(&["status", "--endpoints", &member.client]).await;
    assert!(status.contains(&holder), "{status}");

    drop(download);
    eventually("the files are released", PATIENCE, async || {
        let errors = member.status().await?.errors;
        errors.iter().all(|error| !error.contains(&holder)).then_some(())
    })
    .await;
    member.kill().await;
}

/// Overwrites a key until the reserve on a disk of 8 MiB is reached, and then frees the space.
async fn fill_and_free(mebibytes: [u32; 3], code: &str) {
    let Some(mut cluster) = with_small_stores(mebibytes, &["--memtable-bytes=1MiB"]).await else {
        return;
    };
    let client = cluster.members[0].client();
    found(&client, "disk-space", "reserve").await;
    client.put("kept", "1").await.unwrap();
    for _ in 0..50 {
        if let Err(error) = client.put("key", incompressible(100_000)).await {
            assert!(error.to_string().contains("space"), "{error}");
        }
    }
    found(&client, code, "writes are refused").await;
    eventually("writes are refused", PATIENCE, async || {
        client
            .put("key", incompressible(10_000))
            .await
            .err()
            .filter(|error| error.to_string().contains("space"))
    })
    .await;

    let request = DeleteRangeRequest {
        key: "key".into(),
        ..DeleteRangeRequest::default()
    };
    let deleted = client.delete(request).await.unwrap();
    client
        .compact(deleted.header.unwrap().revision, false)
        .await
        .unwrap();
    // A member that had space left is in no hurry.
    eventually("a majority has freed the space", PATIENCE, async || {
        let mut freed = 0;
        for member in &cluster.members {
            freed += usize::from(member.status().await?.db_bytes < 2 << 20);
        }
        (freed >= 2).then_some(())
    })
    .await;
    eventually("writes are taken again", PATIENCE, async || {
        client.put("after", "1").await.ok()
    })
    .await;
    assert!(client.get("kept").await.unwrap().is_some());
    cluster.check_agreement().await;
}

#[tokio::test]
async fn deleting_and_compacting_free_the_full_disks_of_all_members() {
    fill_and_free([8, 8, 8], "disk-full").await;
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn a_leader_with_space_spares_the_reserve_of_a_full_majority() {
    fill_and_free([64, 8, 8], "majority-full").await;
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn a_damaged_member_without_room_for_a_snapshot_names_its_own_disk() {
    let settings = ["--memtable-bytes=1MiB", "--scrub-interval=1s"];
    let Some(cluster) = with_small_stores([16; 3], &settings).await else {
        return;
    };
    let client = cluster.members[0].client();
    for n in 0..15 {
        client
            .put(format!("key-{n}"), incompressible(100_000))
            .await
            .unwrap();
    }
    let member = &cluster.members[2];
    eventually("the store is flushed", PATIENCE, async || {
        member.status().await.filter(|status| status.flushed_index > 0)
    })
    .await;
    let store = PathBuf::from(format!(
        "/proc/{}/root{}/store",
        member.pid(),
        member.data_dir.display()
    ));
    fill_up(&store.join("filler"));
    let values = fs::File::options()
        .write(true)
        .open(store.join("g-1/values/0"))
        .unwrap();
    std::os::unix::fs::FileExt::write_all_at(&values, b"damaged!", 1000).unwrap();

    found(&client, "damaged", "its own disk has no room").await;
    fs::remove_file(store.join("filler")).unwrap();
    member.wait_for_log("rebuilt the damaged store").await;
}

/// Takes all space that is left.
fn fill_up(path: &Path) {
    use std::io::Write;
    let mut file = fs::File::create(path).unwrap();
    let zeros = vec![0; 1 << 20];
    let mut size = zeros.len();
    while size > 0 {
        match file.write_all(&zeros[..size]) {
            Ok(()) => {}
            Err(_) => size /= 2,
        }
    }
}

/// After disk errors, the kernel often remounts a file system read-only.
#[tokio::test]
async fn a_read_only_directory_is_restored_unless_its_member_runs() {
    let mut cluster = Cluster::start(1, &[]).await;
    let old = &mut cluster.members[0];
    old.client().put("k", "v").await.unwrap();
    let source = old.data_dir.clone();
    if !can_mount(&source).await {
        return;
    }
    let restore = async |target: &str| {
        let mut restore = command(["restore", "--data-dir"]);
        restore.arg(source.with_file_name(target)).arg(&source);
        Ran::of(with_mount("--bind -o ro \"$0\"", &source, restore.as_std())).await
    };

    restore("running").await.failed(1, &["stop that member first"]);
    old.kill().await;
    let stopped = restore("stopped").await;
    fs::remove_file(source.join("lock")).unwrap();
    for ran in [stopped, restore("without-lock").await] {
        assert!(ran.stderr.contains("restored 1 key"), "{ran:?}");
    }
}
