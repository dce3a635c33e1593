//! The operator's commands beside a member. `tools/manual` tests the files in `/etc` and the default address.

use std::fs;
use std::path::Path;

use crate::cluster::{Member, PATIENCE};
use crate::program::{Ran, command, eventually};

async fn run_in(dir: &Path, line: &str) -> Ran {
    let mut command = command(line.split(' '));
    command.current_dir(dir).env("XDG_CONFIG_HOME", dir);
    // Commands would name the environment as a source of the member's settings.
    command.env_remove("KVORUM_PEER_THREADS");
    Ran::of(command).await
}

async fn succeed_in(dir: &Path, line: &str) -> String {
    let ran = run_in(dir, line).await;
    assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
    ran.stdout
}

/// A member with mTLS and an encrypted backup from `a.toml`, and the context `prod`, whose certificate has a day left.
async fn start(dir: &Path) -> Member {
    let mut member = Member::new("a", dir, &[]);
    succeed_in(dir, "cert member a --host a.example").await;
    succeed_in(dir, "cert client root --valid 1d").await;
    let certificates = "--cacert certs/ca.crt --cert certs/root.crt --key certs/root.key";
    succeed_in(
        dir,
        &format!("context add prod --endpoints {} {certificates}", member.client),
    )
    .await;
    fs::write(dir.join("key"), "a key of at least thirty-two bytes").unwrap();
    let settings = format!(
        "name = 'a'
        data-dir = 'a'
        listen-client = '{}'
        listen-peer = '{}'
        cert-file = 'certs/a.crt'
        key-file = 'certs/a.key'
        trusted-ca-file = 'certs/ca.crt'
        client-cert-auth = true
        backup-to = 'copies'
        backup-key-file = 'key'",
        member.client, member.peer
    );
    fs::write(dir.join("a.toml"), settings).unwrap();
    let mut serve = command(["serve", "--config", "a.toml"]);
    serve.current_dir(dir);
    member.start_as(serve);
    member.wait_for_log("stored a full backup").await;
    member
}

#[tokio::test]
async fn commands_and_their_advice_use_the_settings_or_the_context() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let dir = home.path();
    let member = start(dir).await;

    let listed = run_in(dir, "member list --config a.toml").await;
    assert!(listed.stdout.contains(&member.peer), "{listed:?}");
    assert_eq!(listed.stderr, "using the settings in a.toml\n");
    run_in(dir, "status --config lost.toml")
        .await
        .failed(2, &["cannot read lost.toml"]);
    run_in(dir, "status --config a.toml --context prod")
        .await
        .failed(2, &["only one"]);
    run_in(dir, "status --config a.toml --can-stop")
        .await
        .failed(5, &["a cannot stop"]);
    run_in(dir, "get k --config a.toml")
        .await
        .failed(2, &["unexpected argument"]);

    let verify = "backup verify --config a.toml";
    eventually("doctor advises a verification", PATIENCE, async || {
        let findings = run_in(dir, "doctor --config a.toml").await.stdout;
        findings.contains(&format!("kvorum {verify}\n")).then_some(())
    })
    .await;
    for line in [
        verify,
        "backup verify --context prod --backup-key-file key",
        "backup verify copies --context prod --backup-key-file key",
    ] {
        assert!(
            succeed_in(dir, line).await.starts_with("verified revision 1"),
            "{line}"
        );
    }
    // With a location, a command depends on no context.
    fs::write(dir.join("kvorum/contexts.json"), "damaged").unwrap();
    succeed_in(dir, "backup list copies --backup-key-file key").await;
}

/// Runs a command without connection options on the member's machine. Returns its output, and the command that it suggests after `label`.
async fn suggested(dir: &Path, line: &str, label: &str) -> Option<(String, String)> {
    let mut command = command(line.split(' '));
    command
        .current_dir(dir)
        .env("XDG_CONFIG_HOME", dir.join("none"))
        .env("KVORUM_CONFIG", "a.toml");
    let ran = Ran::of(command).await;
    let output = ran.stdout + &ran.stderr;
    let (_, rest) = output.split_once(label)?;
    let advice = rest.split_once("  kvorum ")?.1.lines().next()?.to_owned();
    Some((output, advice))
}

#[tokio::test]
async fn advice_on_a_members_machine_reaches_that_member_with_a_role() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let dir = home.path();
    let _member = start(dir).await;
    succeed_in(dir, "put secret/a 1 --context prod").await;
    succeed_in(dir, "put secret/a 2 --context prod").await;

    let history = "history secret/a --since 2 --from copies --backup-key-file key";
    let (_, undo) = eventually("the backup has the change", PATIENCE, async || {
        suggested(dir, history, "run:").await
    })
    .await;
    succeed_in(dir, &format!("{undo} --yes")).await;
    assert_eq!(succeed_in(dir, "get secret/a --context prod").await.trim(), "1");

    for number in 0..9 {
        succeed_in(
            dir,
            &format!("put secret/{number} {} --context prod", "x".repeat(100_000)),
        )
        .await;
    }
    for line in [
        "settings set soft-quota 1MiB",
        "user add root:r",
        "role add root",
        "user grant-role root root",
        "auth enable",
    ] {
        succeed_in(dir, &format!("{line} --context prod")).await;
    }
    let (output, next) = eventually("doctor finds the quota", PATIENCE, async || {
        suggested(dir, "doctor --config a.toml", "Only the role root may see").await
    })
    .await;
    assert!(!output.contains("secret/"), "{output}");
    let next = next.strip_suffix("--user root").expect(&output);
    assert!(
        succeed_in(dir, &format!("{next}--user root:r"))
            .await
            .contains("secret/")
    );
}

#[tokio::test]
async fn one_command_renews_all_certificates_of_its_authority() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let dir = home.path();
    run_in(dir, "cert --replace")
        .await
        .failed(1, &["certs/ca.crt", "--dir"]);
    let _member = start(dir).await;
    let is_warned = async || {
        run_in(dir, "doctor --context prod")
            .await
            .stdout
            .contains("WARNING client-certificate")
    };
    assert!(is_warned().await);
    let status = succeed_in(dir, "status --context prod --timeout 30s").await;
    assert!(
        status.contains("the first certificate expires") && status.contains("root.crt"),
        "{status}"
    );

    // A renewal must not give a foreign certificate this CA's signature, or a copy another user.
    succeed_in(dir, "cert client guest --dir other").await;
    fs::copy(dir.join("other/guest.crt"), dir.join("certs/guest.crt")).unwrap();
    fs::copy(dir.join("certs/root.crt"), dir.join("certs/copy.crt")).unwrap();
    let contents = || {
        ["a", "root", "ca", "guest", "copy"]
            .map(|name| fs::read(dir.join(format!("certs/{name}.crt"))).unwrap())
    };
    let before = contents();
    // The second run shows the hosts that the first has kept.
    for _ in 0..2 {
        let listed = succeed_in(dir, "cert --replace").await;
        assert!(
            listed.contains("member a at a.example  certs/a.key certs/a.crt\nclient root "),
            "{listed}"
        );
    }
    let is_renewed: Vec<bool> = before
        .iter()
        .zip(&contents())
        .map(|(old, new)| old != new)
        .collect();
    assert_eq!(is_renewed, [true, true, false, false, false]);
    succeed_in(dir, "put k v --context prod").await;
    assert!(!is_warned().await);
}
