//! Credentials and values reach only those who may have them.

use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use kvorum_client::{Client, Code, Credentials, Error, Options, WatchItem, WatchOptions, Watcher};
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Child;
use tokio::time::timeout;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::http::{request, request_with};
use crate::program::{command, eventually, free_port, run, try_run};
use crate::sites::{done, new_standby};
use crate::tls::certify;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// A member that requires a client certificate, and the options of a command that has one.
async fn member_with_mtls(dir: &Path) -> (Member, String) {
    certify(dir, &["member", "n1"]).await;
    certify(dir, &["client", "web"]).await;
    let at = dir.display();
    let settings = format!(
        "--cert-file {at}/n1.crt --key-file {at}/n1.key --trusted-ca-file {at}/ca.crt --client-cert-auth --bcrypt-cost 4"
    );
    let mut member = Member::new("n1", dir, &words(&settings));
    member.start();
    let options = format!(
        "--cacert {at}/ca.crt --cert {at}/web.crt --key {at}/web.key --endpoints {}",
        member.client
    );
    eventually("the member accepts writes", PATIENCE, async || {
        let put = try_run(&words(&format!("put k v {options}"))).await;
        (put.code == Some(0)).then_some(())
    })
    .await;
    (member, options)
}

/// Starts `kvorum ui`, and returns it with its address and the line that it prints.
async fn ui(options: &str) -> (Child, String, String) {
    let listen = format!("127.0.0.1:{}", free_port());
    let mut ui = command(words(&format!("ui --listen {listen} {options}")));
    let mut ui = ui.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(ui.stdout.take().unwrap()).lines();
    let printed = timeout(PATIENCE, lines.next_line()).await.unwrap();
    (ui, listen, printed.unwrap().unwrap())
}

/// What clients have sent on each connection.
type Recorded = Arc<Mutex<Vec<Vec<u8>>>>;

/// Passes connections on to `server`, or without one stays silent. Returns its address.
async fn recorder(server: Option<String>) -> (String, Recorded) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let recorded = Recorded::default();
    let all = recorded.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(record(client, server.clone(), all.clone()));
        }
    });
    (address, recorded)
}

async fn record(mut client: TcpStream, server: Option<String>, all: Recorded) -> std::io::Result<()> {
    let number = {
        let mut all = all.lock().unwrap();
        all.push(Vec::new());
        all.len() - 1
    };
    let mut server = match server {
        Some(address) => Some(TcpStream::connect(address).await?),
        None => None,
    };
    let mut bytes = [0; 4096];
    while let count @ 1.. = client.read(&mut bytes).await? {
        all.lock().unwrap()[number].extend(&bytes[..count]);
        // The member refuses plaintext after its first bytes, and then closes its side.
        if let Some(mut server) = server.take() {
            server.write_all(&bytes[..count]).await?;
            tokio::io::copy(&mut server, &mut client).await?;
            client.shutdown().await?;
        }
    }
    Ok(())
}

/// Whether an HTTP/2 connection has a HEADERS frame. A token in it would be compressed.
fn has_grpc_request(sent: &[u8]) -> bool {
    let mut frames = sent
        .strip_prefix(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        .unwrap_or_default();
    while let [a, b, c, kind, ..] = *frames {
        if kind == 1 {
            return true;
        }
        let bytes = 9 + u32::from_be_bytes([0, a, b, c]) as usize;
        frames = frames.get(bytes..).unwrap_or_default();
    }
    false
}

#[tokio::test]
async fn credentials_are_not_sent_in_plaintext_to_a_port_with_tls() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (member, _) = member_with_mtls(dir.path()).await;
    let (address, recorded) = recorder(Some(member.client.clone())).await;
    for line in [
        "get k --user root:hunter2",
        "watch k --user root:hunter2",
        "etcdctl get k --user root:hunter2",
        "etcdctl user add root:hunter2",
    ] {
        let ran = try_run(&words(&format!("{line} --endpoints {address}"))).await;
        assert!(ran.stderr.contains("the server speaks TLS"), "{line}: {ran:?}");
    }
    let options = Options {
        endpoints: vec![address.clone()],
        ..Options::default()
    };
    let client = Client::with_token(options, &Default::default(), "hunter2").unwrap();
    let error = client.connected().await.unwrap_err();
    assert!(matches!(error, Error::Rejected { .. }), "{error}");

    let (_ui, listen, _) = ui(&format!("--endpoints {address}")).await;
    for (path, headers, body) in [
        (
            "v3/auth/authenticate",
            "",
            r#"{"name":"root","password":"hunter2"}"#,
        ),
        ("v3/kv/range", "grpc-metadata-token: hunter2\r\n", "{}"),
    ] {
        let path = format!("/via/{address}/{path}");
        let answer = request_with("POST", &listen, &path, headers, body.as_bytes());
        let (_, _, text) = answer.await.unwrap();
        assert!(text.contains("speaks TLS"), "{text}");
    }

    for sent in recorded.lock().unwrap().iter() {
        let text = String::from_utf8_lossy(sent);
        assert!(!text.contains("hunter2") && !has_grpc_request(sent), "{text:?}");
    }
}

