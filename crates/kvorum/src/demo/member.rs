//! One member process of the demo.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use kvorum_cli::failure::{self, Failure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::network::listen_address;

/// Size of the end of a log that is searched for its last line.
const LOG_TAIL_BYTES: u64 = 4096;

/// A member of the demo, and its process if it runs.
pub struct Member {
    /// `node-N`.
    pub name: String,
    /// Address for clients.
    pub client: String,
    /// Address for peers.
    pub peer: String,
    pub peer_port: u16,
    /// File with the member's log, as text.
    log: PathBuf,
    /// File with the member's settings, which `kvorum recover` reads too.
    pub config: PathBuf,
    /// Whether its last response said that it has no data, and waits for a recovery.
    pub is_empty: bool,
    data_dir: PathBuf,
    settings: BTreeMap<&'static str, String>,
    process: Option<Child>,
    is_paused: bool,
}

impl Member {
    /// Defines member `n` of `count`. Does not start it.
    pub fn new(n: u16, count: u16, base_port: u16, directory: &Path) -> Self {
        let name = |n: u16| format!("node-{n}");
        let peer = |n: u16| format!("127.0.0.1:{}", base_port + 100 + n);
        let peer_port = base_port + 100 + n;
        let client = format!("127.0.0.1:{}", base_port + n);
        let cluster: Vec<String> = (1..=count).map(|n| format!("{}={}", name(n), peer(n))).collect();
        let data_dir = directory.join(name(n));
        let settings = BTreeMap::from([
            ("name", name(n)),
            ("data-dir", data_dir.display().to_string()),
            ("initial-cluster", cluster.join(",")),
            ("cluster-token", "demo".to_owned()),
            ("listen-client", client.clone()),
            ("listen-peer", listen_address(peer_port).to_string()),
            ("advertise-peer", peer(n)),
            ("backup-to", directory.join("backup").display().to_string()),
            // With the default of a week, a demo that keeps running could fill the temporary directory.
            ("backup-keep", "1h".to_owned()),
            ("backup-base-interval", "1h".to_owned()),
        ]);
        Member {
            name: name(n),
            client,
            peer: peer(n),
            peer_port,
            log: data_dir.with_extension("log"),
            config: data_dir.with_extension("toml"),
            is_empty: false,
            data_dir,
            settings,
            process: None,
            is_paused: false,
        }
    }

    /// Enables TLS, with the certificate `node` that all members share.
    pub fn secured(mut self, certificates: &Path) -> Self {
        for (setting, name) in [
            ("cert-file", "node.crt"),
            ("key-file", "node.key"),
            ("peer-cert-file", "node.crt"),
            ("peer-key-file", "node.key"),
            ("peer-trusted-ca-file", "ca.crt"),
        ] {
            let file = certificates.join(name).display().to_string();
            self.settings.insert(setting, file);
        }
        self
    }

