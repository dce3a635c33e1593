//! The store on disk: an LSM tree without a journal of its own, because the Raft log already is one.
//!
//! A batch goes to a [`memtable`], which [`flush`] writes to [`table`] files, and its large [`values`] to files of their own. [`tables`]
//! orders the tables, and [`merge`] keeps them few and free of garbage, at the [`pace`] of the writes and within the free [`space`]. Each
//! change is a [`commit`] of a [`version`] and a [`manifest`], in the directory that [`layout`] describes, with few [`syncs`] in a row. Readers hold a [`view`],
//! and [`holds`] tracks the long ones. Threads, the clock and the free space come from the [`host`].
//! `docs/internals/design/store-format.md` has the files byte by byte and every rule with its reason.
//!
//! Invariants:
//! - A batch is one sequence number of the tree, and its mark is a key written with it. Sequence numbers are the
//!   tree's own: they are never compared with a mark, an index or a revision.
//! - Memtables are rotated between batches only, and flushed one at a time, oldest first, each in
//!   one atomic change of the tree: so the disk always holds exactly a prefix of the batches.
//! - `flushed_mark` moves only after the manifest that promises it is durable.
//!
//! Faults survived: a kill at any instant (the prefix that was flushed is there); a full disk (data stays in
//! memory, the work is retried); a flipped bit or a lost file (reported as corruption, never served; whoever finds it ends the store,
//! and [`rebuild`] replaces it). Any other IO error latches: the store answers no further write.

// The engine lies beyond the seam: its threads and its clock (the age of a view, the pause before a full disk is
// tried again) decide nothing that is replicated.
#![allow(clippy::disallowed_methods)]

mod blocks;
mod commit;
mod control;
mod fault;
#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod fault_points;
mod flush;
mod graveyard;
mod holds;
mod host;
mod install;
mod layout;
mod manifest;
mod memtable;
mod merge;
mod newest;
mod open;
mod pace;
mod presence;
mod rebuild;
mod removal;
mod scrub;
mod shape;
mod space;
mod syncs;
mod table;
mod tables;
#[cfg(test)]
mod tests;
mod values;
mod version;
mod view;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lsm_tree::SeqNo;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::commit::Catalog;
use self::control::Control;
use self::fault::Fault;
use self::graveyard::Graveyard;
pub use self::holds::Holder;
use self::holds::NamedViews;
use self::host::{Bug, Host, System};
pub use self::install::Installer;
pub use self::layout::InstallRecord;
use self::layout::{Current, Generation};
use self::memtable::Memtable;
use self::merge::schedule::{Notice, Schedule};
use self::open::Opened;
pub use self::presence::{LostFile, Presence};
pub use self::rebuild::damaged_files;
pub use self::scrub::Scrub;
use self::shape::Structure;
use self::space::Space;
pub use self::space::{Footprint, Upkeep};
use self::table::TableDir;
use self::table::writer::{TableFormat, TableWriter};
use self::tables::Tables;
use self::values::collect::Goal;
use self::values::hot::HotValues;
pub use self::version::count_listed_tables;
pub use self::view::LsmView;
use self::view::Published;
use crate::history::{Expired, Horizon};
use crate::{Batch, STORE_KEY_BYTES_MAX, Store, StoreError};

/// From this feature level on, the store keeps large values in files of their own. Earlier versions cannot open such a store.
const VALUES_APART: u32 = 6;

/// From this feature level on, the store drops compacted history by itself, and has segments. Earlier versions cannot open such a store.
pub const HISTORY_EXPIRES: u32 = 8;

/// Where the mark of the last batch is kept. Keys from here on are the store's own.
const MARK_KEY: &[u8] = b"\xff\xffmark";

/// The usual size of a table. A step of a merge needs one table of each of its runs, so tables are small.
const TABLE_BYTES_MAX: u64 = 4 << 20;

/// Sealed memtables that may wait for the flush before the applier waits.
const SEALED_MAX: usize = 3;

/// A memtable is sealed at this size whatever the options say, because its positions have 32 bits.
const SEAL_BYTES_MAX: u64 = 2 << 30;

