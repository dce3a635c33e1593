//! The demo: three members by one command, gone without a trace, whatever ends it; its console, and `kvorum ui`.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Child;
use tokio::time::timeout;

use crate::cluster::{PATIENCE, turn};
use crate::http::{request, request_with};
use crate::program::{command, eventually, free_base_port, free_port, run, show_if_failing, try_run};

struct Demo {
    process: Child,
    base_port: u16,
    /// The address of its console.
    console: String,
    /// Where its temporary directory is made.
    _tmp: TempDir,
    data: PathBuf,
}

impl Demo {
    /// A demo that has introduced itself.
    async fn start(more: &[&str]) -> Demo {
        let tmp = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let base_port = free_base_port();
        let mut process = command(["demo", "--no-prompt", "--base-port", &base_port.to_string()])
            .args(more)
            .env("TMPDIR", tmp.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut told = String::new();
        let introduction = async {
            while let Some(line) = lines.next_line().await.unwrap() {
                told.push_str(&line);
                told.push('\n');
                if line.contains("Press Ctrl-C") {
                    return;
                }
            }
            panic!("the demo ended: {told}");
        };
        timeout(PATIENCE, introduction).await.expect("the demo starts");
        // What it prints from now on is read, so that it never waits.
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        assert!(told.contains("leader"), "{told}");
        for (n, peer) in [(1, 101), (2, 102), (3, 103)] {
            assert!(told.contains(&format!("127.0.0.1:{}", base_port + n)), "{told}");
            assert!(
                told.contains(&format!("127.0.0.1:{}", base_port + peer)),
                "{told}"
            );
        }
        let mut made = std::fs::read_dir(tmp.path()).unwrap();
        let data = made.next().expect("it made a directory").unwrap().path();
        assert!(told.contains(data.to_str().unwrap()), "{told}");
        let console = told.strip_prefix("Console: http://").expect(&told);
        Demo {
            console: console.split('/').next().unwrap().to_owned(),
            process,
            base_port,
            _tmp: tmp,
            data,
        }
    }

    fn member(&self, n: u16) -> String {
        format!("127.0.0.1:{}", self.base_port + n)
    }

    /// Presses a button of the console.
    async fn act(&self, action: &str, n: u16) {
        let action = json!({ "action": action, "member": format!("node-{n}") });
        assert_eq!(
            post(&self.console, "/demo/action", &action).await,
            (200, json!({}))
        );
    }

    async fn state(&self, n: u16) -> Value {
        let listed = get(&self.console, "/demo/members").await;
        let member = &listed["members"][usize::from(n - 1)];
        assert_eq!(member["name"], format!("node-{n}"));
        member["state"].clone()
    }

    /// Waits until the pause after a disturbance of this member is measured.
    async fn shows_pause(&self, n: u16) {
        eventually("the pause is shown", PATIENCE, async || {
            let listed = get(&self.console, "/demo/members").await;
            assert_eq!(listed["pause"]["member"], format!("node-{n}"));
            listed["pause"]["message"].as_str()?.find("saw a pause of")
        })
        .await;
    }

    /// Calls the gateway of a member through the console.
    async fn call(&self, n: u16, method: &str, body: &Value) -> (u16, Value) {
        post(
            &self.console,
            &format!("/via/{}/v3/{method}", self.member(n)),
            body,
        )
        .await
    }

    /// Waits until a member knows a leader other than `not`. Returns the leader's number.
    async fn leader_by(&self, n: u16, not: Option<u16>) -> u16 {
        eventually("a leader is elected", PATIENCE, async || {
            let (_, status) = self.call(n, "maintenance/status", &json!({})).await;
            let leader = status.get("leader")?;
            let (_, listed) = self.call(n, "cluster/member/list", &json!({})).await;
            let member = listed["members"]
                .as_array()?
                .iter()
                .find(|member| member["ID"] == *leader)?;
            let number = member["name"].as_str()?.strip_prefix("node-")?.parse().ok();
            number.filter(|_| number != not)
        })
        .await
    }

    /// The value of a key in the store of one member.
    async fn local(&self, n: u16, key: &str) -> Option<Value> {
        let range = json!({ "key": encoded(key), "serializable": true });
        let (_, found) = self.call(n, "kv/range", &range).await;
        found["kvs"][0].get("value").cloned()
    }

    async fn put(&self, n: u16, key: &str) {
        let put = json!({ "key": encoded(key), "value": encoded("1") });
        let is_written = async || (self.call(n, "kv/put", &put).await.0 == 200).then_some(());
        eventually("a write succeeds", PATIENCE, is_written).await;
    }

    async fn catches_up(&self, n: u16, key: &str) {
        eventually("the member catches up", PATIENCE, async || {
            self.local(n, key).await
        })
        .await;
    }

    fn signal(&self, signal: Signal) {
        let pid = self.process.id().expect("it runs");
        kill_process(Pid::from_raw(pid as i32).unwrap(), signal).unwrap();
    }

    /// Waits until nobody listens on the members' ports.
    async fn members_are_gone(&self) {
        for n in 1..=3 {
            let address = self.member(n);
            let what = format!("{address} is closed");
            eventually(&what, PATIENCE, async || {
                tokio::net::TcpStream::connect(&address)
                    .await
                    .is_err()
                    .then_some(())
            })
            .await;
        }
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        for n in 1..=3 {
            show_if_failing(&self.data.join(format!("node-{n}.log")));
        }
    }
}

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

async fn get(address: &str, path: &str) -> Value {
    let (status, body) = request("GET", address, path, b"").await.unwrap();
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

async fn post(address: &str, path: &str, body: &Value) -> (u16, Value) {
    let body = body.to_string();
    let (status, body) = request("POST", address, path, body.as_bytes()).await.unwrap();
    (status, serde_json::from_str(&body).unwrap_or(body.into()))
}

#[tokio::test]
async fn the_console_controls_the_members() {
    let _turn = turn().await;
    let mut demo = Demo::start(&[]).await;
    let config = get(&demo.console, "/config.json").await;
    assert_eq!(
        (&config["demo"], &config["members"][1]["name"]),
        (&json!(true), &json!("node-2"))
    );
    only_the_demos_own_page_has_its_routes(&demo).await;
    if cfg!(target_os = "linux") {
        a_leader_that_is_cut_off_neither_sends_nor_receives(&demo).await;
    }

    let leader = demo.leader_by(1, None).await;
    let follower = leader % 3 + 1;
    demo.act("pause", follower).await;
    assert_eq!(demo.state(follower).await, "paused");
    demo.put(leader, "while paused").await;
    let address = demo.member(follower);
    let asked = request("GET", &address, "/livez", b"");
    assert!(timeout(Duration::from_millis(200), asked).await.is_err());
    demo.act("resume", follower).await;
    demo.catches_up(follower, "while paused").await;

    let revision = async || {
        let (_, status) = demo.call(leader, "maintenance/status", &json!({})).await;
        status["header"]["revision"].as_str().unwrap().to_owned()
    };
    let before = revision().await;
    demo.act("kill", follower).await;
    demo.shows_pause(follower).await;
    assert_eq!(revision().await, before, "measuring changes no key");
    let peer = tokio::net::TcpStream::connect(("127.0.0.1", demo.base_port + 100 + follower)).await;
    assert!(peer.is_err(), "a dead member refuses its peers");
    assert_eq!(demo.state(follower).await, "killed");
    let path = format!("/via/{address}/v3/kv/put");
    let (status, head, _) = request_with("POST", &demo.console, &path, "", b"{}")
        .await
        .unwrap();
    assert!(
        status == 502 && head.contains("kvorum-outcome: not-applied"),
        "{head}"
    );
    let pause = json!({ "action": "pause", "member": format!("node-{follower}") });
    let refused = json!({ "message": format!("node-{follower} is not running") });
    assert_eq!(post(&demo.console, "/demo/action", &pause).await, (409, refused));
    demo.put(leader, "while killed").await;
    demo.act("restart", follower).await;
    assert_eq!(demo.state(follower).await, "running");
    demo.catches_up(follower, "while killed").await;

    // A paused member stops gracefully, too.
    demo.act("pause", follower).await;
    demo.signal(Signal::INT);
    assert!(
        timeout(PATIENCE, demo.process.wait())
            .await
            .unwrap()
            .unwrap()
            .success()
    );
    demo.members_are_gone().await;
}

async fn only_the_demos_own_page_has_its_routes(demo: &Demo) {
    let kill = json!({ "action": "kill", "member": "node-1" });
    for origin in [
        "http://other.example",
        "null",
        &format!("http://{}", demo.member(1)),
    ] {
        let (header, body) = (format!("origin: {origin}\r\n"), kill.to_string());
        let asked = request_with("POST", &demo.console, "/demo/action", &header, body.as_bytes());
        assert_eq!(asked.await.unwrap().0, 403, "{origin}");
    }
    for (bad, expected) in [
        (json!({ "action": "kill" }), 400),
        (json!({ "action": "explode", "member": "node-1" }), 400),
        (json!({ "action": "kill", "member": "node-4" }), 409),
    ] {
        let (status, answer) = post(&demo.console, "/demo/action", &bad).await;
        assert!(
            status == expected && answer["message"].is_string(),
            "{bad}: {answer}"
        );
    }
    assert_eq!(post(&demo.member(1), "/console/demo/action", &kill).await.0, 405);
    assert_eq!(post(&demo.member(1), "/demo/action", &kill).await.0, 404);
    assert_eq!(
        get(&demo.member(1), "/console/config.json").await.get("demo"),
        None
    );
    assert_eq!(demo.state(1).await, "running");
}

async fn a_leader_that_is_cut_off_neither_sends_nor_receives(demo: &Demo) {
    let old = demo.leader_by(1, None).await;
    let other = old % 3 + 1;
    demo.act("cut-off", old).await;
    assert_eq!(demo.state(old).await, "cut-off");
    // The old leader would send this entry to the others if only the way to it were closed.
    let lost = json!({ "key": encoded("lost"), "value": encoded("1") }).to_string();
    let path = format!("/via/{}/v3/kv/put", demo.member(old));
    let asked = request_with(
        "POST",
        &demo.console,
        &path,
        "grpc-timeout: 200m\r\n",
        lost.as_bytes(),
    );
    let (status, head, _) = asked.await.unwrap();
    assert!(status != 200 && head.contains("kvorum-outcome"), "{head}");
    demo.leader_by(other, Some(old)).await;
    demo.put(other, "while cut off").await;
    demo.shows_pause(old).await;
    assert_eq!(demo.call(old, "maintenance/status", &json!({})).await.0, 200);
    assert_eq!(demo.local(old, "while cut off").await, None);
    demo.act("reconnect", old).await;
    assert_eq!(demo.state(old).await, "running");
    demo.catches_up(old, "while cut off").await;
    assert_eq!(demo.local(old, "lost").await, None);
}

#[tokio::test]
async fn the_sample_has_keys_a_history_leases_and_traffic() {
    let _turn = turn().await;
    let demo = Demo::start(&["--sample"]).await;
    demo.catches_up(2, "/stats/search/requests-3").await;
    let coupon = |revision: i64| json!({ "key": encoded("/shop/coupons/SPRING-01"), "revision": revision });
    let settings = json!({ "key": encoded("/config/checkout/settings.json") });
    let (_, found) = demo.call(1, "kv/range", &settings).await;
    assert_eq!(found["kvs"][0]["version"], "4");
    let before = found["kvs"][0]["mod_revision"].as_str().unwrap().parse().unwrap();
    assert_eq!(demo.call(1, "kv/range", &coupon(before)).await.1["count"], "1");
    assert_eq!(demo.call(1, "kv/range", &coupon(0)).await.1.get("kvs"), None);
    let (_, found) = demo
        .call(
            1,
            "kv/range",
            &json!({ "key": encoded("/services/search/instance-3") }),
        )
        .await;
    assert!(found["kvs"][0]["lease"].is_string(), "{found}");
    // The button works although the keys and users exist.
    let sample = json!({ "action": "sample" });
    assert_eq!(
        post(&demo.console, "/demo/action", &sample).await,
        (200, json!({}))
    );
    assert_eq!(
        demo.call(1, "kv/range", &settings).await.1["kvs"][0]["version"],
        "8"
    );
}

/// The largest values pass `kvorum ui` in both directions.
async fn large_values_are_forwarded(demo: &Demo) {
    let value = encoded(vec![0xff; 1_500_000]);
    for key in ["large/1", "large/2", "large/3"] {
        let put = json!({ "key": encoded(key), "value": value });
        assert_eq!(demo.call(1, "kv/put", &put).await.0, 200);
    }
    let range = json!({ "key": encoded("large/"), "range_end": encoded("large0") });
    let (_, found) = demo.call(1, "kv/range", &range).await;
    assert!(found["count"] == "3" && found["kvs"][2]["value"] == value);
}

async fn a_read_only_ui_refuses_writes(demo: &Demo) {
    let (listen, member) = (format!("127.0.0.1:{}", free_port()), demo.member(1));
    let mut ui = command(["ui", "--read-only", "--listen", &listen, "--endpoints", &member]);
    let _ui = ui.stdout(Stdio::null()).spawn().unwrap();
    eventually("it serves", PATIENCE, async || {
        request("GET", &listen, "/", b"").await.ok()
    })
    .await;
    let config = get(&listen, "/config.json").await;
    assert_eq!((&config["read_only"], config.get("demo")), (&json!(true), None));
    assert_eq!(
        post(&listen, "/demo/action", &json!({ "action": "sample" }))
            .await
            .0,
        405
    );
    let hello = json!({ "key": encoded("hello") });
    for (method, path) in [
        ("POST", "/v3/kv/put"),
        ("POST", "/v3/kv/deleterange"),
        ("POST", "/v3/maintenance/defragment"),
        ("POST", "/kv"),
        ("DELETE", "/kv/hello"),
    ] {
        let (path, body) = (format!("/via/{member}{path}"), hello.to_string());
        let (status, answer) = request(method, &listen, &path, body.as_bytes()).await.unwrap();
        assert!(status == 403 && answer.contains("read-only"), "{path}: {answer}");
    }
    let (_, found) = post(&listen, &format!("/via/{member}/v3/kv/range"), &hello).await;
    assert_eq!(found["kvs"][0]["value"], encoded("world"));
    let login = json!({ "name": "a", "password": "b" });
    let (_, answer) = post(&listen, &format!("/via/{member}/v3/auth/authenticate"), &login).await;
    assert_eq!(answer["message"], "etcdserver: authentication is not enabled");
}

async fn only_the_page_of_a_member_may_call_the_other_members(demo: &Demo) {
    let page = format!("http://{}", demo.member(1));
    let ask = async |method, origin: &str, more: &str| {
        let headers = format!("origin: {origin}\r\n{more}");
        let asked = request_with(method, &demo.member(2), "/v3/kv/put", &headers, b"").await;
        asked.unwrap()
    };
    let preflight = "access-control-request-method: POST\r\n";
    let (status, head, _) = ask("OPTIONS", &page, preflight).await;
    assert_eq!(status, 204);
    for allowed in [&page, "authorization", "grpc-timeout", "kvorum-consistency"] {
        assert!(head.contains(allowed), "{allowed}: {head}");
    }
    // The put fails, because it has no key.
    let (_, head, _) = ask("POST", &page, "").await;
    for line in [
        &format!("access-control-allow-origin: {page}"),
        "access-control-expose-headers: kvorum-outcome",
        "kvorum-outcome: not-applied",
    ] {
        assert!(head.lines().any(|found| found == line), "{line}: {head}");
    }
    let (_, head, _) = ask("OPTIONS", "http://other.example", preflight).await;
    assert!(!head.contains("access-control"), "{head}");
    assert_eq!(ask("POST", "http://other.example", "").await.0, 403);
}

#[tokio::test]
async fn the_demo_serves_and_leaves_no_trace() {
    let _turn = turn().await;
    let mut demo = Demo::start(&[]).await;
    let body = br#"{"key":"hello","value":"world"}"#;
    let (status, answer) = request("POST", &demo.member(1), "/kv", body).await.unwrap();
    assert_eq!(status, 200, "{answer}");
    let (status, answer) = request("GET", &demo.member(2), "/kv/hello", b"").await.unwrap();
    assert_eq!((status, answer.contains("world")), (200, true), "{answer}");
    large_values_are_forwarded(&demo).await;
    a_read_only_ui_refuses_writes(&demo).await;
    only_the_page_of_a_member_may_call_the_other_members(&demo).await;
    demo.signal(Signal::INT);
    let ended = timeout(PATIENCE, demo.process.wait())
        .await
        .expect("the demo ends")
        .unwrap();
    assert_eq!(ended.code(), Some(0));
    demo.members_are_gone().await;
    assert!(!demo.data.exists(), "the demo's directory is still there");
}

#[tokio::test]
async fn a_demo_that_ends_after_the_loss_of_disks_starts_again_for_the_recovery() {
    let _turn = turn().await;
    let kept = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let port = free_base_port().to_string();
    let demo = async |typed: &str| {
        let mut demo = command(["demo", "--base-port", &port, "--data-dir", "data"]);
        let demo = demo.current_dir(kept.path()).stdin(Stdio::piped());
        let mut demo = demo.stdout(Stdio::piped()).spawn().unwrap();
        let mut input = demo.stdin.take().unwrap();
        input.write_all(typed.as_bytes()).await.unwrap();
        let ended = timeout(PATIENCE, demo.wait_with_output()).await.unwrap().unwrap();
        assert!(ended.status.success(), "{ended:?}");
        String::from_utf8(ended.stdout).unwrap()
    };
    let config = kept.path().canonicalize().unwrap().join("data/node-1.toml");
    let recover = format!("recover --config {}", config.display());

    let told = demo("kill 1\nlose-disks\nstatus\nstatus\nquit\n").await;
    assert!(
        told.contains("erased the data of node-2, node-3") && told.contains(&recover),
        "{told}"
    );
    let told = demo("quit\n").await;
    assert!(
        told.contains("wait for a recovery") && told.contains(&recover),
        "{told}"
    );
}

#[tokio::test]
async fn the_members_are_up_when_disks_are_lost_and_the_survivor_is_not_called_empty() {
    let _turn = turn().await;
    let demo = Demo::start(&[]).await;
    demo.put(1, "key").await;
    demo.act("kill", 1).await;
    let lost = post(&demo.console, "/demo/action", &json!({ "action": "lose-disks" })).await;
    assert_eq!(lost, (200, json!({})));
    for (n, state) in [(1, "running"), (2, "empty"), (3, "empty")] {
        assert_eq!(demo.state(n).await, state, "node-{n}");
    }
}

#[tokio::test]
async fn the_demo_erases_no_disk_after_its_verified_backup_is_lost() {
    let _turn = turn().await;
    let demo = Demo::start(&[]).await;
    let lose_disks = async || post(&demo.console, "/demo/action", &json!({ "action": "lose-disks" })).await;
    assert_eq!(lose_disks().await, (200, json!({})));
    // Running members could write a new backup.
    for n in 1..=3 {
        demo.act("kill", n).await;
    }
    std::fs::remove_dir_all(demo.data.join("backup")).unwrap();
    let witness = demo.data.join("node-3/witness");
    std::fs::create_dir_all(&witness).unwrap();

    let (_, refusal) = lose_disks().await;
    assert!(refusal.to_string().contains("erased nothing"), "{refusal}");
    assert!(witness.exists());
}

#[tokio::test]
async fn a_demo_whose_input_is_closed_names_the_flag_for_that() {
    let _turn = turn().await;
    let told = run(&[
        "demo",
        "--members",
        "1",
        "--base-port",
        &free_base_port().to_string(),
    ])
    .await;
    assert!(told.contains("input is closed; with --no-prompt"), "{told}");
}

#[tokio::test]
async fn the_demo_speaks_tls() {
    let _turn = turn().await;
    let mut demo = Demo::start(&["--tls"]).await;
    let authority = demo.data.join("certs/ca.crt");
    let authority = authority.to_str().unwrap();
    run(&[
        "put",
        "a",
        "1",
        "--cacert",
        authority,
        "--endpoints",
        &demo.member(1),
    ])
    .await;
    let plain = try_run(&["put", "a", "2", "--endpoints", &demo.member(2)]).await;
    plain.failed(1, &["the server speaks TLS"]);
    demo.catches_up(3, "a").await;
    demo.signal(Signal::INT);
    assert!(
        timeout(PATIENCE, demo.process.wait())
            .await
            .unwrap()
            .unwrap()
            .success()
    );
}

#[tokio::test]
async fn the_members_of_a_killed_demo_end() {
    let _turn = turn().await;
    let mut demo = Demo::start(&[]).await;
    demo.act("pause", 2).await;
    demo.process.kill().await.unwrap();
    demo.members_are_gone().await;
    // Their directories are given back too: the last thing that a member does.
    for n in 1..=3 {
        let lock = demo.data.join(format!("node-{n}")).join("lock");
        eventually("the member's directory is unlocked", PATIENCE, async || {
            let file = std::fs::File::open(&lock).unwrap();
            file.try_lock().is_ok().then_some(())
        })
        .await;
    }
}
