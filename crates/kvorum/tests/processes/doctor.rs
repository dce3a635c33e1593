//! Troubles that are planted in real members: `Checkup` finds each, and nothing on a healthy cluster. Slow requests are logged.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_proto::kvorum::v1::inspect_client::InspectClient;
use kvorum_proto::kvorum::v1::moment_request::Moment;
use kvorum_proto::kvorum::v1::{
    CheckupRequest, CheckupResponse, Finding, MomentRequest, TopRequest, TopResponse,
};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::http::request;
use crate::program::{eventually, run};
use crate::sick::SlowLink;

/// The library with the faults, compiled into a directory.
struct Faults(PathBuf);

impl Faults {
    fn build(dir: &Path) -> Faults {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/doctor/faults.c");
        let mut compiler = std::process::Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", source, "-o"])
            .arg(dir.join("faults.so"));
        assert!(compiler.status().unwrap().success());
        Faults(dir.to_owned())
    }

    fn command(&self, member: &Member) -> tokio::process::Command {
        let mut command = member.command(&[]);
        command.env("LD_PRELOAD", self.0.join("faults.so"));
        command.env("FAULTS", self.0.join(&member.name));
        command
    }

    async fn start(&self, member: &mut Member) {
        member.start_as(self.command(member));
        member.wait_for_status().await;
    }

    fn plant(&self, member: &str, kind: &str, ms: u64) {
        std::fs::write(self.0.join(format!("{member}.{kind}")), ms.to_string()).unwrap();
    }
}

fn inspect(member: &Member) -> InspectClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", member.client));
    InspectClient::new(endpoint.unwrap().connect_lazy())
}

async fn checkup(member: &Member) -> Option<CheckupResponse> {
    let request = CheckupRequest {
        with_events: true,
        ..CheckupRequest::default()
    };
    Some(inspect(member).checkup(request).await.ok()?.into_inner())
}

async fn top(member: &Member) -> TopResponse {
    inspect(member)
        .top(TopRequest::default())
        .await
        .unwrap()
        .into_inner()
}

/// Waits until `asked` reports this finding about the member `about`, and runs `meanwhile` between the questions.
async fn found_while(asked: &Member, code: &str, about: &str, meanwhile: impl AsyncFn()) -> Finding {
    let what = format!("{code} is found on {about:?}");
    let finding = eventually(&what, PATIENCE, async || {
        meanwhile().await;
        let mut findings = checkup(asked).await?.findings.into_iter();
        findings.find(|finding| finding.code == code && finding.member == about)
    });
    let finding = finding.await;
    let texts = [
        &finding.problem,
        &finding.cause,
        &finding.advice,
        &finding.command,
    ];
    assert!(texts.iter().all(|text| !text.is_empty()), "{finding:?}");
    finding
}

async fn found(asked: &Member, code: &str, about: &str) -> Finding {
    found_while(asked, code, about, async || {}).await
}

async fn is_healthy(asked: &Member) {
    let has_none = async || checkup(asked).await?.findings.is_empty().then_some(());
    eventually("nothing is found", PATIENCE, has_none).await;
}

