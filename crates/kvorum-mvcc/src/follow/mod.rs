//! The replicated state of a standby, and the steps that change it. Its *source* is a running etcd, or another [site](crate::site).
//!
//! Until its promotion, such a cluster changes its keys, leases, history and users only by [`Step`]s. The leader learns them from
//! the source (`kvorum-standby`). `docs/internals/design/standby.md` explains the protocol.
//!
//! ```text
//! m f          → Following
//! m p | number → a part of a step whose last part has not come yet
//! m q | number → a piece of a snapshot that is not installed yet
//! ```

pub(crate) mod codec;
pub mod preview;

use bytes::Bytes;
use kvorum_model::{Event, Revision};
use kvorum_store::{StoreError, View};

pub(crate) use self::codec::Part;
use crate::exchange::Accounts;
use crate::layout::META;
use crate::records::{Write, id_key, prefixed};
use crate::site::{Changes, Handover, Order, Position, Site, SiteInfo};
use crate::state::Settings;

pub(crate) const FOLLOWING_KEY: Bytes = Bytes::from_static(&[META, b'f']);
const PART: u8 = b'p';
pub(crate) const PIECE: u8 = b'q';

/// How far a standby has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// It copies the source's changes.
    #[default]
    Following,
    /// It may have fenced the source, and is about to take over.
    Promoting,
    /// It takes writes, as any cluster does. Only a site can become a standby again.
    Promoted,
    /// It can neither follow nor be promoted. Only an order to a site ends this.
    Stopped,
}

/// The last look at the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// The cluster time of the look, in ms.
    pub time_ms: u64,
    /// Raft's term at that time. A leader reports no contact before it has compared the hashes.
    pub term: u64,
    /// The newest revision that the source has reported.
    pub revision: Revision,
    /// How long the standby took to reach a revision of the source, or has been taking, in ms.
    pub lag_ms: u64,
    /// Why the source cannot be followed at the moment; empty if it can.
    pub trouble: String,
}

/// A revision at which both sides had the same HashKV.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Proof {
    /// The cluster time of the comparison, in ms.
    pub time_ms: u64,
    /// The revision; 0 before the first proof.
    pub revision: Revision,
    /// The hash.
    pub hash: u32,
}

/// The state of a cluster that follows, or has followed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Following {
    /// The source's cluster ID.
    pub source: u64,
    /// The revision of the empty record that `--bump-revision` has left in the source; 0 for none. It counts in HashKV.
    pub bump: Revision,
    /// The phase.
    pub phase: Phase,
    /// The number of promotions that were begun.
    pub attempts: u32,
    /// The number of applied parts of steps, without those that count at any sequence. An order that changes a site's role adds one.
    pub sequence: u64,
    /// Why the standby has stopped, or why its last promotion was cancelled.
    pub why: String,
    /// The last look at the source.
    pub contact: Contact,
    /// The last proof.
    pub proof: Proof,
    /// Set in a cluster that shares its store with other clusters of kvorum. Its writer is in the phase [`Phase::Promoted`].
    pub site: Option<Site>,
}

impl Following {
    /// The state of a new standby.
    pub fn new(source: u64, bump: Revision) -> Following {
        Following {
            source,
            bump,
            ..Following::default()
        }
    }

    /// Whether the cluster refuses writes.
    pub fn is_active(&self) -> bool {
        self.phase != Phase::Promoted
    }

    /// Whether the promotion with this number will never succeed. Once true, it stays true.
    pub fn has_cancelled(&self, attempt: u32) -> bool {
        let is_over = matches!(self.phase, Phase::Following | Phase::Stopped);
        attempt < self.attempts || attempt == self.attempts && is_over
    }

    pub(crate) fn load(view: &impl View) -> Result<Option<Following>, StoreError> {
        let record = view.get(&FOLLOWING_KEY)?;
        record.map(|record| Following::decode(&record)).transpose()
    }

    /// The write that stores this state, or that there is none.
    pub(crate) fn record(following: Option<&Following>) -> Write {
        (FOLLOWING_KEY, following.map(Following::encode))
    }
}

