//! Frees the space of values that no table points to any more.
//!
//! A deletion does not say what it deletes, so a *survey* walks the tables, which are small beside the values. It sees only durable
//! deletions. Views keep the files of their own moment.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::file::{FILE_BYTES, ValueFile, Writer};
use super::{Pointer, Values};
use crate::lsm::commit::Edit;
use crate::lsm::control::{Control, Worker};
use crate::lsm::fault::{Fault, caught};
use crate::lsm::holds::FileId;
use crate::lsm::merge::schedule::CHEAP_BYTES;
use crate::lsm::removal::Removal;
use crate::lsm::tables::cursor::Cursor;
use crate::lsm::tables::{Placed, Stack, Tables, Zone};
use crate::lsm::{Shared, lock};

/// Files are rewritten while more of their bytes are dead. Under random updates that copies about 0.7 bytes for each new one.
const DEAD_PERCENT: u64 = 30;
/// Fewer bytes of values than this are not worth a survey.
const BYTES_MIN: u64 = 4 << 20;
/// Values must also amount to this part of the tables that the survey reads: one in so many bytes.
const TABLES_PART: u64 = 16;
/// Files below this size are merged with their like when there are more than [`SMALL_FILES_MAX`].
const SMALL_FILE_BYTES: u64 = 1 << 20;
const SMALL_FILES_MAX: usize = 64;
/// The next survey waits this many times as long as the last one took, and at least [`PAUSE_MIN`].
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A deletion ends the pause once new values amount to one in so many bytes of the store, and to a full file. Busy cores make a
/// survey slow, and dead values would otherwise pile up just when most are written.
const GROWTH_PART: u64 = 32;
/// The pause after a copy has found no space.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(30);
/// One round copies at most about this many values. Memory holds their numbers.
const VALUES_MAX: u64 = 1 << 20;
/// With more values than this, a second walk notes the numbers of those that are copied.
const NOTED_MAX: u64 = if cfg!(test) { 100 } else { VALUES_MAX };

/// The records of one file: the bytes of all, and the bytes and the number of live ones.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    bytes: u64,
    live_bytes: u64,
    live_values: u64,
}

/// What a round does after it has removed the files without live values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::lsm) enum Goal {
    /// Keeps the dead bytes below [`DEAD_PERCENT`], unless the store is small.
    Routine,
    /// Leaves no dead value.
    Thorough,
    /// Frees space for as long as the disk is short of it.
    Relief,
    /// Rewrites the file with this ID.
    Replace(u64),
}

/// Each file with dead values by itself, the emptiest first: its copy needs the least space, and makes room for the next.
fn plan_relief(files: &[Usage]) -> Vec<Range<usize>> {
    let mut order: Vec<usize> = (0..files.len())
        .filter(|at| files[*at].live_bytes < files[*at].bytes)
        .collect();
    order.sort_by_key(|at| files[*at].live_bytes);
    let mut runs = Vec::new();
    let mut values = 0;
    for at in order {
        if values >= VALUES_MAX {
            break;
        }
        values += files[at].live_values;
        runs.push(at..at + 1);
    }
    runs
}

/// The runs of neighbouring files that are each rewritten as one. With `is_thorough`, no dead value stays.
fn plan(files: &[Usage], is_thorough: bool) -> Vec<Range<usize>> {
    let is_small = |file: &Usage| file.bytes < SMALL_FILE_BYTES;
    let merges_small = files.iter().filter(|file| is_small(file)).count() > SMALL_FILES_MAX;
    let mut chosen: Vec<bool> = files.iter().map(|file| merges_small && is_small(file)).collect();
    let mut order: Vec<usize> = (0..files.len())
        .filter(|at| files[*at].live_bytes < files[*at].bytes)
        .collect();
    order.sort_by_key(|at| files[*at].live_bytes * 1024 / files[*at].bytes);
    let live: u64 = files.iter().map(|file| file.live_bytes).sum();
    let (mut total, mut values): (u64, u64) = (files.iter().map(|file| file.bytes).sum(), 0);
    for at in order {
        let is_due = is_thorough || (total - live) * 100 > total * DEAD_PERCENT;
        if files[at].live_values == 0 || is_due && values < VALUES_MAX {
            (total, values) = (
                total - (files[at].bytes - files[at].live_bytes),
                values + files[at].live_values,
            );
            chosen[at] = true;
        }
    }
    let (mut runs, mut run_bytes): (Vec<Range<usize>>, u64) = (Vec::new(), 0);
    for at in (0..files.len()).filter(|at| chosen[*at]) {
        run_bytes += files[at].live_bytes;
        match runs.last_mut() {
            Some(run) if run.end == at && run_bytes <= FILE_BYTES => run.end += 1,
            _ => {
                runs.push(at..at + 1);
                run_bytes = files[at].live_bytes;
            }
        }
    }
    runs.retain(|run| run.len() > 1 || files[run.start].live_bytes < files[run.start].bytes);
    runs
}

