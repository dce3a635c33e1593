//! One member is slow, behind or damaged: the others go on, the member says what is wrong, and it recovers by itself.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_client::proto::v1::MemberSelector;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::cluster::{Cluster, Member, PATIENCE, client, turn};
use crate::http::request;
use crate::program::{eventually, free_port, run, try_run};
use crate::replacement::SETTINGS;

const VALUE_BYTES: usize = 100_000;
const UNLIMITED: u64 = 1 << 40;

/// A proxy in front of a peer port that limits the rate of each connection, or delays it. It ends when it is dropped.
pub struct SlowLink {
    pub address: String,
    limits: Arc<Limits>,
    _task: JoinSet<()>,
}

struct Limits {
    bytes_per_second: AtomicU64,
    delay_ms: AtomicU64,
}

impl SlowLink {
    pub async fn to(target: String) -> SlowLink {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let limits = Arc::new(Limits {
            bytes_per_second: UNLIMITED.into(),
            delay_ms: 0.into(),
        });
        let (rate, mut task) = (limits.clone(), JoinSet::new());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut caller, _)) = listener.accept().await {
                let (target, rate) = (target.clone(), rate.clone());
                connections.spawn(async move {
                    let mut member = TcpStream::connect(target).await?;
                    let ((asked, answer), (answered, ask)) = (caller.split(), member.split());
                    tokio::select! {
                        ended = pipe(asked, ask, &rate) => ended,
                        ended = pipe(answered, answer, &rate) => ended,
                    }
                });
            }
        });
        SlowLink {
            address,
            limits,
            _task: task,
        }
    }

    fn limit(&self, bytes_per_second: u64) {
        self.limits
            .bytes_per_second
            .store(bytes_per_second, Ordering::Relaxed);
    }

    /// Delays each direction.
    #[cfg(target_os = "linux")]
    pub fn delay(&self, delay: Duration) {
        self.limits
            .delay_ms
            .store(delay.as_millis() as u64, Ordering::Relaxed);
    }
}

async fn pipe(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    limits: &Limits,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    while let count @ 1.. = from.read(&mut buffer).await? {
        if let delay_ms @ 1.. = limits.delay_ms.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
        to.write_all(&buffer[..count]).await?;
        let pause = count as u64 * 1000 / limits.bytes_per_second.load(Ordering::Relaxed);
        if pause > 0 {
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }
    Ok(())
}

/// Three members, of which the first leads and the last is reached through the link.
async fn cluster_with_link(settings: &[&str]) -> (Cluster, SlowLink) {
    let turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut members = ["n1", "n2", "n3"].map(|name| Member::new(name, dir.path(), settings));
    let link = SlowLink::to(members[2].peer.clone()).await;
    let initial = format!(
        "n1={},n2={},n3={}",
        members[0].peer, members[1].peer, link.address
    );
    members[2]
        .settings
        .extend(["--advertise-peer".to_owned(), link.address.clone()]);
    for member in &mut members {
        member
            .settings
            .extend(["--initial-cluster".to_owned(), initial.clone()]);
        member.start();
    }
    let mut cluster = Cluster::of(members.into(), dir, turn);
    cluster.wait_for_setup().await;
    let first = cluster.members[0].client();
    eventually("n1 leads", PATIENCE, async || {
        let name = "n1".to_owned();
        first
            .transfer_leadership(Some(MemberSelector { id: 0, name }))
            .await
            .ok()
    })
    .await;
    (cluster, link)
}

/// Writes values that do not compress through `member`.
async fn fill(member: &Member, prefix: &str, count: usize) {
    let client = member.client();
    for n in 0..count {
        let mut value = vec![0; VALUE_BYTES];
        fastrand::fill(&mut value);
        client.put(format!("{prefix}/{n:04}"), value).await.unwrap();
    }
}

async fn get(member: &Member, path: &str) -> (u16, String) {
    request("GET", &member.client, path, b"").await.unwrap()
}

async fn metric(member: &Member, name: &str) -> f64 {
    let (_, page) = get(member, "/metrics").await;
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value
        .unwrap_or_else(|| panic!("no metric {name}"))
        .parse()
        .unwrap()
}

async fn wait_for_metric(member: &Member, name: &str, at_least: f64) {
    let what = format!("{name} of {} reaches {at_least}", member.name);
    eventually(&what, PATIENCE, async || {
        (metric(member, name).await >= at_least).then_some(())
    })
    .await;
}

/// All files below `dir` with their contents, by their paths from there.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        match fs::read(entry.path()) {
            Ok(bytes) => found.extend([(name, bytes)]),
            Err(_) => found.extend(
                files(&entry.path())
                    .into_iter()
                    .map(|(path, bytes)| (name.join(path), bytes)),
            ),
        }
    }
    found
}

