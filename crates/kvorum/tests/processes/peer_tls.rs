//! Members over TLS: who is taken for one, and how a running cluster moves there.

mod renewal;

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;

use crate::cluster::{Cluster, Member, PATIENCE, client, turn};
use crate::program::{Ran, command, eventually, try_run};
use crate::tls::certify;

/// Certificates for the members `n1` to `n3`, and for the user `alice`.
async fn certificates(dir: &Path) -> PathBuf {
    let certificates = dir.join("certs");
    for name in ["n1", "n2", "n3"] {
        certify(&certificates, &["member", name]).await;
    }
    certify(&certificates, &["client", "alice"]).await;
    certificates
}

fn path(certificates: &Path, file: &str) -> String {
    certificates.join(file).display().to_string()
}

/// The settings with which a member speaks TLS to the others.
fn of_member(certificates: &Path, name: &str) -> [String; 6] {
    [
        "--peer-cert-file".to_owned(),
        path(certificates, &format!("{name}.crt")),
        "--peer-key-file".to_owned(),
        path(certificates, &format!("{name}.key")),
        "--peer-trusted-ca-file".to_owned(),
        path(certificates, "ca.crt"),
    ]
}

/// Restarts each member with other settings, the next one when all agree again.
async fn roll(cluster: &mut Cluster, settings: impl Fn(&str, &[String]) -> Vec<String>) {
    for at in 0..cluster.members.len() {
        let member = &mut cluster.members[at];
        member.settings = settings(&member.name, &member.settings);
        member.terminate();
        assert!(member.ended(PATIENCE).await.success());
        member.start();
        member.wait_for_status().await;
        cluster.leader().await;
        cluster.converge().await;
    }
}

#[tokio::test]
async fn a_running_cluster_moves_to_tls_and_no_write_fails() {
    let mut cluster = Cluster::start_with_short_timers(3, &[]).await;
    let certificates = certificates(cluster.dir.path()).await;
    let writer = client(&cluster.endpoints(0));
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    let load = tokio::spawn(async move {
        let mut written = 0;
        while stopped.try_recv().is_err() {
            writer.put("count", written.to_string()).await.unwrap();
            written += 1;
            sleep(Duration::from_millis(5)).await;
        }
        written
    });
    roll(&mut cluster, |name, before| {
        let certified = of_member(&certificates, name);
        let both = ["--migrate-to-tls".to_owned()];
        before.iter().cloned().chain(certified).chain(both).collect()
    })
    .await;
    // Whoever still comes in plaintext has to be known before that is switched off.
    let logs = || {
        cluster
            .members
            .iter()
            .map(|member| std::fs::read_to_string(&member.log).unwrap())
    };
    assert!(logs().any(|log| log.contains("connected without TLS, which migrate-to-tls permits")));
    // New connections are opened with new certificates, whose authority is the same.
    for name in ["n1", "n2", "n3"] {
        certify(&certificates, &["member", name, "--replace"]).await;
    }
    roll(&mut cluster, |_, before| {
        let rest = before.iter().filter(|setting| *setting != "--migrate-to-tls");
        rest.cloned().collect()
    })
    .await;
    stop.send(()).unwrap();
    let written = load.await.unwrap();
    let seen = client(&cluster.endpoints(1)).get("count").await.unwrap().unwrap();
    assert_eq!(&seen.value[..], (written - 1).to_string().as_bytes());
    cluster.check_agreement().await;
    // A member without a certificate is none of them any more, and hears why.
    let member = &mut cluster.members[2];
    member.terminate();
    assert!(member.ended(PATIENCE).await.success());
    member
        .settings
        .retain(|setting| !setting.starts_with("--peer-") && !setting.contains("/certs/"));
    member.start();
    eventually("the log says what is missing", PATIENCE, async || {
        let log = std::fs::read_to_string(&member.log).unwrap();
        log.contains("the peer requires TLS, but this member has no --peer-cert-file")
            .then_some(())
    })
    .await;
}

