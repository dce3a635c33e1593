//! What `doctor` and `cluster bootstrap` say about data that the cluster lacks.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;

async fn doctor_says(member: &Member, expected: &[&str]) {
    eventually(&format!("doctor says {expected:?}"), PATIENCE, async || {
        let findings = try_run(&["doctor", "--output=json", "--endpoints", &member.client])
            .await
            .stdout;
        expected
            .iter()
            .all(|words| findings.contains(words))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn doctor_names_the_writes_in_set_aside_data_and_in_a_backup() {
    let mut cluster = running(1, Formation::InitialCluster).await;
    put(&cluster, 0, "second").await;
    let location = backup(&cluster);
    let member = &mut cluster.members[0];
    let first = member.data_dir.join("set-aside-1");
    recovers(member, "--at 2 --yes", &[]).await;
    let read = format!("kvorum restore {} --data-dir", first.display());
    doctor_says(
        member,
        &[
            "set-aside-1: it has revision 3 ",
            "with writes that the cluster lacks",
            &read,
        ],
    )
    .await;

    done(member, "put key third").await;
    recovers(member, &format!("--from {} --yes", first.display()), &[]).await;
    doctor_says(
        member,
        &["and the cluster has all of its writes", "set-aside-2 --data-dir"],
    )
    .await;

    // The member returns on a disk from before both recoveries.
    member.kill().await;
    member.data_dir = location.with_file_name("old");
    std::fs::rename(first, &member.data_dir).unwrap();
    member.start();
    doctor_says(
        member,
        &[
            "backup-ahead",
            &format!("kvorum recover --from {}", location.display()),
        ],
    )
    .await;
}

#[tokio::test]
async fn member_waits_for_a_busy_location_and_bootstrap_says_what_it_did() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", server.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = server.accept().await {
            let mut lines = BufReader::new(&mut stream).lines();
            while matches!(lines.next_line().await, Ok(Some(line)) if !line.is_empty()) {}
            let answer = b"HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            // The member may have given the request up.
            let _ = stream.write_all(answer).await;
        }
    });
    let mut cluster = members(1, Formation::InitialCluster).await;
    let member = &mut cluster.members[0];
    member
        .settings
        .retain(|setting| !setting.starts_with("--backup-to"));
    member.settings.push("--backup-to=s3://backups/prod".to_owned());
    let mut serve = member.command(&[]);
    // Only the proxy leads to the server.
    serve.envs([
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
        ("HTTP_PROXY", &url),
        ("NO_PROXY", ""),
    ]);
    member.start_as(serve);
    member.waits_with(&["s3://backups/prod cannot be read"]).await;

    for expected in ["Bootstrapped a new, empty cluster.", "already exists"] {
        let ran = try_run(&["cluster", "bootstrap", "--force", "--endpoints", &member.client]).await;
        assert!(ran.stdout.contains(expected), "{ran:?}");
    }
    let former = try_run(&["cluster", "found", "--endpoints", &member.client]).await;
    assert_eq!(former.stdout, "The cluster exists.\n");
}