/// Flips one bit of a file in place.
fn flip(path: &Path) {
    use std::os::unix::fs::FileExt;
    let bytes = fs::read(path).unwrap();
    let at = bytes.len() / 3;
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&[bytes[at] ^ 4], at as u64).unwrap();
}

/// Writes a few files of large values, and damages the first. Returns its path.
async fn damage_a_file(member: &Member) -> PathBuf {
    fill(member, "key", 40).await;
    let values = member.data_dir.join("store/g-1/values");
    eventually("files are written", PATIENCE, async || {
        (member.status().await?.flushed_index > 20).then_some(())
    })
    .await;
    let names = fs::read_dir(&values)
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let first = names
        .map(|name| name.to_str().unwrap().parse::<u64>().unwrap())
        .min();
    let path = values.join(first.unwrap().to_string());
    flip(&path);
    path
}

/// Reads the whole store of `member`, which fails.
async fn back_up_in_vain(cluster: &Cluster, member: &Member) {
    let file = cluster.dir.path().join("backup");
    try_run(&[
        "snapshot",
        "save",
        file.to_str().unwrap(),
        "--endpoints",
        &member.client,
        "--timeout",
        "2s",
    ])
    .await;
}

#[tokio::test]
async fn a_follower_that_is_far_behind_sheds_its_clients_and_catches_up() {
    let (mut cluster, link) = cluster_with_link(&[]).await;
    let [leader, _, slow] = &cluster.members[..] else {
        unreachable!("there are three")
    };
    link.limit(50_000);
    fill(leader, "key", 100).await;
    eventually("the slow member refuses reads", PATIENCE, async || {
        get(slow, "/readyz")
            .await
            .1
            .contains("too many requests")
            .then_some(())
    })
    .await;
    let (code, answer) = request("POST", &slow.client, "/v3/kv/put", br#"{"key":"YQ=="}"#)
        .await
        .unwrap();
    assert_eq!(code, 429, "{answer}");
    assert!(leader.client().get("a").await.unwrap().is_none());
    wait_for_metric(slow, "kvorum_requests_shed_total", 2.0).await;
    assert!(metric(slow, "kvorum_apply_lag_seconds").await > 3.0);
    let words = "refuses writes and linearizable reads";
    slow.wait_for_log(words).await;
    eventually("the status tells", PATIENCE, async || {
        slow.status().await?.errors.concat().contains(words).then_some(())
    })
    .await;

    link.limit(UNLIMITED);
    slow.wait_for_log("accepts requests again").await;
    slow.client().put("a", "1").await.unwrap();
    cluster.check_agreement().await;
}

#[tokio::test]
async fn one_snapshot_is_enough_although_more_is_written_meanwhile_than_the_log_holds() {
    let (mut cluster, link) = cluster_with_link(&SETTINGS).await;
    let last = cluster.converge().await[2].last_index;
    cluster.members[2].kill().await;
    fill(&cluster.members[0], "before", 120).await;
    eventually("the logs are purged", PATIENCE, async || {
        let firsts = [
            cluster.members[0].status().await?,
            cluster.members[1].status().await?,
        ];
        firsts
            .iter()
            .all(|status| status.first_index > last + 10)
            .then_some(())
    })
    .await;
    link.limit(1_000_000);
    cluster.members[2].start();
    let leader = cluster.leader().await;
    let leader = &cluster.members[leader];
    eventually("the transfer begins", PATIENCE, async || {
        let (_, page) = get(leader, "/metrics").await;
        let is_running =
            |line: &str| line.starts_with("etcd_network_snapshot_send_inflights") && line.ends_with(" 1");
        page.lines().any(is_running).then_some(())
    })
    .await;
    let begun_at = leader.status().await.unwrap().commit_index;
    fill(leader, "meanwhile", 60).await;
    eventually("the leader could purge the new entries", PATIENCE, async || {
        (leader.status().await?.flushed_index > begun_at + 30).then_some(())
    })
    .await;
    link.limit(UNLIMITED);

    leader.wait_for_log("sending a snapshot").await;
    leader.wait_for_log("sent a snapshot").await;
    cluster.check_agreement().await;
    // The line about an install can appear later than its state, so the log is complete only after a stop.
    let member = &mut cluster.members[2];
    member.terminate();
    member.end(PATIENCE).await;
    let log = fs::read_to_string(&member.log).unwrap();
    assert_eq!(log.matches("installed a snapshot").count(), 1, "{log}");
}

#[tokio::test]
async fn a_leader_that_finds_its_store_damaged_hands_over_and_rebuilds_it() {
    let mut cluster = Cluster::start(3, &SETTINGS).await;
    let at = cluster.leader().await;
    let damaged = &cluster.members[at];
    let file = damage_a_file(damaged).await;
    let content = fs::read(&file).unwrap();
    let term = damaged.status().await.unwrap().term;
    back_up_in_vain(&cluster, damaged).await;
    // Writes go on, also through the rebuild.
    fill(&cluster.members[(at + 1) % 3], "meanwhile", 20).await;

    let log = damaged.wait_for_log("rebuilt the damaged store").await;
    assert!(log.contains(&format!("damaged in {}", file.display())), "{log}");
    let kept = files(&damaged.data_dir.join("store/damaged-2"));
    assert!(kept.values().any(|bytes| *bytes == content), "{:?}", kept.keys());
    assert!(cluster.check_agreement().await[at].term > term);
    let rebuilt = &mut cluster.members[at];
    assert_eq!(rebuilt.local_records("key/").await.len(), 40);
    assert_eq!(metric(rebuilt, "kvorum_store_rebuilds_total").await, 1.0);
    assert_eq!(metric(rebuilt, "kvorum_store_damaged").await, 0.0);

    rebuilt.kill().await;
    rebuilt.start();
    cluster.check_agreement().await;
}

#[tokio::test]
async fn the_scrub_finds_and_repairs_damage_that_nobody_reads() {
    let scrub = ["--scrub-interval=200ms", "--scrub-rate=64MiB"];
    let mut cluster = Cluster::start(3, &[&SETTINGS[..], &scrub].concat()).await;
    let at = (cluster.leader().await + 1) % 3;
    let member = &cluster.members[at];
    let file = damage_a_file(member).await;
    let log = member.wait_for_log("rebuilt the damaged store").await;
    assert!(log.contains(&format!("damaged in {}", file.display())), "{log}");

    // An entry that is only in the log.
    member
        .client()
        .put("last", "in the log and nowhere else")
        .await
        .unwrap();
    let (segment, offset) = eventually("the entry is in a segment", PATIENCE, async || {
        fs::read_dir(member.data_dir.join("log"))
            .unwrap()
            .find_map(|entry| {
                let (path, mut start) = (entry.unwrap().path(), Vec::new());
                std::io::Read::read_to_end(
                    &mut std::io::Read::take(fs::File::open(&path).ok()?, 8 << 20),
                    &mut start,
                )
                .ok()?;
                Some((path, start.windows(12).position(|part| part == b"nowhere else")?))
            })
    })
    .await;
    let file = fs::OpenOptions::new().write(true).open(segment).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"N", offset as u64).unwrap();
    member.wait_for_log("replaced the damaged file of the log").await;
    cluster.members[at].kill().await;
    cluster.members[at].start();
    cluster.check_agreement().await;
    assert_eq!(
        cluster.members[at].local_records("last").await[0].value,
        "in the log and nowhere else"
    );
}

