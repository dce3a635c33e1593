//! Clients over TLS: what is answered with and without certificates, who they name, and how they are replaced.

mod revocation;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use kvorum_client::{Client, Options, TlsOptions};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, BufStream};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::cluster::{Member, PATIENCE, client, turn};
use crate::http::request_with;
use crate::program::{Ran, command, eventually, free_port, run, try_run};

/// A member with certificates of its own authority, and clients that have some.
struct Secured {
    member: Member,
    certificates: PathBuf,
}

impl Secured {
    async fn start(dir: &Path, settings: &[&str]) -> Secured {
        let certificates = dir.join("certs");
        certify(&certificates, &["member", "n1"]).await;
        let mut member = Member::new("n1", dir, settings);
        for (flag, file) in [
            ("--cert-file", "n1.crt"),
            ("--key-file", "n1.key"),
            ("--trusted-ca-file", "ca.crt"),
        ] {
            let file = certificates.join(file);
            member
                .settings
                .extend([flag.to_owned(), file.display().to_string()]);
        }
        member.start();
        let secured = Secured { member, certificates };
        secured.certify("root").await;
        eventually("the member answers over TLS", PATIENCE, async || {
            secured.client("root").status().await.ok()
        })
        .await;
        secured
    }

    async fn certify(&self, user: &str) {
        certify(&self.certificates, &["client", user]).await;
    }

    fn tls(&self, user: &str) -> TlsOptions {
        let file = |name: String| Some(self.certificates.join(name));
        TlsOptions {
            ca_file: file("ca.crt".to_owned()),
            cert_file: file(format!("{user}.crt")),
            key_file: file(format!("{user}.key")),
            insecure_skip_verify: false,
        }
    }

    fn client(&self, user: &str) -> Client {
        self.client_by(&self.tls(user))
    }

    fn client_by(&self, tls: &TlsOptions) -> Client {
        let options = Options {
            endpoints: vec![format!("https://{}", self.member.client)],
            ..Options::default()
        };
        Client::over_tls(options, tls).unwrap()
    }

    /// A command with the certificate of a user.
    async fn ran(&self, user: &str, args: &[&str]) -> Ran {
        Ran::of(self.command(user, args)).await
    }

    fn command(&self, user: &str, args: &[&str]) -> Command {
        let path = |name: String| self.certificates.join(name).display().to_string();
        let tls = [
            ("--cacert", path("ca.crt".to_owned())),
            ("--cert", path(format!("{user}.crt"))),
            ("--key", path(format!("{user}.key"))),
            ("--endpoints", self.member.client.clone()),
        ];
        let tls = tls.iter().flat_map(|(flag, value)| [*flag, value.as_str()]);
        command(args.iter().copied().chain(tls))
    }
}

/// The answer to a request in plaintext.
async fn get(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

pub async fn certify(certificates: &Path, what: &[&str]) {
    let dir = certificates.display().to_string();
    run(&[&["cert"], what, &["--dir", &dir]].concat()).await;
}

#[tokio::test]
async fn whoever_comes_without_a_certificate_hears_why_and_gets_nothing() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let secured = Secured::start(dir.path(), &[]).await;
    let put = secured.ran("root", &["put", "a", "1"]).await;
    assert_eq!(put.code, Some(0), "{put:?}");
    let address = &secured.member.client;
    let authority = secured.certificates.join("ca.crt").display().to_string();
    for (more, words) in [
        (
            &["--endpoints", address][..],
            "the server speaks TLS: write the endpoint as https://",
        ),
        (
            &["--endpoints", address, "--cacert", &authority],
            "a client certificate is required",
        ),
        (
            &["--endpoints", address, "--insecure-skip-tls-verify"],
            "a client certificate is required",
        ),
    ] {
        let copy = dir.path().join("copy").display().to_string();
        for command in [
            &["get", "a"][..],
            &["put", "a", "2"],
            &["snapshot", "save", &copy],
            &["export", &copy],
            &["watch", "a"],
        ] {
            let began = Instant::now();
            try_run(&[command, more].concat()).await.failed(1, &[words]);
            assert!(began.elapsed() < Duration::from_secs(8), "it is final");
        }
    }
    // Whoever speaks HTTP/1 is told in HTTP/1.
    let answer = get(address, "/health").await.unwrap();
    assert!(
        answer.starts_with("HTTP/1.0 400") && answer.contains("write https://"),
        "{answer}"
    );
    let seen = secured.client("root").get("a").await.unwrap().unwrap();
    assert_eq!(&seen.value[..], b"1");
}

