//! Raises the cluster's history if this member's `--history` is longer than at its last start.
//!
//! A flag that has not risen changes nothing, so it never overrides `kvorum settings set`. The note of the last start keeps its old
//! value until the cluster has the new one, so a restart repeats an unfinished raise.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_api::errors::{Cause, RequestError};
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::notes::HISTORY;
use kvorum_model::{Command, Setting};
use kvorum_options::MemberOptions;
use tokio::runtime::Handle;

use super::settings_log::{span, wait_for_current_state};

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Whether this start has a longer history than the last one. That is unknown at the first start, and after an upgrade from 0.7.0.
pub(crate) fn is_raised(options: &MemberOptions) -> bool {
    let last_ms = HISTORY.read(&options.data_dir);
    last_ms.is_some_and(|last_ms| is_longer(options.storage.history.as_millis(), last_ms))
}

/// A history of 0 has no limit.
fn is_longer(ms: u128, other_ms: u128) -> bool {
    other_ms != 0 && (ms == 0 || ms > other_ms)
}

/// Notes the flag, and starts the raise if one is due. While the result is true, this member must not compact.
pub(crate) fn start(options: &MemberOptions, handle: &ReplicaHandle, runtime: &Handle) -> Arc<AtomicBool> {
    let is_raising = Arc::new(AtomicBool::new(false));
    // etcd's flags have their own rules for compaction.
    if options.etcd.compaction.is_some() {
        return is_raising;
    }
    if !is_raised(options) {
        note(&options.data_dir, options.storage.history);
        return is_raising;
    }

    is_raising.store(true, Ordering::Release);
    let raise = Raise {
        handle: handle.clone(),
        data_dir: options.data_dir.clone(),
        history: options.storage.history,
    };
    let flag = is_raising.clone();
    runtime.spawn(async move {
        let is_done = raise.run().await;
        flag.store(false, Ordering::Release);
        if is_done {
            tokio::task::spawn_blocking(move || note(&raise.data_dir, raise.history));
        }
    });
    is_raising
}

fn note(data_dir: &Path, history: Duration) {
    if let Err(error) = HISTORY.write(data_dir, history.as_millis()) {
        tracing::warn!(%error, "cannot note this member's history in its data directory");
    }
}

struct Raise {
    handle: ReplicaHandle,
    data_dir: PathBuf,
    history: Duration,
}

impl Raise {
    /// Returns whether the cluster keeps at least this member's history.
    async fn run(&self) -> bool {
        let own_ms = u64::try_from(self.history.as_millis()).unwrap_or(u64::MAX);
        let own = span(own_ms);
        loop {
            wait_for_current_state(&self.handle).await;
            let cluster_ms = self.handle.state().cluster().settings.history_ms;
            if !is_longer(own_ms.into(), cluster_ms.into()) {
                return true;
            }
            if self.handle.state().is_following() {
                tracing::warn!(
                    "ignored this member's history of {own}: a standby follows the compactions of its primary; run \
                     `kvorum settings set history {own}` at the primary"
                );
                return false;
            }

            let command = Command::ClusterSetting(Setting::HistoryMs(own_ms));
            let deadline = self.handle.deadline(None);
            let refusal = match self.handle.write(command, None, None, deadline).await {
                Ok(applied) => applied.result.err(),
                Err(RequestError {
                    cause: Cause::Refused(error),
                    ..
                }) => Some(error),
                Err(_) => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            match &refusal {
                None => {
                    tracing::info!(from = %span(cluster_ms), to = %own, "raised the history of the cluster")
                }
                Some(error) => tracing::warn!(
                    "cannot raise the history of the cluster to {own}: {error}; run `kvorum settings set history {own}`"
                ),
            }
            return refusal.is_none();
        }
    }
}
