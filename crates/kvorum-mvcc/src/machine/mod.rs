//! The state machine: committed entries in, one store batch, replies and events out.
//!
//! Invariants:
//! - Entries are applied in index order, each once; term, index, revision, configuration and digest stand in the
//!   same batch as what they describe. After a crash the machine opens at a whole batch and takes the entries
//!   after it again. Versions that were written ahead of their batch ([`parts`]) are hidden until then.
//! - Everything in the store but the removal mark and the removed history is a function of the applied entries.
//! - A reader never sees part of a batch.
//! - After a [`Fatal`] error nothing more is applied.

mod answer;
mod apply;
mod changes;
mod core;
mod digest;
mod follow;
mod founding;
mod gaps;
mod install;
mod keyed;
mod output;
mod parts;
mod pending;
mod prefetch;
mod ranges;
mod removal;
mod room;
mod site;
mod skip;
mod tally;
#[cfg(test)]
pub(crate) mod tests;
mod txn;
mod unread;
mod warmup;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kvorum_model::{DecodeError, Error, Origin, Reply, Revision, SkipEntry, limits};
use kvorum_store::{Store, StoreError, View};

use self::core::Core;
use crate::auth::{AuthChange, AuthState};
use crate::cache::HeadCache;
pub use crate::events::RevisionEvents;
use crate::features::{FEATURE_LEVEL, FIRST_LEVEL};
use crate::follow::{Following, Parts};
use crate::idempotency::IdempotencyKeys;
use crate::inspect::replaced::Sampler;
use crate::keys::LiveKeys;
use crate::leases::{LeaseChange, LeaseRecord, Leases};
use crate::read::{Published, Reader, Shared};
use crate::samples::Samples;
use crate::sessions::Sessions;
use crate::site::backlog::Backlog;
use crate::site::chain::Chain;
use crate::state::{
    CONFIGURATION_KEY, ClusterState, FORMAT, SAMPLES_KEY, STATE_KEY, State, StateError, TERMS_KEY,
};
use crate::state_view::StateView;
use crate::term_marks::TermMarks;
use crate::terms::Terms;
use crate::timeline::Timeline;
pub use follow::changes_data;
pub use founding::Founding;
pub use output::AwaitSpace;
use output::Output;
use removal::Removal;
pub use room::MemoryLimit;
pub use tally::WorkTally;
pub use unread::Unread;
use warmup::Warmup;

/// Sessions that [`StateMachine::expired_sessions`] names at once.
const EXPIRE_SESSIONS_MAX: usize = 1024;
/// How long the published view may stay the same while nothing is applied, in ms. It holds the files that merges replace.
const VIEW_RENEW_MS: u64 = 100;

/// Settings of one state machine. They influence nothing that is replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Memory for the newest records of recently read keys, in bytes.
    pub cache_bytes: usize,
    /// Memory for the metadata in the index of live keys, in bytes. It is added to `key_index_bytes`.
    pub hint_bytes: usize,
    /// Most memory for the index of live keys, in bytes. If the keys take more, ranges walk over the store.
    pub key_index_bytes: usize,
    /// Most history records that are removed per second after a compaction.
    pub removals_per_second: u64,
    /// Commands to skip, given by the operator on all members alike, because applying them stops every member. Each
    /// is answered with [`Error::Skipped`].
    pub skip: BTreeSet<SkipEntry>,
    /// The newest feature level that this machine runs. Tests set that of an older version.
    pub feature_level_max: u32,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            cache_bytes: 64 << 20,
            hint_bytes: 32 << 20,
            key_index_bytes: 1 << 30,
            removals_per_second: limits::REMOVALS_PER_SECOND,
            skip: BTreeSet::new(),
            feature_level_max: FEATURE_LEVEL,
        }
    }
}

/// One committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyEntry {
    /// Its index in the log: one more than that of the entry before.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// What it is.
    pub payload: Payload,
}

/// What an entry is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// An encoded [`kvorum_model::LogEntry`].
    Command(Bytes),
    /// A change of membership.
    Config {
        /// The configuration that holds from here on; kept as it is, and never looked into.
        configuration: Bytes,
        /// An encoded [`kvorum_model::LogEntry`] that is applied with it, or nothing.
        context: Bytes,
    },
    /// Nothing but its index.
    Noop,
}