#[tokio::test]
async fn the_bench_and_the_console_call_members_over_tls() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let secured = Secured::start(dir.path(), &[]).await;
    let ran = secured
        .ran("root", &["bench", "mixed", "--duration=1s", "--key-space=100"])
        .await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let listen = format!("127.0.0.1:{}", free_port());
    let mut console = secured.command("root", &["ui", "--listen", &listen, "--lend-certificate"]);
    let _console = console.stdout(Stdio::null()).spawn().unwrap();
    let path = format!("/via/{}/status", secured.member.client);
    let shown = eventually("the console shows the member", PATIENCE, async || {
        get(&listen, "/config.json").await.ok()?;
        get(&listen, &path).await.ok()
    })
    .await;
    assert!(shown.contains("\"node_id\":\"n1\""), "{shown}");
}

/// A proxy that adds no header sends the same requests as a local browser. Version 0.4.0 served them as root.
#[tokio::test]
async fn console_uses_its_certificate_only_for_callers_with_the_printed_secret() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let secured = Secured::start(dir.path(), &["--client-cert-auth"]).await;
    let listen = format!("127.0.0.1:{}", free_port());
    let mut console = secured.command("root", &["ui", "--listen", &listen]);
    let mut console = console.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(console.stdout.take().unwrap()).lines();
    let printed = lines.next_line().await.unwrap().unwrap();

    let path = format!("/via/{}/v3/kv/range", secured.member.client);
    let read = async |secret: Option<&str>| {
        let secret = secret.map_or(String::new(), |secret| format!("kvorum-secret: {secret}\r\n"));
        let headers = format!("kvorum-certificate-user: true\r\n{secret}");
        let answer = request_with("POST", &listen, &path, &headers, br#"{"key":"aw=="}"#);
        answer.await.unwrap().0
    };
    let enable_users = [
        "user add root --no-password",
        "user grant-role root root",
        "auth enable",
    ];
    for commands in [&["put k v"][..], &enable_users] {
        for words in commands {
            let ran = secured.ran("root", &words.split(' ').collect::<Vec<_>>()).await;
            assert_eq!(ran.code, Some(0), "{ran:?}");
        }
        assert_eq!(read(None).await, 403);
        let secret = &printed.split_once("secret=").unwrap().1[..32];
        for wrong in ["", &secret[..31], &"0".repeat(32)] {
            assert_eq!(read(Some(wrong)).await, 403, "{wrong}");
        }
        assert_eq!(read(Some(secret)).await, 200);
    }
}

/// While a cluster moves to TLS, its operator has to know who is left.
#[tokio::test]
async fn clients_without_tls_are_named_and_counted_while_they_are_permitted() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let secured = Secured::start(dir.path(), &["--migrate-to-tls"]).await;
    let address = &secured.member.client;
    let plaintext = async || {
        let page = get(address, "/metrics").await.unwrap();
        let name = "kvorum_client_connections_plaintext ";
        let count = page.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        count.parse::<usize>().unwrap()
    };
    assert_eq!(plaintext().await, 1, "only the one that asks");
    let watching = TcpStream::connect(address).await.unwrap();
    let mut watching = BufStream::new(watching);
    watching
        .write_all(b"GET /livez HTTP/1.1\r\nHost: h\r\n\r\n")
        .await
        .unwrap();
    watching.flush().await.unwrap();
    assert!(watching.fill_buf().await.unwrap().starts_with(b"HTTP/1.1 200"));
    // The connection of the previous request may still be counted.
    eventually("two connections are counted", PATIENCE, async || {
        (plaintext().await == 2).then_some(())
    })
    .await;
    secured
        .member
        .wait_for_log("connected without TLS, which migrate-to-tls permits")
        .await;
}

#[tokio::test]
async fn tls_to_a_plaintext_port_is_refused_at_once() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut member = Member::new("n1", dir.path(), &[]);
    member.start();
    member.wait_for_status().await;
    let endpoint = format!("https://{}", member.client);
    let ran = try_run(&["get", "a", "--insecure-skip-tls-verify", "--endpoints", &endpoint]).await;
    ran.failed(1, &["does not speak TLS"]);
    client(&[&member.client]).put("a", "1").await.unwrap();
    // Scripts switch a setting off with an empty variable.
    let mut plain = command(["get", "a"]);
    plain.env("KVORUM_ENDPOINTS", &member.client);
    for name in ["KVORUM_CACERT", "KVORUM_CERT", "KVORUM_KEY", "KVORUM_USER"] {
        plain.env(name, "");
    }
    let ran = Ran::of(plain).await;
    assert_eq!((ran.code, ran.stdout.trim_end()), (Some(0), "1"), "{ran:?}");
}