#[tokio::test]
async fn call_without_credentials_does_not_wait_for_the_first_frame_of_the_server() {
    let (address, recorded) = recorder(None).await;
    let client = crate::cluster::client(&[&address]);
    let arrives = eventually("the request arrives", PATIENCE, async || {
        let recorded = recorded.lock().unwrap();
        recorded.iter().any(|sent| has_grpc_request(sent)).then_some(())
    });
    tokio::select! {
        answer = client.get("k") => panic!("a silent server has answered: {answer:?}"),
        () = arrives => {}
    }
}

#[tokio::test]
async fn public_ui_with_a_certificate_requires_its_secret_or_a_login() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (member, options) = member_with_mtls(dir.path()).await;
    let administer = async |line: &str| run(&words(&format!("{line} {options}"))).await;
    let (_ui, listen, printed) = ui(&format!("--cors https://kv.example {options}")).await;
    let post = async |path: &str, headers: &str, body: &str| {
        let path = format!("/via/{}/v3/{path}", member.client);
        let answer = request_with("POST", &listen, &path, headers, body.as_bytes());
        let (status, _, text) = answer.await.unwrap();
        (status, text)
    };
    let read = async |headers: &str| post("kv/range", headers, r#"{"key":"aw=="}"#).await.0;
    let config = async || request("GET", &listen, "/config.json", b"").await.unwrap().0;

    assert_eq!((read("").await, config().await), (403, 403));
    let secret = &printed.split_once("secret=").unwrap().1[..32];
    assert_eq!(read(&format!("kvorum-secret: {secret}\r\n")).await, 200);

    for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
        administer(line).await;
    }
    assert_eq!(config().await, 200);
    assert_ne!(read("").await, 200);
    let (_, login) = post("auth/authenticate", "", r#"{"name":"root","password":"pw"}"#).await;
    let login: serde_json::Value = serde_json::from_str(&login).unwrap();
    let token = format!("grpc-metadata-token: {}\r\n", login["token"].as_str().unwrap());
    assert_eq!(read(&token).await, 200);

    administer("auth disable --user root:pw").await;
    assert_eq!((read("").await, read(&token).await), (403, 403));
}

async fn watch_as(endpoint: &str, user: Option<&str>) -> Watcher {
    let client = Client::new(Options {
        endpoints: vec![endpoint.to_owned()],
        credentials: user.map(|user| Credentials {
            user: user.to_owned(),
            password: "pw".to_owned(),
        }),
        ..Options::default()
    });
    let mut watcher = client.unwrap().watch(WatchOptions::prefix("app/"));
    assert!(matches!(next(&mut watcher).await, Ok(WatchItem::Created { .. })));
    watcher
}

async fn next(watcher: &mut Watcher) -> Result<WatchItem, Error> {
    timeout(PATIENCE, watcher.next()).await.unwrap()
}

async fn is_denied(watcher: &mut Watcher) -> bool {
    matches!(
        next(watcher).await,
        Err(Error::Rejected {
            code: Code::PermissionDenied,
            ..
        })
    )
}

#[tokio::test]
async fn watch_ends_when_its_user_may_no_longer_read_and_not_before() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4"]).await;
    let endpoint = &cluster.members[0].client;
    let administer =
        async |line: &str| run(&words(&format!("{line} --endpoints {endpoint} --user root:pw"))).await;
    let dir = cluster.dir.path();
    std::fs::write(dir.join("pw"), "pw").unwrap();
    let apply = async |roles_of_bob: &str, [a, b]: [&str; 2]| {
        let text = format!(
            "[users.root]\npassword-file = 'pw'\n[users.bob]\npassword-file = 'pw'\nroles = [{roles_of_bob}]\n\
             [roles.a]\npermissions = [{a}]\n[roles.b]\npermissions = [{b}]\n"
        );
        std::fs::write(dir.join("users.toml"), text).unwrap();
        administer(&format!("auth apply {}/users.toml", dir.display())).await;
    };
    let [read, write] = ["read", "write"].map(|access| format!("{{ access = '{access}', prefix = 'app/' }}"));

    let mut anonymous = watch_as(endpoint, None).await;
    apply("'a', 'b'", [&read, ""]).await;
    let mut bob = watch_as(endpoint, Some("bob")).await;
    administer("put app/password 1").await;
    assert!(is_denied(&mut anonymous).await);

    // The permission moves to the other role while the first changes its access, back again, and then with the user's role.
    apply("'a', 'b'", [&write, &read]).await;
    assert!(administer("role get a").await.contains("write"));
    apply("'a'", [&read, ""]).await;
    apply("'b'", ["", &read]).await;
    for line in [
        "user add eve:pw",
        "user delete eve",
        "user passwd bob:new",
        "put app/password 2",
    ] {
        administer(line).await;
    }
    for value in ["1", "2"] {
        let item = next(&mut bob).await;
        let Ok(WatchItem::Events(events)) = &item else {
            panic!("{item:?}")
        };
        assert_eq!(events[0].kv.as_ref().unwrap().value, value);
    }

    administer("user delete bob").await;
    administer("put app/password 3").await;
    assert!(is_denied(&mut bob).await);
}

