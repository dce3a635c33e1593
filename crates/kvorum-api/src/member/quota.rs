//! Admits writes that need space, and refuses them once it is certain that retained data has reached a quota.
//!
//! Writes that are admitted but not measured yet may take the rest of the room, or may fail or compress well. So a write that
//! would fit without them waits for the next measurement.

use std::time::{Duration, Instant};

use kvorum_model::{Alarm, Caller, Command, Error, Revision};

use super::MemberApi;
use crate::context::Context;
use crate::errors::Cause;
use crate::memory::write_queue::BYPASS_BYTES_MAX;
use crate::space::gauge::Claim;
use crate::space::{Fill, Limits};

/// A write waits at most this long for a measurement, a search, or the survey that finds the garbage of a compaction.
const PATIENCE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// During a survey, large writes wait once the store may exceed its quota by this part: one in so many bytes.
const UNSURVEYED_PART: u64 = 10;

/// A write that needs space.
pub(super) struct Applicant<'a> {
    pub context: &'a Context,
    pub command: &'a Command,
    pub caller: Option<&'a Caller>,
    /// The room that it must find. Dry runs compute the same.
    pub bytes: u64,
    /// What it counts against later writes until it is measured.
    pub claimed_bytes: u64,
}

/// The last measurement, as one write sees it.
pub(super) struct Room {
    pub limits: Limits,
    pub fill: Fill,
    /// What the admitted writes of all members may add, if the others admit as much as this one.
    pub unmeasured_bytes: u64,
    charged_bytes: u64,
    surveyed_compaction: Option<Revision>,
}

impl Room {
    /// Whether a large write would take the store well beyond its quota, unless the running survey finds garbage.
    fn depends_on_survey(&self, bytes: u64) -> bool {
        let at_most = self.fill.used_bytes + self.unmeasured_bytes + bytes;
        let tolerated = self.limits.quota_bytes / UNSURVEYED_PART;
        bytes > BYPASS_BYTES_MAX as u64 && self.limits.is_full_at(at_most.saturating_sub(tolerated))
    }
}

/// The result of one look at the room.
pub(super) enum Decision {
    Admit,
    /// The write looks again, or fails with this error when its time is up.
    Wait(Cause),
    Refuse(Cause),
}

/// A limit is too near for a quick decision.
pub(super) struct NearLimit;

impl MemberApi {
    /// The limits on this member's store.
    pub fn space_limits(&self) -> Limits {
        self.handle.space_limits(self.options.storage.quota.bytes as u64)
    }

    /// Whether the store would still be below its quota after growing by `bytes`.
    pub(crate) fn is_within_quota(&self, bytes: usize) -> bool {
        !self
            .space_limits()
            .is_full_at(self.handle.charged_bytes() + bytes as u64)
    }

    /// Claims space for a write. Without a limit, nothing is counted.
    #[inline]
    fn claim(&self, bytes: u64) -> Option<(Claim<'_>, Room)> {
        let measurement = self.handle.measurement();
        let limits = Limits::new(measurement.fill.quotas, self.options.storage.quota.bytes as u64);
        limits.lowest()?;
        let claim = self.handle.space().claim(bytes, measurement.measured_bytes);
        let room = Room {
            limits,
            fill: measurement.fill,
            unmeasured_bytes: claim.ahead_bytes * measurement.fill.members,
            charged_bytes: measurement.charged_bytes(),
            surveyed_compaction: measurement.upkeep.surveyed_compaction,
        };
        Some((claim, room))
    }

    /// Admits a write that reaches no limit. The caller keeps the claim until the write has ended.
    #[inline]
    pub(super) fn admit_at_once(&self, bytes: u64) -> Result<Option<Claim<'_>>, NearLimit> {
        let Some((claim, room)) = self.claim(bytes) else {
            return Ok(None);
        };
        let at_most = room.fill.used_bytes.max(room.charged_bytes) + room.unmeasured_bytes + bytes;
        if Some(at_most) < room.limits.lowest() {
            return Ok(Some(claim));
        }
        claim.withdraw();
        Err(NearLimit)
    }

    /// Decides about a write that may reach a limit.
    pub(super) async fn await_room(&self, write: Applicant<'_>) -> Result<Option<Claim<'_>>, Cause> {
        let compacted = self.handle.state().facts().compacted;
        let began = Instant::now();
        let patience = PATIENCE.min(write.context.deadline.saturating_duration_since(began) / 2);
        let mut soft_quota = self.soft_quota_check(&write, patience);

        loop {
            soft_quota.look_up_keys().await?;
            let Some((claim, room)) = self.claim(write.claimed_bytes) else {
                return Ok(None);
            };
            let waited = began.elapsed();
            let decision = match self.check_quota(&room, write.bytes, compacted) {
                // The charge stands still during a survey. Garbage is no reason for a refusal, so the write is only delayed.
                Decision::Admit if waited < patience && room.depends_on_survey(write.bytes) => {
                    Decision::Wait(Cause::Overloaded)
                }
                Decision::Admit => soft_quota.decide(&room, waited),
                other => other,
            };
            let error = match decision {
                Decision::Admit => return Ok(Some(claim)),
                Decision::Wait(error) => error,
                Decision::Refuse(failure) => {
                    claim.withdraw();
                    return Err(failure);
                }
            };

            claim.withdraw();
            if soft_quota.needs_keys() {
                continue;
            }
            if waited >= patience {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn check_quota(&self, room: &Room, bytes: u64, compacted: Revision) -> Decision {
        let at_least = room.charged_bytes + bytes;
        if !room.limits.is_full_at(at_least + room.unmeasured_bytes) {
            return Decision::Admit;
        }
        if !room.limits.is_full_at(at_least) {
            return Decision::Wait(Cause::Overloaded);
        }

        let no_space = Cause::Refused(Error::NoSpace);
        if room
            .surveyed_compaction
            .is_none_or(|surveyed| surveyed >= compacted)
        {
            self.raise_lasting_alarm();
            self.log_full_store();
        } else if !self.handle.state().cluster().has_alarm(Alarm::NoSpace) {
            // The last compaction may have made room. A doubt raises no alarm, because the alarm would outlast it.
            return Decision::Wait(no_space);
        }
        Decision::Refuse(no_space)
    }

    /// Raises the NOSPACE alarm in the background, if `quota.alarm_stays` is set. A full disk does not raise it: space may be freed
    /// soon, but the alarm would block writes until it is disarmed.
    fn raise_lasting_alarm(&self) {
        let member = self.handle.identity().member_id;
        let alarm = (Alarm::NoSpace, member);
        if !self.options.storage.quota.alarm_stays || self.handle.state().cluster().alarms.contains(&alarm) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_write_waits_for_a_survey_from_a_tenth_above_the_quota() {
        let room = |quota_bytes, used_bytes| Room {
            limits: Limits {
                quota_bytes,
                soft_quota_bytes: 0,
            },
            fill: Fill {
                used_bytes,
                ..Fill::default()
            },
            unmeasured_bytes: 40_000,
            charged_bytes: 900_000,
            surveyed_compaction: Some(0),
        };
        assert!(!room(1_000_000, 1_050_000).depends_on_survey(9_999));
        assert!(room(1_000_000, 1_050_000).depends_on_survey(10_000));
        assert!(!room(1_000_000, 1_500_000).depends_on_survey(100));
        assert!(!room(0, 1_500_000).depends_on_survey(10_000));
    }
}
