//! Applies the [rule of the soft quota](crate::space::rule) to one write.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kvorum_model::{Access, KeyRange, RangeRequest};

use super::MemberApi;
use super::quota::{Applicant, Decision, Room};
use crate::errors::Cause;
use crate::memory::write_queue::BYPASS_BYTES_MAX;
use crate::space::advice::{Refusal, share_of};
use crate::space::culprits::Culprits;
use crate::space::demand::{Put, each_put};
use crate::space::rule::{Blame, Step, judge};

/// Small writes fill the store slowly, so they wait at most this long for a search.
const SMALL_WRITE_PATIENCE: Duration = Duration::from_millis(250);

/// Which keys of a write do not exist yet.
enum NewKeys {
    /// Each key that this member's index lacks is taken for new. That is enough to admit a write, but not to refuse it.
    Assumed,
    Needed,
    Confirmed(BTreeSet<Bytes>),
}

pub(super) struct SoftQuotaCheck<'a> {
    api: &'a MemberApi,
    write: &'a Applicant<'a>,
    puts: Vec<Put<'a>>,
    new_keys: NewKeys,
    search_patience: Duration,
}

impl MemberApi {
    pub(super) fn soft_quota_check<'a>(
        &'a self,
        write: &'a Applicant<'a>,
        patience: Duration,
    ) -> SoftQuotaCheck<'a> {
        let mut puts = Vec::new();
        each_put(write.command, |put| {
            puts.push(Put {
                key: &put.key,
                value_bytes: put.value.len() + self.copied_bytes(put),
            });
        });
        let is_small = write.bytes <= BYPASS_BYTES_MAX as u64;
        SoftQuotaCheck {
            api: self,
            write,
            puts,
            new_keys: NewKeys::Assumed,
            search_patience: if is_small {
                patience.min(SMALL_WRITE_PATIENCE)
            } else {
                patience
            },
        }
    }
}

impl SoftQuotaCheck<'_> {
    /// Decides about the write, which has `waited` so far.
    pub fn decide(&mut self, room: &Room, waited: Duration) -> Decision {
        const WAIT: Decision = Decision::Wait(Cause::Overloaded);
        let at_least = room.fill.used_bytes + self.write.bytes;
        let possible_step = room.limits.step_at(at_least + room.unmeasured_bytes);
        if possible_step == Step::Nothing || self.puts.is_empty() || self.api.handle.state().is_following() {
            return Decision::Admit;
        }

        let culprits = self.api.handle.space().culprits();
        let is_stale = culprits
            .as_ref()
            .is_none_or(|found| found.is_stale(room.limits, &room.fill));
        let may_get_search = room.fill.is_low || room.unmeasured_bytes > 0;
        if is_stale && may_get_search && waited < self.search_patience {
            return WAIT;
        }
        let Some(culprits) = culprits else {
            return Decision::Admit;
        };

        let certain_step = room.limits.step_at(at_least);
        let is_new = |key: &Bytes| match &self.new_keys {
            NewKeys::Confirmed(keys) => keys.contains(key),
            _ => self.api.handle.state().value_bytes(key).is_none(),
        };
        if self.blame(possible_step, &culprits, is_new).is_none() {
            return Decision::Admit;
        }
        if let Some(blame) = self.blame(certain_step, &culprits, |_| false) {
            return self.refuse(blame, &culprits);
        }
        if !matches!(self.new_keys, NewKeys::Confirmed(_)) {
            self.new_keys = NewKeys::Needed;
            return WAIT;
        }
        self.blame(certain_step, &culprits, is_new)
            .map_or(WAIT, |blame| self.refuse(blame, &culprits))
    }

    /// A transaction is refused as a whole if any of its puts is.
    fn blame<'c>(
        &self,
        step: Step,
        culprits: &'c Culprits,
        is_new: impl Fn(&Bytes) -> bool,
    ) -> Option<Blame<'c>> {
        let step = step.min(culprits.last_step());
        self.puts
            .iter()
            .find_map(|put| judge(step, &culprits.prefixes, *put, is_new(put.key)))
    }

    /// Whether the decision waits only for [`Self::look_up_keys`].
    pub fn needs_keys(&self) -> bool {
        matches!(self.new_keys, NewKeys::Needed)
    }

    /// Finds the new keys, if the decision needs them. The caller may just have created one through another member.
    pub async fn look_up_keys(&mut self) -> Result<(), Cause> {
        if !self.needs_keys() {
            return Ok(());
        }
        self.api
            .barrier(self.write.context)
            .await
            .map_err(|error| match error.cause {
                Cause::NoLeader | Cause::TimedOut => Cause::NoLeader,
                Cause::DiskFull => Cause::Overloaded,
                cause => cause,
            })?;

        let state = self.api.handle.state().clone();
        let is_new = move |key: &Bytes| {
            let request = RangeRequest {
                range: KeyRange::point(key.clone()),
                count_only: true,
                ..RangeRequest::default()
            };
            state
                .range(&request, usize::MAX)
                .is_ok_and(|found| found.answer.count == 0)
        };
        let keys = Vec::from_iter(self.puts.iter().map(|put| put.key.clone()));
        let new = self
            .api
            .reads
            .on_thread(move || keys.into_iter().filter(is_new).collect())
            .await;
        self.new_keys = NewKeys::Confirmed(new.map_err(|_| Cause::Overloaded)?);
        Ok(())
    }

    fn refuse(&self, blame: Blame<'_>, culprits: &Culprits) -> Decision {
        let refusal = match blame {
            Blame::Prefix(prefix) => Refusal::Prefix(share_of(prefix, culprits.whole_bytes)),
            Blame::Everybody => Refusal::Everybody,
        };
        if self.api.metrics.activity().is_quota_due() {
            tracing::warn!("refusing puts: {}; see `kvorum doctor`", refusal.reason());
        }
        self.api.handle.space().note_refusal(refusal.clone());

        let told = if self.may_read(blame) {
            refusal
        } else {
            refusal.hidden()
        };
        Decision::Refuse(Cause::SoftQuota(Box::new(told)))
    }

    fn may_read(&self, blame: Blame<'_>) -> bool {
        let range = match blame {
            Blame::Prefix(prefix) if prefix.is_folder => KeyRange::prefix(&prefix.path),
            Blame::Prefix(prefix) => KeyRange::point(prefix.path.clone()),
            Blame::Everybody => return true,
        };
        self.api
            .handle
            .state()
            .auth()
            .check(self.write.caller, &range, Access::Read)
            .is_ok()
    }
}
