//! The threads that flush and compact, and how the applier waits for them.
//!
//! One thread flushes sealed memtables, oldest first, one at a time; one compacts; one collects large values. A full disk is reported and
//! the work is tried again; any other failure latches and ends all. None touches the memtable that takes
//! writes.

use std::collections::VecDeque;
use std::fs;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use lsm_tree::{AbstractTree, Table};

use super::fault::{Fault, caught, guarded};
use super::manifest::Manifest;
use super::memtable::Memtable;
use super::pace::step_back;
use super::removal::Removal;
use super::shape::{Shape, Tables};
use super::signals::Signals;
use super::values::collect::{BYTES_MIN, Flushed, Goal, collect_loop};
use super::values::file::{ValueFile, Writer};
use super::values::hot::HotValues;
use super::values::{Pointer, Values};
use super::write_behind::WriteBehind;
use super::{L0_RUNS_MAX, SEALED_MAX, Shared, lock, merges, shape};

/// How long a worker waits before it tries a full disk again.
fn retry_after() -> Duration {
    // The tests of `fault_points` meet hundreds of full disks.
    match cfg!(test) && std::env::var_os("KVORUM_STORE_SHIM").is_some() {
        true => Duration::from_millis(10),
        false => Duration::from_secs(1),
    }
}

/// Size of the tables that a rewriting of all makes; the tree's own choice for its last level.
const REWRITTEN_TABLE_BYTES: u64 = 64 << 20;

/// So many deletions that are not merged away make a read of an emptied range slow,
pub(super) const LITTER_MIN: u64 = 10_000;
/// and all tables are merged for them, if they are at least this part of all entries: one in so many. That bounds what is
/// written to get rid of one.
const LITTER_PART: u64 = 8;
/// Bytes that such merges write a second, on average over the time until the next one may begin.
const RECLAIM_BYTES_PER_SECOND_MEAN: u64 = 2 << 20;

/// The memtables and tables that new views read.
pub(super) struct Structure {
    active: Arc<Memtable>,
    /// Oldest first, each with the mark of its last batch.
    sealed: VecDeque<(Arc<Memtable>, u64)>,
    tables: Arc<Tables>,
    values: Arc<Values>,
    hot: Arc<HotValues>,
}

impl Structure {
    pub(super) fn new(
        active: Arc<Memtable>,
        tables: Arc<Tables>,
        values: Arc<Values>,
        hot: Arc<HotValues>,
    ) -> Self {
        Self {
            active,
            sealed: VecDeque::new(),
            tables,
            values,
            hot,
        }
    }

    pub(super) fn files(&self) -> (Arc<Tables>, Arc<Values>) {
        (self.tables.clone(), self.values.clone())
    }

    /// Seals the active memtable, whose last batch has this mark. Returns the new active one.
    pub(super) fn rotate(&mut self, mark: u64) -> Arc<Memtable> {
        let next = Arc::new(self.active.successor());
        self.sealed
            .push_back((std::mem::replace(&mut self.active, next), mark));
        self.active.clone()
    }

    pub(super) fn shape(&self) -> Shape {
        let sealed = self.sealed.iter().rev().map(|(memtable, _)| memtable.clone());
        Shape {
            memtables: std::iter::once(self.active.clone()).chain(sealed).collect(),
            tables: self.tables.clone(),
            values: self.values.clone(),
            hot: self.hot.clone(),
        }
    }

    pub(super) fn sealed_bytes(&self) -> u64 {
        self.sealed.iter().map(|(memtable, _)| memtable.size()).sum()
    }
}

/// What the threads tell each other.
#[derive(Default)]
pub(super) struct Control {
    signals: Arc<Signals>,
    /// The failure that ended the store's life.
    latched: Option<Fault>,
    /// The last attempt of a worker met a full disk.
    no_space: bool,
    /// A worker that waits for a full disk shall try again now.
    retry: bool,
    /// Sealed memtables that are not yet durable.
    unflushed: usize,
    /// Entries of all tables, and deletions among them, after the last change.
    entries: u64,
    deletions: u64,
    /// The tree has changed since the compaction looked at it.
    compact: bool,
    /// There was a flush since the last survey of the values.
    pub(super) collect: bool,
    pub(super) flushed: Flushed,
    /// The disk is short of space, and a merge of all tables may free some.
    relieve: bool,
    /// How often all tables were to be written anew, and how often they were.
    rewrites_wanted: u64,
    rewrites_done: u64,
}

