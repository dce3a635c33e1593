//! Runs a command on a pseudo-terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, FdFlags, fcntl_setfd, ioctl_fionbio};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::cluster::PATIENCE;
use crate::program::eventually;

/// A terminal holds only a few KiB, so a command with much output is as slow as its reader.
const DRAIN_INTERVAL: Duration = Duration::from_millis(2);

/// A command whose input, output and errors are a terminal.
pub struct Terminal {
    process: Child,
    controller: File,
    screen: Vec<u8>,
}

impl Terminal {
    pub fn start(mut command: Command) -> Terminal {
        let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        fcntl_setfd(&controller, FdFlags::CLOEXEC).unwrap();
        grantpt(&controller).unwrap();
        unlockpt(&controller).unwrap();
        let name = ptsname(&controller, Vec::new()).unwrap();
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let device = rustix::fs::open(name, flags, Mode::empty()).unwrap();
        ioctl_fionbio(&controller, true).unwrap();
        let copy = || device.try_clone().unwrap();
        // Progress bars, which have control sequences of their own, stay off.
        command
            .env("TERM", "dumb")
            .stdin(copy())
            .stdout(copy())
            .stderr(copy());
        Terminal {
            process: command.spawn().unwrap(),
            controller: controller.into(),
            screen: Vec::new(),
        }
    }

    /// All output so far.
    pub fn read(&mut self) -> String {
        self.drain();
        String::from_utf8_lossy(&self.screen).replace("\r\n", "\n")
    }

    fn drain(&mut self) {
        if let Err(error) = self.controller.read_to_end(&mut self.screen) {
            // Linux reports the end as EIO.
            assert!(
                matches!(Errno::from_io_error(&error), Some(Errno::AGAIN | Errno::IO)),
                "{error}"
            );
        }
    }

    pub async fn wait_for(&mut self, words: &str) {
        eventually(words, PATIENCE, async || {
            let ended = self.process.try_wait().unwrap();
            let screen = self.read();
            let is_shown = screen.contains(words);
            assert!(is_shown || ended.is_none(), "ended without `{words}`: {screen}");
            is_shown.then_some(())
        })
        .await;
    }

    pub fn type_in(&mut self, keys: &str) {
        self.controller.write_all(keys.as_bytes()).unwrap();
    }

    pub fn signal(&self, signal: Signal) {
        let pid = self.process.id().expect("it runs");
        kill_process(Pid::from_raw(pid as i32).unwrap(), signal).unwrap();
    }

    pub async fn answer(mut self, answer: &str) -> (Option<i32>, String) {
        self.wait_for("[y/N]").await;
        self.type_in(&format!("{answer}\n"));
        self.end().await
    }

    pub async fn end(mut self) -> (Option<i32>, String) {
        let ended = async {
            loop {
                self.drain();
                if let Ok(status) = timeout(DRAIN_INTERVAL, self.process.wait()).await {
                    break status.unwrap();
                }
            }
        };
        let status = timeout(PATIENCE, ended).await.expect("the command ends");
        self.drain();
        let screen = String::from_utf8(self.screen).expect("a terminal gets only UTF-8");
        (status.code(), screen.replace("\r\n", "\n"))
    }
}
