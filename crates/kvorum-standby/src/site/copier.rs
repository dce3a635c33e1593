//! What the leader of a standby does with one member of its source: it copies pages and snapshots, and makes the planned switch.
//!
//! This module does no IO and reads no clock, so that the simulation can run it in any interleaving. [`crate::promotion`] has the
//! rules of the switch. Its fence is a [`Seal`] here.

use std::cell::{Cell, RefCell};

use kvorum_api::member::site::site_name;
use kvorum_client::Bytes;
use kvorum_model::Revision;
use kvorum_mvcc::follow::{Completion, Provenance, SiteStep, Step};
use kvorum_mvcc::site::{
    Call, Feed, Handover, Kinship, Page, Place, Progress, Reign, Role, Seal, Site, SiteId, SiteInfo, Wish,
};
use kvorum_mvcc::{IDEMPOTENCY_KEYS, ReadError};

use crate::Failure;
use crate::promotion::{self, Source, Standby};

const WAYS_OUT: &str =
    "keep this cluster's data with `kvorum promote --detach`, or drop it with `kvorum standby rejoin`";

/// The standby.
pub(crate) trait Own: Standby {
    /// Its state as this member has applied it.
    fn feed(&self) -> Box<dyn Feed>;
    /// The Unix time, in ms.
    fn now_ms(&self) -> u64;
    /// A time that never steps back, in ms.
    fn monotonic_ms(&self) -> u64;
    /// Fails unless this member's disk has room for so many more bytes.
    fn check_room(&self, bytes: u64) -> Result<(), Failure>;
}

/// A member of the source. A call that fails may still take effect, also much later.
pub(crate) trait Remote {
    async fn call(&self, call: Call) -> Result<SiteInfo, Failure>;
    /// `level` is the standby's feature level. The source sends no data of a higher one.
    async fn page(&self, wish: Wish, level: u32) -> Result<Page, Failure>;
    /// Gives the pieces of a snapshot to `take`.
    async fn snapshot(
        &self,
        level: u32,
        take: impl AsyncFnMut(Bytes) -> Result<(), Failure>,
    ) -> Result<(), Failure>;
}

/// How far a page has brought the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copied {
    /// The source has more.
    Partly,
    /// To the source's newest revision.
    Changes,
    /// It has all that the source had.
    All,
    /// Nowhere: it needs a snapshot.
    Nothing,
}

/// Fails unless a standby in this state may copy the site with this card.
pub(crate) fn check_source(site: &Site, own: SiteId, card: &SiteInfo) -> Result<(), Failure> {
    let name = site_name(card.id, &card.urls);
    let is_own_seal = matches!(card.role, Role::Sealed { successor } if Reign::site_of(successor) == own);
    let takes_any_history = !site.has_data() || site.replaced_by != 0;
    let why = match site.lineage.kinship(&card.lineage) {
        _ if card.id == own => "--standby-of leads to this cluster itself".to_owned(),
        _ if card.role != Role::Writer && (takes_any_history || !is_own_seal) => not_the_writer(card),
        _ if site.replaced_by != 0 && site.replaced_by != card.id => {
            format!("{name} is not the site that this one was to rejoin; run `kvorum standby rejoin` again")
        }
        _ if takes_any_history => return Ok(()),
        Kinship::Same | Kinship::Later { .. } => return Ok(()),
        Kinship::Earlier => format!("{name} has been replaced, and does not know it yet"),
        Kinship::Sibling { .. } => {
            format!("{name} is in a split brain with the site that this one has copied; {WAYS_OUT}")
        }
        Kinship::Unrelated => {
            format!("{name} has another store, or was restored; correct --standby-of, or {WAYS_OUT}")
        }
    };
    Err(Failure::Trouble(why))
}

pub(crate) fn not_the_writer(card: &SiteInfo) -> String {
    let name = site_name(card.id, &card.urls);
    match card.writer {
        0 => format!("{name} is a standby itself; name its primary in --standby-of"),
        writer => format!(
            "{name} takes no writes; they go to {}",
            site_name(writer, card.writer_urls())
        ),
    }
}

pub(crate) struct Copier<'a, O, R> {
    pub own: &'a O,
    remote: &'a R,
    /// The last card of the source.
    source: RefCell<SiteInfo>,
    /// The reign of the source whose idempotency keys were copied, and where its next ones are.
    next_keys: Cell<(u64, Place)>,
}

impl<'a, O: Own, R: Remote> Copier<'a, O, R> {
    pub fn new(own: &'a O, remote: &'a R) -> Self {
        Copier {
            own,
            remote,
            source: RefCell::default(),
            next_keys: Cell::default(),
        }
    }