/// The command line that kubeadm writes, with certificates of one authority for everything, and everything else that
/// authority signed.
#[tokio::test]
async fn only_certificates_of_members_open_the_peer_port() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let certificates = certificates(dir.path()).await;
    let mut members: Vec<Member> = ["n1", "n2", "n3"]
        .map(|name| Member::new(name, dir.path(), &[]))
        .into();
    let founders = members
        .iter()
        .map(|member| format!("{}=https://{}", member.name, member.peer));
    let founders = founders.collect::<Vec<_>>().join(",");
    for member in &mut members {
        let (name, client, peer) = (&member.name, &member.client, &member.peer);
        let file = |end: &str| path(&certificates, &format!("{name}.{end}"));
        let authority = path(&certificates, "ca.crt");
        let mut etcd = command(["etcd"]);
        etcd.args([
            format!("--advertise-client-urls=https://{client}"),
            format!("--cert-file={}", file("crt")),
            "--client-cert-auth=true".to_owned(),
            format!("--data-dir={}", member.data_dir.display()),
            format!("--initial-advertise-peer-urls=https://{peer}"),
            format!("--initial-cluster={founders}"),
            format!("--key-file={}", file("key")),
            format!("--listen-client-urls=https://{client}"),
            format!("--listen-peer-urls=https://{peer}"),
            format!("--name={name}"),
            format!("--peer-cert-file={}", file("crt")),
            "--peer-client-cert-auth=true".to_owned(),
            format!("--peer-key-file={}", file("key")),
            format!("--peer-trusted-ca-file={authority}"),
            format!("--trusted-ca-file={authority}"),
        ]);
        member.start_as(etcd);
    }
    let authority = path(&certificates, "ca.crt");
    let (cert, key) = (path(&certificates, "alice.crt"), path(&certificates, "alice.key"));
    let with = |endpoint: &str, args: &[&str]| {
        let endpoint = format!("https://{endpoint}");
        let tls = [
            "--endpoints",
            &endpoint,
            "--cacert",
            &authority,
            "--cert",
            &cert,
            "--key",
            &key,
        ];
        command(args.iter().copied().chain(tls))
    };
    let list = ["etcdctl", "member", "list"];
    let listed = eventually("the members answer", PATIENCE, async || {
        let ran = Ran::of(with(&members[2].client, &["put", "a", "1"])).await;
        (ran.code == Some(0)).then_some(())?;
        let listed = Ran::of(with(&members[0].client, &list)).await;
        (!listed.stdout.contains("unstarted")).then_some(listed)
    })
    .await;
    assert!(
        listed.stdout.contains(&format!("https://{}", members[1].peer)),
        "{listed:?}"
    );
    // The same authority signed it, and still its owner is no member.
    let refused = Ran::of(with(&members[0].peer, &["get", "a"])).await;
    refused.failed(1, &["the other side refused the certificate"]);
    eventually("the log says why", PATIENCE, async || {
        let log = std::fs::read_to_string(&members[0].log).unwrap();
        log.contains("it is a client's certificate, not a member's")
            .then_some(())
    })
    .await;
    let bare = format!("https://{}", members[0].peer);
    let refused = try_run(&["get", "a", "--insecure-skip-tls-verify", "--endpoints", &bare]).await;
    refused.failed(1, &["a client certificate is required"]);
}

#[tokio::test]
async fn a_member_with_peer_tls_joins_through_a_plaintext_client_port_if_allowed() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let certificates = certificates(dir.path()).await;
    let mut first = Member::new("n1", dir.path(), &["--open-join"]);
    first.settings.extend(of_member(&certificates, "n1"));
    first.start();
    first.client().put("k", "v").await.unwrap();

    let mut second = Member::new("n2", dir.path(), &["--join-through", &first.client]);
    second.settings.extend(of_member(&certificates, "n2"));
    second.start();
    second
        .wait_for_log("set KVORUM_ALLOW_PLAINTEXT_CLIENTS=true")
        .await;
    second.kill().await;

    second.settings.push("--allow-plaintext-clients".to_owned());
    second.start();
    eventually("the new member has the key", PATIENCE, async || {
        (second.status().await?.keys == 1).then_some(())
    })
    .await;
}