/// The values that flushes have written and merges have dropped since the last round began.
#[derive(Clone, Copy, Default)]
pub(in crate::lsm) struct Turnover {
    pub value_bytes: u64,
    pub has_deletions: bool,
}

/// The time between two rounds.
struct Pause {
    until: Instant,
    value_bytes: u64,
}

impl Pause {
    fn after(survey_took: Duration, store_bytes: u64, now: Instant) -> Pause {
        Pause {
            until: now + PAUSE_MIN.max(survey_took * PAUSE_FACTOR),
            value_bytes: FILE_BYTES.max(store_bytes / GROWTH_PART),
        }
    }

    fn of(duration: Duration, now: Instant) -> Pause {
        Pause {
            until: now + duration,
            value_bytes: u64::MAX,
        }
    }

    fn is_over(&self, turnover: Turnover, now: Instant) -> bool {
        now >= self.until || turnover.has_deletions && turnover.value_bytes >= self.value_bytes
    }
}

/// The worker that collects, whenever enough has changed and its pause is over.
pub(in crate::lsm) struct Collector {
    shared: Arc<Shared>,
    pause: Pause,
    /// The number of value files after the last round, if that round has left nothing to do.
    settled_files: Option<usize>,
}

impl Collector {
    pub fn new(shared: Arc<Shared>) -> Collector {
        Collector {
            pause: Pause::of(Duration::ZERO, shared.host.now()),
            settled_files: None,
            shared,
        }
    }

    /// The turnover, in bytes, below which a round would read the tables and find next to nothing new.
    fn turnover_min(&self) -> u64 {
        let (tables, values) = lock(&self.shared.structure).files();
        let is_settled = self
            .settled_files
            .is_some_and(|files| values.files().len() <= files + SMALL_FILES_MAX);
        // Until the store expires history by itself, tombstones hide values, and the turnover lacks those.
        let may_wait = is_settled && !self.shared.is_short() && !self.shared.allows_rollback();
        if may_wait && tables.bytes() > CHEAP_BYTES {
            tables.bytes() / TABLES_PART
        } else {
            0
        }
    }
}

impl Worker for Collector {
    fn has_low_priority(&self) -> bool {
        true
    }

    fn due_in(&self, control: &Control, now: Instant) -> Duration {
        // Writes wait for this space.
        let is_urgent = self.shared.is_short() && control.turnover.has_deletions;
        if !control.collect {
            Duration::MAX
        } else if is_urgent || self.pause.is_over(control.turnover, now) {
            Duration::ZERO
        } else {
            self.pause.until - now
        }
    }

    fn turn(&mut self) {
        let shared = &self.shared;
        // This comes first, so that a disk that fills up from now on gets another turn.
        lock(&shared.control).collect = false;
        let turnover_min = self.turnover_min();
        let mut control = lock(&shared.control);
        if control.turnover.value_bytes < turnover_min {
            return;
        }
        control.turnover = Turnover::default();
        drop(control);
        let mut survey_took = Duration::ZERO;
        let goal = if shared.is_short() {
            Goal::Relief
        } else {
            Goal::Routine
        };
        let result = caught("collecting values", || shared.collect(goal, &mut survey_took));
        self.pause = Pause::after(survey_took, shared.published.bytes(), shared.host.now());
        let (_, values) = lock(&shared.structure).files();
        self.settled_files = matches!(result, Ok(false)).then_some(values.files().len());
        match result {
            Ok(is_unfinished) => lock(&shared.control).collect |= is_unfinished,
            // Writes need not wait for this. There may be room after the pause.
            Err(Fault::NoSpace(why)) => {
                shared.note_failed_merge(&why, NO_SPACE_PAUSE);
                lock(&shared.control).collect = true;
                self.pause = Pause::of(NO_SPACE_PAUSE, shared.host.now());
            }
            Err(Fault::Held) => lock(&shared.control).collect = true,
            Err(Fault::Stopped) => {}
            Err(fault) => shared.latch(&fault),
        }
    }
}