/// The answer to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Who waits for it.
    pub origin: Origin,
    /// The entry that took effect: the one that it answers, or, for the retry of a session's request, that of its
    /// first run. It is 0 for a retry under an idempotency key.
    pub index: u64,
    /// The term of the entry that it answers.
    pub term: u64,
    /// The revision for the answer's header: after this entry, or, for a retry, after its first run.
    pub revision: Revision,
    /// The outcome; the same on every replica.
    pub result: Result<Reply, Error>,
}

/// What applying a slice of entries gave.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyOutcome {
    /// An answer for each command, and for each membership change with a context; in index order.
    pub replies: Vec<Applied>,
    /// The revisions that were made, in order.
    pub events: Vec<RevisionEvents>,
    /// What became of leases, in order.
    pub leases: Vec<LeaseChange>,
    /// What became of tokens, in order.
    pub auth: Vec<AuthChange>,
}

/// Why this member must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A committed entry cannot be read by this version.
    #[error("entry {} cannot be applied: {error}; {}", .entry.index, advice(.entry))]
    Decode {
        /// Which one.
        entry: SkipEntry,
        /// Why.
        error: DecodeError,
    },
    /// Applying a committed entry panicked.
    #[error("entry {} cannot be applied: it panicked, and the message is above; {}", .entry.index, advice(.entry))]
    Panic {
        /// Which one.
        entry: SkipEntry,
    },
    /// The cluster goes on at a feature level that a newer version of kvorum brought.
    #[error(
        "from entry {index} on the cluster runs at feature level {level}, and this version runs levels up to {known}: \
         upgrade this member"
    )]
    FeatureLevel {
        /// The entry that raises the level.
        index: u64,
        /// The level.
        level: u32,
        /// The newest level that this machine runs.
        known: u32,
    },
    /// The caller left entries out, or brought some twice.
    #[error("entry {got} was to be applied after entry {applied}")]
    Order {
        /// The last applied index.
        applied: u64,
        /// The index that came.
        got: u64,
    },
    /// An error before this one left the machine unusable.
    #[error("the state machine has stopped after an error")]
    Stopped,
}

/// What to do about an entry that stopped this member.
fn advice(entry: &SkipEntry) -> String {
    format!(
        "if other members go on, upgrade this one to their version; if it stops every member, set \
         KVORUM_SKIP_ENTRY={entry} for all of them and start them again: they skip its request, which is lost"
    )
}

/// Why a store cannot be opened as a state machine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// It cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Another version wrote it.
    #[error(
        "the store has format {found}, and this version reads formats up to {known}: upgrade this member"
    )]
    Format {
        /// What it is.
        found: u16,
        /// What this version knows.
        known: u16,
    },
    /// Its cluster runs at a feature level that a newer version of kvorum brought.
    #[error(
        "the store has feature level {found}, and this version runs levels up to {known}: upgrade this member"
    )]
    FeatureLevel {
        /// What it is.
        found: u32,
        /// The newest level that this machine runs.
        known: u32,
    },
}

impl From<StateError> for OpenError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Format(found) => OpenError::Format { found, known: FORMAT },
            StateError::Store(error) => OpenError::Store(error),
        }
    }
}

/// What [`StateMachine::maintenance`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Maintenance {
    /// History records removed in this step.
    pub removed: usize,
    /// Whether there is more to do: call again soon.
    pub pending: bool,
}

/// The replicated state machine on a store. See the module's documentation for its invariants.
pub struct StateMachine<S: Store> {
    store: S,
    core: Core<S::View>,
    shared: Arc<Shared<S::View>>,
    removal: Removal,
    warmup: Warmup,
    options: Options,
    cluster_version: u64,
    unread: Vec<Unread>,
    stopped: bool,
    /// When the published view was last renewed, on `maintenance`'s clock; `None`: since its last call.
    renewed_ms: Option<u64>,
}

impl<S: Store> std::fmt::Debug for StateMachine<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateMachine")
            .field("state", &self.core.state)
            .field("stopped", &self.stopped)
            .finish()
    }
}