    /// Starts the process.
    pub fn start(&mut self) -> Result<(), Failure> {
        // TOML reads strings as JSON writes them.
        let line = |(name, value): (_, &String)| format!("{name} = {}\n", serde_json::json!(value));
        let settings: String = self.settings.iter().map(line).collect();
        fs::write(&self.config, settings).map_err(|error| self.cannot("write the settings", &error))?;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)
            .map_err(|error| self.cannot("write the log", &error))?;
        let process = own_program()?
            .args(["serve", "--until-stdin-closes", "--env-file=", "--config"])
            .arg(&self.config)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .kill_on_drop(true)
            .spawn();
        self.is_paused = false;
        self.is_empty = false;
        self.process = Some(process.map_err(|error| self.cannot("start a process", &error))?);
        Ok(())
    }

    /// Whether its data directory belongs to a cluster.
    pub fn has_data(&self) -> bool {
        kvorum_datadir::places::Places::at(&self.data_dir).has_identity()
    }

    /// Deletes the data directory of a member that does not run.
    pub fn erase(&self) -> Result<(), Failure> {
        assert!(!self.is_running(), "a running member would write its files again");
        match fs::remove_dir_all(&self.data_dir) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(self.cannot("delete the data", &error)),
            _ => Ok(()),
        }
    }

    fn cannot(&self, what: &str, error: &std::io::Error) -> Failure {
        Failure::error(format!("cannot {what} for {}: {}", self.name, failure::os(error)))
    }

    /// True if the process was started and is not known to have ended.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn is_paused(&self) -> bool {
        self.is_running() && self.is_paused
    }

    /// The ID of the process, if it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref()?.id()
    }

    /// Stops the process with SIGSTOP, or lets it continue.
    pub fn set_paused(&mut self, is_paused: bool) {
        self.signal(if is_paused { Signal::STOP } else { Signal::CONT });
        self.is_paused = is_paused;
    }

    /// If the process ended by itself since the last call: the reason, as the rest of a sentence.
    pub fn ended(&mut self) -> Option<String> {
        let status = self.process.as_mut()?.try_wait().ok()??;
        self.process = None;
        Some(describe(status, &self.log))
    }

    /// Its name, and the last line of its log.
    pub fn last_words(&self) -> String {
        format!("{}: {}", self.name, last_line(&self.log).unwrap_or_default())
    }

    /// Kills the process with SIGKILL. Returns false if it was not running.
    pub async fn kill(&mut self) -> bool {
        let Some(mut process) = self.process.take() else {
            return false;
        };
        // This fails only if the process has ended.
        let _ = process.kill().await;
        true
    }

    /// Sends SIGTERM to the process. A paused process continues, so that it can stop.
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
        self.set_paused(false);
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid as i32)) {
            // Ignore the error: if the process has ended, the caller notices when it waits.
            let _ = kill_process(pid, signal);
        }
    }

    /// Sends SIGTERM and waits. Kills the process if it runs longer than `at_most`.
    pub async fn stop(&mut self, at_most: Duration) {
        self.terminate();
        let Some(process) = &mut self.process else { return };
        if timeout(at_most, process.wait()).await.is_err() {
            self.kill().await;
        }
        self.process = None;
    }
}

/// A command that runs this program. Variables with settings in this shell are meant for other members, so it does not get them.
pub fn own_program() -> Result<Command, Failure> {
    let program = std::env::current_exe()
        .map_err(|error| Failure::error(format!("cannot find this binary: {}", failure::os(&error))))?;
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if kvorum_commands::settings::start::is_ours(&name.to_string_lossy()) {
            command.env_remove(name);
        }
    }
    Ok(command)
}

/// Describes how a process ended that the demo did not stop. Its log has the reason only if it exited by itself.
fn describe(status: ExitStatus, log: &Path) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(0), _) => "stopped gracefully".to_owned(),
        (Some(code), _) => match last_line(log) {
            Some(line) => format!("ended with exit code {code}: {line}"),
            None => format!("ended with exit code {code}; see {}", log.display()),
        },
        (_, Some(signal)) => format!("was killed by signal {signal}"),
        _ => format!("ended; see {}", log.display()),
    }
}

/// The last non-blank line of a file.
fn last_line(path: &Path) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))
        .ok()?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).ok()?;
    let tail = String::from_utf8_lossy(&tail);
    tail.lines()
        .map(str::trim)
        .rfind(|line| !line.is_empty())
        .map(str::to_owned)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn ports_follow_the_base() {
        let member = Member::new(2, 3, 7400, Path::new("/d"));
        assert_eq!(
            (member.client.as_str(), member.peer.as_str()),
            ("127.0.0.1:7402", "127.0.0.1:7502")
        );
        assert_eq!(member.settings["data-dir"], "/d/node-2");
        assert!(member.settings["initial-cluster"].ends_with("node-3=127.0.0.1:7503"));
    }

    /// The last line of the log is not the reason for the end of a killed member.
    #[test]
    fn a_log_tells_why_only_of_those_that_ended_by_themselves() {
        use std::os::unix::process::ExitStatusExt;
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        std::fs::write(&log, "ready\nerror: it broke\n").unwrap();
        let told = |wait_status| describe(ExitStatus::from_raw(wait_status), &log);
        assert_eq!(told(9), "was killed by signal 9");
        assert_eq!(told(0), "stopped gracefully");
        assert_eq!(told(1 << 8), "ended with exit code 1: error: it broke");
    }

    #[test]
    fn the_last_line_of_a_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        assert_eq!(last_line(&path), None);
        std::fs::write(&path, "a\nerror: it broke\n\n").unwrap();
        assert_eq!(last_line(&path).unwrap(), "error: it broke");
    }
}
