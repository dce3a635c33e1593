//! A port serves only those whom its settings admit.

use std::path::Path;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::cluster::{Member, PATIENCE, turn};
use crate::http::{request, request_with};
use crate::program::{Ran, command, eventually, free_port, run, try_run};

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// The binary in `dir`. Words of `line` such as `NAME=value` are environment variables.
fn kvorum(dir: &Path, line: &str) -> Command {
    let is_variable = |word: &&str| word.starts_with(char::is_uppercase);
    let (variables, args): (Vec<&str>, Vec<&str>) = line.split_whitespace().partition(is_variable);
    let mut command = command(args);
    command.envs(variables.iter().map(|word| word.split_once('=').unwrap()));
    command.current_dir(dir);
    command
}

/// The value of a setting, as `kvorum config` prints it.
async fn setting(dir: &Path, line: &str, key: &str) -> String {
    let ran = Ran::of(kvorum(dir, &format!("config -o json {line}"))).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let rows: Vec<serde_json::Value> = serde_json::from_str(&ran.stdout).unwrap();
    let row = rows.iter().find(|row| row["key"] == key).unwrap();
    row["value"].as_str().unwrap().to_owned()
}

/// The status of a GET request with this `Host` header.
async fn status_under(host: &str, address: &str, path: &str, headers: &str) -> u16 {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let answer = String::from_utf8_lossy(&answer);
    answer.split(' ').nth(1).unwrap().parse().unwrap()
}

#[tokio::test]
async fn allow_plaintext_beside_a_certificate_is_refused() {
    let dir = directory();
    let config = async |line: &str| Ran::of(kvorum(dir.path(), &format!("config {line}"))).await;
    let ways = [
        "--allow-plaintext-clients",
        "--allow-plaintext-peers",
        "--migrate-to-tls",
    ];
    for line in ["--auto-tls", "--peer-auto-tls", "--auto-tls SERVICE_DEBUG=true"] {
        config(&format!("--allow-plaintext {line}"))
            .await
            .failed(2, &ways);
    }

    // The error about an open port advises only what opens that port.
    let open_peer_port = "--auto-tls --listen-peer=10.0.0.1:2380";
    let refused = config(open_peer_port).await;
    refused.failed(2, &["set allow-plaintext-peers if"]);
    assert!(!refused.error().contains("migrate"), "{refused:?}");

    // Version 0.7.0 starts with the last two as well.
    for more in [
        "--allow-plaintext-peers",
        "--allow-plaintext KVORUM_ALLOW_PLAINTEXT_PEERS=true",
        "--allow-plaintext KVORUM_MIGRATE_TO_TLS=true",
    ] {
        let ran = config(&format!("{open_peer_port} {more}")).await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }
    let withdrawn = config("--id=a --allow-plaintext=false").await;
    withdrawn.failed(2, &["without encryption"]);
}

#[tokio::test]
async fn default_of_a_replaced_system_does_not_open_a_port_with_a_certificate() {
    let (_turn, dir) = (turn().await, directory());
    let mut member = Member::new("a", dir.path(), &[]);
    let line = format!(
        "SERVICE_DEBUG=true SERVER_ADDRESS={} TMPDIR=. --auto-tls",
        member.client
    );
    member.start_as(kvorum(dir.path(), &line));
    let endpoint = format!("--endpoints=https://{}", member.client);
    eventually("the member takes a write over TLS", PATIENCE, async || {
        let ran = try_run(&["put", "k", "secret", "--insecure-skip-tls-verify", &endpoint]).await;
        (ran.code == Some(0)).then_some(())
    })
    .await;
    let (status, body) = request("GET", &member.client, "/kv/k", b"").await.unwrap();
    assert!(status == 400 && !body.contains("secret"), "{status} {body}");
}