impl<S: Store> StateMachine<S> {
    /// Opens what the store holds; an empty store is the state before the first entry. Apply the log's entries
    /// after [`StateMachine::applied`] next.
    pub fn open(store: S, options: Options) -> Result<Self, OpenError> {
        let mut machine = Self::resume(store, options)?;
        if machine.core.first_leftover.is_some() {
            let output = Output {
                store: &machine.store,
                await_space: &|_, _| false,
            };
            machine.core.roll_back(&output)?;
            machine.publish();
        }
        Ok(machine)
    }

    /// Like [`StateMachine::open`], but writes nothing, and so works on a full disk. The parts of an unfinished revision stay in
    /// the store, so the caller must change it only by applying entries.
    pub fn resume(store: S, options: Options) -> Result<Self, OpenError> {
        let view = store.view();
        let (state, feature_level) = match view.get(&STATE_KEY)? {
            Some(record) => State::decode(&record)?,
            None => (State::default(), FIRST_LEVEL),
        };
        if feature_level > options.feature_level_max {
            return Err(OpenError::FeatureLevel {
                found: feature_level,
                known: options.feature_level_max,
            });
        }
        store.allow_level(feature_level);
        let first_leftover = parts::first_leftover(&store, &state)?;
        let view = StateView::new(view, first_leftover);
        let configuration = view.get(&CONFIGURATION_KEY)?.unwrap_or_default();
        let cluster = Arc::new(ClusterState::load(&view, feature_level)?);
        let auth = Arc::new(AuthState::load(&view)?);
        let samples = match view.get(&SAMPLES_KEY)? {
            Some(record) => Samples::decode(&record)?,
            None => Samples::default(),
        };
        let terms = match view.get(&TERMS_KEY)? {
            Some(record) => Terms::decode(&record)?,
            None => Terms::default(),
        };
        let term_marks = TermMarks::load(&view)?;
        let sessions = Sessions::load(&view)?;
        let leases = Leases::load(&view)?;
        let removal = Removal::load(&view)?;
        let (following, parts) = (Following::load(&view)?.map(Arc::new), Parts::load(&view)?);
        let (timeline, sampler) = (Timeline::load(&view)?, Sampler::new(state.revision));
        let shared = Arc::new(Shared {
            published: Mutex::new(Arc::new(Published {
                view: view.clone(),
                state: state.clone(),
                configuration: configuration.clone(),
                cluster: Arc::clone(&cluster),
                auth: Arc::clone(&auth),
                following: following.clone(),
                terms: terms.clone(),
                term_marks: term_marks.clone(),
                removed: removal.removed(),
                filter: None,
                life_changes: Vec::new(),
                times: Arc::clone(&timeline.times),
                replaced: Arc::clone(&sampler.replaced),
                counts: Arc::default(),
            })),
            cache: HeadCache::new(options.cache_bytes),
            keys: LiveKeys::default(),
            backlog: Backlog::new(),
            is_following: following.as_ref().is_some_and(|state| state.is_active()).into(),
            is_removal_awaited: false.into(),
        });
        let core = Core {
            view_revision: state.revision,
            chain: Chain::load(&view)?,
            idempotency_keys: IdempotencyKeys::load(&view)?,
            view,
            state,
            configuration,
            cluster,
            auth,
            samples,
            timeline,
            sampler,
            terms,
            term_marks,
            sessions,
            leases,
            following,
            parts,
            first_leftover,
            ..Core::new(Arc::clone(&shared))
        };
        Ok(StateMachine {
            store,
            core,
            shared,
            removal,
            warmup: Warmup::default(),
            options,
            cluster_version: 0,
            unread: Vec::new(),
            stopped: false,
            renewed_ms: None,
        })
    }

    /// Sets whether the events of later puts have the previous record, as they do by default. Without it, most puts need
    /// no read of the store, and the hub reads what its watchers want ([`crate::watch::Previous`]). Replies and digests do not
    /// depend on it.
    pub fn set_reads_previous(&mut self, reads_previous: bool) {
        self.core.reads_previous = reads_previous;
    }

    /// Sets whether later revisions list their events, as they do by default. A watcher that begins meanwhile reads them from history.
    pub fn set_watched(&mut self, is_watched: bool) {
        self.core.next.set_watched(is_watched);
    }

