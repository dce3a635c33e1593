//! A *site* is one of several clusters with the same store, of which one takes the writes. `docs/internals/design/sites.md` has the rules.
//!
//! This module has a site's replicated state, and the [`Order`]s that change its role. A standby copies with the steps of
//! [`crate::follow`], from the [`Page`]s of its source.

mod authors;
pub(crate) mod backlog;
pub(crate) mod chain;
pub(crate) mod codec;
mod feed;
mod handover;
pub(crate) mod levels;
mod lineage;
mod position;

use kvorum_model::Revision;

pub use self::feed::{Changes, Feed, Page, Progress, Rest, Wish};
pub use self::handover::Handover;
pub use self::lineage::{Kinship, Lineage, Reign};
pub use self::position::Position;
use crate::features::SITES_HAVE_OWN_IDS;
pub use crate::idempotency::Place;
use crate::state::ClusterState;

/// The low bits of a cluster's UUID.
pub type SiteId = u32;

/// Why a standby stops whose chain is not the source's.
pub const OTHER_HISTORY: &str =
    "the source has another history, as after --force-new-cluster or a start on an old disk";

/// The branch of two sites that cannot tell where their histories part: the revision of the empty store.
pub const UNKNOWN_BRANCH: Revision = 1;

/// So many other sites are remembered, with so many URLs each, of this length.
const OTHERS_MAX: usize = 16;
const URLS_MAX: usize = 16;
const URL_BYTES_MAX: usize = 512;

/// What a site does with writes. Only the writer takes them, renews leases, and compacts by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It takes the writes.
    #[default]
    Writer,
    /// It has stopped its writes for a planned switch.
    Sealed {
        /// The reign that the switch begins.
        successor: u64,
    },
    /// It copies the writer.
    Standby,
    /// Another site has replaced it, and may lack some of its writes. It waits for an operator.
    Fenced {
        /// The last revision that both have.
        branch: Revision,
    },
}

/// What the writer has to do about another site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// Nothing: it takes no writes.
    Settled,
    /// Find out whether it was forced, too.
    Unknown,
    /// Tell it that it is replaced. Until then, it may take writes.
    Replaced,
    /// Report it: both take writes, and neither has replaced the other.
    Rival {
        /// The last revision that both have.
        branch: Revision,
    },
}

/// Another site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Other {
    /// Its ID.
    pub id: SiteId,
    /// The client URLs of its members.
    pub urls: Vec<String>,
    /// A standby keeps the writer's view, and acts on it once it is promoted.
    pub relation: Relation,
}

/// The replicated state of a site, beside its [`crate::follow::Following`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Site {
    /// Its role.
    pub role: Role,
    /// Grows only by a site that this one has copied from, or has handed over to. So a forced site never replaces a writer
    /// that it has only heard of.
    pub lineage: Lineage,
    /// The site that takes the writes, as far as this one knows; 0 for none.
    pub writer: SiteId,
    /// The other sites, oldest first.
    pub others: Vec<Other>,
    /// This site has all writes that were acknowledged before this Unix time, in ms.
    pub complete_ms: u64,
    /// The highest revision that another writer has named. A forced switch goes on above it.
    pub floor: Revision,
    /// Where the source was when this site last copied from it, since its own last reign.
    pub copied: Position,
    /// The number of stored pieces of a snapshot.
    pub staged: u64,
    /// The site whose data an operator has allowed to replace this one's; 0 for none.
    pub replaced_by: SiteId,
}

/// How a site describes itself to others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteInfo {
    /// Its ID.
    pub id: SiteId,
    /// The client URLs of its members.
    pub urls: Vec<String>,
    /// Its revision.
    pub revision: Revision,
    /// Its feature level.
    pub feature_level: u32,
    /// See [`Site::role`].
    pub role: Role,
    /// Empty if the cluster has never had a standby.
    pub lineage: Lineage,
    /// See [`Site::writer`].
    pub writer: SiteId,
    /// See [`Site::others`].
    pub others: Vec<Other>,
}

