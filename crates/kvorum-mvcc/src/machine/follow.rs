//! Applies the steps of a standby ([`crate::follow`]).
//!
//! A revision is checked against the state before anything of it is applied. One that does not fit stops the standby.
//!
//! A standby's leases are hidden from the replica until the promotion, so none of them expires.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{
    AuthCommand, Command, DeleteRangeRequest, Error, Event, EventKind, KeyRange, PutRequest, Reply, Revision,
    limits,
};
use kvorum_store::{Store, StoreError, View};

use super::core::Core;
use super::output::Output;
use crate::auth::AuthChange;
use crate::author::Author;
use crate::features::{API_TOKENS, SITES};
use crate::follow::{Contact, Following, Part, Phase, Proof, SiteStep, Step};
use crate::leases::LeaseRecord;
use crate::read::ReadError;
use crate::site::{Reign, Role};

/// The result of a step that does not count: another one came first, or it is malformed.
pub(super) const IGNORED: Result<Reply, Error> = Err(Error::SessionExpired);

/// Whether a command changes what a standby takes from its source.
#[inline]
pub fn changes_data(command: &Command) -> bool {
    use Command::*;
    match command {
        Put(_)
        | DeleteRange(_)
        | Txn(_)
        | Compact(_)
        | LeaseGrant { .. }
        | LeaseRevoke { .. }
        | LeaseCheckpoint { .. } => true,
        Auth(command) => !matches!(command, AuthCommand::Authenticate { .. } | AuthCommand::LogOut(_)),
        _ => false,
    }
}

fn takes_steps(following: &Following) -> bool {
    matches!(following.phase, Phase::Following | Phase::Promoting)
        && following
            .site
            .as_ref()
            .is_none_or(|site| site.role == Role::Standby)
}

impl<V: View> Core<V> {
    /// Whether this cluster follows a source, and is not promoted.
    pub(super) fn is_following(&self) -> bool {
        self.following
            .as_ref()
            .is_some_and(|following| following.is_active())
    }

    /// Applies a part of a step.
    pub(super) fn follow(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        part: &Bytes,
    ) -> Result<Result<Reply, Error>, StoreError> {
        let Ok(part) = Part::decode(part) else {
            return Ok(IGNORED);
        };
        if part.orders() && self.cluster.has(SITES) {
            return Ok(match Step::decode(&part.piece) {
                Ok(Step::Order(order)) => self.order(&order),
                _ => IGNORED,
            });
        }
        let Some(mut following) = self
            .following
            .as_deref()
            .filter(|following| takes_steps(following))
            .cloned()
        else {
            return Ok(IGNORED);
        };
        let installs = part.installs();
        let lease_changes = self.leases.changes.len();
        let step = if part.begins() {
            Some(part.piece)
        } else if part.after == following.sequence {
            following.sequence += 1;
            self.parts.add(part, &mut self.writes)
        } else {
            return Ok(IGNORED);
        };
        let counts = match step.map(|step| Step::decode(&step)) {
            None => true,
            // The applier must see it coming, to write all earlier entries first.
            Some(Ok(Step::Site(SiteStep::Install(_)))) if !installs => false,
            Some(Ok(step)) => self.step(output, &mut following, step)?,
            Some(Err(_)) => false,
        };
        self.leases.changes.truncate(lease_changes);
        if following.phase == Phase::Promoted {
            self.leases.begin_anew(&mut self.writes);
        }
        self.writes.push(Following::record(Some(&following)));
        self.following = Some(Arc::new(following));
        Ok(if counts { Ok(Reply::Done) } else { IGNORED })
    }

    /// Returns whether the step took effect as a whole.
    fn step(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        following: &mut Following,
        step: Step,
    ) -> Result<bool, StoreError> {
        let time_ms = self.state.time_ms;
        match step {
            Step::Changes { leases, events } => {
                return self.copy_changes(output, following, &leases, &events, None, &[]);
            }
            Step::Site(step) => return self.site_step(output, following, step),
            Step::Order(_) => return Ok(false),
            Step::Leases { granted, ended } => {
                granted
                    .into_iter()
                    .for_each(|(id, ttl_s)| self.copy_lease(id, ttl_s));
                for id in ended {
                    if self.leases.is_unused(id) {
                        self.leases.remove(id, &mut self.writes);
                    }
                }
            }
            Step::Compact(revision) => return Ok(self.compact(revision) != Err(Error::FutureRevision)),
            // Members of version 0.7.0 cannot decode such a step, and ignore it.
            Step::Accounts(accounts) if !accounts.api_tokens.is_empty() && !self.cluster.has(API_TOKENS) => {
                return Ok(false);
            }
            Step::Accounts(accounts) => {
                self.auth_changes
                    .push(AuthChange::PermissionsAfter(self.state.revision));
                self.auth = Arc::new(
                    self.auth
                        .replaced(&accounts, &mut self.writes, &mut self.auth_changes),
                );
            }
            Step::Contact { revision, lag_ms } => {
                let trouble = String::new();
                following.contact = Contact {
                    time_ms,
                    term: self.state.term,
                    revision,
                    lag_ms,
                    trouble,
                };
            }
            Step::Trouble(why) => {
                if following.phase == Phase::Promoting {
                    (following.phase, following.why) = (Phase::Following, why.clone());
                }
                following.contact.trouble = why;
            }
            Step::Proof { revision, hash } => {
                following.proof = Proof {
                    time_ms,
                    revision,
                    hash,
                }
            }
            Step::Stop(why) => (following.phase, following.why) = (Phase::Stopped, why),
            Step::Begin(attempt) => {
                if following.phase != Phase::Following || Some(attempt) != following.attempts.checked_add(1) {
                    return Ok(false);
                }
                (following.phase, following.attempts, following.why) =
                    (Phase::Promoting, attempt, String::new());
                // The source hands over all keys that count. Those of an earlier attempt may name writes that a failover has lost.
                self.idempotency_keys.clear(&mut self.writes);
            }
            Step::Promote(attempt, revision) => {
                let is_proved = revision == self.state.revision && revision == following.proof.revision;
                if following.phase != Phase::Promoting || attempt != following.attempts || !is_proved {
                    return Ok(false);
                }
                following.phase = Phase::Promoted;
                if let Some(site) = &mut following.site {
                    let id = Reign::id_of(self.site_id(), attempt);
                    site.begin_reign(id, self.term_mark(), revision, false);
                }
            }
        }
        Ok(true)
    }