#[tokio::test]
async fn stores_that_do_not_open_stay_unchanged_until_a_healthy_peer_is_there() {
    let mut cluster = Cluster::start(3, &SETTINGS).await;
    fill(&cluster.members[0], "key", 40).await;
    cluster.converge().await;
    for member in &mut cluster.members {
        member.kill().await;
    }
    let mut before = Vec::new();
    for (member, file) in cluster.members.iter_mut().zip(["g-1/MANIFEST", "CURRENT"]) {
        let store = member.data_dir.join("store");
        let mut bytes = fs::read(store.join(file)).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(store.join(file), bytes).unwrap();
        before.push((store.join(file), files(&store)));
        member.start();
    }
    let damaged = cluster.members.iter().zip(&before);
    join_all(damaged.map(async |(member, (file, content))| {
        member.wait_for_log("its store is damaged, too").await;
        let named = format!("damaged in {}", file.display());
        for path in ["/readyz", "/health"] {
            let (code, answer) = get(member, path).await;
            assert!(code == 503 && answer.contains(&named), "{path}: {code} {answer}");
        }
        assert_eq!(get(member, "/livez").await.0, 200);
        assert_eq!(metric(member, "kvorum_store_damaged").await, 1.0);
        let read = br#"{"key":"a2V5LzAwMDA=","serializable":true}"#;
        let (code, answer) = request("POST", &member.client, "/v3/kv/range", read)
            .await
            .unwrap();
        assert!(code == 503 && answer.contains(&named), "{code} {answer}");
        let status = try_run(&["status", "--only", "--endpoints", &member.client]).await;
        assert!(status.stdout.contains(&named), "{}", status.stdout);
        assert!(
            files(&member.data_dir.join("store")) == *content,
            "{} changed its store",
            member.name
        );
    }))
    .await;

    // The healthy member needs the vote and the acknowledgements of a damaged one.
    cluster.members[2].start();
    client(&cluster.endpoints(2)).put("after", "1").await.unwrap();
    for (member, (_, content)) in cluster.members.iter().zip(&before) {
        member.wait_for_log("rebuilt the damaged store").await;
        assert!(
            files(&member.data_dir.join("store/damaged-2")) == *content,
            "{} lost files",
            member.name
        );
    }
    assert_eq!(cluster.check_agreement().await[0].keys, 41);
}