#[tokio::test]
async fn loopback_port_refuses_host_names_of_strangers_until_authentication_is_enabled() {
    let (_turn, dir) = (turn().await, directory());
    let settings = [
        "--cors=http://page.example:3000",
        "--advertise-client=http://advertised.example:2379",
        "--allow-plaintext",
        "--bcrypt-cost=4",
    ];
    let mut member = Member::new("a", dir.path(), &settings);
    let port = free_port();
    member.start_as(member.command(&[&format!("--listen-client=0.0.0.0:{port}")]));
    member.client().put("k", "v").await.unwrap();
    let at = &member.client;

    let forged = "x-forwarded-host: localhost\r\nx-forwarded-proto: https\r\nx-forwarded-for: 127.0.0.1\r\n";
    for host in [
        "other.example:2379",
        "localhost.example",
        "127.0.0.1.example",
        "example.",
    ] {
        for path in ["/v1/keys/k", "/kv/k", "/key/k", "/status"] {
            assert_eq!(status_under(host, at, path, forged).await, 421, "{host}{path}");
        }
    }
    for host in [
        "10.1.2.3:80",
        "[::1]:2379",
        "localhost",
        "members",
        "host.docker.internal:2379",
        "Advertised.example",
        "page.example",
    ] {
        assert_eq!(status_under(host, at, "/v1/keys/k", "").await, 200, "{host}");
    }
    for (path, headers) in [
        ("/livez", ""),
        ("/health", ""),
        ("/v1/keys/k", "sec-fetch-site: same-origin\r\n"),
        (
            "/console/",
            "sec-fetch-site: none\r\nsec-fetch-mode: navigate\r\n",
        ),
    ] {
        assert_eq!(
            status_under("other.example", at, path, headers).await,
            200,
            "{path}"
        );
    }
    let open = format!("127.0.0.1:{port}");
    assert_eq!(status_under("kv.default.svc", &open, "/v1/keys/k", "").await, 200);

    let endpoints = format!("--endpoints={at}");
    run(&["etcdctl", "user", "add", "root:secret", &endpoints]).await;
    run(&["etcdctl", "auth", "enable", &endpoints]).await;
    assert_eq!(status_under("other.example", at, "/v1/keys/k", "").await, 401);
}

#[tokio::test]
async fn host_whitelist_adds_names_and_covers_all_ports() {
    let (_turn, dir) = (turn().await, directory());
    let mut member = Member::new(
        "a",
        dir.path(),
        &["--host-whitelist=kv.example", "--allow-plaintext"],
    );
    let port = free_port();
    member.start_as(member.command(&[&format!("--listen-client=0.0.0.0:{port}")]));
    member.wait_for_status().await;
    for at in [&member.client, &format!("127.0.0.1:{port}")] {
        for (host, expected) in [("kv.example:80", 200), ("localhost", 200), ("other.example", 421)] {
            assert_eq!(
                status_under(host, at, "/version", "").await,
                expected,
                "{host} at {at}"
            );
        }
    }
}

async fn start_with_etcds_flags(dir: &Path, flags: &str) -> Member {
    let mut member = Member::new("a", dir, &[]);
    let (client, peer) = (&member.client, &member.peer);
    let line = format!(
        "etcd --data-dir=data --listen-client-urls=http://{client} --advertise-client-urls=http://{client} \
         --listen-peer-urls=http://{peer} {flags}"
    );
    member.start_as(kvorum(dir, &line));
    member.client().put("k", "v").await.unwrap();
    member
}

/// Whether a page of another origin may read the response.
async fn is_readable(member: &Member, method: &str, path: &str, body: &str) -> bool {
    let origin = "origin: http://page.example\r\n";
    let response = request_with(method, &member.client, path, origin, body.as_bytes());
    let (status, head, _) = response.await.unwrap();
    status == 200 && head.contains("access-control-allow-origin")
}