    fn site(&self) -> Site {
        self.own.state().site.clone().expect("a site stays one")
    }

    fn level(&self) -> u32 {
        self.own.feed().card().feature_level
    }

    fn check(&self, card: &SiteInfo) -> Result<(), Failure> {
        check_source(&self.site(), self.own.id(), card)?;
        self.source.borrow_mut().clone_from(card);
        Ok(())
    }

    async fn apply(&self, step: SiteStep) -> Result<(), Failure> {
        self.own.apply(Step::Site(step)).await
    }

    /// Begins a session: ends a switch that an earlier one has left, and tells the source where this site is.
    pub async fn open(&self) -> Result<(), Failure> {
        promotion::recover(self.own, self).await?;
        self.enrol().await
    }

    /// Tells the source where this site is.
    pub async fn enrol(&self) -> Result<(), Failure> {
        let card = self.own.feed().card();
        self.check(&self.remote.call(Call::Enrol(card)).await?)
    }

    /// Copies one page. Only with `wants_rest` can the copy become complete.
    pub async fn copy(&self, wants_rest: bool) -> Result<Copied, Failure> {
        let site = self.site();
        if !site.has_data() || site.replaced_by != 0 {
            return Ok(Copied::Nothing);
        }
        let wish = self.own.feed().wish(wants_rest).map_err(unreadable)?;
        let started_ms = self.own.monotonic_ms();
        let asked_ms = self.own.now_ms();
        let page = self.remote.page(wish.clone(), self.level()).await?;
        let card = page.card;
        self.check(&card)?;
        self.adopt(&card).await?;
        let changes = match page.progress {
            Progress::Changes(changes) => changes,
            Progress::Gap => return Ok(Copied::Nothing),
            Progress::Handover(_) => return Err(unasked()),
            Progress::None => {
                return Err(Failure::Lost(format!(
                    "the primary may have lost writes up to revision {}, as after --force-new-cluster or a start on an old disk",
                    wish.revision
                )));
            }
        };
        let chain = changes.chain;
        let position = changes.position;
        let revision = changes
            .events
            .last()
            .map_or(wish.revision, |event| event.kv.mod_revision);
        let has_changes = !changes.events.is_empty();
        // Users and leases come only from a source whose history is known to be ours. Users come before the changes, because a
        // deleted user must not read what was written after its deletion.
        if let Some(accounts) = page.accounts
            && self.own.feed().chain_after(&changes.events).map_err(unreadable)? == Some(chain)
        {
            self.own.apply(Step::Accounts(accounts)).await?;
        }
        if has_changes {
            self.apply(SiteStep::Copy(changes)).await?;
        }
        if !has_changes && self.own.feed().chain().map_err(unreadable)? != Some(chain) {
            return Err(Failure::Lost(kvorum_mvcc::site::OTHER_HISTORY.to_owned()));
        }
        let Some(rest) = page.rest else {
            return Ok(if revision < card.revision {
                Copied::Partly
            } else {
                Copied::Changes
            });
        };
        if let Some(theirs) = rest.leases {
            self.copy_leases(theirs).await?;
        }
        let completion = Completion {
            unix_ms: asked_ms,
            lag_ms: self.own.monotonic_ms().saturating_sub(started_ms),
            position,
            revision,
            chain,
            keys: rest.keys,
            compacted: rest.compacted,
            settings: rest.settings,
        };
        self.apply(SiteStep::Complete(completion)).await?;
        Ok(Copied::All)
    }

    /// Takes over what the source knows of the sites, and lifts a seal that has arrived after its switch was cancelled.
    async fn adopt(&self, card: &SiteInfo) -> Result<(), Failure> {
        let mut site = self.site();
        site.adopt(card, self.own.id());
        if site != self.site() {
            self.apply(SiteStep::Adopt(card.clone())).await?;
            if self.site().role != Role::Standby {
                return Err(Failure::Outdated);
            }
        }
        match card.role {
            Role::Sealed { successor } if self.own.state().has_cancelled(successor as u32) => {
                promotion::release(self.own, self).await
            }
            _ => Ok(()),
        }
    }

    /// `theirs` is in the order of the IDs.
    async fn copy_leases(&self, theirs: Vec<(i64, i64)>) -> Result<(), Failure> {
        let own = self.own.feed().ttls().map_err(unreadable)?;
        let has_ended = |id: &i64| theirs.binary_search_by_key(id, |(id, _)| *id).is_err();
        let ended = own.iter().map(|(id, _)| *id).filter(has_ended).collect();
        let granted = theirs
            .into_iter()
            .filter(|lease| own.binary_search(lease).is_err())
            .collect();
        self.own.apply(Step::Leases { granted, ended }).await
    }

