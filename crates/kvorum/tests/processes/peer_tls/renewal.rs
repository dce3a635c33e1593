//! Certificates that expire, and their renewal with `kvorum cert`.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{of_member, path};
use crate::cluster::{Member, PATIENCE, turn};
use crate::http::request;
use crate::program::{eventually, try_run};
use crate::tls::certify;

/// The days that the file of `setting` has left, by the member's metric.
async fn days_left(member: &Member, setting: &str) -> u64 {
    let (_, page) = request("GET", &member.client, "/metrics", b"").await.unwrap();
    let name = format!("kvorum_certificate_expiry_timestamp_seconds{{setting=\"{setting}\"}} ");
    let end = page
        .lines()
        .find_map(|line| line.strip_prefix(&name))
        .expect(&name);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    (end.parse::<u64>().unwrap() - now).div_ceil(24 * 3600)
}

#[tokio::test]
async fn expiry_is_logged_and_its_metric_follows_the_renewal() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let certificates = dir.path().join("certs");
    certify(&certificates, &["member", "n1", "--valid", "2d"]).await;
    let mut member = Member::new("n1", dir.path(), &[]);
    member.settings.extend(of_member(&certificates, "n1"));
    member.start();
    member.wait_for_status().await;
    let log = member.wait_for_log("certificate expires soon").await;
    let line = log.lines().find(|line| line.contains("expires soon")).unwrap();
    assert!(line.contains("WARN") && line.contains("n1.crt"), "{line}");
    assert_eq!(days_left(&member, "peer-cert-file").await, 2);
    assert_eq!(days_left(&member, "peer-trusted-ca-file").await, 3650);
    certify(&certificates, &["member", "n1", "--replace"]).await;
    eventually("the metric has the new certificate", PATIENCE, async || {
        (days_left(&member, "peer-cert-file").await == 365).then_some(())
    })
    .await;
}

#[tokio::test]
async fn renewal_keeps_the_hosts_or_names_those_that_it_drops() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let certificates = path(dir.path(), "certs");
    let renew = async |kind: &str, more: &[&str]| {
        try_run(&[&["cert", kind, "b", "--replace", "--dir", &certificates], more].concat()).await
    };
    let first = renew("member", &["--host", "127.0.0.2,b.example,fd00::1"]).await;
    assert!(
        first.stderr.contains("a new one signed this certificate"),
        "{first:?}"
    );
    let kept = renew("member", &[]).await;
    assert_eq!((kept.code, kept.stderr.as_str()), (Some(0), ""));
    let fewer = renew("member", &["--host", "B.example"]).await;
    assert!(
        fewer.stderr.ends_with("no longer valid for 127.0.0.2, fd00::1\n"),
        "{fewer:?}"
    );
    let client = renew("client", &[]).await;
    assert!(
        client.stderr.ends_with("no longer valid for B.example\n"),
        "{client:?}"
    );
    // The hosts of a damaged certificate are unknown.
    std::fs::write(dir.path().join("certs/b.crt"), "text").unwrap();
    renew("member", &[]).await.failed(1, &["b.crt", "--host"]);
    assert_eq!(renew("member", &["--host", "b.example"]).await.code, Some(0));
}
