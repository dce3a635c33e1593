//! The state between two batches, and the newest state of single keys in it.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{Error, Reply, Revision, limits};
use kvorum_store::{Store, StoreError, View};

use super::answer::Answer;
use super::changes::NextRevision;
use super::digest::Digest;
use super::gaps::Gaps;
use super::pending::Pending;
use super::prefetch::Prefetched;
use super::room::Room;
use super::tally::WorkTally;
use crate::auth::{AuthChange, AuthState};
use crate::cache::{Head, HeadCache, KeyFilter, detached, hash_of};
use crate::events::RevisionEvents;
use crate::features::COMPACTION_FORGETS_DELETIONS;
use crate::follow::{Following, Parts, Provenance};
use crate::idempotency::IdempotencyKeys;
use crate::inspect::replaced::Sampler;
use crate::keys::{Gathering, Metadata, Waiting};
use crate::layout::{read_record, split_data_key};
use crate::leases::{LeaseRecord, Leases};
use crate::read::{Counts, Shared, newest};
use crate::samples::Samples;
use crate::sessions::Sessions;
use crate::site::chain::Chain;
use crate::state::{ClusterState, State};
use crate::state_view::{ChangeId, StateView};
use crate::term_marks::TermMarks;
use crate::terms::Terms;
use crate::timeline::Timeline;

/// What the applier works on. `writes` are not in the store yet, whose view stands at `view_revision`.
pub(super) struct Core<V> {
    pub shared: Arc<Shared<V>>,
    pub view: StateView<V>,
    pub view_revision: Revision,
    /// All keys of the store and of `writes`, once they are gathered.
    pub filter: Option<Arc<KeyFilter>>,
    /// The filter that is being filled.
    pub next_filter: Option<KeyFilter>,
    /// The live keys while they are gathered.
    pub gathering: Option<Gathering>,
    /// Keys created and deleted that the shared index does not have yet.
    pub life_changes: Waiting,
    /// Whether the event of a put has the previous record.
    pub reads_previous: bool,
    pub state: State,
    pub configuration: Bytes,
    pub cluster: Arc<ClusterState>,
    pub auth: Arc<AuthState>,
    pub samples: Samples,
    pub timeline: Timeline,
    pub sampler: Sampler,
    pub counts: Arc<Counts>,
    pub terms: Terms,
    pub term_marks: TermMarks,
    pub sessions: Sessions,
    pub idempotency_keys: IdempotencyKeys,
    pub leases: Leases,
    pub following: Option<Arc<Following>>,
    pub parts: Parts,
    /// Only in a site that has data.
    pub chain: Option<Chain>,
    /// Set while the present entry installs a snapshot.
    pub install_due: Option<Box<Provenance>>,
    pub pending: Pending,
    /// Keys that were searched for the current batch. A key is removed when it is written.
    pub prefetched: BTreeMap<Bytes, Prefetched>,
    /// The number of puts and deletions since the last step of the warm-up.
    pub recent_writes: usize,
    pub gaps: RefCell<Gaps>,
    pub writes: Vec<(Bytes, Option<Bytes>)>,
    pub events: Vec<RevisionEvents>,
    pub auth_changes: Vec<AuthChange>,
    pub room: Room,
    /// The index in the store's state record, if the feature level there allows [parts](super::parts).
    pub mark_for_parts: Option<u64>,
    /// The first change that a crash has left in the store, and that is not applied again yet. See [parts](super::parts).
    pub first_leftover: Option<ChangeId>,
    pub next: NextRevision,
    pub answer: Answer,
    pub digest: Digest,
    pub tally: WorkTally,
}

impl<V: View> Core<V> {
    /// The empty state on the view that is published.
    pub fn new(shared: Arc<Shared<V>>) -> Self {
        let published = shared.published();
        Core {
            view: published.view.clone(),
            view_revision: published.state.revision,
            filter: None,
            next_filter: None,
            gathering: None,
            life_changes: Vec::new(),
            reads_previous: true,
            tally: WorkTally::default(),
            state: State::default(),
            configuration: Bytes::new(),
            cluster: Arc::default(),
            auth: Arc::default(),
            samples: Samples::default(),
            timeline: Timeline::default(),
            sampler: Sampler::new(published.state.revision),
            counts: Arc::clone(&published.counts),
            terms: Terms::default(),
            term_marks: TermMarks::default(),
            sessions: Sessions::default(),
            idempotency_keys: IdempotencyKeys::default(),
            leases: Leases::default(),
            following: None,
            parts: Parts::default(),
            chain: None,
            install_due: None,
            pending: Pending::default(),
            prefetched: BTreeMap::new(),
            recent_writes: 0,
            gaps: RefCell::default(),
            writes: Vec::new(),
            events: Vec::new(),
            auth_changes: Vec::new(),
            room: Room::default(),
            mark_for_parts: None,
            first_leftover: None,
            next: NextRevision::default(),
            answer: Answer::default(),
            digest: Digest::default(),
            shared,
        }
    }