    /// Copies the idempotency keys that the source has added since the last call. Call it once before [`Copier::switch`], so that
    /// few are left to copy while writes are stopped.
    pub async fn copy_idempotency_keys(&self) -> Result<(), Failure> {
        let source = self.source.borrow().clone();
        if self.level() < IDEMPOTENCY_KEYS {
            return Ok(());
        }
        if source.feature_level < IDEMPOTENCY_KEYS {
            // Such a source has no keys itself, and got none from the primary before it.
            return match source.lineage.has_switched() {
                true => self.apply(SiteStep::Handover(Handover::of_missing_keys())).await,
                false => Ok(()),
            };
        }
        loop {
            let (reign, next) = self.next_keys.get();
            let wish = Wish {
                handover_from: Some(next),
                ..self.own.feed().wish(false).map_err(unreadable)?
            };
            let page = self.remote.page(wish, self.level()).await?;
            self.check(&page.card)?;
            let Progress::Handover(handover) = page.progress else {
                return Err(unasked());
            };
            let present = page.card.lineage.head();
            if reign != present && next != Place::default() {
                // A new reign may begin with keys at any place.
                self.next_keys.take();
                continue;
            }
            let (next, is_last) = (handover.next, handover.is_last);
            if !handover.is_empty() {
                self.apply(SiteStep::Handover(handover)).await?;
            }
            self.next_keys.set((present, next));
            if is_last {
                return Ok(());
            }
        }
    }

    async fn copy_all(&self) -> Result<(), Failure> {
        loop {
            match self.copy(true).await? {
                Copied::All => return Ok(()),
                Copied::Partly | Copied::Changes => {}
                Copied::Nothing => {
                    return Err(Failure::Trouble(
                        "the standby needs a new snapshot first".to_owned(),
                    ));
                }
            }
        }
    }

    /// Replaces the standby's data by a snapshot.
    pub async fn copy_snapshot(&self) -> Result<(), Failure> {
        let card = self.remote.call(Call::Describe).await?;
        self.check(&card)?;
        let unix_ms = self.own.now_ms();
        let (mut number, mut bytes) = (0, 0);
        let stage = async |piece: Bytes| {
            bytes += piece.len() as u64;
            // The installation writes it all again, and a member that runs out of space there must stop.
            self.own.check_room(bytes)?;
            number += 1;
            self.apply(SiteStep::Stage(number - 1, piece)).await
        };
        self.remote.snapshot(self.level(), stage).await?;
        self.apply(SiteStep::Install(Provenance { card, unix_ms }))
            .await?;
        match self.own.state().contact.trouble.as_str() {
            "" => Ok(()),
            trouble => Err(Failure::Trouble(trouble.to_owned())),
        }
    }

    /// Fails unless this site may seal the source, and the source could copy it afterwards.
    pub async fn rehearse(&self) -> Result<(), Failure> {
        let card = self.own.feed().card();
        self.check(&self.remote.call(Call::Rehearse(card)).await?)
    }

    /// Carries out the planned switch that has begun. After a failure, call [`promotion::record`].
    pub async fn switch(&self) -> Result<(), Failure> {
        // What takes long is done while the source still takes writes.
        self.rehearse().await?;
        self.copy_all().await?;
        promotion::promote(self.own, self).await
    }
}

impl<O: Own, R: Remote> Source for Copier<'_, O, R> {
    const REPLAYS_ALARMS: bool = false;

    async fn fences(&self) -> Result<Vec<u64>, Failure> {
        let card = self.remote.call(Call::Describe).await?;
        self.check(&card)?;
        Ok(match card.role {
            Role::Sealed { successor } => vec![successor],
            _ => Vec::new(),
        })
    }

    async fn set_fence(&self, successor: u64, is_up: bool) -> Result<(), Failure> {
        let seal = Seal {
            reign: self.site().lineage.head(),
            successor,
        };
        let call = if is_up {
            Call::Seal(seal)
        } else {
            Call::Unseal(seal)
        };
        let card = self.remote.call(call).await?;
        self.check(&card)?;
        match is_up && card.role != (Role::Sealed { successor }) {
            true => Err(Failure::Trouble(
                "the primary has not stopped its writes; try again".to_owned(),
            )),
            false => Ok(()),
        }
    }

    async fn equalize(&self) -> Result<Revision, Failure> {
        self.copy_all().await?;
        self.copy_idempotency_keys().await?;
        Ok(self.own.state().proof.revision)
    }
}

fn unasked() -> Failure {
    Failure::Trouble("the primary has not sent the page that was asked for; try again".to_owned())
}

fn unreadable(error: ReadError) -> Failure {
    Failure::Trouble(format!("cannot read this member's store: {error}"))
}