/// How an [`LsmStore`] uses memory and disk.
#[derive(Clone, Debug)]
pub struct Options {
    /// Size at which a memtable is sealed and flushed. What is not flushed, which a restart replays from the
    /// log, stays under five times this.
    pub memtable_bytes: u64,
    /// Has each memtable sealed somewhere between three quarters of that size and all of it, drawn from this seed. Members
    /// apply the same writes: with seeds of their own they do not all flush in the same moment, and a majority of
    /// them is not flushing. `None`: at that size.
    pub stagger: Option<u64>,
    /// Memory for blocks of table files, and for large values that are read often.
    pub cache_bytes: u64,
    /// How long a view may be read after a batch, a flush or a compaction has superseded it.
    pub view_age_max: Duration,
    /// Compress tables and value files with LZ4.
    pub compress: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            memtable_bytes: 16 << 20,
            stagger: None,
            cache_bytes: 64 << 20,
            view_age_max: Duration::from_secs(600),
            compress: true,
        }
    }
}

impl Options {
    /// The size at which the memtable that follows this mark is sealed.
    fn seal_bytes(&self, mark: u64) -> u64 {
        let bytes = self.memtable_bytes.min(SEAL_BYTES_MAX);
        let Some(seed) = self.stagger else {
            return bytes;
        };
        let drawn = xxh3_64_with_seed(&mark.to_le_bytes(), seed);
        bytes - drawn % (bytes / 4).max(1)
    }

    /// The size of new tables. Small memtables give smaller ones, for as long as all tables together have few `bytes`.
    fn table_bytes(&self, bytes: u64) -> u64 {
        (self.memtable_bytes / 4)
            .max(bytes / 256)
            .clamp(1, TABLE_BYTES_MAX)
    }

    /// The hard limit of what is not flushed: beyond it a write waits, and is refused if the disk is full.
    fn unflushed_bytes_max(&self) -> u64 {
        self.memtable_bytes * (SEALED_MAX as u64 + 2)
    }
}

/// A [`Store`] on disk. Dropping it stops its threads and loses what was not flushed; the log has it.
///
/// One store of a directory is open at a time; a data directory's own lock keeps other processes away.
pub struct LsmStore {
    shared: Arc<Shared>,
    workers: Vec<JoinHandle<()>>,
}

/// What the store, its workers and nobody else share.
///
/// Locks are taken in this order: `writer`, `collecting`, `catalog`, `structure`, the published state's, `control`.
struct Shared {
    options: Options,
    host: Arc<dyn Host>,
    /// The applier's: the memtable that takes writes.
    writer: Mutex<Writer>,
    /// Which memtables there are. Held while it changes and until the change is published.
    structure: Mutex<Structure>,
    published: Published,
    named_views: Arc<NamedViews>,
    /// Held during a commit.
    catalog: Mutex<Catalog>,
    control: Mutex<Control>,
    /// Signals each change of `control`.
    changed: Condvar,
    is_closing: AtomicBool,
    /// Set while an [`Installer`] fills the store.
    is_loading: AtomicBool,
    /// Set from the feature level [`HISTORY_EXPIRES`] on.
    expires_history: AtomicBool,
    table_dir: TableDir,
    next_rank: AtomicU64,
    flushed_mark: AtomicU64,
    /// Values from this size on go into value files.
    apart_bytes_min: AtomicUsize,
    /// The number of the next value.
    next_value: AtomicU64,
    value_file_ids: AtomicU64,
    /// Held by the one who replaces value files.
    collecting: Mutex<()>,
    space: Space,
    graveyard: Arc<Graveyard>,
    home: Arc<Generation>,
}