    /// The newest state of each key in `writes`.
    pub fn pending(&self) -> Ref<'_, BTreeMap<Bytes, Head>> {
        self.pending.of(&self.writes)
    }

    /// The newest state of a key.
    pub fn head(&self, key: &Bytes) -> Result<Head, StoreError> {
        let hash = hash_of(key);
        if let Some(head) = self.shared.cache.get(key, hash, Revision::MAX) {
            return Ok(head);
        }
        if self
            .filter
            .as_ref()
            .is_some_and(|filter| !filter.may_contain(hash))
        {
            return Ok(Head::Absent);
        }
        if let Some(head) = self.pending().get(key) {
            return Ok(head.clone());
        }
        if let Some(Prefetched::Missing(head)) = self.prefetched.get(key) {
            return Ok(head.clone());
        }
        let version = newest(&self.view, key, Revision::MAX, hash, None, || self.latest(key))?;
        cached_head(&self.shared.cache, key, hash, version)
    }

    /// The metadata of a key's newest version, if it is prefetched or in the index.
    pub fn latest(&self, key: &[u8]) -> Option<Metadata> {
        if let Some(Prefetched::Live(metadata)) = self.prefetched.get(key) {
            return Some(*metadata);
        }
        match &self.gathering {
            Some(gathering) => gathering.latest(key),
            None => self.shared.keys.latest(key, Revision::MAX),
        }
    }

    /// Like [`Core::head`], but the value may be empty. That saves a read of the store.
    pub fn head_without_value(&self, key: &Bytes) -> Result<Head, StoreError> {
        Ok(self.sized_head(key, false)?.0)
    }

    /// The newest state of a key, and the size of its value. Unless `with_value` is set, the value may be empty.
    #[inline]
    pub fn sized_head(&self, key: &Bytes, with_value: bool) -> Result<(Head, usize), StoreError> {
        if !with_value && let Some(metadata) = self.latest(key) {
            return Ok((
                Head::Live(metadata.without_value(key.clone())),
                metadata.value_bytes,
            ));
        }
        let head = self.head(key)?;
        let value_bytes = match &head {
            Head::Live(kv) => kv.value.len(),
            _ => 0,
        };
        Ok((head, value_bytes))
    }

    /// Whether a put may name this lease; 0 names none.
    pub fn check_lease(&self, id: i64) -> Result<(), Error> {
        if id == 0 || self.leases.contains(id) {
            Ok(())
        } else {
            Err(Error::LeaseNotFound)
        }
    }

    /// Grants a lease, as of the entry that is applied.
    pub fn grant_lease(&mut self, id: i64, ttl_s: i64) -> Result<Reply, Error> {
        let record = LeaseRecord {
            id,
            ttl_s,
            remaining_s: 0,
            granted: self.state.index,
            granted_ms: self.state.time_ms,
        };
        let ttl_s_min = limits::lease_ttl_s_min(self.cluster.election_timeout_ms);
        let LeaseRecord { id, ttl_s, .. } = self.leases.grant(record, ttl_s_min, &mut self.writes)?;
        Ok(Reply::LeaseGranted { id, ttl_s })
    }

    /// Deletions up to this revision are forgotten.
    pub fn deletions_forgotten(&self) -> Revision {
        match self.cluster.has(COMPACTION_FORGETS_DELETIONS) {
            true => self.state.compacted,
            false => self.state.compacted - 1,
        }
    }

    /// The store has all versions that were gathered.
    pub fn note_written(&mut self) {
        self.pending.clear();
        self.gaps.get_mut().written();
        self.room.written();
    }

    /// A view of all that this state machine has written.
    pub fn view_of(&self, store: &impl Store<View = V>) -> StateView<V> {
        StateView::new(store.view(), self.first_leftover)
    }

    /// Takes a view with the versions that were just written.
    pub fn renew_view(&mut self, store: &impl Store<View = V>) {
        self.view = self.view_of(store);
        self.view_revision = self.state.revision;
    }
}

/// Decodes the newest version of a key, as the store returned it, and offers it to the cache.
pub(super) fn cached_head(
    cache: &HeadCache,
    key: &[u8],
    hash: u64,
    version: Option<(Bytes, Bytes)>,
) -> Result<Head, StoreError> {
    let Some((stored, record)) = version else {
        return Ok(Head::Absent);
    };
    // Events keep it, and must not keep the block of the store that it lies in.
    let head = match read_record(&stored, &record)? {
        Some(kv) => Head::Live(detached(&kv)),
        None => Head::Deleted(split_data_key(&stored)?.1),
    };
    cache.offer(key, hash, &head, Revision::MAX);
    Ok(head)
}

/// What no replica stores, whatever was validated.
pub(super) fn check_key(key: &[u8]) -> Result<(), Error> {
    let max = limits::KEY_BYTES_CEILING;
    match key.len() {
        0 => Err(Error::EmptyKey),
        bytes if bytes > max => Err(Error::KeyTooLarge {
            bytes: bytes as u64,
            max: max as u64,
        }),
        _ => Ok(()),
    }
}
