//! `https://` URLs as in etcd: self-signed certificates in the data directory, one port for both schemes, and a running
//! cluster whose peers move to TLS.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rcgen::{CertificateParams, Issuer, KeyPair};

use super::{directory, three};
use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::http::request;
use crate::place::{SHORT_TIMERS, Settings, Words, command, settings};
use crate::program::{Ran, eventually, run};
use crate::tls::certify;

/// Makes the URLs of these flags begin with `https://`.
fn secure(settings: &mut Settings, flags: &[&str]) {
    for (_, urls) in settings
        .iter_mut()
        .filter(|(flag, _)| flags.contains(&flag.as_str()))
    {
        *urls = urls.replace("http://", "https://");
    }
}

/// Stops the member, and starts it with an empty log.
async fn restart(member: &mut Member, dir: &Path, settings: &Settings) {
    member.terminate();
    assert!(member.ended(PATIENCE).await.success());
    std::fs::write(&member.log, "").unwrap();
    member.start_as(command(dir, Words::Variables, settings));
    member.wait_for_status().await;
}

#[tokio::test]
async fn one_port_serves_both_schemes_with_a_certificate_that_outlives_a_restart() {
    let (_turn, dir) = (turn().await, directory());
    let (mut members, initial) = three(dir.path());
    let member = &mut members[0];
    let mut start = settings(
        member,
        &initial[..1],
        &[("auto-tls", "true"), ("peer-auto-tls", "true")],
    );
    secure(
        &mut start,
        &[
            "listen-peer-urls",
            "initial-advertise-peer-urls",
            "initial-cluster",
        ],
    );
    let https = format!("https://{}", member.client);
    start.push((
        "listen-client-urls".to_owned(),
        format!("http://{},{https}", member.client),
    ));
    member.start_as(command(dir.path(), Words::Variables, &start));
    member.wait_for_status().await;
    member.client().put("k", "v").await.unwrap();

    let fixtures = member.data_dir.join("fixtures");
    for key in ["client/key.pem", "peer/key.pem"] {
        let mode = std::fs::metadata(fixtures.join(key))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }
    let trusted = dir.path().join("trusted.pem");
    std::fs::copy(fixtures.join("client/cert.pem"), &trusted).unwrap();
    // A mistaken start of etcd leaves this folder.
    std::fs::create_dir(member.data_dir.join("member/snap")).unwrap();
    restart(member, dir.path(), &start).await;
    let got = run(&[
        "get",
        "k",
        "--endpoints",
        &https,
        "--cacert",
        trusted.to_str().unwrap(),
    ])
    .await;
    assert_eq!(got.trim(), "v");
}

#[tokio::test]
async fn member_starts_with_files_for_tls_that_do_not_exist_if_no_url_needs_them() {
    let (_turn, dir) = (turn().await, directory());
    let (mut members, initial) = three(dir.path());
    let files = [
        "cert-file",
        "key-file",
        "trusted-ca-file",
        "peer-cert-file",
        "peer-key-file",
    ];
    let mut more = files.map(|flag| (flag, "none.pem")).to_vec();
    more.extend([("client-cert-auth", "true"), ("peer-client-cert-auth", "true")]);
    let start = settings(&members[0], &initial[..1], &more);
    members[0].start_as(command(dir.path(), Words::Variables, &start));
    members[0].wait_for_status().await;
    members[0].wait_for_log("--client-cert-auth has no effect").await;
}

/// Waits until the member has connections to both peers, and writes through it.
async fn check_connected(member: &Member) {
    eventually("it reaches both peers", PATIENCE, async || {
        let (_, page) = request("GET", &member.client, "/metrics", b"").await.ok()?;
        let active = |line: &&str| line.starts_with("etcd_network_active_peers{") && line.ends_with(" 1");
        (page.lines().filter(active).count() == 2).then_some(())
    })
    .await;
    member.client().put("k", "v").await.unwrap();
}

