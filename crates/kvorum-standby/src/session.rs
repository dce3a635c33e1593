//! One leader's work as long as nothing fails: it copies changes, measures the lag, and keeps the rest equal.

pub(crate) mod comparing;
mod promoting;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use kvorum_api::replica::local::{LocalState, StateError};
use kvorum_client::WatchItem;
use kvorum_client::proto::mvcc;
use kvorum_model::{Event, EventKind, KeyValue, Revision};
use kvorum_mvcc::follow::{Phase, Step};
use kvorum_options::standby::StandbyOptions;
use tokio::sync::RwLock;
use tokio::time::sleep;

use self::comparing::omits_deletions;
use self::promoting::Reachable;
use crate::Failure;
use crate::continuity::Position;
use crate::log::{Log, PART_BYTES};
use crate::notes::SourceNotes;
use crate::pause::Pause;
use crate::promotion::{self, Standby};
use crate::source::{Etcd, REFUSED, Sighting};

/// How often the lag is measured.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often a wait looks at the local state.
const POLL: Duration = Duration::from_millis(2);
/// A watch that delivers nothing for so long while the source is ahead is broken.
const STALL: Duration = Duration::from_secs(60);
/// How often a snapshot is taken from etcd 3.4, which does not tell whether its accounts have changed.
const GUESS_INTERVAL: Duration = Duration::from_secs(30);
/// What an event takes in a step beside its key and value.
const EVENT_BYTES: usize = 64;

type Never = Result<Infallible, Failure>;

pub(crate) struct Session<'a> {
    log: &'a Log,
    etcd: Etcd,
    options: &'a StandbyOptions,
    notes: &'a SourceNotes,
    scratch: &'a Path,
    /// The TTLs of the leases that events have named.
    ttls: RefCell<BTreeMap<i64, i64>>,
    /// Whether events are on their way into the log. A large revision takes long.
    is_applying: Cell<bool>,
    /// Locked for writing while the source hashes. Calls beside the hash would time out and end the session, so they lock it for reading.
    hashing: RwLock<()>,
    /// The changes up to this revision were copied before the source compacted them.
    intact: Cell<Revision>,
    reachable: RefCell<Reachable>,
}

