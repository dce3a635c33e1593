//! One leader's work as long as nothing fails: it copies changes, measures the lag, keeps the rest equal, and compares hashes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use kvorum_api::local::{LocalState, StateError};
use kvorum_client::WatchItem;
use kvorum_client::proto::mvcc;
use kvorum_model::{Event, EventKind, KeyValue, Revision};
use kvorum_mvcc::KeyspaceHash;
use kvorum_mvcc::follow::{Phase, Step};
use tokio::time::sleep;

use crate::Failure;
use crate::log::{Log, PART_BYTES};
use crate::promotion::{self, Follower, Source};
use crate::source::{Etcd, Hash, REFUSED};

/// How often the lag is measured, and the least pause of other recurring work.
const INTERVAL: Duration = Duration::from_secs(1);
/// Recurring work pauses this many times as long as it took, so that it never loads the source much.
const PAUSE_FACTOR: u32 = 20;
/// How often a wait looks at the local state.
const POLL: Duration = Duration::from_millis(2);
/// A watch that delivers nothing for so long while the source is ahead is broken.
const STALL: Duration = Duration::from_secs(60);
/// A promotion is cancelled after this time, plus five times that of the last proof.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(20);
/// The hashes must differ so many times in a row. During a compaction, etcd's hash of an empty keyspace changes.
const COMPARISONS: usize = 3;
/// How often a snapshot is taken from etcd 3.4, which does not tell whether its accounts have changed.
const GUESS_INTERVAL: Duration = Duration::from_secs(30);
/// What an event takes in a step beside its key and value.
const EVENT_BYTES: usize = 64;

type Never = Result<Infallible, Failure>;

pub(crate) struct Session<'a> {
    log: &'a Log,
    etcd: Etcd,
    scratch: &'a Path,
    /// The TTLs of the leases that events have named.
    ttls: RefCell<BTreeMap<i64, i64>>,
    /// Whether events are on their way into the log. A large revision takes long.
    is_applying: Cell<bool>,
    /// The duration of this session's last proof.
    proof_took: Cell<Option<Duration>>,
}