impl Control {
    pub(super) fn signals(&self) -> Arc<Signals> {
        self.signals.clone()
    }

    pub(super) fn ended(&self) -> bool {
        self.latched.is_some() || self.signals.stop.load(Ordering::Relaxed)
    }

    /// Whether another memtable may be sealed.
    fn may_seal(&self) -> bool {
        self.unflushed < SEALED_MAX && self.signals.pace().l0_runs < L0_RUNS_MAX
    }

    /// Whether a memtable may be sealed before it is full.
    fn may_seal_early(&self) -> bool {
        self.may_seal() && !self.signals.pace().is_crowded()
    }

    /// The merge waits for the deletions that are still in memory.
    fn is_relief_due(&self) -> bool {
        self.relieve && self.unflushed == 0 && self.deletions > 0
    }

    /// Whether so many more deletions and entries are worth a merge of all tables.
    fn is_littered(&self, deletions: u64, entries: u64) -> bool {
        let deletions = self.deletions + deletions;
        deletions >= LITTER_MIN && deletions * LITTER_PART >= self.entries + entries
    }
}

/// Starts the threads of a store.
pub(super) fn start(shared: &Arc<Shared>, workers: &mut Vec<JoinHandle<()>>) -> Result<(), Fault> {
    shared.note_l0_runs()?;
    lock(&shared.control).collect = true;
    for (name, body) in [
        ("store-flush", flush_loop as fn(&Shared)),
        ("store-compact", compact_loop),
        ("store-values", collect_loop),
    ] {
        let shared = shared.clone();
        let worker = thread::Builder::new()
            .name(name.into())
            .spawn(move || body(&shared))
            .map_err(|error| Fault::io("starting a thread of the store", &error))?;
        workers.push(worker);
    }
    Ok(())
}

fn flush_loop(shared: &Shared) {
    loop {
        let mut control = lock(&shared.control);
        while !control.ended() && control.unflushed == 0 {
            control = shared.work.wait(control).unwrap_or_else(PoisonError::into_inner);
        }
        if control.ended() {
            return;
        }
        drop(control);
        shared.report(caught("flushing", || shared.flush_step()));
    }
}