/// Three members, of which n1 leads and n3 is behind the link.
async fn three() -> (Cluster, Faults, SlowLink) {
    let (turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let faults = Faults::build(dir.path());
    let mut members =
        ["n1", "n2", "n3"].map(|name| Member::new(name, dir.path(), &["--election-timeout", "1s"]));
    let link = SlowLink::to(members[2].peer.clone()).await;
    let initial = format!(
        "n1={},n2={},n3={}",
        members[0].peer, members[1].peer, link.address
    );
    members[2]
        .settings
        .push(format!("--advertise-peer={}", link.address));
    for member in &mut members {
        member.settings.push(format!("--initial-cluster={initial}"));
        member.start_as(faults.command(member));
    }
    for member in &mut members {
        member.wait_for_status().await;
    }
    let mut cluster = Cluster::of(members.into(), dir, turn);
    cluster.wait_for_setup().await;
    run(&["member", "lead", "n1", "--endpoints", &cluster.members[0].client]).await;
    (cluster, faults, link)
}

#[tokio::test]
async fn troubles_of_clock_network_disk_and_membership_are_found() {
    let (mut cluster, faults, link) = three().await;
    let [n1, n2, n3] = &cluster.members[..] else {
        unreachable!()
    };
    is_healthy(n2).await;

    faults.plant("n3", "clock", 90_000);
    for asked in [n1, n3] {
        assert!(
            found(asked, "clock", "n3")
                .await
                .problem
                .contains("s ahead of the others")
        );
    }
    // Revisions have the leader's time, on each member.
    n3.client().put("key", "value").await.unwrap();
    let newest = async |member| {
        inspect(member)
            .moment(MomentRequest::default())
            .await
            .unwrap()
            .into_inner()
    };
    let (on_leader, on_n3) = (newest(n1).await, newest(n3).await);
    assert_eq!(on_leader.time_ms, on_n3.time_ms);
    assert!(
        on_leader.now_ms.abs_diff(on_leader.time_ms) < 60_000,
        "{on_leader:?}"
    );
    faults.plant("n3", "clock", 0);
    link.delay(Duration::from_millis(110));
    found(n1, "slow-network", "n3").await;
    link.delay(Duration::ZERO);
    is_healthy(n1).await;

    let mut n4 = Member::new("n4", cluster.dir.path(), &["--join", "--initial-cluster"]);
    n4.settings.push(format!("n1={},n4={}", n1.peer, n4.peer));
    let member = async |args: &[&str]| {
        let args = [&["member"], args, &["--endpoints", &n1.client]].concat();
        let succeeds = async || (crate::program::try_run(&args).await.code == Some(0)).then_some(());
        eventually("the membership changes", PATIENCE, succeeds).await;
    };
    member(&["add", "n4", "--learner", "--peer", &n4.peer]).await;
    assert!(
        found(n1, "idle-learner", "n4")
            .await
            .problem
            .contains("never started")
    );
    faults.start(&mut n4).await;
    let has_caught_up = async || {
        found(n1, "idle-learner", "n4")
            .await
            .command
            .contains("promote")
            .then_some(())
    };
    eventually("n4 has caught up", PATIENCE, has_caught_up).await;
    member(&["promote", "n4"]).await;
    found(n1, "even-voters", "").await;
    member(&["remove", "n4"]).await;
    is_healthy(n1).await;

    faults.plant("n3", "fsync", 600);
    let client = n1.client();
    let write = async || drop(client.put("key", "value").await);
    found_while(n1, "slow-member", "n3", write).await;
    found_while(n1, "slow-disk", "n3", write).await;

    cluster.members[1].kill().await;
    found(&cluster.members[0], "member-down", "n2").await;
    cluster.members[2].kill().await;
    let n1 = &cluster.members[0];
    assert!(found(n1, "no-leader", "").await.cause.contains("1 of 3 voters"));
    assert_eq!(top(n1).await.missing, ["n2", "n3"]);
    let events = checkup(n1).await.unwrap().members.swap_remove(0).events;
    let kinds: Vec<_> = events.iter().map(|event| event.kind().as_str_name()).collect();
    for kind in ["STARTED", "VOTED", "LEADER_ELECTED", "LEADER_LOST"] {
        assert!(kinds.contains(&kind), "{kind} in {kinds:?}");
    }
}

#[tokio::test]
async fn troubles_of_settings_and_clients_are_found() {
    let (_turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let (faults, certs) = (
        Faults::build(dir.path()),
        dir.path().join("certs").display().to_string(),
    );
    run(&[
        "cert",
        "member",
        "one",
        "--host",
        "127.0.0.1",
        "--valid",
        "3d",
        "--dir",
        &certs,
    ])
    .await;
    let mut member = Member::new(
        "one",
        dir.path(),
        &["--history=0", "--quota-bytes=24MiB", "--allow-plaintext-clients"],
    );
    let files = [("cert", "one.crt"), ("key", "one.key"), ("trusted-ca", "ca.crt")];
    member
        .settings
        .extend(files.map(|(kind, file)| format!("--peer-{kind}-file={certs}/{file}")));
    // Nobody calls the second address.
    let both = format!("{},0.0.0.0:{}", member.client, crate::program::free_port());
    let client = std::mem::replace(&mut member.client, both);
    let command = faults.command(&member);
    member.client = client;
    member.start_as(command);
    found(&member, "open-access", "").await;
    assert!(
        found(&member, "certificate", "one")
            .await
            .problem
            .contains("one.crt")
    );

    let client = member.client();
    let puts = async || drop(join_all((0..500).map(|_| client.put("small/key", "v"))).await);
    // The finding needs this many revisions. They have no deadline, because they take long on a busy machine.
    for _ in 0..20 {
        puts().await;
    }
    found_while(&member, "no-compaction", "", puts).await;
    let busy = top(&member).await;
    assert_eq!(
        (&busy.keys[0].name[..], &busy.prefixes[0].name[..]),
        (&b"small/key"[..], &b"small/"[..])
    );

    // It watches `large/`, and reads nothing.
    let mut watcher = TcpStream::connect(&member.client).await.unwrap();
    let body = r#"{"create_request":{"key":"bGFyZ2Uv","range_end":"bGFyZ2Uw","start_revision":"2"}}"#;
    let head = format!(
        "POST /v3/watch HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    watcher.write_all((head + body).as_bytes()).await.unwrap();
    let fill = async || {
        let mut value = vec![0; 1 << 20];
        fastrand::fill(&mut value);
        drop(client.put("large/values/key", value).await);
    };
    found_while(&member, "quota", "one", fill).await;
    found_while(&member, "slow-watchers", "one", fill).await;
    let log = eventually("the quota is passed", PATIENCE, async || {
        fill().await;
        Some(std::fs::read_to_string(&member.log).unwrap()).filter(|log| log.contains("reached its quota"))
    });
    assert!(log.await.contains("large/values/key holds"));

    let top = top(&member).await;
    assert_eq!(
        top.slow_watchers[0].client,
        watcher.local_addr().unwrap().to_string()
    );
    assert_eq!(top.slow_watchers[0].key, "large/");
    assert_eq!(
        top.keys.iter().max_by_key(|key| key.bytes).unwrap().name,
        "large/values/key"
    );
}

#[tokio::test]
async fn unfinished_upgrade_is_found_and_has_no_times() {
    let (_turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let member = crate::released::member_at_level_4(dir.path()).await;
    run(&[
        "auth",
        "disable",
        "--endpoints",
        &member.client,
        "--user",
        "root:secret-r",
    ])
    .await;
    assert_eq!(
        found(&member, "unfinished-upgrade", "").await.command,
        "kvorum upgrade finish"
    );
    let ago = async |ms| {
        let moment = Some(Moment::AgoMs(ms));
        inspect(&member).moment(MomentRequest { moment }).await
    };
    assert!(
        ago(0)
            .await
            .unwrap_err()
            .message()
            .contains("once the upgrade is finished")
    );

    run(&["upgrade", "finish", "--endpoints", &member.client]).await;
    let has_time = async || {
        member.client().put("key", "value").await.unwrap();
        ago(0).await.ok()
    };
    eventually("a revision has a time", PATIENCE, has_time).await;
    assert!(
        ago(3_600_000)
            .await
            .unwrap_err()
            .message()
            .contains("times reach back to 20")
    );
}

#[tokio::test]
async fn slow_request_of_each_api_is_logged_with_key_client_and_stage() {
    let (_turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let (faults, mut member) = (Faults::build(dir.path()), Member::new("one", dir.path(), &[]));
    faults.start(&mut member).await;
    let client = member.client();
    client.put("first", "v").await.unwrap();
    faults.plant("one", "fsync", 400);
    client.put("by/grpc\n", "v").await.unwrap();
    let post = async |path, body: &str| {
        request("POST", &member.client, path, body.as_bytes())
            .await
            .unwrap()
            .0
    };
    assert_eq!(post("/v3/kv/put", r#"{"key":"YnkvZ2F0ZXdheQ=="}"#).await, 200);
    assert_eq!(post("/kv", r#"{"key":"by/rest","value":"v"}"#).await, 200);

    for key in ["by/grpc", "by/gateway", "by/rest"] {
        let log = member.wait_for_log(key).await;
        let line = log.lines().find(|line| line.contains(key)).unwrap();
        let words = ["longer than 300ms", "127.0.0.1:", "disk", "bytes="];
        assert!(words.iter().all(|word| line.contains(word)), "{line}");
    }
    let newest = top(&member).await.slow_requests.swap_remove(0);
    assert_eq!(
        (&*newest.method, &*newest.stage, &newest.key[..]),
        ("POST /kv", "disk", &b"by/rest"[..])
    );
}