/// Visits the pointers that a reader of these tables can reach. One that a segment shares with its copy comes twice.
fn each_pointer(
    shared: &Shared,
    tables: &Tables,
    mut visit: impl FnMut(Pointer) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut walk = |tables: &[Placed], zone| {
        if !tables.iter().any(|table| table.file.may_have_pointers()) {
            return Ok(());
        }
        let mut cursor = Cursor::new(tables)?;
        while let Some(scanned) = cursor.next_newest()? {
            shared.goes_on()?;
            if let Some(pointer) = Pointer::decode(&scanned.entry.value)
                && Zone::of(&scanned.entry.key.user_key) == zone
            {
                visit(pointer)?;
            }
        }
        Ok(())
    };
    for zone in Zone::ALL {
        let runs = tables.runs(Stack::Of(zone)).iter();
        walk(
            &runs
                .flat_map(|run| run.tables.iter().cloned())
                .collect::<Vec<_>>(),
            zone,
        )?;
    }
    // Nothing hides an entry of a segment, so each is read alone.
    let mut segments = tables
        .runs(Stack::Segments)
        .iter()
        .flat_map(|run| run.tables.chunks(1));
    segments.try_for_each(|segment| walk(segment, Zone::Versions))
}

/// The value files of one moment.
struct Survey<'a> {
    shared: &'a Shared,
    files: Vec<Arc<ValueFile>>,
}

impl Survey<'_> {
    /// For each file its usage, and the pointers to its live values if its position `is_noted`.
    fn walk(
        &self,
        tables: &Tables,
        is_noted: impl Fn(usize) -> bool,
    ) -> Result<(Vec<Usage>, Vec<Vec<Pointer>>), Fault> {
        let unused = |file: &Arc<ValueFile>| Usage {
            bytes: file.listing.record_bytes(),
            ..Usage::default()
        };
        let mut usage: Vec<Usage> = self.files.iter().map(unused).collect();
        let mut pointers = vec![Vec::new(); self.files.len()];
        each_pointer(self.shared, tables, |pointer| {
            let after = self
                .files
                .partition_point(|file| file.listing.first <= pointer.number);
            let missing = || Fault::Corrupt(format!("no file has the value {}", pointer.number));
            let at = after.checked_sub(1).ok_or_else(missing)?;
            // A pointer may come twice, and so hide some dead bytes until its segment expires.
            usage[at].live_bytes =
                (usage[at].live_bytes + u64::from(pointer.record_bytes)).min(usage[at].bytes);
            usage[at].live_values += 1;
            if is_noted(at) {
                pointers[at].push(pointer);
            }
            Ok(())
        })?;
        Ok((usage, pointers))
    }
}