    /// Limits the memory that [`StateMachine::apply`] takes beyond its entries, whatever they delete or ask for. Digests and
    /// stored records do not depend on it. With a limit:
    /// - Replies to other origins lack all records and counts of ranges.
    /// - Replies whose records were not read are missing from the outcome. Get them from [`StateMachine::take_unread`] after
    ///   each call.
    /// - Events may lack their previous records, and a large revision has no events. [`crate::watch::Hub`] reads both from
    ///   history.
    pub fn limit_memory(&mut self, limit: MemoryLimit) {
        self.core.room.limit = Some(limit);
    }

    /// The answers that were left to their readers since the last call, in index order.
    pub fn take_unread(&mut self) -> Vec<Unread> {
        std::mem::take(&mut self.unread)
    }

    /// In which terms the applied entries were written.
    pub fn terms(&self) -> &Terms {
        &self.core.terms
    }

    /// Term and index of the last applied entry; zeros before the first.
    pub fn applied(&self) -> (u64, u64) {
        (self.core.state.term, self.core.state.index)
    }

    /// The highest applied index that a crash would leave.
    pub fn flushed(&self) -> u64 {
        self.store.flushed_mark()
    }

    /// The current revision; 1 for the empty keyspace.
    pub fn revision(&self) -> Revision {
        self.core.state.revision
    }

    /// The last compaction; 0 for none.
    pub fn compacted(&self) -> Revision {
        self.core.state.compacted
    }

    /// The latest time of an applied entry, in ms.
    pub fn time_ms(&self) -> u64 {
        self.core.state.time_ms
    }

    /// The configuration's bytes as the last [`Payload::Config`] brought them; empty before the first.
    pub fn configuration(&self) -> Bytes {
        self.core.configuration.clone()
    }

    /// The members and settings.
    pub fn cluster(&self) -> Arc<ClusterState> {
        Arc::clone(&self.core.cluster)
    }

    /// Grows whenever [`StateMachine::cluster`] changes.
    pub fn cluster_version(&self) -> u64 {
        self.cluster_version
    }

    /// The chained digest of all applied entries: over index, term, store writes in order and outcome of each. Two
    /// replicas that applied the same entries have the same, or one of them is broken.
    pub fn digest(&self) -> u128 {
        self.core.state.digest
    }

    /// How many sessions there are.
    pub fn sessions(&self) -> usize {
        self.core.sessions.len()
    }

    /// How many idempotency keys there are.
    pub fn idempotency_keys(&self) -> usize {
        self.core.idempotency_keys.len()
    }

    /// Whether [`kvorum_model::Command::ExpireIdempotencyKeys`] would remove a key at `time_ms`.
    pub fn has_expired_idempotency_keys(&self, time_ms: u64) -> bool {
        self.core.idempotency_keys.first_expired(time_ms).is_some()
    }

    /// All leases that this cluster must expire, by ID. A standby has none.
    pub fn leases(&self) -> Vec<LeaseRecord> {
        match self.core.is_following() {
            true => Vec::new(),
            false => self.core.leases.records(),
        }
    }

    /// The disk space that the ends of all leases take until they are compacted, without compression.
    pub fn lease_ending_bytes(&self) -> u64 {
        self.core.leases.ending_bytes()
    }

    /// A handle for readers; it stays valid when [`StateMachine::replace`] puts another state in.
    pub fn reader(&self) -> Reader<S> {
        Reader::new(Arc::clone(&self.shared))
    }

    /// The store, for its flush and its figures.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Sessions that [`kvorum_model::Command::ExpireSessions`] would remove at `time_ms`, at most a thousand or so
    /// at once; those unused for the longest.
    pub fn expired_sessions(&self, time_ms: u64) -> Vec<u64> {
        self.core.sessions.idle(time_ms, EXPIRE_SESSIONS_MAX)
    }

    /// To which revision history may be compacted at `time_ms`, if that is more than it is: everything older than
    /// the cluster's `HistoryMs`. `None` also if history is to be kept for ever, or the cluster is a standby.
    pub fn compaction_target(&self, time_ms: u64) -> Option<Revision> {
        let keep_ms = self.core.cluster.settings.history_ms;
        if keep_ms == 0 || self.core.is_following() {
            return None;
        }
        let target = self.core.samples.at(time_ms.checked_sub(keep_ms)?)?;
        (target > self.core.state.compacted).then_some(target)
    }

