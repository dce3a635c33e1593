//! Users with passwords, and no majority: `status` and `doctor` work, and nothing else does.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::as_user;
use crate::cluster::{Cluster, PATIENCE};
use crate::http::request_with;
use crate::program::{eventually, run};

const ROOT: &str = "root:secret";

/// The HTTP status, and the token or the error.
async fn log_in(member: &str, name: &str, password: &str) -> (u16, String) {
    let headers = "grpc-metadata-kvorum-status-login: true\r\n";
    let body = json!({ "name": name, "password": password }).to_string();
    let answer = request_with("POST", member, "/v3/auth/authenticate", headers, body.as_bytes());
    let (status, _, body) = answer.await.unwrap();
    let body: Value = serde_json::from_str(&body).unwrap();
    let text = body["token"].as_str().or(body["message"].as_str());
    (status, text.unwrap().to_owned())
}

/// `route` is a method and a path. Reads are local, so that only the token can be the reason for a refusal.
async fn call(member: &str, token: &str, route: &str, body: &str) -> (u16, String) {
    let (method, path) = route.split_once(' ').unwrap();
    let headers = format!("authorization: {token}\r\nkvorum-consistency: local\r\n");
    let (status, _, body) = request_with(method, member, path, &headers, body.as_bytes())
        .await
        .unwrap();
    (status, body)
}

async fn check_status_and_doctor(member: &str) {
    eventually("status shows the member", PATIENCE, async || {
        let ran = as_user(member, ROOT, &["status"]).await;
        (ran.code == Some(5) && ran.stdout.contains("PARTITIONED")).then_some(())
    })
    .await;
    let ran = as_user(member, ROOT, &["doctor"]).await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(
        ran.stdout.contains("no-leader") && ran.stdout.contains("member-down on n5"),
        "{ran:?}"
    );
}

#[tokio::test]
async fn member_without_a_leader_checks_a_login_for_status_and_doctor_only() {
    let logs = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let audit = logs.path().join("audit");
    let mut cluster = Cluster::start_with_short_timers(5, &["--bcrypt-cost", "4"]).await;
    cluster.wait_for_setup().await;
    let [first, second] = [0, 1].map(|n| cluster.members[n].client.clone());
    for command in [
        "put secret 1",
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        let args: Vec<&str> = command.split(' ').chain(["--endpoints", &first]).collect();
        run(&args).await;
    }
    let (_, full) = log_in(&second, "root", "secret").await;
    // Both apply the last entry, and no election follows. Otherwise the first could restart with an unconfirmed entry.
    for member in [&first, &second] {
        assert_eq!(call(member, &full, "GET /kv/secret", "").await.0, 200);
    }
    for member in &cluster.members[2..] {
        member.signal(Signal::STOP);
    }
    for member in &mut cluster.members[2..] {
        member.kill().await;
    }
    cluster.members[0].terminate();
    cluster.members[0].ended(PATIENCE).await;
    check_status_and_doctor(&second).await;
    let ran = as_user(&second, ROOT, &["snapshot", "save", "-", "--timeout=1s"]).await;
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(5), ""), "{ran:?}");
    assert!(ran.stderr.contains("with --data-dir"), "{ran:?}");

    // A member that starts during the outage never gets ready.
    cluster.members[0]
        .settings
        .push(format!("--audit-log={}", audit.display()));
    cluster.members[0].start();
    check_status_and_doctor(&first).await;
    assert_eq!(call(&first, "unknown.1", "GET /status", "").await.0, 401);
    as_user(&first, "root:wrong", &["doctor"])
        .await
        .failed(1, &["authentication failed"]);

    let (_, token) = log_in(&first, "root", "secret").await;
    for member in [&first, &second] {
        assert_eq!(call(member, &token, "GET /status", "").await.0, 200);
        let (status, checkup) = call(member, &token, "POST /v3/kvorum/checkup", "{}").await;
        assert!(status == 200 && !checkup.contains("\"keys\""), "{checkup}");
        for (route, body) in [
            ("GET /kv/secret", ""),
            (
                "POST /v3/kv/range",
                r#"{"key": "c2VjcmV0", "serializable": true}"#,
            ),
            ("POST /v3/kv/put", r#"{"key": "c2VjcmV0"}"#),
            ("POST /v3/kvorum/list", "{}"),
            ("POST /v3/kvorum/top", "{}"),
            ("POST /v3/kvorum/permits", "{}"),
            ("POST /v3/maintenance/defragment", "{}"),
            ("POST /v3/cluster/member/list", "{}"),
        ] {
            assert_eq!(call(member, &token, route, body).await.0, 401, "{route}");
        }
    }

    let guesses = (0..40).map(|_| log_in(&first, "nobody", "guess"));
    let guesses = futures_util::future::join_all(guesses).await;
    assert!(guesses.iter().any(|(status, _)| *status == 429), "{guesses:?}");
    eventually("the audit log has the logins", PATIENCE, async || {
        let lines = std::fs::read_to_string(&audit).ok()?;
        let has = |words: &&str| {
            lines
                .lines()
                .any(|line| line.contains(r#""status_only":true"#) && line.contains(words))
        };
        [
            r#""outcome":"ok""#,
            "authentication failed",
            "too many failed logins",
        ]
        .iter()
        .all(has)
        .then_some(())
    })
    .await;

    cluster.members[2].start();
    eventually("the token ends with the outage", PATIENCE, async || {
        (call(&first, &token, "GET /status", "").await.0 == 401).then_some(())
    })
    .await;
}

#[tokio::test]
async fn member_with_an_unconfirmed_entry_checks_a_login_for_status_only() {
    let mut cluster = Cluster::start(3, &["--bcrypt-cost", "4"]).await;
    cluster.wait_for_setup().await;
    let survivor = cluster.leader().await;
    let others = [1, 2].map(|offset| (survivor + offset) % 3);
    let address = cluster.members[survivor].client.clone();
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        let args: Vec<&str> = command.split(' ').chain(["--endpoints", &address]).collect();
        run(&args).await;
    }
    let (_, full) = log_in(&address, "root", "secret").await;
    for other in others {
        cluster.members[other].signal(Signal::STOP);
    }
    // The leader appends the write to its log, and can never commit it.
    let (status, body) = call(&address, &full, "POST /v3/kv/put", r#"{"key": "c2VjcmV0"}"#).await;
    assert!(status >= 500, "{body}");
    for member in &mut cluster.members {
        member.kill().await;
    }
    cluster.members[survivor].start();
    let why = "no majority has confirmed the last";
    cluster.members[survivor].wait_for_log(why).await;

    for (command, code) in [("status", 5), ("doctor", 1)] {
        let ran = as_user(&address, ROOT, &[command]).await;
        assert!(ran.code == Some(code) && ran.stdout.contains(why), "{ran:?}");
        assert!(ran.stdout.contains("candidate"), "{ran:?}");
    }
    assert_eq!(log_in(&address, "root", "wrong").await.0, 400);
    let (_, token) = log_in(&address, "root", "secret").await;
    for route in ["GET /status", "POST /v3/kvorum/backup"] {
        let (status, body) = call(&address, &token, route, "{}").await;
        assert_eq!(status, 200, "{route}: {body}");
    }
    assert_eq!(call(&address, &token, "GET /kv/secret", "").await.0, 503);
    as_user(
        &address,
        ROOT,
        &["get", "secret", "--serializable", "--timeout=2s"],
    )
    .await
    .failed(5, &[why]);
}