struct Writer {
    active: Arc<Memtable>,
    /// The sequence number of the next batch.
    number: SeqNo,
    notice: Notice,
    /// Set if the last compaction counts as done once it is durable, without a survey.
    is_compaction_minor: bool,
    /// When the previous memtable was sealed.
    sealed_at: Instant,
    /// Bytes written since the last call of `maintain`.
    unthrottled_bytes: u64,
    mark: u64,
    /// The size at which the active one is sealed.
    seal_bytes: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic under a lock is caught and latched where it happens; what the lock guards is whole.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LsmStore {
    /// Makes an empty store in a directory that has none; the directory is made if it is not there.
    pub fn create(dir: &Path, options: Options) -> Result<Self, StoreError> {
        install::prepare(dir)?;
        let store = install::fresh_generation(dir, options, 1)?;
        Current {
            generation: 1,
            record: None,
        }
        .write(store.shared.home.dir())?;
        Ok(store)
    }

    /// Opens the store in a directory, and removes what earlier stores left there.
    ///
    /// Any doubt about the files is [`StoreError::Corrupt`], found before anything is changed.
    pub fn open(dir: &Path, options: Options) -> Result<Self, StoreError> {
        Self::open_on(Arc::new(System), dir, options)
    }

    fn open_on(host: Arc<dyn Host>, dir: &Path, options: Options) -> Result<Self, StoreError> {
        let Some(current) = Current::read(dir)? else {
            let why = match layout::generations(dir) {
                Ok(found) if !found.is_empty() => Fault::Corrupt("data without a CURRENT".into()),
                _ => Fault::Invalid(format!("there is no store in {}", dir.display())),
            };
            return Err(why.into());
        };
        let home = Generation::claim(dir, current.generation)?;
        let opened = Opened::recover(&home, options.cache_bytes)?;
        let store = Self::start(host, home, options, opened)?;
        layout::remove_leftovers(dir, Some(current.generation))?;
        Ok(store)
    }

    /// Whether a store was created in this directory.
    pub fn exists(dir: &Path) -> Result<bool, StoreError> {
        Ok(Current::read(dir)?.is_some())
    }

    /// Starts the workers on the files of a generation.
    fn start(
        host: Arc<dyn Host>,
        home: Arc<Generation>,
        options: Options,
        opened: Opened,
    ) -> Result<Self, Fault> {
        let Opened {
            table_dir,
            tables,
            values,
            stated,
            found,
        } = opened;
        // Numbers begin at 1, so that the first read number has something below it.
        let number = 1 + tables
            .all()
            .iter()
            .map(|table| table.file.table.get_highest_seqno())
            .fold(0, u64::max);
        let next_rank = 1 + tables
            .all()
            .iter()
            .map(|table| table.place.rank)
            .fold(0, u64::max);
        let next_file = found.values.iter().map(|file| file.id + 1).max().unwrap_or(0);
        let control = Control::new(Schedule::at_start(&tables));
        let active = Arc::<Memtable>::default();
        let structure = Structure::new(
            active.clone(),
            tables,
            values,
            HotValues::new(table_dir.cache.clone()),
        );
        let graveyard = Arc::<Graveyard>::default();
        let named_views = Arc::new(NamedViews::new(host.clone()));
        let shared = Arc::new(Shared {
            published: Published::new(
                number,
                structure.shape(),
                home.clone(),
                graveyard.clone(),
                named_views.clone(),
                host.clone(),
            ),
            named_views,
            graveyard,
            writer: Mutex::new(Writer {
                active,
                number,
                notice: Notice::default(),
                is_compaction_minor: false,
                sealed_at: host.now(),
                unthrottled_bytes: 0,
                mark: found.mark,
                seal_bytes: options.seal_bytes(found.mark),
            }),
            structure: Mutex::new(structure),
            control: Mutex::new(control),
            changed: Condvar::new(),
            is_closing: false.into(),
            is_loading: false.into(),
            expires_history: found.has_segments.into(),
            table_dir,
            next_rank: next_rank.into(),
            flushed_mark: found.mark.into(),
            apart_bytes_min: AtomicUsize::new(usize::MAX),
            next_value: found.next_value.into(),
            value_file_ids: next_file.into(),
            collecting: Mutex::default(),
            space: Space::default(),
            catalog: Mutex::new(Catalog::new(stated, found)),
            options,
            host,
            home,
        });
        let mut store = Self {
            shared,
            workers: Vec::new(),
        };
        store.shared.note_tables(&store.shared.tables());
        store.shared.host.start(&store.shared, &mut store.workers)?;
        Ok(store)
    }

    /// The record that a snapshot's installation left, until [`clear_install_record`](Self::clear_install_record).
    pub fn install_record(&self) -> Result<Option<InstallRecord>, StoreError> {
        Ok(self.shared.current()?.record)
    }

    /// Forgets this record durably: the log has been reset to it. Another one, of a later install, stays.
    pub fn clear_install_record(&self, record: InstallRecord) -> Result<(), StoreError> {
        let current = self.shared.current()?;
        if current.record != Some(record) {
            return Ok(());
        }
        let cleared = Current {
            record: None,
            ..current
        };
        Ok(cleared.write(self.shared.home.dir())?)
    }
}

impl Drop for LsmStore {
    fn drop(&mut self) {
        self.shared.stop();
        self.shared.graveyard.close();
        for worker in self.workers.drain(..) {
            // A worker catches its panics; one that died all the same has nothing left to say.
            let _ = worker.join();
        }
    }
}

impl Shared {
    fn tables(&self) -> Arc<Tables> {
        lock(&self.structure).files().0
    }

