//! What a source reads for its standby. It keeps no state about the standby, so any member can answer.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{Alarm, Error, Event, Revision};
use kvorum_store::Store;
use xxhash_rust::xxh3::xxh3_64;

use super::chain::{Chain, Checkpoint, checkpoints};
use super::{Handover, Place, Position, Role, SiteId, SiteInfo};
use crate::auth::AuthState;
use crate::author::Author;
use crate::exchange::Accounts;
use crate::features::{API_TOKENS, AUTHORS};
use crate::follow::Following;
use crate::read::{ReadError, ReadView, all_changes, authors_of};
use crate::state::Settings;

/// A page ends at this checkpoint after the standby's revision and the last compaction, or else at the newest revision.
const CHECKPOINTS_PER_PAGE: usize = 4;
/// Both sides hold a page in memory, and a revision is never divided. A snapshot takes the place of a larger one.
const PAGE_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 128 << 20 };

/// What a standby has, and so asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wish {
    /// Its revision.
    pub revision: Revision,
    /// See [`super::Site::copied`].
    pub copied: Position,
    /// The revision of its accounts, with the number of its API tokens in the highest 16 bits.
    pub auth_revision: u64,
    /// Whether it has authentication on. That takes no revision.
    pub is_auth_enabled: bool,
    /// A hash of its leases, if it wants the [`Rest`]. That costs both sides a look at each lease.
    pub leases: Option<u64>,
    /// Set if it wants nothing but a [`Handover`] from this place on. Only a source at the level of idempotency keys can read that.
    pub handover_from: Option<Place>,
}

impl Wish {
    /// Asks for an empty handover, so that the page comes at once, and has nothing but the accounts if those differ.
    pub fn only_accounts(self) -> Wish {
        Wish {
            handover_from: Some(Place::END),
            ..self
        }
    }
}

/// The answer to a [`Wish`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The source.
    pub card: SiteInfo,
    /// Its next revisions.
    pub progress: Progress,
    /// Its users and roles, if the standby has others.
    pub accounts: Option<Accounts>,
    /// Only if it was wanted, and the page ends at the newest revision.
    pub rest: Option<Rest>,
}

/// How a standby gets on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// With these changes, of which there may be none.
    Changes(Changes),
    /// Only with a snapshot.
    Gap,
    /// With the idempotency keys that it has asked for.
    Handover(Handover),
    /// Not at all: it may have writes that the source has lost, or the source is none.
    None,
}

/// Whole revisions, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// ID and TTL of each lease that an event names. The TTL of an ended one is 0.
    pub leases: Vec<(i64, i64)>,
    /// The events.
    pub events: Vec<Event>,
    /// The Unix time in ms of a revision, and of the following ones without an item.
    pub times: Vec<(Revision, u64)>,
    /// The revisions that have an author, in order. Empty for a standby below feature level 8.
    pub authors: Vec<(Revision, Author)>,
    /// The hash of the chain after the last event.
    pub chain: u64,
    /// The source's last applied entry.
    pub position: Position,
}

/// What makes a copy complete, beside its changes and users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rest {
    /// ID and TTL of all leases, if the standby has others.
    pub leases: Option<Vec<(i64, i64)>>,
    /// The last compaction.
    pub compacted: Revision,
    /// The number of keys.
    pub keys: u64,
    /// The settings of the cluster.
    pub settings: Settings,
}

/// One state of a site, without the type of its store. Like a view, it should be dropped soon.
pub trait Feed: Send {
    /// The state of the standby or site; `None` if the cluster has never been one.
    fn following(&self) -> Option<Arc<Following>>;
    /// This site's card; cheap.
    fn card(&self) -> SiteInfo;
    /// The hash of its chain, if it has one.
    fn chain(&self) -> Result<Option<u64>, ReadError> {
        self.chain_after(&[])
    }
    /// The hash that its chain would have after these events.
    fn chain_after(&self, events: &[Event]) -> Result<Option<u64>, ReadError>;
    /// ID and TTL of all leases, in order.
    fn ttls(&self) -> Result<Vec<(i64, i64)>, ReadError>;
    /// What this standby asks for.
    fn wish(&self, wants_rest: bool) -> Result<Wish, ReadError>;
    /// What this source answers. `feature_level` is the standby's.
    fn answer(&self, wish: &Wish, feature_level: u32) -> Result<Page, ReadError>;
    /// Gives each frame of a snapshot to `send`, as long as that returns true. `feature_level` is the standby's.
    fn frames(&self, feature_level: u32, send: &mut dyn FnMut(Bytes) -> bool) -> Result<(), ReadError>;
}

impl<S: Store> Feed for ReadView<S> {
    fn following(&self) -> Option<Arc<Following>> {
        ReadView::following(self)
    }

    fn card(&self) -> SiteInfo {
        let cluster = self.cluster();
        let members = cluster.members.values();
        let mut card = SiteInfo {
            id: cluster.uuid as SiteId,
            urls: members.flat_map(|member| member.client_urls.clone()).collect(),
            revision: self.revision(),
            feature_level: cluster.feature_level,
            ..SiteInfo::default()
        };
        let Some(following) = ReadView::following(self) else {
            return card;
        };
        match &following.site {
            Some(site) => {
                card.role = site.role;
                card.lineage = site.lineage.clone();
                card.writer = site.writer;
                card.others.clone_from(&site.others);
            }
            None if following.is_active() => card.role = Role::Standby,
            None => {}
        }
        card
    }

    fn chain_after(&self, events: &[Event]) -> Result<Option<u64>, ReadError> {
        Ok(Chain::load(&self.shared().0.view)?.map(|chain| chain.after(events)))
    }