impl<'a> Session<'a> {
    pub fn new(log: &'a Log, etcd: Etcd, scratch: &'a Path) -> Session<'a> {
        Session {
            log,
            etcd,
            scratch,
            ttls: RefCell::default(),
            is_applying: Cell::default(),
            proof_took: Cell::default(),
        }
    }

    /// Returns `Ok` if there is nothing left to follow.
    pub async fn run(self) -> Result<(), Failure> {
        let ended = self.work().await;
        if matches!(&ended, Err(Failure::Trouble(why)) if why == REFUSED) && !self.local().auth().is_enabled()
        {
            // The source no longer shows its data to everybody. Its copy must not either.
            let extras = self.read(|state| Ok(state.contents().and_then(|contents| contents.extras().ok())));
            let mut accounts = extras.await?.map(|extras| extras.accounts).unwrap_or_default();
            accounts.is_enabled = true;
            self.log.apply(Step::Accounts(accounts)).await?;
        }
        ended
    }

    async fn work(&self) -> Result<(), Failure> {
        promotion::recover(self.log, self).await?;
        if self.log.state().phase == Phase::Stopped {
            sleep(INTERVAL).await;
            return Ok(());
        }
        self.source_revision().await?;
        tokio::select! {
            Err(failure) = self.measure_lag() => Err(failure),
            ended = self.follow() => ended,
        }
    }

    async fn follow(&self) -> Result<(), Failure> {
        // The source may have been restored since the last session. Its history must not be joined to ours.
        self.prove(self.revision()).await?;
        tracing::info!(revision = self.revision(), "following etcd");
        tokio::select! {
            Err(failure) = self.copy_changes() => Err(failure),
            ended = self.keep_up_and_promote() => ended,
        }
    }

    async fn keep_up_and_promote(&self) -> Result<(), Failure> {
        let small = async || {
            promotion::release(self.log, self).await?;
            self.copy_compaction().await?;
            self.copy_leases(false).await
        };
        let guessed = Cell::new(None::<Instant>);
        let accounts = async || {
            let may_guess = guessed.get().is_none_or(|at| at.elapsed() > GUESS_INTERVAL);
            if may_guess {
                guessed.set(Some(Instant::now()));
            }
            self.copy_accounts(may_guess).await
        };
        let asked = async {
            while self.log.state().phase != Phase::Promoting {
                sleep(5 * POLL).await;
            }
        };
        tokio::select! {
            Err(failure) = repeat(small) => return Err(failure),
            Err(failure) = repeat(accounts) => return Err(failure),
            Err(failure) = repeat(async || self.prove(0).await.map(drop)) => return Err(failure),
            () = asked => {}
        }
        if self.etcd.is_kvorum().await {
            let why = "the source is kvorum, which cannot be compared while it is fenced; add members to it, or restore its snapshot";
            return Err(Failure::Trouble(why.to_owned()));
        }
        // What takes long is done while the source still takes writes.
        self.copy_accounts(true).await?;
        self.reach(self.source_revision().await?).await?;
        let (started, limit) = (
            Instant::now(),
            PROMOTION_TIMEOUT + 5 * self.proof_took.get().unwrap_or_default(),
        );
        tracing::info!("promoting: stopping etcd's writes");
        let promoted = tokio::time::timeout(limit, promotion::promote(self.log, self)).await;
        promoted.map_err(|_| Failure::Trouble(format!("the promotion took more than {limit:.0?}")))??;
        tracing::info!(
            revision = self.log.state().proof.revision,
            "promoted after a pause of {:.1?}",
            started.elapsed()
        );
        Ok(())
    }

    fn local(&self) -> &dyn LocalState {
        &**self.log.handle.state()
    }

    /// Runs a read of the local state that may block.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn LocalState) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, Failure> {
        let state = self.log.handle.state().clone();
        let read = tokio::task::spawn_blocking(move || read(&*state)).await;
        let read = read.map_err(|_| Failure::Outdated)?;
        read.map_err(|error| Failure::Trouble(format!("cannot read this member's store: {error:?}")))
    }

    fn revision(&self) -> Revision {
        self.local().facts().revision
    }

    async fn source_revision(&self) -> Result<Revision, Failure> {
        self.etcd.revision(self.log.state().source, self.revision()).await
    }

    /// Waits until the changes up to a revision are applied.
    async fn reach(&self, revision: Revision) -> Result<(), Failure> {
        let progress = || self.revision();
        let mut last = (progress(), Instant::now());
        while last.0 < revision {
            sleep(POLL).await;
            if progress() != last.0 || self.is_applying.get() {
                last = (progress(), Instant::now());
            } else if last.1.elapsed() > STALL {
                return Err(Failure::Trouble(format!(
                    "etcd's watch has sent nothing for {STALL:?}"
                )));
            }
        }
        Ok(())
    }

    async fn measure_lag(&self) -> Never {
        // The oldest revision of the source that is not applied, and when it was seen.
        let mut awaited: Option<(Revision, Instant)> = None;
        loop {
            let (revision, now) = (self.source_revision().await?, Instant::now());
            let (target, since) = *awaited.get_or_insert((revision, now));
            while self.revision() < target && now.elapsed() < INTERVAL {
                sleep(POLL).await;
            }
            awaited = awaited.filter(|_| self.revision() < target);
            let lag_ms = since.elapsed().as_millis() as u64;
            // A contact lets linearizable reads go on.
            if self.proof_took.get().is_some() {
                self.log.apply(Step::Contact { revision, lag_ms }).await?;
            }
            let is_proved = self.proof_took.get().is_some();
            while now.elapsed() < INTERVAL && self.proof_took.get().is_some() == is_proved {
                sleep(5 * POLL).await;
            }
        }
    }

    async fn copy_changes(&self) -> Never {
        let mut watcher = self.etcd.watch(self.revision() + 1);
        loop {
            // What has arrived during the last step forms the next one.
            let (mut item, mut events, mut bytes) = (Some(watcher.next().await), Vec::new(), 0);
            while let Some(arrived) = item {
                match arrived? {
                    WatchItem::Events(arrived) => {
                        for event in arrived.into_iter().filter_map(event) {
                            let begins = |last: &Event| last.kv.mod_revision != event.kv.mod_revision;
                            let event_bytes = EVENT_BYTES + event.kv.key.len() + event.kv.value.len();
                            if bytes + event_bytes > PART_BYTES && events.last().is_some_and(begins) {
                                self.apply_events(std::mem::take(&mut events)).await?;
                                bytes = 0;
                            }
                            bytes += event_bytes;
                            events.push(event);
                        }
                    }
                    WatchItem::Interrupted { reason } => return Err(Failure::Trouble(reason)),
                    WatchItem::Created { .. } | WatchItem::Progress { .. } => {}
                }
                item = watcher.next().now_or_never();
            }
            if !events.is_empty() {
                self.apply_events(events).await?;
            }
        }
    }

    async fn apply_events(&self, events: Vec<Event>) -> Result<(), Failure> {
        let named: BTreeSet<i64> = events
            .iter()
            .map(|event| event.kv.lease)
            .filter(|id| *id != 0)
            .collect();
        let (mut leases, mut unknown) = (Vec::new(), Vec::new());
        for id in named {
            match self.ttls.borrow().get(&id) {
                Some(ttl_s) => leases.push((id, *ttl_s)),
                None => unknown.push(id),
            }
        }
        let learned = self.etcd.ttls(unknown).await?;
        self.ttls.borrow_mut().extend(learned.iter().copied());
        leases.extend(learned);
        self.is_applying.set(true);
        self.log.apply(Step::Changes { leases, events }).await?;
        self.is_applying.set(false);
        Ok(())
    }

    /// With `is_exact`, asks for the TTL of known leases too, because an ID may have been granted again.
    async fn copy_leases(&self, is_exact: bool) -> Result<(), Failure> {
        let theirs: BTreeSet<i64> = self.etcd.leases().await?.into_iter().collect();
        let own = self.read(|state| state.leases()).await?.answer;
        let own: BTreeMap<i64, i64> = own.iter().map(|lease| (lease.id, lease.ttl_s)).collect();
        self.ttls.borrow_mut().retain(|id, _| theirs.contains(id));
        let asked = theirs.iter().filter(|id| is_exact || !own.contains_key(id));
        let mut granted = self.etcd.ttls(asked.copied().collect()).await?;
        granted.retain(|(id, ttl_s)| *ttl_s > 0 && own.get(id) != Some(ttl_s));
        let ended: Vec<i64> = own.into_keys().filter(|id| !theirs.contains(id)).collect();
        match granted.is_empty() && ended.is_empty() {
            true => Ok(()),
            false => self.log.apply(Step::Leases { granted, ended }).await,
        }
    }

    async fn copy_compaction(&self) -> Result<(), Failure> {
        let compacted = self.etcd.compacted_above(self.local().facts().compacted).await?;
        self.compact(compacted.unwrap_or(0)).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), Failure> {
        if revision <= self.local().facts().compacted {
            return Ok(());
        }
        self.reach(revision).await?;
        self.log.apply(Step::Compact(revision)).await
    }

    /// Only with `may_guess` is a snapshot taken from a source that does not tell whether its accounts have changed.
    async fn copy_accounts(&self, may_guess: bool) -> Result<(), Failure> {
        let own = self.local().auth();
        let differs = match self.etcd.auth_status().await? {
            Some(status) => status != (own.is_enabled(), own.revision()),
            None => {
                may_guess
                    && (own.is_enabled()
                        || own.users().chain(own.roles()).next().is_some()
                        || self.etcd.has_accounts().await?)
            }
        };
        if differs {
            let accounts = self.etcd.accounts(self.scratch).await?;
            // The snapshot may be from a member that lags.
            if accounts.revision.max(1) >= own.revision() && !own.has(&accounts) {
                self.log.apply(Step::Accounts(accounts)).await?;
            }
        }
        Ok(())
    }

    /// This member's hash up to a revision; `None` if that is compacted.
    async fn hash(&self, revision: Revision) -> Result<Option<KeyspaceHash>, Failure> {
        let hash = self.read(move |state| match state.hash_kv(revision) {
            Err(_) if state.facts().compacted > revision => Ok(None),
            own => own.map(|own| Some(own.answer)),
        });
        hash.await
    }

    /// Compares the hashes at a revision; 0 is the source's newest. Returns that revision, or `None` if compactions kept the
    /// hashes from being comparable.
    async fn prove(&self, at: Revision) -> Result<Option<Revision>, Failure> {
        let mut differences = 0;
        loop {
            let started = Instant::now();
            // Clients wait for these proofs. Their revision is known, so both sides can hash at the same time.
            let is_urgent = at != 0 || self.log.state().phase == Phase::Promoting;
            let early = OptionFuture::from(is_urgent.then(|| self.hash(at)));
            let (theirs, early) = tokio::join!(self.etcd.hash(at), early);
            let Some(Hash {
                revision,
                compacted,
                hash,
            }) = theirs?
            else {
                return Ok(None);
            };
            self.reach(revision).await?;
            self.compact(compacted).await?;
            let is_comparable =
                |own: &KeyspaceHash| (own.revision, own.compacted.max(0)) == (revision, compacted);
            let own = match early.transpose()?.flatten().filter(is_comparable) {
                None => self.hash(revision).await?.filter(is_comparable),
                early => early,
            };
            let Some(own) = own else { return Ok(None) };
            if own.hash == hash {
                self.proof_took.set(Some(started.elapsed()));
                self.log.apply(Step::Proof { revision, hash }).await?;
                return Ok(Some(revision));
            }
            differences += 1;
            if differences == COMPARISONS {
                return Err(Failure::Lost(format!(
                    "at revision {revision}, etcd's HashKV is {hash} and this cluster's is {}: etcd was restored, or one of the \
                     two is damaged",
                    own.hash
                )));
            }
            sleep(INTERVAL).await;
        }
    }
}