/// What one site asks of another. The answer is that site's [`SiteInfo`] afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Nothing.
    Describe,
    /// [`Order::Enrol`].
    Enrol(SiteInfo),
    /// Fail unless you could be the caller's standby.
    Rehearse(SiteInfo),
    /// [`Order::Seal`].
    Seal(Seal),
    /// [`Order::Unseal`].
    Unseal(Seal),
    /// [`Order::Announce`].
    Announce(SiteInfo),
}

/// One attempt of a planned switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal {
    /// The reign that it ends. In any other, a late call changes nothing.
    pub reign: u64,
    /// The reign that it begins.
    pub successor: u64,
}

/// A change of a site that any member may propose, at any time. One that does not fit the state changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Order {
    /// Makes an empty cluster a standby without data.
    Attach,
    /// Notes a standby. The first one makes a cluster a site.
    Enrol(SiteInfo),
    /// Stops the writes for a planned switch.
    Seal { seal: Seal, unix_ms: u64 },
    /// Takes writes again, because that switch is cancelled.
    Unseal(Seal),
    /// A writer has called. This site steps down if that one has replaced it.
    Announce { card: SiteInfo, unix_ms: u64 },
    /// A site has answered. An answer stops no writer: only a caller has proved its right to that.
    Note(SiteInfo),
    /// Takes the writes without the writer, if `attempt` is the next one. A detached site forgets all others.
    Force {
        attempt: u32,
        unix_ms: u64,
        is_detached: bool,
    },
    /// Fences this writer in favour of a rival.
    Yield { rival: SiteInfo, unix_ms: u64 },
    /// Allows a snapshot of this writer to replace the site's data.
    Rejoin(SiteInfo),
    /// Forgets a site that is gone for good.
    Forget(SiteId),
}

impl Call {
    /// The order that carries it out, if it changes something. `unix_ms` is the time of the call.
    pub fn order(self, unix_ms: u64) -> Option<Order> {
        match self {
            Call::Describe | Call::Rehearse(_) => None,
            Call::Enrol(card) => Some(Order::Enrol(card)),
            Call::Seal(seal) => Some(Order::Seal { seal, unix_ms }),
            Call::Unseal(seal) => Some(Order::Unseal(seal)),
            Call::Announce(card) => Some(Order::Announce { card, unix_ms }),
        }
    }

    /// Whether it belongs to a switch, and so needs more than the right to copy.
    pub fn fences(&self) -> bool {
        !matches!(self, Call::Describe | Call::Enrol(_))
    }
}

impl Role {
    /// Whether the site has the newest writes of its lineage. A sealed one has them, and may take more.
    pub fn is_source(self) -> bool {
        matches!(self, Role::Writer | Role::Sealed { .. })
    }
}

impl SiteInfo {
    /// The URLs of the site that takes the writes.
    pub fn writer_urls(&self) -> &[String] {
        urls_of(&self.others, self.writer)
    }
}

fn urls_of(others: &[Other], id: SiteId) -> &[String] {
    let other = others.iter().find(|other| other.id == id);
    other.map_or(&[], |other| &other.urls)
}

impl Site {
    /// Whether it has its first copy.
    pub fn has_data(&self) -> bool {
        !self.lineage.is_empty()
    }

    /// The URLs of the site that takes the writes; none if that is this one.
    pub fn writer_urls(&self) -> &[String] {
        urls_of(&self.others, self.writer)
    }

    /// The cluster ID that this site shows to clients; `None` if that is the one with which its cluster was bootstrapped.
    ///
    /// Sites with the same member names and token are bootstrapped with the same ID, but each counts its own terms. Clients such as
    /// Patroni take a lower term under one ID for stale data. So only the first primary keeps that ID.
    pub fn cluster_id(&self, cluster: &ClusterState) -> Option<u64> {
        let is_first = self.lineage.begins_with(cluster.uuid as SiteId);
        (cluster.has(SITES_HAVE_OWN_IDS) && !is_first).then_some(cluster.uuid as u64)
    }

    /// What a forced switch adds to the revision. The writer may have gone on since the last contact.
    pub fn jump(&self, unix_ms: u64) -> Revision {
        const BASE: Revision = 1_000_000_000;
        const PER_SECOND: Revision = 1_000_000;
        /// A wrong clock must not use up the revisions.
        const SECONDS_MAX: u64 = 100 * 365 * 86_400;
        let seconds = unix_ms.saturating_sub(self.complete_ms).div_ceil(1000);
        BASE + PER_SECOND * seconds.min(SECONDS_MAX) as Revision
    }