    /// A rank above that of every run.
    fn new_rank(&self) -> u64 {
        self.next_rank.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether the files must stay as releases before 0.5.0 read them.
    fn allows_rollback(&self) -> bool {
        !self.expires_history.load(Ordering::Relaxed)
    }

    fn table_bytes(&self) -> u64 {
        self.options.table_bytes(self.tables().bytes())
    }

    fn table_writer(&self) -> TableWriter<'_> {
        let format = TableFormat {
            table_bytes: self.table_bytes(),
            is_compressed: self.options.compress,
            filters_history: self.allows_rollback(),
            scales_with_keys: !self.host.has_bug(Bug::SmallBlocksForLongKeys),
        };
        TableWriter::new(&self.table_dir, format)
    }

    fn current(&self) -> Result<Current, Fault> {
        self.home.anchor.check()?;
        match Current::read(self.home.dir())? {
            Some(current) if current.generation == self.home.number => Ok(current),
            _ => Err(Fault::Invalid("another store has taken this one's place".into())),
        }
    }

    /// Bytes that only memory holds.
    fn unflushed_bytes(&self, writer: &Writer) -> u64 {
        writer.active.size() + lock(&self.structure).sealed_bytes()
    }

    /// Waits until the memtables may take another batch.
    #[inline]
    fn limit_unflushed(&self, writer: &mut Writer) -> Result<(), Fault> {
        if writer.active.size() >= writer.seal_bytes
            && self.unflushed_bytes(writer) >= self.options.unflushed_bytes_max()
        {
            self.make_room(writer)?;
        }
        Ok(())
    }

    /// Waits until the active memtable may be sealed, and seals it.
    fn make_room(&self, writer: &mut Writer) -> Result<(), Fault> {
        self.as_backpressure(|| self.wait_for_room())?;
        self.rotate(writer);
        Ok(())
    }
}

impl LsmStore {
    /// What frees all garbage in tables and value files, and merges the runs, on whatever thread runs it; nothing waits
    /// for it but its caller. What only memory holds is not in it: flush before.
    pub fn rewrite(&self) -> impl FnOnce() -> Result<(), StoreError> + Send + 'static {
        let shared = self.shared.clone();
        move || {
            shared.rewrite_tables()?;
            let collect = || shared.collect(Goal::Thorough, &mut Duration::default());
            loop {
                match fault::caught("collecting values", collect) {
                    Ok(true) => {}
                    Ok(false) => return Ok(()),
                    Err(fault) => return Err(shared.latch_if_lasting(fault).into()),
                }
            }
        }
    }
}

impl Store for LsmStore {
    type View = LsmView;

    fn successor(&self) -> Result<LsmStore, StoreError> {
        Ok(Installer::begin(self.shared.home.dir(), self.shared.options.clone())?.into_store())
    }

    fn succeed(&self, last: InstallRecord) -> Result<(), StoreError> {
        self.make_current(last)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if key.is_empty() {
            return Ok(None);
        }
        Ok(self.shared.published.get_newest(key)?)
    }