#[tokio::test]
async fn a_moved_member_whose_store_does_not_open_finds_the_peers_in_its_options() {
    let mut cluster = Cluster::start(2, &[]).await;
    let mut late = Member::new("late", cluster.dir.path(), &["--join"]);
    let at = ["--endpoints", &cluster.members[0].client];
    run(&[&["member", "add", "late", "--peer", &late.peer][..], &at].concat()).await;
    let peers = format!("n1={},n2={}", cluster.members[0].peer, cluster.members[1].peer);
    let command =
        |late: &Member| late.command(&["--initial-cluster", &format!("{peers},late={}", late.peer)]);
    late.start_as(command(&late));
    eventually("it votes", PATIENCE, async || {
        late.client().put("before", "1").await.ok()
    })
    .await;
    late.kill().await;

    flip(&late.data_dir.join("store/CURRENT"));
    late.peer = format!("127.0.0.1:{}", free_port());
    late.start_as(command(&late));
    cluster.members.push(late);
    cluster.members[2].wait_for_log("rebuilt the damaged store").await;
    assert_eq!(cluster.check_agreement().await[2].keys, 1);
}

#[tokio::test]
async fn a_sole_member_with_a_damaged_file_stays_up_and_advises_a_restore() {
    let mut cluster = Cluster::start(1, &SETTINGS).await;
    let file = damage_a_file(&cluster.members[0]).await;
    back_up_in_vain(&cluster, &cluster.members[0]).await;
    let member = &mut cluster.members[0];
    let log = member.wait_for_log("kvorum recover").await;
    assert!(log.contains(file.to_str().unwrap()), "{log}");
    assert_eq!(get(member, "/health").await.0, 503);
    assert!(member.is_running() && file.exists());
}