#[tokio::test]
async fn etcds_default_origins_cover_only_etcds_routes() {
    let (_turn, dir) = (turn().await, directory());
    let mut member = start_with_etcds_flags(dir.path(), "").await;
    assert!(is_readable(&member, "POST", "/v3/kv/range", r#"{"key":"aw=="}"#).await);
    for (method, path) in [
        ("GET", "/v1/keys/k"),
        ("GET", "/kv/k"),
        ("DELETE", "/v1/keys/k"),
        ("POST", "/v3/kvorum/checkup"),
    ] {
        assert!(!is_readable(&member, method, path, "").await, "{method} {path}");
    }
    assert!(member.client().get("k").await.unwrap().is_some());
    assert_eq!(
        status_under("other.example", &member.client, "/version", "").await,
        200
    );
    member.kill().await;

    let other_dir = directory();
    let listing = start_with_etcds_flags(other_dir.path(), "--cors=http://page.example").await;
    assert!(is_readable(&listing, "GET", "/v1/keys/k", "").await);
    assert!(is_readable(&listing, "POST", "/v3/kvorum/checkup", "").await);
}

#[tokio::test]
async fn disabled_gateway_closes_all_http_routes_for_keys() {
    let (_turn, dir) = (turn().await, directory());
    let member = start_with_etcds_flags(dir.path(), "--enable-grpc-gateway=false").await;
    for (method, path, expected) in [
        ("GET", "/v1/keys/k", 404),
        ("POST", "/v1/txn", 404),
        ("GET", "/kv/k", 404),
        ("DELETE", "/key/k", 404),
        ("POST", "/batch", 404),
        ("POST", "/v3/kv/range", 404),
        ("GET", "/health", 200),
        ("GET", "/metrics", 200),
    ] {
        let (status, _) = request(method, &member.client, path, b"").await.unwrap();
        assert_eq!(status, expected, "{method} {path}");
    }
}

#[tokio::test]
async fn raft_kv_allows_only_local_origins() {
    let dir = directory();
    let variables = "RAFT_ID=1 RAFT_CLUSTER=1@127.0.0.1:1";
    assert_eq!(setting(dir.path(), variables, "cors").await, "loopback");
}

#[tokio::test]
async fn serve_refuses_a_port_of_raft_kv_store_unless_that_system_is_meant() {
    let dir = directory();
    // The invalid value ends each start that gets past the check of the ports.
    let start = async |line: &str| Ran::of(kvorum(dir.path(), &format!("{line} --log-format=x"))).await;
    start("serve --port=7")
        .await
        .failed(2, &["--listen-client 127.0.0.1:7", "--id"]);
    start("serve --http-port=7")
        .await
        .failed(2, &["--listen-client 127.0.0.1:7"]);
    start("serve --metrics-port=7")
        .await
        .failed(2, &["--listen-metrics 127.0.0.1:7"]);
    for line in [
        "--port=7",
        "serve --port=7 --id=a",
        "serve --port=7 --peers=b",
        "serve --port=7 --started-as=raft-kv-store",
    ] {
        start(line).await.failed(2, &["is not a log format"]);
    }
}

#[tokio::test]
async fn env_file_of_another_program_is_not_read_and_a_data_directory_is_never_ignored() {
    let dir = directory();
    let dir = dir.path();
    std::fs::write(dir.join(".env"), "SERVICE_DEBUG=true\n").unwrap();
    assert_eq!(setting(dir, "--data-dir=kept", "in-memory").await, "false");
    for asked in ["--env-file=.env", "--started-as=raft-kv"] {
        assert_eq!(setting(dir, asked, "in-memory").await, "true", "{asked}");
    }
    for (line, cause) in [
        ("--data-dir=kept", "SERVICE_DEBUG"),
        ("serve KVORUM_DATA_DIR=kept --in-memory", "--in-memory"),
    ] {
        let refused = Ran::of(kvorum(dir, line)).await;
        refused.failed(2, &["names a data directory", cause]);
    }

    let id = format!("--id=member-{}", std::process::id());
    let line = format!("{id} KVORUM_DATA_DIR=kept");
    assert_eq!(setting(dir, &line, "data-dir").await, "kept");

    std::fs::write(dir.join(".env"), "SERVICE_DEBUG=true\nSERVICE_RAFT_NODE_ID=n7\n").unwrap();
    assert_eq!(setting(dir, "", "name").await, "n7");
}

#[tokio::test]
async fn periods_of_the_backup_and_the_scrub_need_a_unit() {
    let dir = directory();
    for key in ["backup-keep", "backup-base-interval", "scrub-interval"] {
        let refused = try_run(&["config", &format!("--{key}=30")]).await;
        refused.failed(2, &[key, "30d", "30h"]);
    }
    // The author means a month, not a minute.
    for flag in ["--backup-keep=1M", "--history=1M"] {
        try_run(&["config", flag]).await.failed(2, &["is not a duration"]);
    }
    for value in ["0", "30d"] {
        let flag = format!("--backup-keep={value}");
        assert_eq!(setting(dir.path(), &flag, "backup-keep").await, value);
    }
}