/// A change of a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The next revisions of the source, each with all of its events.
    Changes {
        /// ID and TTL of each lease that an event names. A known lease stays as it is.
        leases: Vec<(i64, i64)>,
        /// The events.
        events: Vec<Event>,
    },
    /// The source has other leases.
    Leases {
        /// ID and TTL of new or changed ones.
        granted: Vec<(i64, i64)>,
        /// The ones that have ended. Each stays while it has keys.
        ended: Vec<i64>,
    },
    /// The source has compacted its history.
    Compact(Revision),
    /// The source has other users or roles.
    Accounts(Accounts),
    /// The source has answered. See [`Contact`].
    Contact {
        /// Its revision.
        revision: Revision,
        /// The lag.
        lag_ms: u64,
    },
    /// Following was interrupted for this reason. Cancels a promotion.
    Trouble(String),
    /// Both sides have this hash at this revision.
    Proof {
        /// The revision.
        revision: Revision,
        /// The hash.
        hash: u32,
    },
    /// Following has ended for this reason.
    Stop(String),
    /// Begins the promotion with this number, if it is the next one. Any member may propose this, at any sequence.
    Begin(u32),
    /// Ends the promotion with this number: the source is fenced at this revision, and equal.
    Promote(u32, Revision),
    /// A step of a site that copies another one.
    Site(SiteStep),
    /// Any member may propose this, at any sequence.
    Order(Order),
}

/// The steps that only a site takes. They count from feature level 7 on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SiteStep {
    /// The source describes itself so. A standby with revisions that the source has abandoned is fenced instead.
    Adopt(SiteInfo),
    /// The next revisions of the source. Stops the standby unless they go on from its history.
    Copy(Changes),
    /// The standby has all that the source had at one moment. Stops it unless the two are equal.
    Complete(Completion),
    /// The next piece of a snapshot of the source. The number 0 begins a new one.
    Stage(u64, Bytes),
    /// Replaces keys, history, leases and users by those of the staged snapshot.
    Install(Provenance),
    /// Idempotency keys of the source. It counts from feature level 11 on.
    Handover(Handover),
}

/// Where a snapshot is from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provenance {
    /// The source, right before the snapshot. A site that is forced right after it must know whom to fence.
    pub card: SiteInfo,
    /// The snapshot was asked for at this Unix time, in ms.
    pub unix_ms: u64,
}

/// The state of the source at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The source was asked at this Unix time, in ms.
    pub unix_ms: u64,
    /// How long the standby took to reach that state, in ms.
    pub lag_ms: u64,
    /// The source's last applied entry.
    pub position: Position,
    /// Its revision.
    pub revision: Revision,
    /// The hash of its chain.
    pub chain: u64,
    /// The number of its keys.
    pub keys: u64,
    /// Its last compaction.
    pub compacted: Revision,
    /// Its settings.
    pub settings: Settings,
}

impl Step {
    /// The contents of the entries that carry this step, of at most `bytes_max` bytes each. They count only if they are the next
    /// ones after `sequence`. So a step never takes effect after another one that its author has not seen.
    pub fn parts(&self, sequence: u64, bytes_max: usize) -> Vec<Bytes> {
        let encoded = self.encode();
        let pieces = encoded.chunks(bytes_max.saturating_sub(Part::HEADER_BYTES).max(8));
        let count = pieces.len();
        let part = |(at, piece): (usize, &[u8])| {
            let part = Part {
                after: sequence + at as u64,
                is_first: at == 0,
                is_last: at + 1 == count,
                piece: encoded.slice_ref(piece),
            };
            part.encode()
        };
        pieces.enumerate().map(part).collect()
    }
}

/// The stored parts of an incomplete step.
#[derive(Debug, Default)]
pub(crate) struct Parts(Vec<Bytes>);

impl Parts {
    pub fn load(view: &impl View) -> Result<Parts, StoreError> {
        let pieces = prefixed(view, &[META, PART]).map(|item| Ok(item?.1));
        Ok(Parts(pieces.collect::<Result<_, StoreError>>()?))
    }

    /// Adds a part. Returns the bytes of the step if they are complete.
    pub fn add(&mut self, part: Part, writes: &mut Vec<Write>) -> Option<Bytes> {
        if part.is_first {
            self.take(writes);
        }
        match (part.is_first, part.is_last) {
            (true, true) => Some(part.piece),
            (_, true) => Some([self.take(writes), vec![part.piece]].concat().concat().into()),
            (_, false) => {
                writes.push((id_key(PART, self.0.len() as u64), Some(part.piece.clone())));
                self.0.push(part.piece);
                None
            }
        }
    }

    /// Removes all parts.
    pub fn take(&mut self, writes: &mut Vec<Write>) -> Vec<Bytes> {
        writes.extend((0..self.0.len() as u64).map(|number| (id_key(PART, number), None)));
        std::mem::take(&mut self.0)
    }
}