    fn ttls(&self) -> Result<Vec<(i64, i64)>, ReadError> {
        Ok(self
            .leases()?
            .iter()
            .map(|lease| (lease.id, lease.ttl_s))
            .collect())
    }

    fn wish(&self, wants_rest: bool) -> Result<Wish, ReadError> {
        let auth = self.auth();
        let following = ReadView::following(self).unwrap_or_default();
        Ok(Wish {
            revision: self.revision(),
            copied: following
                .site
                .as_ref()
                .map(|site| site.copied)
                .unwrap_or_default(),
            auth_revision: edition(&auth, true),
            is_auth_enabled: auth.is_enabled(),
            leases: wants_rest
                .then(|| self.ttls())
                .transpose()?
                .map(|ttls| hash_of(&ttls)),
            handover_from: None,
        })
    }

    fn answer(&self, wish: &Wish, feature_level: u32) -> Result<Page, ReadError> {
        refuse_if_corrupt(self)?;
        let card = self.card();
        let (auth, view) = (self.auth(), &self.shared().0.view);
        let with_tokens = feature_level >= API_TOKENS;
        let has_accounts =
            wish.auth_revision == edition(&auth, with_tokens) && wish.is_auth_enabled == auth.is_enabled();
        let mut page = Page {
            progress: Progress::None,
            accounts: (!has_accounts).then(|| {
                let mut accounts = auth.accounts();
                accounts.api_tokens.retain(|_| with_tokens);
                accounts
            }),
            rest: None,
            card,
        };
        let chain = Chain::load(view)?;
        // The chain vouches neither for compacted changes, nor for users and leases. The standby may have their only copy.
        let has_lost = wish.revision > self.revision() || self.trail().lacks(wish.copied);
        let Some(chain) = chain.filter(|_| page.card.role.is_source() && !has_lost) else {
            return Ok(page);
        };
        if let Some(from) = wish.handover_from {
            let time_ms = self.shared().0.state.time_ms;
            page.progress = Progress::Handover(Handover::read_from(view, from, time_ms)?);
            return Ok(page);
        }
        let newest = Checkpoint {
            revision: self.revision(),
            hash: chain.hash,
        };
        let end = checkpoints(view, wish.revision.max(self.compacted()) + 1).nth(CHECKPOINTS_PER_PAGE - 1);
        let end = end.transpose()?.unwrap_or(newest);
        // Authors cost a read for each revision, which a store that has never had a user can save.
        let with_authors = feature_level.min(page.card.feature_level) >= AUTHORS && auth.revision() > 1;
        page.progress =
            changes(self, wish.revision, end, with_authors)?.map_or(Progress::Gap, Progress::Changes);
        if let Some(known) = wish.leases.filter(|_| end.revision == newest.revision) {
            page.rest = Some(Rest {
                leases: Some(self.ttls()?).filter(|ttls| hash_of(ttls) != known),
                compacted: self.compacted(),
                keys: self.live_keys(),
                settings: self.cluster().settings,
            });
        }
        Ok(page)
    }

    fn frames(&self, feature_level: u32, send: &mut dyn FnMut(Bytes) -> bool) -> Result<(), ReadError> {
        refuse_if_corrupt(self)?;
        let mut snapshot = self.snapshot_for_site(feature_level);
        while snapshot.next_frame()?.is_some_and(&mut *send) {}
        Ok(())
    }
}

/// [`Wish::auth_revision`]. A site below [`API_TOKENS`] copies a revision without its tokens, so the revision alone would not tell
/// that they are missing after its upgrade, or that they are gone after it has become the primary.
fn edition(auth: &AuthState, with_tokens: bool) -> u64 {
    let tokens = if with_tokens { auth.api_tokens().len() } else { 0 };
    auth.revision() ^ ((tokens as u64) << 48)
}

fn refuse_if_corrupt<S: Store>(view: &ReadView<S>) -> Result<(), Error> {
    match view.has_alarm(Alarm::Corrupt) {
        true => Err(Error::Corrupt),
        false => Ok(()),
    }
}

/// The changes after a revision, up to `end`. `None` if they are no longer kept, or too large.
fn changes<S: Store>(
    view: &ReadView<S>,
    after: Revision,
    end: Checkpoint,
    with_authors: bool,
) -> Result<Option<Changes>, ReadError> {
    let (published, shared) = view.shared();
    // A compaction also removes the deletions at its own revision, so the store has only the changes above it.
    let Some(mut changes) = shared.backlog.read(after, view.compacted(), with_authors)? else {
        return Ok(None);
    };
    let stored = after.max(view.compacted()) + 1..=end.revision;
    let Some(events) = all_changes(&published.view, stored.clone(), PAGE_BYTES_MAX)? else {
        return Ok(None);
    };
    if with_authors {
        changes.authors.extend(authors_of(&published.view, &events)?);
    }
    changes.events.extend(events);
    changes.times.extend(published.times.between(stored));

    let named: BTreeSet<i64> = changes.events.iter().map(|event| event.kv.lease).collect();
    for id in named.into_iter().filter(|id| *id != 0) {
        changes
            .leases
            .push((id, view.lease(id)?.map_or(0, |lease| lease.ttl_s)));
    }
    Ok(Some(Changes {
        chain: end.hash,
        position: view.position(),
        ..changes
    }))
}

fn hash_of(ttls: &[(i64, i64)]) -> u64 {
    let numbers = ttls.iter().flat_map(|(id, ttl_s)| [id, ttl_s]);
    xxh3_64(&Vec::from_iter(numbers.flat_map(|number| number.to_le_bytes())))
}
