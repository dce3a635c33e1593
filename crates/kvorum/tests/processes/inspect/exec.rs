//! `exec`, with a shell as its program.

use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader, Lines};
use tokio::time::timeout;

use super::Shell;
use crate::cluster::PATIENCE;
use crate::program::Ran;

/// Reports its start and its signals. Its own child keeps the output open, and ends with the test's end of the input.
const SERVER: &str = r#"
    exec 3<&0
    cat <&3 &
    trap "echo reloaded" USR1
    trap "echo stopped; exit 7" TERM
    echo "started $A $B"
    until wait; do :; done
"#;

#[tokio::test]
async fn programs_run_with_keys_as_variables() {
    let mut shell = Shell::start(&[]).await;
    program_gets_keys_and_no_password(&shell).await;
    prefixes_change_together_after_a_random_delay(&shell).await;
    only_valid_changes_restart_the_program(&mut shell).await;
}

async fn next_line(lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>) -> Option<String> {
    timeout(PATIENCE, lines.next_line()).await.unwrap().unwrap()
}

async fn program_gets_keys_and_no_password(shell: &Shell) {
    shell
        .fill(["app/db-name", "app/port", "app/bash_env"], "stored")
        .await;
    for flag in ["", "--watch"] {
        let script = "echo $DB_NAME $PORT $BASH_ENV $KVORUM_USER; exit 9";
        let mut command = shell.command(&format!("kvorum exec --prefix app/ {flag} -- sh -c '{script}'"));
        command
            .env("PORT", "inherited")
            .env("KVORUM_USER", "alice:secret");
        command.env_remove("DB_NAME").env_remove("BASH_ENV");
        let ran = Ran::of(command).await;
        assert_eq!(
            (ran.code, ran.stdout.as_str()),
            (Some(9), "stored inherited\n"),
            "{ran:?}"
        );
        assert!(ran.stderr.contains("--allow BASH_ENV"), "{ran:?}");
    }
    shell
        .try_run("kvorum exec --prefix typo/ -- true")
        .await
        .failed(3, &["typo/"]);
}

async fn prefixes_change_together_after_a_random_delay(shell: &Shell) {
    shell.fill(["base/a", "base/b"], "1\n").await;
    let flags = "--prefix base/ --prefix host/ --trim --overwrite --watch --jitter 50ms";
    let mut command = shell.command(&format!(
        "kvorum exec {flags} -- sh -c 'echo \"$A$B\"; exec sleep 600'"
    ));
    let mut exec = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(exec.stdout.take().unwrap()).lines();
    let mut notices = BufReader::new(exec.stderr.take().unwrap()).lines();
    assert_eq!(next_line(&mut output).await.unwrap(), "11");

    shell.fill(["base/a", "host/b"], "2\r\n").await;
    assert_eq!(next_line(&mut output).await.unwrap(), "22");
    while !next_line(&mut notices)
        .await
        .unwrap()
        .contains("restarting sh in ")
    {}
    shell.run("kvorum del host/b").await;
    assert_eq!(next_line(&mut output).await.unwrap(), "21");
}

async fn only_valid_changes_restart_the_program(shell: &mut Shell) {
    shell.fill(["live/a", "live/b"], "1").await;
    let mut command = shell.command(&format!("kvorum exec --prefix live/ --watch -- sh -c '{SERVER}'"));
    command
        .env_remove("A")
        .env_remove("B")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut exec = command.spawn().unwrap();
    let pid = Pid::from_raw(exec.id().unwrap().try_into().unwrap()).unwrap();
    let mut output = BufReader::new(exec.stdout.take().unwrap()).lines();
    let mut warnings = BufReader::new(exec.stderr.take().unwrap()).lines();
    assert_eq!(next_line(&mut output).await.unwrap(), "started 1 1");

    shell.fill(["live/a"], "\0").await;
    while !next_line(&mut warnings).await.unwrap().contains("zero byte") {}
    shell.cluster.members[0].kill().await;
    kill_process(pid, Signal::USR1).unwrap();
    assert_eq!(next_line(&mut output).await.unwrap(), "reloaded");

    shell.cluster.members[0].start();
    shell.cluster.leader().await;
    shell.fill(["live/a", "live/b"], "2").await;
    assert_eq!(next_line(&mut output).await.unwrap(), "stopped");
    assert_eq!(next_line(&mut output).await.unwrap(), "started 2 2");

    kill_process(pid, Signal::TERM).unwrap();
    assert_eq!(next_line(&mut output).await.unwrap(), "stopped");
    assert_eq!(next_line(&mut output).await, None, "no process is left");
    assert_eq!(exec.wait().await.unwrap().code(), Some(7));
}
