//! Applies the orders and steps of a [site](crate::site).
//!
//! Invariant: the replica knows of the leases exactly while the site is the writer, so no other site renews or expires one.

use std::sync::Arc;

use kvorum_model::{Error, Reply, Revision, limits};
use kvorum_store::{Store, StoreError, View};

use super::core::Core;
use super::follow::IGNORED;
use super::output::Output;
use crate::auth::AuthState;
use crate::events::RevisionEvents;
use crate::features::{AUTHORS, IDEMPOTENCY_KEYS};
use crate::follow::{Completion, Contact, Following, PIECE, Phase, Proof, SiteStep};
use crate::records::id_key;
use crate::site::chain::Chain;
use crate::site::{Kinship, OTHER_HISTORY, Order, Reign, Role, Site, SiteId, UNKNOWN_BRANCH};
use crate::state::Settings;

/// What another site claims must not use up the revisions.
const FLOOR_MAX: Revision = 1 << 61;

impl<V: View> Core<V> {
    pub(super) fn site_id(&self) -> SiteId {
        self.cluster.uuid as SiteId
    }

    /// The mark of the present term.
    pub(super) fn term_mark(&self) -> u64 {
        self.term_marks.all().last().map_or(0, |mark| mark.hash)
    }

    /// Tells the lineage of a writer that a term has got its mark. A sealed site may write again in that term.
    #[cold]
    pub(super) fn begin_site_term(&mut self) {
        let mut following = self.following.as_deref().cloned().unwrap_or_default();
        if let Some(site) = following.site.as_mut().filter(|site| site.role.is_source()) {
            site.lineage.begin_term(self.state.revision, self.term_mark());
            self.writes.push(Following::record(Some(&following)));
            self.following = Some(Arc::new(following));
        }
    }

    /// Fails if the order changes nothing.
    pub(super) fn order(&mut self, order: &Order) -> Result<Reply, Error> {
        let before = self.following.clone();
        let mut following = before.as_deref().cloned().unwrap_or_else(|| Following {
            phase: Phase::Promoted,
            ..Following::default()
        });
        let Some(mut site) = following.site.take().or_else(|| self.new_site(&following, order)) else {
            return IGNORED;
        };
        let was_active = following.is_active();
        let old_role = before
            .as_ref()
            .and_then(|before| Some(before.site.as_ref()?.role));
        match *order {
            Order::Force {
                attempt,
                unix_ms,
                is_detached,
            } => {
                let may_force =
                    site.role != Role::Writer && site.has_data() && following.phase != Phase::Promoting;
                if !may_force || Some(attempt) != following.attempts.checked_add(1) {
                    return IGNORED;
                }
                following.attempts = attempt;
                self.force(&mut site, &following, unix_ms, is_detached);
            }
            // The promotion may have sealed the source, and must end first.
            Order::Rejoin(_) if following.phase == Phase::Promoting => return IGNORED,
            _ => site.obey(order, self.site_id(), self.state.revision),
        }
        if Some(site.role) != old_role || matches!(order, Order::Rejoin(_)) && site.role == Role::Standby {
            following.phase = match site.role {
                Role::Writer => Phase::Promoted,
                _ => Phase::Following,
            };
            // Steps that are on their way belong to the old role.
            following.sequence += 1;
            following.why.clear();
            following.contact = Contact::default();
            following.proof = Proof::default();
        }
        following.site = Some(site);
        if before.as_deref() == Some(&following) {
            return IGNORED;
        }
        match (was_active, following.is_active()) {
            (true, false) => self.leases.begin_anew(&mut self.writes),
            (false, true) => self.leases.hide(),
            _ => {}
        }
        self.writes.push(Following::record(Some(&following)));
        self.following = Some(Arc::new(following));
        Ok(Reply::Done)
    }

    /// The first state as a site, if this order makes the cluster one.
    fn new_site(&mut self, following: &Following, order: &Order) -> Option<Site> {
        let mut site = Site::default();
        let is_empty = self.following.is_none()
            && self.state.revision == 1
            && self.leases.is_empty()
            && *self.auth == AuthState::default();
        match order {
            _ if self.cluster.uuid == 0 => return None,
            Order::Attach if is_empty => site.role = Role::Standby,
            Order::Enrol(card) if !following.is_active() && card.id != self.site_id() => {
                let id = Reign::id_of(self.site_id(), following.attempts);
                site.begin_reign(id, self.term_mark(), 0, false);
                self.chain = Some(Chain::default());
            }
            _ => return None,
        }
        Some(site)
    }