#[tokio::test]
async fn watch_of_a_certificate_outlives_auth_enable_if_its_user_may_read() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (_member, options) = member_with_mtls(dir.path()).await;
    let mut watch = command(words(&format!("watch k --since 1 {options}")));
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut prints = async |value: &str| {
        let mut next_line = async || timeout(PATIENCE, lines.next_line()).await.unwrap().unwrap();
        while !next_line().await.expect("the watch goes on").ends_with(value) {}
    };
    prints("v").await;
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add web --no-password",
        "user grant-role web root",
        "auth enable",
        "put k later",
    ] {
        run(&words(&format!("{line} {options}"))).await;
    }
    prints("later").await;
}

/// The standby gets the deletion and the later put in one page.
#[tokio::test]
async fn standby_ends_the_watch_of_a_deleted_user_before_it_copies_later_writes() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4"]).await;
    let primary = &cluster.members[0];
    let administer = async |line: &str| done(primary, &format!("{line} --user root:pw")).await;
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add bob:pw",
        "user grant-role bob root",
        "auth enable",
    ] {
        administer(line).await;
    }
    let mut standby = new_standby("b", cluster.dir.path(), primary, &["--standby-user=root:pw"]);
    standby.start();
    eventually("the standby has the user", PATIENCE, async || {
        let line = format!("get --prefix app/ --user bob:pw --endpoints {}", standby.client);
        (try_run(&words(&line)).await.code == Some(0)).then_some(())
    })
    .await;
    let mut bob = watch_as(&standby.client, Some("bob")).await;

    standby.signal(Signal::STOP);
    administer("user delete bob").await;
    administer("put app/password new").await;
    standby.signal(Signal::CONT);
    // The standby may report that it has stalled. The client then connects again, and cannot log in.
    let mut item = next(&mut bob).await;
    for _ in 0..10 {
        if matches!(
            item,
            Ok(WatchItem::Interrupted { .. } | WatchItem::Created { .. })
        ) {
            item = next(&mut bob).await;
        }
    }
    assert!(matches!(item, Err(Error::Rejected { .. })), "{item:?}");
}

#[tokio::test]
async fn rest_writes_refuse_a_misspelt_value_and_an_expiry() {
    let cluster = Cluster::start(1, &[]).await;
    let member = &cluster.members[0];
    let post = async |path: &str, key: &str, fields: &str| {
        let body = match path.starts_with("/batch") {
            true => format!(r#"{{"operations":[{{"type":"put","key":"{key}"{fields}}}]}}"#),
            false => format!(r#"{{"key":"{key}"{fields}}}"#),
        };
        request("POST", &member.client, path, body.as_bytes())
            .await
            .unwrap()
    };
    for path in ["/batch", "/kv", "/key"] {
        for (query, fields, name) in [
            ("", r#","val":"dg==""#, "`val`"),
            ("", r#","value":"dg==","ttl":30"#, "`ttl`"),
            ("?ttl=30", r#","value":"dg==""#, "`ttl`"),
        ] {
            let (status, text) = post(&format!("{path}{query}"), "refused", fields).await;
            assert!(
                status == 400 && text.contains(name),
                "{path} {fields}: {status} {text}"
            );
        }
        // Clients may omit an empty value, add fields of their own, and send unset ones.
        for (number, fields) in ["", r#","value":"dg==","note":"mine","ttl":0"#]
            .iter()
            .enumerate()
        {
            let (status, text) = post(path, &format!("{path}{number}"), fields).await;
            assert!(matches!(status, 200 | 201), "{path} {fields}: {status} {text}");
        }
    }
    assert_eq!(member.client().get("refused").await.unwrap(), None);
}