/// `serve` asks first; whoever writes `http://` for etcd has said it. Both logs say what it means.
#[tokio::test]
async fn ports_for_other_machines_without_tls_need_consent_and_are_warned_of() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let open = |address: &str| address.replace("127.0.0.1", "0.0.0.0");
    let mut served = Member::new("n1", dir.path(), &[]);
    served.client = open(&served.client);
    let refused = served.refused(&[]).await;
    refused.failed(2, &["without encryption", "allow-plaintext"]);
    served.start_as(served.command(&["--allow-plaintext"]));

    let mut in_place = Member::new("n2", dir.path(), &[]);
    let (client, peer) = (&in_place.client, &in_place.peer);
    let mut etcd = command(["etcd", "--name=n2"]);
    etcd.args([
        format!("--advertise-client-urls=http://{client}"),
        format!("--data-dir={}", in_place.data_dir.display()),
        format!("--initial-advertise-peer-urls=http://{peer}"),
        format!("--initial-cluster=n2=http://{peer}"),
        format!("--listen-client-urls=http://{}", open(client)),
        format!("--listen-peer-urls=http://{peer}"),
    ]);
    in_place.start_as(etcd);
    for member in [&mut served, &mut in_place] {
        let what = format!("{} warns", member.name);
        eventually(&what, PATIENCE, async || {
            member.is_running();
            let log = fs::read_to_string(&member.log).unwrap();
            log.contains("connections of clients are not encrypted")
                .then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_certificate_names_its_user() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let secured = Secured::start(dir.path(), &["--client-cert-auth", "--bcrypt-cost=4"]).await;
    secured.certify("alice").await;
    secured.certify("nobody").await;
    for args in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "alice:a"],
        &["role", "add", "app"],
        &["role", "grant-permission", "app", "readwrite", "app/", "--prefix"],
        &["user", "grant-role", "alice", "app"],
        &["auth", "enable"],
        &["put", "secret", "1"],
    ] {
        let ran = secured.ran("root", args).await;
        assert_eq!(ran.code, Some(0), "{args:?}: {ran:?}");
    }
    let ran = secured.ran("alice", &["put", "app/a", "1"]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    secured
        .ran("alice", &["get", "secret"])
        .await
        .failed(1, &["permission denied"]);
    let ran = secured.ran("nobody", &["get", "app/a"]).await;
    assert_ne!(ran.code, Some(0), "{ran:?}");
    // A password stands above the certificate.
    let ran = secured
        .ran("alice", &["get", "secret", "--user", "root:secret"])
        .await;
    assert_eq!(ran.stdout.trim_end(), "1", "{ran:?}");
}

/// The new files come one after the other, as tools write them: in between, key and certificate do not match.
#[tokio::test]
async fn certificates_are_replaced_under_load() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let secured = Secured::start(dir.path(), &[]).await;
    let old = fs::read(secured.certificates.join("n1.crt")).unwrap();
    let kept = secured.client("root");
    let load = async {
        // Each round on the connection that stays, and on a new one.
        for round in 0..60 {
            kept.put("round", round.to_string()).await.unwrap();
            secured
                .client("root")
                .put("new", round.to_string())
                .await
                .unwrap();
            sleep(Duration::from_millis(50)).await;
        }
    };
    let replace = async {
        certify(&secured.certificates, &["member", "n2"]).await;
        for end in ["key", "crt"] {
            sleep(Duration::from_millis(1200)).await;
            let new = secured.certificates.join(format!("n2.{end}"));
            fs::rename(new, secured.certificates.join(format!("n1.{end}"))).unwrap();
        }
    };
    tokio::join!(load, replace);
    // A client that trusts the old certificate alone does not know the server any more.
    fs::write(secured.certificates.join("old.crt"), old).unwrap();
    let only_old = TlsOptions {
        ca_file: Some(secured.certificates.join("old.crt")),
        ..secured.tls("root")
    };
    eventually("new connections get the new certificate", PATIENCE, async || {
        let refused = secured.client_by(&only_old).status().await.err()?;
        refused.to_string().contains("unknown authority").then_some(())
    })
    .await;
}

#[tokio::test]
async fn client_reconnects_with_a_renewed_certificate_key_and_ca() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut secured = Secured::start(dir.path(), &["--client-cert-auth"]).await;
    let kept = secured.client("root");
    kept.put("key", "1").await.unwrap();

    secured.member.kill().await;
    fs::remove_dir_all(&secured.certificates).unwrap();
    certify(&secured.certificates, &["member", "n1"]).await;
    secured.certify("root").await;
    secured.member.start();
    eventually("the client reads again", PATIENCE, async || {
        kept.get("key").await.ok()?
    })
    .await;
}