impl Shared {
    /// One round. Returns whether another one may find more to do.
    pub(in crate::lsm) fn collect(&self, goal: Goal, survey_took: &mut Duration) -> Result<bool, Fault> {
        let (_alone, began) = (lock(&self.collecting), self.host.now());
        self.settle()?;
        let (tables, values) = lock(&self.structure).files();
        if values.files().len() == 0 || goal == Goal::Routine && !is_worth_a_survey(&tables, &values) {
            return Ok(false);
        }
        let mut survey = Survey {
            shared: self,
            files: values.files().cloned().collect(),
        };
        drop(values);
        let notes_all = survey.files.iter().map(|file| file.listing.values).sum::<u64>() <= NOTED_MAX;
        let (mut usage, mut live) = survey.walk(&tables, |_| notes_all)?;
        *survey_took = self.host.now() - began;
        let mut removal = Removal::new(&*self.host, || goal == Goal::Routine && self.is_leisurely());
        let mut replace = |retired: Vec<Arc<ValueFile>>, added_values| {
            if !retired.is_empty() {
                self.commit(Edit {
                    removed_values: retired.clone(),
                    added_values,
                    ..Edit::default()
                })?;
            }
            for file in retired {
                removal.remove(&file.path.clone(), file);
            }
            Ok::<(), Fault>(())
        };
        // Dead files go first: that needs no room on the disk.
        let mut is_dead = usage.iter().map(|used| used.live_values == 0);
        let dead = survey.files.extract_if(.., |_| is_dead.next() == Some(true));
        let dead = dead.collect();
        usage.retain(|used| used.live_values != 0);
        live.retain(|pointers| !pointers.is_empty());
        replace(dead, Vec::new())?;
        let runs = match goal {
            Goal::Routine | Goal::Thorough => plan(&usage, goal == Goal::Thorough),
            Goal::Relief => plan_relief(&usage),
            Goal::Replace(id) => {
                let position = survey.files.iter().position(|file| file.listing.id == id);
                position.into_iter().map(|at| at..at + 1).collect()
            }
        };
        if !notes_all && !runs.is_empty() {
            let mut is_copied = vec![false; usage.len()];
            runs.iter().for_each(|run| is_copied[run.clone()].fill(true));
            let began = self.host.now();
            live = survey.walk(&tables, |at| is_copied[at])?.1;
            *survey_took += self.host.now() - began;
        }
        // A merge may want to remove them.
        drop(tables);
        let mut files: Vec<Option<Arc<ValueFile>>> =
            std::mem::take(&mut survey.files).into_iter().map(Some).collect();
        let mut has_put_off = false;
        for run in &runs {
            if goal == Goal::Relief && !self.is_short() {
                return Ok(true);
            }
            let retired: Vec<Arc<ValueFile>> =
                files[run.clone()].iter_mut().filter_map(Option::take).collect();
            self.home.anchor.check()?;
            let originals: Vec<FileId> = retired
                .iter()
                .map(|file| FileId::Values(file.listing.id))
                .collect();
            let bytes = usage[run.clone()].iter().map(|used| used.live_bytes).sum();
            let _reservation = match self.reserve(bytes, &originals) {
                // Files that are newer than the long view can still be freed.
                Err(Fault::Held) => {
                    has_put_off = true;
                    continue;
                }
                reserved => reserved?,
            };
            let mut writer = Writer::new(self.home.values(), &self.value_file_ids);
            for (file, at) in retired.iter().zip(run.clone()) {
                let pointers = &mut live[at];
                assert_eq!(
                    pointers.len() as u64,
                    usage[at].live_values,
                    "all live values are copied"
                );
                pointers.sort_unstable_by_key(|pointer| pointer.number);
                pointers.dedup_by_key(|pointer| pointer.number);
                file.copy(pointers, &mut writer, || self.goes_on())?;
            }
            replace(retired, writer.finish()?)?;
        }
        if has_put_off {
            return Err(Fault::Held);
        }
        let copied = runs.into_iter().flatten().map(|at| usage[at].live_values);
        Ok(copied.sum::<u64>() >= VALUES_MAX)
    }
}

fn is_worth_a_survey(tables: &Tables, values: &Values) -> bool {
    values.bytes() >= BYTES_MIN.max(tables.bytes() / TABLES_PART) || values.files().len() > SMALL_FILES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files of `mib` MiB, each with so many per cent of live bytes.
    fn files(mib: u64, live: &[u64]) -> Vec<Usage> {
        let bytes = (mib << 20).max(1000);
        live.iter()
            .map(|part| Usage {
                bytes,
                live_bytes: bytes * part / 100,
                live_values: *part,
            })
            .collect()
    }

    #[test]
    fn the_emptiest_files_are_rewritten_until_few_bytes_are_dead() {
        assert_eq!(plan(&files(8, &[70, 70, 100]), false), []);
        assert_eq!(
            plan(&files(8, &[10, 20, 100, 60, 5, 90, 30]), false),
            [0..2, 4..5]
        );
        assert_eq!(plan(&files(8, &[70, 70, 100, 99]), true), [0..2, 3..4]);
        assert_eq!(plan(&files(64, &[40, 40, 40]), true), [0..2, 2..3]);
    }

    #[test]
    fn on_a_short_disk_files_are_rewritten_one_by_one_from_the_emptiest() {
        assert_eq!(plan_relief(&files(8, &[90, 20, 100, 80])), [1..2, 3..4, 0..1]);
    }

    #[test]
    fn a_deletion_and_many_new_values_end_the_pause_after_a_slow_survey() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let turnover = |mib: u64, has_deletions| Turnover {
            value_bytes: mib << 20,
            has_deletions,
        };
        let pause = Pause::after(3 * second, 3200 << 20, now);
        assert!(pause.is_over(turnover(100, true), now));
        assert!(pause.is_over(turnover(0, false), now + 60 * second));
        assert!(!pause.is_over(turnover(99, true), now + 59 * second));
        assert!(!pause.is_over(turnover(100, false), now));
        assert!(!Pause::of(NO_SPACE_PAUSE, now).is_over(turnover(1 << 20, true), now));
    }

    #[test]
    fn many_small_files_are_merged_but_a_lone_one_stays() {
        let mut all = [files(0, &[100; SMALL_FILES_MAX]), files(8, &[100])].concat();
        assert_eq!(plan(&all, false), []);
        all.extend(files(0, &[100]));
        assert_eq!(plan(&all, false), vec![0..SMALL_FILES_MAX; 1]);
    }
}