fn compact_loop(shared: &Shared) {
    step_back();
    let mut reclaim_from = Instant::now();
    loop {
        let mut control = lock(&shared.control);
        let is_awaited = control.rewrites_done < control.rewrites_wanted;
        shared
            .signals
            .rewrite_awaited
            .store(is_awaited, Ordering::Relaxed);
        let mut reclaims = false;
        while !control.ended()
            && !control.compact
            && !control.is_relief_due()
            && control.rewrites_done == control.rewrites_wanted
        {
            let pause = reclaim_from.saturating_duration_since(Instant::now());
            let is_littered = control.is_littered(0, 0);
            reclaims = is_littered && pause.is_zero();
            if reclaims {
                break;
            }
            let pause = if is_littered { pause } else { Duration::MAX };
            let woken = shared.work.wait_timeout(control, pause);
            control = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        if control.ended() {
            return;
        }
        if control.is_relief_due() {
            control.relieve = false;
            drop(control);
            if shared.is_short() {
                shared.try_rewrite();
            }
            continue;
        }
        if reclaims {
            drop(control);
            reclaim_from = Instant::now() + shared.reclaim_step();
            continue;
        }
        if control.rewrites_done < control.rewrites_wanted {
            let wanted = control.rewrites_wanted;
            drop(control);
            let result = caught("rewriting all tables", || {
                shared.rewrite_step()?;
                while shared.collect(Goal::Thorough, &mut Duration::default())? {}
                Ok(())
            });
            if result.is_ok() {
                lock(&shared.control).rewrites_done = wanted;
                shared.progress.notify_all();
            } else if matches!(result, Err(Fault::NoSpace(_))) {
                // Further attempts would keep this thread from the smaller merges that can free space.
                let mut control = lock(&shared.control);
                control.rewrites_wanted = control.rewrites_done;
            }
            shared.report(result);
            continue;
        }
        control.compact = false;
        drop(control);
        let result = caught("compacting", || shared.compact_step());
        if result.is_err() {
            lock(&shared.control).compact = true;
        }
        shared.report(result);
    }
}

impl Shared {
    /// Flushes the oldest sealed memtable, or completes a flush whose manifest is not written yet.
    fn flush_step(&self) -> Result<(), Fault> {
        self.settle()?;
        self.retire_unused_values()?;
        let oldest = lock(&self.structure).sealed.front().cloned();
        let Some((memtable, mark)) = oldest else {
            return Ok(());
        };
        let mut flushed = Flushed::default();
        {
            let _busy = self.tables_busy.read().unwrap_or_else(PoisonError::into_inner);
            let mut behind = WriteBehind::new(self.home.tables());
            let mut values = Writer::new(self.home.values(), &self.value_file_ids);
            let apart_bytes_min = self.apart_bytes_min.load(Ordering::Relaxed);
            let tables = guarded("flushing a memtable", || {
                // Only the newest version of each key: every view that will read the table sees all of these batches.
                let items = memtable.newest().map(|mut item| {
                    flushed.has_deletions |= item.is_tombstone();
                    if item.value.len() >= apart_bytes_min || Pointer::decode(&item.value).is_some() {
                        let number = self.next_value.fetch_add(1, Ordering::Relaxed);
                        item.value = values.write(number, &item.value, self.options.compress)?.into();
                    }
                    behind.wrote(item.key.user_key.len() + item.value.len())?;
                    Ok(item)
                });
                self.tree.flush_to_tables(items)
            })?;
            let tables = tables
                .expect("a tree that keeps its values together writes tables")
                .0;
            // The manifest lists a value before any table points to it.
            let files = values.finish()?;
            flushed.value_bytes = files.iter().map(|file| file.listing.bytes).sum();
            self.change_values(Vec::new(), files)?;
            let watermark = self.published.number();
            // This syncs files, so it runs without the lock that the applier needs to seal a memtable. For a moment,
            // views then find the same entries in the memtable and in the new tables.
            self.signals.commits.run(&self.tree, "registering a flush", &|| {
                self.tree.register_tables(&tables, None, None, &[], watermark)
            })?;
            self.adopt_tables()?;
            let mut structure = lock(&self.structure);
            structure.sealed.pop_front();
            self.published.reshape(structure.shape());
        }
        drop(memtable);
        self.settled_values
            .store(self.next_value.load(Ordering::Relaxed), Ordering::Release);
        let mut control = lock(&self.control);
        control.collect = true;
        control.flushed.value_bytes += flushed.value_bytes;
        control.flushed.has_deletions |= flushed.has_deletions;
        drop(control);
        self.changed(Some(mark))
    }

    /// Frees the value files of a flush that met a full disk before its table was part of the tree. The next attempt needs
    /// their space, and the collection leaves them alone until a flush succeeds.
    fn retire_unused_values(&self) -> Result<(), Fault> {
        let settled = self.settled_values.load(Ordering::Acquire);
        let values = lock(&self.structure).values.clone();
        let unused = values.files().filter(|file| file.listing.first >= settled);
        let unused = unused.cloned().collect();
        drop(values);
        self.change_values(unused, Vec::new())
    }

    /// Replaces value files, for readers and in the manifest. Retired ones are removed when no manifest lists them and no view
    /// holds them.
    pub(super) fn change_values(
        &self,
        mut retired: Vec<Arc<ValueFile>>,
        added: Vec<Arc<ValueFile>>,
    ) -> Result<(), Fault> {
        if retired.is_empty() && added.is_empty() {
            return self.settle();
        }
        added.iter().for_each(|file| file.keep(true));
        let adopting = lock(&self.adopting);
        let mut structure = lock(&self.structure);
        let values = structure.values.with(&retired, &added);
        structure.values = values.clone();
        self.published.reshape(structure.shape());
        drop(structure);
        let mut stated = lock(&self.manifest);
        // With the present tables: an older version of the tree may point into the retired files.
        stated.manifest = Manifest::of(&self.tree, self.home.number, stated.manifest.mark, None)?;
        stated.manifest.next_value = self.next_value.load(Ordering::Relaxed);
        stated.manifest.values = values.files().map(|file| file.listing).collect();
        stated.durable = false;
        stated.retired.append(&mut retired);
        drop((stated, adopting));
        self.settle()
    }

    /// Has the compaction's thread merge all tables, and waits until it has.
    pub(super) fn rewrite(&self) -> Result<(), Fault> {
        let mut control = lock(&self.control);
        control.rewrites_wanted += 1;
        self.signals.rewrite_awaited.store(true, Ordering::Relaxed);
        let wanted = control.rewrites_wanted;
        self.work.notify_all();
        while control.rewrites_done < wanted {
            if control.ended() {
                return Err(control.latched.clone().unwrap_or(Fault::Stopped));
            }
            if control.no_space || control.rewrites_wanted < wanted {
                return Err(Fault::NoSpace("the store's disk is full".into()));
            }
            control = self
                .progress
                .wait(control)
                .unwrap_or_else(PoisonError::into_inner);
        }
        Ok(())
    }

    /// Merges all tables, so that deletions go with what they have deleted; the pause that is due afterwards. Whatever ends
    /// the attempt early, nobody waits for it.
    fn reclaim_step(&self) -> Duration {
        let signals = lock(&self.control).signals();
        let bytes = self.published.bytes();
        signals.reclaims.store(true, Ordering::Relaxed);
        self.try_rewrite();
        signals.reclaims.store(false, Ordering::Relaxed);
        Duration::from_secs(1 + bytes / RECLAIM_BYTES_PER_SECOND_MEAN)
    }

    /// Merges all tables, if the disk has room for the result.
    fn try_rewrite(&self) {
        match caught("merging deletions away", || self.rewrite_step()) {
            Err(Fault::NoSpace(_)) => self.remove_strays(),
            result => self.report(result),
        }
    }

    /// Has the workers free what they can. Deletions in memory are flushed for that.
    pub(super) fn relieve(&self) {
        let mut writer = lock(&self.writer);
        let may_seal = lock(&self.control).may_seal();
        if may_seal && writer.deletions > 0 {
            self.rotate(&mut writer);
        }
        let mut control = lock(&self.control);
        control.relieve = true;
        control.compact = true;
        control.collect = true;
        self.work.notify_all();
    }

    /// Has the compaction look for a merge, although the tree has not changed.
    pub(super) fn wake_compaction(&self) {
        lock(&self.control).compact = true;
        self.work.notify_all();
    }

    /// Whether a flush would begin at once, and not crowd level 0.
    pub(super) fn is_flush_idle(&self) -> bool {
        let control = lock(&self.control);
        control.unflushed == 0 && control.may_seal_early()
    }

    /// Flushes all batches, for a thread that may outlive the store.
    pub(super) fn flush_unless_closed(&self) -> Result<(), Fault> {
        let mut writer = lock(&self.writer);
        self.rotate(&mut writer);
        self.wait(lock(&self.control), |control| {
            control.unflushed == 0 || control.ended()
        })?;
        match self.signals.stop.load(Ordering::Relaxed) {
            true => Err(Fault::Stopped),
            false => Ok(()),
        }
    }

    /// Whether all tables should be merged once the active memtable, with so many deletions and entries, is one of them;
    /// and there is room to seal it.
    pub(super) fn would_be_littered(&self, deletions: u64, entries: u64) -> bool {
        let control = lock(&self.control);
        control.may_seal_early() && control.is_littered(deletions, entries)
    }

    /// Whether so many deletions in the active memtable may free an eighth of the store, and there is room to seal it. Each may
    /// delete a value as large as the largest mean of a file.
    pub(super) fn may_free_values(&self, deletions: u64) -> bool {
        let (tables, values) = lock(&self.structure).files();
        let largest = values
            .files()
            .map(|file| file.listing.bytes / file.listing.values)
            .max();
        let freed = (deletions * largest.unwrap_or(0)).min(values.bytes());
        freed >= BYTES_MIN.max((tables.bytes() + values.bytes()) / 8) && lock(&self.control).may_seal_early()
    }

    pub(super) fn rewrite_step(&self) -> Result<(), Fault> {
        self.settle()?;
        let replaced = {
            let _busy = self.tables_busy.read().unwrap_or_else(PoisonError::into_inner);
            let watermark = self.published.number();
            self.merge("rewriting all tables", &|| {
                self.tree.major_compact(REWRITTEN_TABLE_BYTES, watermark)
            })?;
            self.adopt_tables()?
        };
        self.merged(replaced)
    }

    /// Lets the tree make one change, if it sees one to make, and comes back for the next.
    fn compact_step(&self) -> Result<(), Fault> {
        self.settle()?;
        let version = || {
            guarded("reading the tree's version", || {
                Ok(self.tree.current_version().id())
            })
        };
        let before = version()?;
        let replaced = {
            let _busy = self.tables_busy.read().unwrap_or_else(PoisonError::into_inner);
            // Views hold what they read themselves; all the same, no version that the youngest one may see
            // is given up.
            let watermark = self.published.number();
            let is_tight = self.signals.tight.load(Ordering::Relaxed);
            if is_tight || self.is_short() && lock(&self.control).deletions > 0 {
                self.merge("compacting", &|| merges::drain(&self.tree, watermark))?;
            }
            if version()? == before {
                let has_room = self.signals.roomy.load(Ordering::Relaxed);
                self.signals.rests.store(has_room, Ordering::Relaxed);
                let result = self.merge("compacting", &|| merges::step(&self.tree, has_room, watermark));
                self.signals.rests.store(false, Ordering::Relaxed);
                result?;
            }
            if version()? == before {
                return Ok(());
            }
            self.adopt_tables()?
        };
        self.merged(replaced)
    }

    /// Ends a merge.
    fn merged(&self, replaced: Vec<Table>) -> Result<(), Fault> {
        self.changed(None)?;
        let mut removal = Removal::new(|| self.signals.is_leisurely());
        for table in replaced {
            removal.remove(&table.path.clone(), table);
        }
        Ok(())
    }

    pub(super) fn merge(&self, what: &str, change: &dyn Fn() -> lsm_tree::Result<()>) -> Result<(), Fault> {
        self.signals.commits.merge(&self.tree, what, change)
    }

    /// Ends a change of the tree's tables while `tables_busy` is held: from now on readers use the new tables, and
    /// [`Self::remove_strays`] keeps them. Returns the tables that are gone; the last reference to one removes its file.
    fn adopt_tables(&self) -> Result<Vec<Table>, Fault> {
        self.know_tables()?;
        let _adopting = lock(&self.adopting);
        let tables = Tables::capture(&self.tree)?;
        let mut structure = lock(&self.structure);
        let earlier = std::mem::replace(&mut structure.tables, tables.clone());
        self.published.reshape(structure.shape());
        drop(structure);
        Ok(earlier.missing_in(&tables))
    }

    fn know_tables(&self) -> Result<(), Fault> {
        guarded("listing the tree's tables", || {
            let version = self.tree.current_version();
            lock(&self.manifest)
                .known
                .extend(version.iter_tables().map(|table| table.id()));
            Ok(())
        })
    }

    /// States a change of the tree: `mark` is that of a memtable that has just been flushed.
    fn changed(&self, mark: Option<u64>) -> Result<(), Fault> {
        let mut stated = lock(&self.manifest);
        let flushed = mark.unwrap_or(stated.manifest.mark);
        stated.manifest = Manifest::of(&self.tree, self.home.number, flushed, Some(&stated.manifest))?;
        stated.durable = false;
        stated.owed += usize::from(mark.is_some());
        drop(stated);
        self.note_l0_runs()?;
        self.home.anchor.check()?;
        shape::prune(&self.tree)?;
        self.settle()
    }

    /// Writes the manifest if the last one is not durable, and then says what it makes durable.
    fn settle(&self) -> Result<(), Fault> {
        // Each flush and each merge begins and ends here.
        self.home.anchor.check()?;
        let mut stated = lock(&self.manifest);
        if stated.durable {
            return Ok(());
        }
        stated.manifest.write(self.home.path())?;
        stated.durable = true;
        let retired = std::mem::take(&mut stated.retired);
        retired.iter().for_each(|file| file.keep(false));
        self.flushed_mark.store(stated.manifest.mark, Ordering::Release);
        lock(&self.control).unflushed -= std::mem::take(&mut stated.owed);
        self.work.notify_all();
        self.progress.notify_all();
        // The last reference to a file removes it.
        drop(stated);
        drop(retired);
        Ok(())
    }

    /// Tells the applier and the compaction how level 0 stands.
    fn note_l0_runs(&self) -> Result<(), Fault> {
        let (runs, entries, deletions) = guarded("counting runs and entries", || {
            let version = self.tree.current_version();
            let tables = || version.iter_tables();
            Ok((
                self.tree.l0_run_count(),
                tables().map(|table| table.metadata.item_count).sum(),
                tables().map(|table| table.tombstone_count()).sum(),
            ))
        })?;
        let mut control = lock(&self.control);
        (control.entries, control.deletions) = (entries, deletions);
        self.signals.l0_runs.store(runs, Ordering::Relaxed);
        control.compact = true;
        drop(control);
        self.work.notify_all();
        self.progress.notify_all();
        Ok(())
    }

    /// Takes a worker's result: a full disk is waited for, other failures latch.
    fn report(&self, result: Result<(), Fault>) {
        match result {
            Ok(()) => {
                lock(&self.control).no_space = false;
                return;
            }
            Err(Fault::Stopped) => return self.remove_strays(),
            Err(Fault::NoSpace(_)) => self.remove_strays(),
            Err(fault) => return self.latch(&fault),
        }
        let mut control = lock(&self.control);
        control.no_space = true;
        control.retry = false;
        self.progress.notify_all();
        let retry_at = Instant::now() + retry_after();
        while !control.ended() && !control.retry {
            let left = retry_at.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            control = self
                .work
                .wait_timeout(control, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// Removes what failed attempts have left: the tree itself does so only at the next start, and until then
    /// the disk that they filled would stay full.
    pub(super) fn remove_strays(&self) {
        // Alone: no table is being written that is not registered yet.
        let _alone = self.tables_busy.write().unwrap_or_else(PoisonError::into_inner);
        if self.signals.commits.has_failed() {
            return;
        }
        // A step that failed after it had changed the tree did not get as far as to adopt its tables.
        if self.know_tables().is_err() || self.home.anchor.check().is_err() {
            return;
        }
        let stated = lock(&self.manifest);
        let Ok(entries) = fs::read_dir(self.home.tables()) else {
            return;
        };
        for entry in entries.flatten() {
            let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if id.is_some_and(|id: u64| !stated.known.contains(&id)) {
                // One that stays is removed at the next start.
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    pub(super) fn latch(&self, fault: &Fault) {
        self.home.note(fault);
        lock(&self.control).latched.get_or_insert_with(|| fault.clone());
        self.work.notify_all();
        self.progress.notify_all();
    }

    /// The latched failure, if there is one. Damage that a reader has found latches here.
    pub(super) fn check(&self) -> Result<(), Fault> {
        if let Some(why) = self.home.damage() {
            self.latch(&Fault::Corrupt(why.clone()));
        }
        lock(&self.control).latched.clone().map_or(Ok(()), Err)
    }

    pub(super) fn stop(&self) {
        lock(&self.control).signals.stop.store(true, Ordering::Relaxed);
        self.work.notify_all();
        self.progress.notify_all();
    }

    /// Counts a memtable that was just sealed, and wakes the flush.
    pub(super) fn sealed_one(&self) {
        lock(&self.control).unflushed += 1;
        self.work.notify_all();
    }

    /// Delays the applier after a write of `bytes` while level 0 is crowded. The compaction catches up meanwhile. Without
    /// that, writes would run into [`L0_RUNS_MAX`] and stop for a whole merge, which takes longer than a request may.
    pub(super) fn throttle(&self, bytes: u64) {
        let delay = || self.signals.pace().write_delay(bytes);
        let is_behind = |control: &mut Control| !delay().is_zero() && !control.no_space && !control.ended();
        if !delay().is_zero() {
            drop(
                self.progress
                    .wait_timeout_while(lock(&self.control), delay(), is_behind),
            );
        }
    }

    /// Waits until another memtable may be sealed.
    pub(super) fn wait_for_room(&self) -> Result<(), Fault> {
        self.wait(lock(&self.control), Control::may_seal)
    }

    /// Waits until no sealed memtable is left. A full disk is tried once more.
    pub(super) fn wait_for_flush(&self) -> Result<(), Fault> {
        let mut control = lock(&self.control);
        if control.no_space {
            control.no_space = false;
            control.retry = true;
            self.work.notify_all();
        }
        self.wait(control, |control| control.unflushed == 0)
    }

    fn wait(
        &self,
        mut control: MutexGuard<'_, Control>,
        enough: impl Fn(&Control) -> bool,
    ) -> Result<(), Fault> {
        loop {
            if let Some(fault) = &control.latched {
                return Err(fault.clone());
            }
            if enough(&control) {
                return Ok(());
            }
            if control.no_space {
                return Err(Fault::NoSpace("the store's disk is full".into()));
            }
            control = self
                .progress
                .wait(control)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }
}