impl Source for Session<'_> {
    async fn fences(&self) -> Result<Vec<u64>, Failure> {
        Ok(self.etcd.corrupt().await?)
    }

    async fn set_fence(&self, fence: u64, is_up: bool) -> Result<(), Failure> {
        Ok(self.etcd.set_corrupt(fence, is_up).await?)
    }

    async fn equalize(&self) -> Result<Revision, Failure> {
        let revision = self.source_revision().await?;
        self.reach(revision).await?;
        self.copy_compaction().await?;
        self.copy_leases(true).await?;
        self.copy_accounts(false).await?;
        while self.prove(0).await?.is_none_or(|proved| proved < revision) {
            // That member of the source has not applied everything yet.
            sleep(10 * POLL).await;
        }
        match self.etcd.refuses_writes().await? && self.source_revision().await? == revision {
            true => Ok(revision),
            false => Err(Failure::Trouble(
                "etcd has taken writes despite the alarm that should stop them".to_owned(),
            )),
        }
    }
}

async fn repeat(work: impl AsyncFn() -> Result<(), Failure>) -> Never {
    loop {
        let started = Instant::now();
        work().await?;
        sleep(INTERVAL.max(PAUSE_FACTOR * started.elapsed())).await;
    }
}

fn event(event: mvcc::Event) -> Option<Event> {
    let kind = match event.r#type() {
        mvcc::event::EventType::Put => EventKind::Put,
        mvcc::event::EventType::Delete => EventKind::Delete,
    };
    let kv = event.kv?;
    let kv = KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    };
    let prev_kv = None;
    Some(Event { kind, kv, prev_kv })
}