impl<'a> Session<'a> {
    pub fn new(
        log: &'a Log,
        etcd: Etcd,
        options: &'a StandbyOptions,
        notes: &'a SourceNotes,
        scratch: &'a Path,
    ) -> Session<'a> {
        Session {
            log,
            etcd,
            options,
            notes,
            scratch,
            ttls: RefCell::default(),
            is_applying: Cell::default(),
            hashing: RwLock::default(),
            intact: Cell::default(),
            reachable: RefCell::default(),
        }
    }

    /// Returns `Ok` if there is nothing left to copy.
    pub async fn run(self) -> Result<(), Failure> {
        let ended = self.work().await;
        if matches!(&ended, Err(Failure::Trouble(why)) if why == REFUSED) && !self.local().auth().is_enabled()
        {
            // The source no longer shows its data to everybody. Its copy must not either.
            let extras = self.read(|state| Ok(state.contents().extras().ok()));
            let mut accounts = extras.await?.map(|extras| extras.accounts).unwrap_or_default();
            accounts.is_enabled = true;
            self.log.apply(Step::Accounts(accounts)).await?;
            self.notes.guessed.set(None);
        }
        ended
    }

    async fn work(&self) -> Result<(), Failure> {
        promotion::recover(self.log, self).await?;
        if self.log.state().phase == Phase::Stopped {
            sleep(INTERVAL).await;
            return Ok(());
        }
        let known = self.notes.position();
        let found = self.look().await?.position;
        let is_verified = self.verify(known, found).await?;
        // A token may have expired during a hash. A read renews it, whereas etcd 3.4 tells a watch that it lacks the permission.
        self.source_revision().await?;
        tokio::select! {
            Err(failure) = self.copy_changes() => Err(failure),
            ended = self.verify_and_copy(is_verified, found) => ended,
        }
    }

    async fn verify_and_copy(&self, is_verified: bool, position: Position) -> Result<(), Failure> {
        match is_verified {
            true => self.copy_compaction().await?,
            false => self.prove_newest().await?,
        }
        self.notes.set_position(position);
        tracing::info!(revision = self.revision(), "copying etcd as its standby");
        tokio::select! {
            Err(failure) = self.measure_lag() => Err(failure),
            ended = self.keep_up_and_promote() => ended,
        }
    }

    async fn keep_up_and_promote(&self) -> Result<(), Failure> {
        loop {
            self.keep_up().await?;
            if self.log.state().phase == Phase::Promoting {
                return self.promote().await;
            }
            let callers = self.log.handle.standby_checks().take();
            if let Err(failure) = self.prove_newest().await {
                callers.answer(&Err(failure.to_string()));
                return Err(failure);
            }
            // What prevents a promotion does not prevent copying.
            let checked = self.check_source().await;
            callers.answer(&checked.map(drop).map_err(|failure| failure.to_string()));
        }
    }

    /// Copies what no watch reports, until an operator asks for a promotion or a check.
    async fn keep_up(&self) -> Result<(), Failure> {
        let small = async || {
            promotion::release(self.log, self).await?;
            self.copy_compaction().await?;
            self.copy_leases(false).await
        };
        let accounts = async || {
            if !self.notes.snapshots.remaining().is_zero() {
                return Ok(());
            }
            let may_guess = self
                .notes
                .guessed
                .get()
                .is_none_or(|at| at.elapsed() > GUESS_INTERVAL);
            self.copy_accounts(may_guess).await?;
            if may_guess {
                self.notes.guessed.set(Some(Instant::now()));
            }
            Ok(())
        };
        let asked = async {
            while self.log.state().phase != Phase::Promoting && !self.log.handle.standby_checks().is_asked() {
                sleep(5 * POLL).await;
            }
        };
        tokio::select! {
            Err(failure) = repeat(small) => Err(failure),
            Err(failure) = repeat(accounts) => Err(failure),
            () = asked => Ok(()),
        }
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

    /// Fails unless the source is still the store that takes the writes.
    async fn look(&self) -> Result<Sighting, Failure> {
        let sighting = self.etcd.look(self.log.state().source, self.revision()).await?;
        promotion::check_fences(self.log.id(), self.log.state().attempts, &sighting.fences)?;
        Ok(sighting)
    }

    async fn source_revision(&self) -> Result<Revision, Failure> {
        Ok(self.look().await?.revision)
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
            let revision = match self.hashing.try_read() {
                Ok(_no_hash) => self.source_revision().await?,
                // The source is fenced at this revision. The contacts tell `kvorum promote` that the leader still works.
                Err(_) if self.log.state().phase == Phase::Promoting => self.revision(),
                Err(_) => {
                    sleep(5 * POLL).await;
                    continue;
                }
            };
            let now = Instant::now();
            let (target, since) = *awaited.get_or_insert((revision, now));
            while self.revision() < target && now.elapsed() < INTERVAL {
                sleep(POLL).await;
            }
            awaited = awaited.filter(|_| self.revision() < target);
            let lag_ms = since.elapsed().as_millis() as u64;
            // A contact lets linearizable reads go on.
            self.log.apply(Step::Contact { revision, lag_ms }).await?;
            sleep(INTERVAL.saturating_sub(now.elapsed())).await;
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
        if !unknown.is_empty() {
            let _no_hash = self.hashing.read().await;
            let learned = self.etcd.ttls(unknown).await?;
            self.ttls.borrow_mut().extend(learned.iter().copied());
            leases.extend(learned);
        }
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
        let own = self.local().facts();
        if let Some(compacted) = self.etcd.compacted_above(own.compacted).await? {
            if compacted > self.intact.get() && omits_deletions(&self.etcd.status().await?.version) {
                self.reach(compacted).await?;
                self.check_deletions(compacted).await?;
            }
            self.compact(compacted).await?;
        }
        self.intact.set(own.revision);
        Ok(())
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
            let accounts = self
                .notes
                .snapshots
                .after(self.etcd.accounts(self.scratch))
                .await?;
            // The snapshot may be from a member that lags.
            if accounts.revision.max(1) >= own.revision() && !own.has(&accounts) {
                self.log.apply(Step::Accounts(accounts)).await?;
            }
        }
        Ok(())
    }
}

async fn repeat(work: impl AsyncFn() -> Result<(), Failure>) -> Never {
    let pause = Pause::default();
    loop {
        pause.after(work()).await?;
        sleep(pause.remaining()).await;
    }
}

fn event(event: mvcc::Event) -> Option<Event> {
    let kind = match event.r#type() {
        mvcc::event::EventType::Put => EventKind::Put,
        mvcc::event::EventType::Delete => EventKind::Delete,
    };
    Some(Event {
        kind,
        kv: record(event.kv?),
        prev_kv: None,
    })
}

fn record(kv: mvcc::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    }
}