    /// Returns whether all revisions fit. Without the source's `times`, they get the time of this entry.
    pub(super) fn copy_changes(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        following: &mut Following,
        leases: &[(i64, i64)],
        events: &[Event],
        times: Option<&[(Revision, u64)]>,
        authors: &[(Revision, Author)],
    ) -> Result<bool, StoreError> {
        for &(id, ttl_s) in leases {
            if !self.leases.contains(id) {
                self.copy_lease(id, ttl_s);
            }
        }
        for revision in events.chunk_by(|one, next| one.kv.mod_revision == next.kv.mod_revision) {
            if let Some(why) = self.misfit(revision)? {
                (following.phase, following.why) = (Phase::Stopped, why);
                return Ok(false);
            }
            let found = authors.binary_search_by_key(&(self.state.revision + 1), |(revision, _)| *revision);
            self.next.author.set(found.ok().map(|at| &authors[at].1));
            self.copy_events(output, revision)?;
            let Some(times) = times else {
                self.finish_revision();
                continue;
            };
            self.close_revision();
            if let Ok(at) = times.binary_search_by_key(&self.state.revision, |(revision, _)| *revision) {
                self.timeline.note_at(
                    self.state.revision,
                    times[at].1,
                    self.state.compacted,
                    &mut self.writes,
                );
            }
        }
        Ok(true)
    }

    fn copy_lease(&mut self, id: i64, ttl_s: i64) {
        let record = LeaseRecord {
            id,
            ttl_s: ttl_s.clamp(1, limits::LEASE_TTL_S_MAX),
            remaining_s: 0,
            granted: self.state.index,
            granted_ms: self.state.time_ms,
        };
        if id != 0 {
            self.leases.put(record, &mut self.writes);
        }
    }

    /// Why these events cannot be the next revision; `None` if they can.
    fn misfit(&self, events: &[Event]) -> Result<Option<String>, StoreError> {
        let (next, mut keys): (Revision, _) = (self.state.revision + 1, BTreeSet::new());
        for Event { kind, kv, .. } in events {
            let start = kv.key[..kv.key.len().min(60)].escape_ascii();
            if kv.mod_revision != next {
                return Ok(Some(format!(
                    "the source sent revision {} where {next} was due",
                    kv.mod_revision
                )));
            }
            if !(1..=limits::KEY_BYTES_CEILING).contains(&kv.key.len()) {
                return Ok(Some(format!(
                    "revision {next} has a key of {} bytes that begins with `{start}`, and kvorum stores keys of at most {} bytes",
                    kv.key.len(),
                    limits::KEY_BYTES_CEILING
                )));
            }
            if !keys.insert(&kv.key) {
                return Ok(Some(format!(
                    "revision {next} changes the key `{start}` twice, and kvorum stores one change per key and revision"
                )));
            }
            let old = self.head_without_value(&kv.key)?.into_live();
            let fits = match kind {
                EventKind::Delete => old.is_some(),
                EventKind::Put => {
                    let due = old.map_or((next, 1), |old| (old.create_revision, old.version + 1));
                    due == (kv.create_revision, kv.version) && self.check_lease(kv.lease).is_ok()
                }
            };
            if !fits {
                return Ok(Some(format!(
                    "the source has another history, as after a restore: its change of `{start}` in revision {next} does not fit"
                )));
            }
        }
        Ok(None)
    }

    fn copy_events(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        events: &[Event],
    ) -> Result<(), StoreError> {
        for Event { kind, kv, .. } in events {
            let copied = match kind {
                EventKind::Put => {
                    self.allow_key(kv.key.len());
                    let put = PutRequest {
                        key: kv.key.clone(),
                        value: kv.value.clone(),
                        lease: kv.lease,
                        ..PutRequest::default()
                    };
                    self.put_key(put).map(drop)
                }
                EventKind::Delete => {
                    let (range, prev_kv) = (KeyRange::point(kv.key.clone()), false);
                    self.delete_keys(output, DeleteRangeRequest { range, prev_kv })
                        .map(drop)
                }
            };
            match copied {
                Ok(()) => {}
                Err(ReadError::Store(error)) => return Err(error),
                Err(error) => unreachable!("the revision was checked: {error}"),
            }
        }
        Ok(())
    }

    /// Raises the limit for keys, if clients could not read a key of this length.
    fn allow_key(&mut self, bytes: usize) {
        if bytes as u64 > self.cluster.settings.key_bytes_max {
            let cluster = Arc::make_mut(&mut self.cluster);
            cluster.settings.key_bytes_max = bytes.next_power_of_two().min(limits::KEY_BYTES_CEILING) as u64;
            self.writes.push(cluster.record());
        }
    }
}