    /// Begins a reign without the writer, above all revisions that it can have given out.
    fn force(&mut self, site: &mut Site, following: &Following, unix_ms: u64, is_detached: bool) {
        // A stopped standby does not know where its history has left the source's.
        let is_astray = following.phase == Phase::Stopped || site.replaced_by != 0;
        let branch = if is_astray {
            UNKNOWN_BRANCH
        } else {
            self.state.revision
        };
        // The planned switch may have succeeded. That site must then be fenced.
        if let Role::Sealed { successor } = site.role {
            site.lineage.push(Reign {
                id: successor,
                branch,
                since_ms: site.complete_ms,
            });
        }
        self.state.revision = self.state.revision.max(site.floor.min(FLOOR_MAX)) + site.jump(unix_ms);
        // Nothing may follow from a revision of the old writer, so watchers must start over.
        self.compact(self.state.revision).expect("the revision has grown");
        self.events.push(RevisionEvents {
            revision: self.state.revision,
            events: Default::default(),
        });
        self.drop_staged(site);
        // A cancelled switchover may have left the keys of writes that this site has not copied. A failover promises nothing about
        // retries, so it does not wait for missing keys either.
        self.idempotency_keys.clear(&mut self.writes);
        self.idempotency_keys.forget_missing(&mut self.writes);
        if is_detached {
            *site = Site::default();
        }
        let id = Reign::id_of(self.site_id(), following.attempts);
        site.begin_reign(id, self.term_mark(), branch, true);
    }

    /// Returns whether the step took effect as a whole.
    pub(super) fn site_step(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        following: &mut Following,
        step: SiteStep,
    ) -> Result<bool, StoreError> {
        let Some(site) = &mut following.site else {
            return Ok(false);
        };
        // Data that waits for its replacement continues no history.
        let chain = self.chain.filter(|_| site.replaced_by == 0);
        match (step, chain) {
            (SiteStep::Stage(number, piece), _) => {
                if number == 0 {
                    following.contact.trouble.clear();
                    self.drop_staged(site);
                }
                if number != site.staged {
                    return Ok(false);
                }
                site.staged += 1;
                self.writes.push((id_key(PIECE, number), Some(piece)));
            }
            (SiteStep::Install(provenance), _) => self.install_due = Some(Box::new(provenance)),
            (_, None) => return Ok(false),
            (SiteStep::Handover(_), _) if !self.cluster.has(IDEMPOTENCY_KEYS) => return Ok(false),
            (SiteStep::Handover(handover), _) => self.take_handover(&handover),
            (SiteStep::Adopt(card), Some(_)) => match site.lineage.kinship(&card.lineage) {
                Kinship::Later { branch } if self.state.revision > branch => {
                    site.role = Role::Fenced { branch };
                    site.floor = site.floor.max(card.revision);
                    site.writer = card.id;
                    site.obey(&Order::Note(card), self.site_id(), self.state.revision);
                    following.phase = Phase::Following;
                }
                Kinship::Same if !site.lineage.goes_on_in(&card.lineage, self.state.revision) => {
                    return Ok(stop(following));
                }
                Kinship::Same | Kinship::Later { .. } => site.adopt(&card, self.site_id()),
                _ => return Ok(false),
            },
            // Members of version 0.4.0 cannot decode such a step, and ignore it.
            (SiteStep::Copy(changes), _) if !changes.authors.is_empty() && !self.cluster.has(AUTHORS) => {
                return Ok(false);
            }
            (SiteStep::Copy(changes), Some(chain)) => {
                if chain.after(&changes.events) != changes.chain {
                    return Ok(stop(following));
                }
                site.copied = changes.position;
                return self.copy_changes(
                    output,
                    following,
                    &changes.leases,
                    &changes.events,
                    Some(&changes.times),
                    &changes.authors,
                );
            }
            (SiteStep::Complete(completion), Some(chain)) => {
                let is_equal = completion.revision == self.state.revision
                    && completion.chain == chain.hash
                    && completion.keys == self.state.live_keys;
                if !is_equal {
                    return Ok(stop(following));
                }
                site.complete_ms = completion.unix_ms;
                site.copied = completion.position;
                self.drop_staged(site);
                self.complete(following, &completion);
            }
        }
        Ok(true)
    }

    fn complete(&mut self, following: &mut Following, completion: &Completion) {
        // It fails only if this site has compacted further.
        let _ = self.compact(completion.compacted);
        self.copy_settings(completion.settings);
        following.contact = Contact {
            time_ms: self.state.time_ms,
            term: self.state.term,
            revision: completion.revision,
            lag_ms: completion.lag_ms,
            trouble: String::new(),
        };
        following.proof = Proof {
            time_ms: self.state.time_ms,
            revision: completion.revision,
            hash: completion.chain as u32,
        };
    }

    /// After a switch, the new writer must keep the history as long as the old one did.
    pub(super) fn copy_settings(&mut self, source: Settings) {
        let own = self.cluster.settings;
        let settings = Settings {
            key_bytes_max: source
                .key_bytes_max
                .min(limits::KEY_BYTES_CEILING as u64)
                .max(own.key_bytes_max),
            history_ms: source.history_ms,
        };
        if settings != own {
            let cluster = Arc::make_mut(&mut self.cluster);
            cluster.settings = settings;
            self.writes.push(cluster.record());
        }
    }

    pub(super) fn drop_staged(&mut self, site: &mut Site) {
        let numbers = 0..std::mem::take(&mut site.staged);
        self.writes
            .extend(numbers.map(|number| (id_key(PIECE, number), None)));
    }
}

/// Stops a standby whose source has another history. Returns that the step did not take effect.
fn stop(following: &mut Following) -> bool {
    following.phase = Phase::Stopped;
    following.why = OTHER_HISTORY.to_owned();
    false
}