    /// Puts the state that was opened from an installed snapshot in the place of this one. Readers keep their
    /// handles; views that are open stay as they are.
    ///
    /// # Panics
    /// If `with` is behind this state: a snapshot that is not newer must not be installed.
    pub fn replace(&mut self, with: StateMachine<S>) {
        assert!(
            with.core.state.index >= self.core.state.index,
            "a snapshot at entry {} would take the place of the state at entry {}",
            with.core.state.index,
            self.core.state.index,
        );
        self.shared.cache.clear(with.core.state.revision);
        self.shared.keys.clear();
        self.shared.backlog.clear();
        self.core = Core {
            shared: Arc::clone(&self.shared),
            life_changes: Vec::new(),
            reads_previous: self.core.reads_previous,
            room: self.core.room,
            ..with.core
        };
        self.store = with.store;
        (self.removal, self.warmup) = (with.removal, with.warmup);
        self.stopped = with.stopped;
        self.cluster_version += 1;
        self.publish();
    }

    /// Housekeeping between batches: lets the store flush and hold back, removes compacted history within the rate
    /// limit, gathers what makes look-ups fast, and renews the readers' view. `now_ms` is any monotonic clock; what it does influences no digest and
    /// no answer. An error of [`StoreError::NoSpace`] is not fatal: call again later.
    pub fn maintenance(&mut self, now_ms: u64) -> Result<Maintenance, StoreError> {
        // This comes first, because a full disk ends the call early. Only a site has a chain, and a backlog.
        if self.core.chain.is_some() {
            self.shared.backlog.expire(now_ms);
        }
        // A memtable that is sealed now takes the horizon with it.
        self.report_horizon();
        if let Err(error) = self.store.maintain() {
            // The readers' view would otherwise hold the files that merges replace to make room.
            if error == StoreError::NoSpace {
                self.publish();
            }
            return Err(error);
        }
        let records_max = self.removal.allowance(now_ms, self.options.removals_per_second);
        let view = self.core.view_of(&self.store);
        let index_bytes = self
            .options
            .key_index_bytes
            .saturating_add(self.options.hint_bytes);
        self.warmup.step(&mut self.core, &view, index_bytes)?;
        let removed = self.remove(records_max)?;
        let due = self
            .renewed_ms
            .is_some_and(|at| now_ms.saturating_sub(at) >= VIEW_RENEW_MS);
        if due {
            self.publish();
        }
        if self.renewed_ms.is_none() {
            self.renewed_ms = Some(now_ms);
        }
        let pending = self.is_removing() || self.is_warming_up();
        Ok(Maintenance { removed, pending })
    }

    /// Whether the index of live keys is still being built. [`StateMachine::maintenance`] then needs no pause between calls.
    pub fn is_warming_up(&self) -> bool {
        self.warmup.is_pending(&self.core)
    }

    /// Whether [`StateMachine::maintenance`] has compacted history to remove.
    pub fn is_removing(&self) -> bool {
        self.removal.is_pending(self.core.state.compacted)
    }

    /// One step of removal whatever the rate limit says; whether there is more to remove.
    pub fn remove_now(&mut self) -> Result<bool, StoreError> {
        self.report_horizon();
        self.remove(removal::STEP_RECORDS_MAX as usize)?;
        Ok(self.is_removing())
    }

    /// Shows readers the state as it stands.
    fn publish(&mut self) {
        self.shared.keys.take_in(&mut self.core.life_changes);
        self.core.renew_view(&self.store);
        self.renewed_ms = None;
        self.shared.publish(Published {
            view: self.core.view.clone(),
            state: self.core.state.clone(),
            configuration: self.core.configuration.clone(),
            cluster: Arc::clone(&self.core.cluster),
            auth: Arc::clone(&self.core.auth),
            following: self.core.following.clone(),
            terms: self.core.terms.clone(),
            term_marks: self.core.term_marks.clone(),
            removed: self.removal.removed(),
            filter: self.core.filter.clone(),
            life_changes: self.core.life_changes.clone(),
            times: Arc::clone(&self.core.timeline.times),
            replaced: Arc::clone(&self.core.sampler.replaced),
            counts: Arc::clone(&self.core.counts),
        });
    }
}