async fn peers_move_to_https(flags: &[(&str, &str)]) {
    let (turn, dir) = (turn().await, directory());
    let path = dir.path().to_owned();
    certify(&path.join("certs"), &["member", "peer"]).await;
    let (mut members, initial) = three(&path);
    let plain: Vec<Settings> = members
        .iter()
        .map(|member| settings(member, &initial, &[flags, &SHORT_TIMERS].concat()))
        .collect();
    for (member, start) in members.iter_mut().zip(&plain) {
        member.start_as(command(&path, Words::Variables, start));
    }
    let mut cluster = Cluster::of(members, dir, turn);
    for member in &cluster.members {
        check_connected(member).await;
    }
    assert!(
        cluster.members[0]
            .data_dir
            .join("fixtures/plaintext-peers")
            .exists()
    );
    let mut moved = plain.clone();
    for (at, start) in moved.iter_mut().enumerate() {
        // `--initial-cluster` keeps its http:// URLs: it is ignored after the first start.
        secure(start, &["listen-peer-urls", "initial-advertise-peer-urls"]);
        let member = &mut cluster.members[at];
        let id = format!("{:x}", member.wait_for_status().await.member_id);
        let url = format!("--peer-urls=https://{}", member.peer);
        run(&[
            "etcdctl",
            "--endpoints",
            &member.client,
            "member",
            "update",
            &id,
            &url,
        ])
        .await;
        restart(member, &path, start).await;
        for member in &cluster.members {
            check_connected(member).await;
        }
    }
    cluster.check_agreement().await;

    // Once a peer was reached with TLS, plaintext at its address is refused, also after a restart.
    let [first, second, _] = &mut cluster.members[..] else {
        unreachable!()
    };
    eventually("no peer is left in plaintext", PATIENCE, async || {
        (!first.data_dir.join("fixtures/plaintext-peers").exists()).then_some(())
    })
    .await;
    restart(second, &path, &plain[1]).await;
    restart(first, &path, &moved[0]).await;
    let log = first.wait_for_log("enable TLS on that member").await;
    assert!(!log.contains("connected without TLS"), "{log}");
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn peers_move_to_https_with_certificates() {
    peers_move_to_https(&[
        ("peer-cert-file", "certs/peer.crt"),
        ("peer-key-file", "certs/peer.key"),
        ("peer-trusted-ca-file", "certs/ca.crt"),
        ("peer-client-cert-auth", "true"),
    ])
    .await;
}

#[tokio::test]
async fn peers_move_to_https_with_auto_tls() {
    peers_move_to_https(&[("peer-auto-tls", "true")]).await;
}

#[tokio::test]
async fn joining_member_names_the_address_that_its_certificate_lacks() {
    let (_turn, dir) = (turn().await, directory());
    let (mut members, initial) = three(dir.path());
    run(&[
        "cert",
        "member",
        "infra1",
        "--host",
        "127.0.0.1",
        "--dir",
        dir.path().to_str().unwrap(),
    ])
    .await;

    // `kvorum cert` would add the loopback address.
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    let authority_key = KeyPair::from_pem(&read("ca.key")).unwrap();
    let authority = Issuer::from_ca_cert_pem(&read("ca.crt"), authority_key).unwrap();
    let key = KeyPair::generate().unwrap();
    let elsewhere = CertificateParams::new(["127.0.0.9".to_owned()]).unwrap();
    let certificate = elsewhere.signed_by(&key, &authority).unwrap();
    std::fs::write(dir.path().join("infra2.crt"), certificate.pem()).unwrap();
    std::fs::write(dir.path().join("infra2.key"), key.serialize_pem()).unwrap();

    let start = |member: &Member, listed: usize, state: &str| {
        let certificate = format!("{}.crt", member.name);
        let key = format!("{}.key", member.name);
        let more = [
            ("initial-cluster-state", state),
            ("peer-cert-file", &certificate),
            ("peer-key-file", &key),
            ("peer-trusted-ca-file", "ca.crt"),
        ];
        let mut all = settings(member, &initial[..listed], &more);
        secure(
            &mut all,
            &[
                "listen-peer-urls",
                "initial-advertise-peer-urls",
                "initial-cluster",
            ],
        );
        command(dir.path(), Words::Variables, &all)
    };
    let first = start(&members[0], 1, "new");
    members[0].start_as(first);
    members[0].wait_for_status().await;

    // The member that is listed last is down, which must not hide the refusal.
    let refused = Ran::of(start(&members[1], 3, "existing")).await;
    for words in [
        "is not valid for 127.0.0.1",
        "is for 127.0.0.9, which does not include 127.0.0.1",
    ] {
        assert!(refused.stderr.contains(words), "{refused:?}");
    }
}
