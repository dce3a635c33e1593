//! What a member has found in its etcd directory, and how two such findings compare.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_model::Revision;
use kvorum_raft::{Configuration, Index, MemberId};

use super::Standing;

/// The keys as of `compacted`, and each change after it up to `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The first revision.
    pub compacted: Revision,
    /// The last revision.
    pub revision: Revision,
}

impl Span {
    /// A span with these fields.
    pub fn new(compacted: Revision, revision: Revision) -> Span {
        Span { compacted, revision }
    }

    /// The revisions in both spans; `None` if one ends before the other begins.
    pub fn shared_with(self, other: Span) -> Option<Span> {
        let compacted = self.compacted.max(other.compacted);
        let revision = self.revision.min(other.revision);
        (compacted <= revision).then_some(Span { compacted, revision })
    }
}

/// The keys in a member's database. It holds only committed changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// The member runs a version that does not compare.
    Unknown,
    /// The member has not read them yet.
    Unread,
    /// The member cannot read them.
    Damaged,
    /// The member has read them.
    Read {
        /// The last entry that the database includes.
        applied: Index,
        /// The revisions in the database.
        span: Span,
        /// The hash of each span that the member shares with another one, as far as it has computed them.
        hashes: BTreeMap<Span, u64>,
    },
}

impl Keys {
    /// The revisions in the database, if it was read.
    pub fn span(&self) -> Option<Span> {
        match self {
            Keys::Read { span, .. } => Some(*span),
            _ => None,
        }
    }

    /// Whether two databases contradict each other; `None` until both members have hashed the revisions that they share.
    pub fn differ_from(&self, other: &Keys) -> Option<bool> {
        match (self, other) {
            (Keys::Unread, _) | (_, Keys::Unread) => None,
            (Keys::Damaged, _) | (_, Keys::Damaged) => Some(true),
            (Keys::Unknown, _) | (_, Keys::Unknown) => Some(false),
            _ if self.have_skipped_writes_of(other) || other.have_skipped_writes_of(self) => Some(true),
            (Keys::Read { span, hashes, .. }, Keys::Read { hashes: others, .. }) => {
                match span.shared_with(other.span()?) {
                    Some(shared) => Some(hashes.get(&shared)? != others.get(&shared)?),
                    None => Some(false),
                }
            }
        }
    }

    /// A database with fewer revisions is only behind if it also has fewer entries.
    fn have_skipped_writes_of(&self, other: &Keys) -> bool {
        match (self, other) {
            (
                Keys::Read { applied, span, .. },
                Keys::Read {
                    applied: other_applied,
                    span: other_span,
                    ..
                },
            ) => applied >= other_applied && span.revision < other_span.revision,
            _ => false,
        }
    }
}

/// What a member tells the others about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// Its rank and choice.
    pub standing: Standing,
    /// The members whose votes etcd would count on this directory. A change that may be uncommitted is not included.
    pub committed: Configuration,
    /// The members after its whole log.
    pub latest: Configuration,
    /// Its keys.
    pub keys: Keys,
    /// The members that the alarm CORRUPT names after its whole log.
    pub corrupt: BTreeSet<MemberId>,
    /// Whether an operator has chosen its data.
    pub is_chosen: bool,
    /// Whether it has run as kvorum, and went back to etcd's data on which etcd has not run since. It does not tell the others.
    pub is_unswapped: bool,
}

impl Evidence {
    /// The evidence of a member that tells only its standing.
    pub fn new(standing: Standing, configuration: &Configuration) -> Evidence {
        Evidence {
            standing,
            committed: configuration.clone(),
            latest: configuration.clone(),
            keys: Keys::Unknown,
            corrupt: BTreeSet::new(),
            is_chosen: false,
            is_unswapped: false,
        }
    }

    /// The ID of the member.
    pub fn id(&self) -> MemberId {
        self.standing.rank.member
    }

    /// Whether it is still a voter after its whole log.
    pub fn stays(&self) -> bool {
        self.latest.is_voter(self.id())
    }

    /// The members of the cluster that it would found. A founder must lead, so its own pending removal is dropped.
    pub fn founded(&self) -> &Configuration {
        if self.stays() {
            &self.latest
        } else {
            &self.committed
        }
    }
}
