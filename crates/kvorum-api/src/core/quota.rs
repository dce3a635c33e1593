//! Refuses writes at the quota, once it is certain that retained data has exhausted it.

use std::time::{Duration, Instant};

use kvorum_model::{Alarm, Command, Error};

use super::Core;
use crate::errors::WriteError;

/// A write waits at most this long for the store to find the garbage of a compaction.
const SURVEY_PATIENCE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Core {
    /// Whether the store would still be below its quota after growing by `bytes`.
    pub(crate) fn is_within_quota(&self, bytes: usize) -> bool {
        let quota = self.options.quota.bytes;
        quota == 0 || self.handle.charged_bytes() + (bytes as u64) < quota as u64
    }

    /// Decides about a write that seems to exceed the quota. The last compaction may have made room that the store has not found yet.
    pub(super) async fn await_room(&self, bytes: usize, deadline: Instant) -> Result<(), WriteError> {
        let compacted = self.handle.state().facts().compacted;
        let now = Instant::now();
        let give_up = now + SURVEY_PATIENCE.min(deadline.saturating_duration_since(now) / 2);

        loop {
            // This is read before the charge, so the charge is at least as new.
            let surveyed = self.handle.store().1.surveyed_compaction;
            if self.is_within_quota(bytes) {
                return Ok(());
            }
            if surveyed.is_none_or(|surveyed| surveyed >= compacted) {
                self.raise_lasting_alarm();
                self.log_largest_prefixes();
                break;
            }
            // A doubt raises no alarm, because the alarm would outlast it.
            if Instant::now() >= give_up || self.handle.state().cluster().has_alarm(Alarm::NoSpace) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(WriteError::Refused(Error::NoSpace))
    }

    /// Raises the NOSPACE alarm in the background, if `quota.alarm_stays` is set. A full disk does not raise it: space may be freed
    /// soon, but the alarm would block writes until it is disarmed.
    fn raise_lasting_alarm(&self) {
        let member = self.handle.identity().member_id;
        let alarm = (Alarm::NoSpace, member);
        if !self.options.quota.alarm_stays || self.handle.state().cluster().alarms.contains(&alarm) {
            return;
        }

        let handle = self.handle.clone();
        let raise = Command::SetAlarm {
            alarm: Alarm::NoSpace,
            member,
            raised: true,
        };
        tokio::spawn(async move {
            if let Err(error) = handle.write(raise, None, None, handle.deadline(None)).await {
                tracing::warn!("cannot raise the NOSPACE alarm: {error}");
            }
        });
    }
}