    /// Whether [`Site::obey`] would change anything. Sites repeat their calls, and must not fill each other's logs.
    pub fn is_changed_by(&self, order: &Order, own: SiteId, revision: Revision) -> bool {
        let mut after = self.clone();
        after.obey(order, own, revision);
        after != *self
    }

    /// Applies an order that changes nothing but this state. `own` and `revision` are the site's.
    pub fn obey(&mut self, order: &Order, own: SiteId, revision: Revision) {
        match (order, self.role) {
            (Order::Enrol(card) | Order::Announce { card, .. } | Order::Note(card), _) if card.id == own => {}
            // Anybody who may copy can send any ID, and must not keep a replaced site from being fenced.
            (Order::Enrol(card), Role::Writer) if !self.must_call(card.id) => {
                self.remember(card, Relation::Settled);
            }
            (Order::Seal { seal, unix_ms }, Role::Writer) if seal.reign == self.lineage.head() => {
                self.role = Role::Sealed {
                    successor: seal.successor,
                };
                self.writer = Reign::site_of(seal.successor);
                self.complete_ms = *unix_ms;
            }
            (Order::Unseal(seal), Role::Sealed { successor })
                if seal.reign == self.lineage.head() && seal.successor == successor =>
            {
                self.role = Role::Writer;
                self.writer = own;
            }
            (Order::Announce { card, unix_ms }, _) => {
                self.step_down_for(card, revision, *unix_ms);
                self.note(card, own);
            }
            (Order::Note(card), _) => {
                self.note(card, own);
                self.lower_branch_for(card);
            }
            (Order::Yield { rival, unix_ms }, Role::Writer) => {
                let other = self.others.iter().find(|other| other.id == rival.id);
                if let Some(Relation::Rival { branch }) = other.map(|other| other.relation) {
                    self.role = Role::Fenced { branch };
                    self.writer = rival.id;
                    self.floor = self.floor.max(rival.revision);
                    self.complete_ms = *unix_ms;
                }
            }
            (Order::Rejoin(card), Role::Standby | Role::Fenced { .. }) => {
                self.role = Role::Standby;
                self.writer = card.id;
                self.replaced_by = card.id;
                self.remember(card, Relation::Settled);
            }
            (Order::Forget(id), Role::Writer) => self.others.retain(|other| other.id != *id),
            _ => {}
        }
    }

    fn must_call(&self, id: SiteId) -> bool {
        let is_pending = |other: &Other| other.id == id && other.relation != Relation::Settled;
        self.others.iter().any(is_pending)
    }

    /// Stops being the source if the writer with this card has replaced this site.
    fn step_down_for(&mut self, card: &SiteInfo, revision: Revision, unix_ms: u64) {
        let Kinship::Later { branch } = self.lineage.kinship(&card.lineage) else {
            return;
        };
        match self.role {
            Role::Sealed { successor } if revision <= branch => {
                if card.lineage.contains(successor) {
                    self.lineage.push(Reign {
                        id: successor,
                        branch: revision,
                        since_ms: self.complete_ms,
                    });
                }
                self.role = Role::Standby;
            }
            // An unsealed writer may also have changed users and leases, which take no revision.
            Role::Writer | Role::Sealed { .. } => {
                self.role = Role::Fenced { branch };
                self.complete_ms = unix_ms;
            }
            Role::Fenced { .. } => return self.lower_branch_for(card),
            Role::Standby => return,
        }
        self.writer = card.id;
        self.floor = self.floor.max(card.revision);
    }

    /// The branch of this fenced site, if the writer with this card has less of its history than the one that fenced it.
    pub fn lower_branch(&self, card: &SiteInfo) -> Option<Revision> {
        let Role::Fenced { branch } = self.role else {
            return None;
        };
        let lower = self.lineage.branch_with(&card.lineage);
        (card.role == Role::Writer && lower < branch).then_some(lower)
    }

    fn lower_branch_for(&mut self, card: &SiteInfo) {
        if let Some(branch) = self.lower_branch(card) {
            self.role = Role::Fenced { branch };
            self.writer = card.id;
            self.floor = self.floor.max(card.revision);
            self.remember(card, Relation::Unknown);
        }
    }

