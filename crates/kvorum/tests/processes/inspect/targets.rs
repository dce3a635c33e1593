//! Output goes where the user has pointed: to pipes, devices, and the targets of links.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt, lchown, symlink};
use std::path::Path;

use tempfile::TempDir;
use tokio::process::Command;

use super::Shell;
use crate::program::{PATIENCE, Ran, eventually, free_port};

const COMMANDS: [&str; 2] = ["export", "snapshot save"];

#[tokio::test]
async fn output_reaches_its_target_and_leaves_nothing_else() {
    let shell = Shell::start(&[]).await;
    shell.fill(["app/port"], "80").await;
    for command in COMMANDS {
        pipe_is_written_to(&shell, command).await;
        target_of_a_link_is_replaced(&shell, command).await;
    }
    standard_output_gets_only_the_records(&shell).await;
    only_files_of_ended_commands_are_removed(&shell).await;
    link_of_another_user_is_refused(&shell).await;
    #[cfg(target_os = "linux")]
    device_is_written_to(&shell).await;
}

async fn write(shell: &Shell, command: &str, path: &Path) -> Ran {
    shell
        .try_run(&format!("kvorum {command} '{}'", path.display()))
        .await
}

async fn check_complete(shell: &Shell, command: &str, file: &Path) {
    let reader = if command == "export" {
        "import --dry-run"
    } else {
        "snapshot status"
    };
    let read = write(shell, reader, file).await;
    assert!(
        read.stderr.contains("1 record") || read.stdout.contains("1 key"),
        "{read:?}"
    );
}

async fn pipe_is_written_to(shell: &Shell, command: &str) {
    let folder = TempDir::new().unwrap();
    let pipe = folder.path().join("pipe");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .await
            .unwrap()
            .success()
    );
    let mut reader = Command::new("sh");
    reader
        .args(["-c", "exec cat pipe > copy"])
        .current_dir(&folder)
        .kill_on_drop(true);

    let (ran, _) = tokio::join!(write(shell, command, &pipe), Ran::of(reader));
    assert!(pipe.metadata().unwrap().file_type().is_fifo(), "{ran:?}");
    check_complete(shell, command, &folder.path().join("copy")).await;
}

async fn target_of_a_link_is_replaced(shell: &Shell, command: &str) {
    let folder = TempDir::new().unwrap();
    let [link, target] = ["link", "target"].map(|name| folder.path().join(name));
    symlink("target", &link).unwrap();

    write(shell, command, &link).await;
    let first = target.metadata().unwrap().ino();
    write(shell, command, &link).await;
    assert_ne!(target.metadata().unwrap().ino(), first);
    assert!(link.is_symlink());
    check_complete(shell, command, &target).await;
}

async fn standard_output_gets_only_the_records(shell: &Shell) {
    let folder = TempDir::new().unwrap();
    let link = folder.path().join("stdout");
    let descriptor = if cfg!(target_os = "linux") {
        "/proc/self/fd/1"
    } else {
        "/dev/fd/1"
    };
    symlink(descriptor, &link).unwrap();
    assert_eq!(
        write(shell, "export -o json", &link).await.stdout,
        shell.run("kvorum export").await
    );
}

async fn only_files_of_ended_commands_are_removed(shell: &Shell) {
    for (command, name) in [("snapshot save", "monday"), ("export --prefix app/", "monday/")] {
        let folder = TempDir::new().unwrap();
        let entries = |folder: &Path| fs::read_dir(folder).unwrap().flatten();
        let path = folder.path().join(name);
        let nobody = free_port();
        let line = format!(
            "kvorum {command} '{}' --endpoints 127.0.0.1:{nobody} --timeout 10m",
            path.display()
        );
        let mut waiting = shell.command(&line).spawn().unwrap();
        eventually("the lock and the partial output", PATIENCE, async || {
            entries(folder.path()).find(|scratch| entries(&scratch.path()).count() == 2)
        })
        .await;

        let other = folder.path().join("tuesday");
        write(shell, "export", &other).await;
        assert_eq!(entries(folder.path()).count(), 2);
        waiting.kill().await.unwrap();
        write(shell, "export", &other).await;
        assert_eq!(entries(folder.path()).count(), 1);
    }
}

async fn link_of_another_user_is_refused(shell: &Shell) {
    let folder = TempDir::new().unwrap();
    let [own, theirs, target] = ["own", "theirs", "target"].map(|name| folder.path().join(name));
    symlink(&theirs, &own).unwrap();
    symlink(&target, &theirs).unwrap();
    if lchown(&theirs, Some(54_321), None).is_err() {
        return kvorum_testkit::skip("only root can make a link of another user");
    }
    for path in [&own, &theirs, &theirs.join("")] {
        write(shell, "export --prefix app/", path)
            .await
            .failed(1, &["another user"]);
    }
    assert!(!target.exists());
}

/// The devices are nodes in a temporary folder, so that a fault cannot replace those of the machine.
#[cfg(target_os = "linux")]
async fn device_is_written_to(shell: &Shell) {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for (name, minor, code) in [("null", 3, 0), ("full", 7, 1)] {
        let node = folder.path().join(name);
        let made = mknodat(
            CWD,
            &node,
            FileType::CharacterDevice,
            Mode::RWXU,
            makedev(1, minor),
        );
        if made.is_err() || fs::File::open(&node).is_err() {
            return kvorum_testkit::skip("cannot make a device node");
        }
        for command in COMMANDS {
            let ran = write(shell, command, &node).await;
            assert_eq!(ran.code, Some(code), "{ran:?}");
            assert!(node.metadata().unwrap().file_type().is_char_device());
        }
    }
}
