//! The backup of the demo, from which `kvorum recover` restores the cluster. The members write it themselves.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use kvorum_cli::failure;
use kvorum_client::Error;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::member::{Member, own_program};
use super::shell::{invocation, quoted};

/// A verification fails until the members have stored their first full backup, so it is tried this often.
const ATTEMPTS: u32 = 30;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// The time for which a command of the user waits for the verification.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);

/// Errors are lines for the user.
pub struct Backup {
    /// The settings of a member, which name the location.
    config: PathBuf,
    verifying: JoinSet<Result<(), String>>,
}

impl Backup {
    pub fn of(member: &Member) -> Self {
        Backup {
            config: member.config.clone(),
            verifying: JoinSet::new(),
        }
    }

    /// Verifies the backup in the background, unless that is under way. `doctor` warns until the first verification.
    pub fn start_verifying(&mut self) {
        if self.verifying.is_empty() {
            self.verifying.spawn(verify(self.config.clone()));
        }
    }

    pub async fn stop_verifying(&mut self) {
        self.verifying.shutdown().await;
    }

    /// Waits for the result of the running verification. Returns `None` at once if there is none.
    pub async fn verified(&mut self) -> Option<Result<(), String>> {
        let result = self.verifying.join_next().await?;
        Some(result.expect("the verification neither panics nor is cancelled"))
    }

    /// Succeeds if a verification passes within a short time. An earlier one does not count, because the backup may have broken since.
    pub async fn verify_now(&mut self) -> Result<(), String> {
        self.start_verifying();
        match timeout(WAIT_TIMEOUT, self.verified()).await {
            Ok(result) => result.expect("a verification has been started"),
            Err(_) => Err(
                "the backup is not verified yet; restart the members that are down, and try again".to_owned(),
            ),
        }
    }

    pub fn recover_command(&self) -> String {
        format!("{} recover --config {}", invocation(), quoted(&self.config))
    }

    pub fn advice(&self) -> String {
        format!(
            "restore the cluster in another terminal:\n  {}",
            self.recover_command()
        )
    }
}

async fn verify(config: PathBuf) -> Result<(), String> {
    let cannot = |why: &str| format!("cannot verify the backup: {why}");
    let mut command = own_program().map_err(|failure| cannot(&failure.to_string()))?;
    command.args(["backup", "verify", "--config"]).arg(&config);
    // The temporary store is then deleted with the demo's directory, even if the demo ends meanwhile.
    command.arg("--scratch").args(config.parent());
    command.stdin(Stdio::null()).process_group(0).kill_on_drop(true);

    let mut errors = String::new();
    for _ in 0..ATTEMPTS {
        sleep(ATTEMPT_PAUSE).await;
        let output = (command.output().await).map_err(|error| cannot(&failure::os(&error)))?;
        if output.status.success() {
            return Ok(());
        }
        errors = String::from_utf8_lossy(&output.stderr).into_owned();
    }
    let reason = errors.lines().find_map(|line| line.strip_prefix("error: "));
    Err(cannot(reason.unwrap_or(errors.trim())))
}

/// Whether this error of a status request comes from a member that suggests a recovery.
pub fn awaits_recovery(error: &Error) -> bool {
    matches!(error, Error::Unavailable { message } if message.contains("`kvorum recover`"))
}