    /// Learns what another site is, and which one it takes for the writer.
    fn note(&mut self, card: &SiteInfo, own: SiteId) {
        let relation = match self.lineage.kinship(&card.lineage) {
            // It was restored or detached, or the address has a new cluster.
            Kinship::Unrelated => return self.others.retain(|other| other.id != card.id),
            _ if !card.role.is_source() => Relation::Settled,
            _ if self.role != Role::Writer => Relation::Unknown,
            Kinship::Earlier => Relation::Replaced,
            // A later writer lacks the right to fence this one, or has not called yet.
            Kinship::Later { branch } | Kinship::Sibling { branch } => Relation::Rival { branch },
            // An old copy of a site's disks has the same ID, so this cannot happen.
            Kinship::Same => return,
        };
        self.remember(card, relation);
        for other in card.others.iter().filter(|other| other.id != own) {
            let is_new = self.others.iter().all(|known| known.id != other.id);
            if other.id == card.writer && is_new && self.others.len() < OTHERS_MAX {
                self.others
                    .push(Other::new(other.id, &other.urls, Relation::Unknown));
            }
        }
        let has_stepped_down = card.id == self.writer && !card.role.is_source();
        if has_stepped_down && !self.role.is_source() && card.writer != own {
            self.writer = card.writer;
        }
    }

    /// Takes the view of the writer that this standby copies.
    pub fn adopt(&mut self, card: &SiteInfo, own: SiteId) {
        self.writer = card.id;
        if self.lineage != card.lineage {
            // A forced site may have taken writes while this one still copied the old writer.
            let starts = card.lineage.beyond(&self.lineage).map(|reign| reign.since_ms);
            self.complete_ms = starts.fold(self.complete_ms, u64::min);
            self.lineage = card.lineage.clone();
            self.floor = self.floor.max(card.revision);
        }
        let known = card.others.iter().filter(|other| other.id != own);
        self.others = known
            .take(OTHERS_MAX)
            .map(|other| Other::new(other.id, &other.urls, other.relation))
            .collect();
        self.remember(card, Relation::Settled);
    }

    /// Becomes the writer, in the term with this mark. The last one must now be told.
    pub(crate) fn begin_reign(&mut self, id: u64, mark: u64, branch: Revision, is_forced: bool) {
        for other in &mut self.others {
            if other.id == self.writer {
                other.relation = Relation::Replaced;
            } else if is_forced && other.relation == Relation::Settled {
                other.relation = Relation::Unknown;
            }
        }
        self.lineage.push(Reign {
            id,
            branch,
            since_ms: self.complete_ms,
        });
        self.lineage.begin_term(branch, mark);
        self.copied = Position::default();
        self.role = Role::Writer;
        self.writer = Reign::site_of(id);
        self.replaced_by = 0;
    }

    fn remember(&mut self, card: &SiteInfo, relation: Relation) {
        let mut new = Other::new(card.id, &card.urls, relation);
        if let Some(known) = self.others.iter_mut().find(|other| other.id == card.id) {
            // The URL that an operator has given may be the only one that leads there.
            if matches!(
                relation,
                Relation::Replaced | Relation::Rival { .. } | Relation::Unknown
            ) {
                new.urls.retain(|url| !known.urls.contains(url));
                new = Other::new(card.id, &[&known.urls[..], &new.urls].concat(), relation);
            }
            *known = new;
            return;
        }
        let is_spare = |other: &Other| matches!(other.relation, Relation::Settled | Relation::Unknown);
        if self.others.len() >= OTHERS_MAX {
            // A new standby must not push out a site that may still take writes.
            match self.others.iter().position(is_spare) {
                Some(oldest) => _ = self.others.remove(oldest),
                None => return,
            }
        }
        self.others.push(new);
    }
}

impl Other {
    fn new(id: SiteId, urls: &[String], relation: Relation) -> Other {
        let urls = urls.iter().filter(|url| url.len() <= URL_BYTES_MAX);
        Other {
            id,
            urls: urls.take(URLS_MAX).cloned().collect(),
            relation,
        }
    }
}