    fn write(&self, mut batch: Batch) -> Result<(), StoreError> {
        let shared = &*self.shared;
        shared.check()?;
        let mut writer = lock(&shared.writer);
        shared.limit_unflushed(&mut writer)?;
        assert!(
            batch.mark >= writer.mark,
            "a batch took the mark from {} back to {}",
            writer.mark,
            batch.mark
        );
        for (key, _) in &batch.writes {
            assert!(
                !key.is_empty() && key.len() <= STORE_KEY_BYTES_MAX && &key[..] < MARK_KEY,
                "a store key has 1 to {STORE_KEY_BYTES_MAX} bytes and does not begin with ff ff"
            );
        }
        let number = writer.number;
        writer.number += 1;
        let mark = Bytes::copy_from_slice(&batch.mark.to_le_bytes());
        batch.writes.push((Bytes::from_static(MARK_KEY), Some(mark)));
        let before = writer.active.size();
        writer.active.write(&batch.writes, number);
        writer.unthrottled_bytes += writer.active.size() - before;
        writer.mark = batch.mark;
        shared.published.advance(number + 1);
        Ok(())
    }

    fn admit_write(&self) -> Result<(), StoreError> {
        Ok(self.shared.limit_unflushed(&mut lock(&self.shared.writer))?)
    }

    fn view(&self) -> LsmView {
        LsmView::new(self.shared.published.current())
    }

    fn maintain(&self) -> Result<(), StoreError> {
        let shared = &*self.shared;
        shared.check()?;
        shared.published.end_old(shared.options.view_age_max);
        shared.end_stalled_views();
        let mut writer = lock(&shared.writer);
        shared.throttle(std::mem::take(&mut writer.unthrottled_bytes));
        if writer.active.size() >= writer.seal_bytes {
            shared.make_room(&mut writer)?;
        }
        shared.pass_notice(&mut writer);
        Ok(())
    }

    fn reclaim(&self) -> Result<(), StoreError> {
        let shared = &*self.shared;
        shared.check()?;
        let mut writer = lock(&shared.writer);
        writer.notice.number += 1;
        // The caller may write nothing more, so this does not leave the flush to a later call.
        shared.rotate_if_idle(&mut writer);
        shared.pass_notice(&mut writer);
        Ok(())
    }

    fn expire(&self, horizon: Horizon, is_awaited: bool) -> Option<Expired> {
        let shared = &*self.shared;
        if shared.allows_rollback() {
            return None;
        }
        let mut writer = lock(&shared.writer);
        assert!(
            horizon.compacted >= writer.notice.compacted(),
            "a compaction is never taken back"
        );
        let is_new = horizon.compacted > writer.notice.compacted();
        if is_new {
            writer.notice.number += 1;
            writer.is_compaction_minor = shared.is_done_without_survey(horizon.compacted);
        }
        writer.notice.horizon = Some(horizon);
        if is_awaited && !writer.is_compaction_minor || is_new && shared.is_short() {
            shared.await_survey(&mut writer);
        } else if is_awaited {
            shared.rotate_if_idle(&mut writer);
        }
        let schedule = &mut lock(&shared.control).schedule;
        let done = if writer.is_compaction_minor {
            schedule.durable
        } else {
            schedule.surveyed
        };
        Some(Expired {
            compacted: done.compacted(),
            versions: std::mem::take(&mut schedule.expired_versions),
        })
    }

    fn allow_level(&self, feature_level: u32) {
        if feature_level >= HISTORY_EXPIRES {
            self.shared.expires_history.store(true, Ordering::Relaxed);
        }
        if feature_level >= VALUES_APART {
            self.shared
                .apart_bytes_min
                .fetch_min(values::APART_BYTES_MIN, Ordering::Relaxed);
        }
    }

    fn flush(&self) -> Result<(), StoreError> {
        let shared = &*self.shared;
        shared.check()?;
        let mut writer = lock(&shared.writer);
        let mark = writer.mark;
        shared.flush_all(&mut writer)?;
        assert!(
            shared.flushed_mark.load(Ordering::Acquire) == mark,
            "all batches were flushed"
        );
        Ok(())
    }

    fn flushed_mark(&self) -> u64 {
        self.shared.flushed_mark.load(Ordering::Acquire)
    }

    fn disk_bytes(&self) -> u64 {
        // Of the published state, which no worker holds while it syncs a change of the tree.
        self.shared.published.bytes()
    }
}
