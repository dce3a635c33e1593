//! Uses a store as a member does, and checks its answers. The content of the store follows from its mark.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_testkit::Random;

use super::shim::{Note, Shim};
use crate::history::Horizon;
use crate::lsm::tests::history::{change, retained, version};
use crate::lsm::tests::{Model, all, apart, apply, small, try_settle};
use crate::lsm::values::collect::Goal;
use crate::lsm::{HISTORY_EXPIRES, InstallRecord, Installer, LsmStore, lock};
use crate::{Batch, Store, StoreError};

pub(super) const SNAPSHOT: InstallRecord = InstallRecord { index: 20, term: 2 };
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Opens the store, or creates it. Each other step does that too, if it has to.
    Open,
    /// Writes the next batch.
    Write,
    Flush,
    /// Waits until no merge is due.
    Merge,
    /// Merges all tables, and collects the dead values.
    Rewrite,
    /// Lets the store retire, expire and sweep its history, and waits for that.
    Expire,
    /// Says that the disk is short of space, and collects the dead values.
    Relieve,
    /// Repeats the scrub until it finds no damage.
    Scrub,
    Read,
    Install,
    Rebuild,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Trouble {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{0}")]
    Violation(String),
}

/// The first batches have large values. Of their files, the first dies whole, and the second in part.
fn batch(mark: u64) -> Batch {
    let mut random = Random::new(mark);
    let mut writes = Vec::new();
    let mut put = |key: String, bytes: usize| {
        let value: Bytes = (0..bytes).map(|_| random.next() as u8).collect();
        writes.push((Bytes::from(key), Some(value)));
    };
    if mark <= 3 {
        put("large".into(), 300);
        put(format!("large/{}", mark % 2), 300);
    }
    put("last".into(), 8);
    put(format!("small/{}", mark + 2), 20);
    writes.push((format!("small/{mark}").into(), None));
    // One name is replaced each time, one is deleted, and one stays.
    let versions: &[(u64, &[u8])] = match mark {
        4 => &[(1, &[1; 190]), (2, &[1; 190]), (3, &[1])],
        5 => &[(1, &[2; 190]), (2, &[0]), (4, &[1; 50])],
        6 => &[(1, &[3; 190])],
        _ => &[],
    };
    for &(name, value) in versions {
        writes.push((version(name, mark), Some(value.into())));
        writes.push((change(mark), Some(Bytes::new())));
    }
    Batch { writes, mark }
}

/// The sixth batch compacts.
fn horizon(mark: u64) -> Horizon {
    Horizon {
        compacted: if mark >= 6 { 6 } else { 0 },
        revision: mark,
    }
}

fn content(mark: u64) -> Model {
    let mut model = Model::new();
    (1..=mark).for_each(|mark| apply(&mut model, &batch(mark)));
    retained(model, horizon(mark).compacted)
}

/// Compares a range and each single key with the batches up to `mark`.
pub(super) fn check_content(store: &LsmStore, mark: u64) -> Result<(), Trouble> {
    let expected = content(mark);
    let mut is_right = retained(all(store)?, horizon(mark).compacted) == expected;
    for (key, value) in expected {
        is_right &= store.get(&key)? == Some(value);
    }
    match is_right {
        true => Ok(()),
        false => Err(Trouble::Violation(format!(
            "the content is not that of mark {mark}"
        ))),
    }
}

pub(super) struct User<'a> {
    shim: &'a Shim,
    dir: PathBuf,
    store: Option<LsmStore>,
    /// The mark of the last batch in the open store.
    written: u64,
    promised: u64,
}

impl User<'_> {
    pub(super) fn new(shim: &Shim) -> User<'_> {
        User {
            shim,
            dir: shim.disk().join("store"),
            store: None,
            written: 0,
            promised: 0,
        }
    }

    pub(super) fn close(&mut self) {
        self.store = None;
        self.shim.note(Note::Closed);
    }

    /// Repeats the step while the disk is full. The store must stay readable meanwhile.
    pub(super) fn take(&mut self, step: Step) -> Result<(), Trouble> {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let result = self.attempt(step);
            self.note_promise();
            match (result, &self.store) {
                // A member stops if it cannot switch to a snapshot.
                (Err(Trouble::Store(StoreError::NoSpace)), _)
                    if matches!(step, Step::Open | Step::Install | Step::Rebuild) =>
                {
                    self.close()
                }
                (Err(Trouble::Store(StoreError::NoSpace)), Some(store)) => {
                    check_content(store, self.written)?
                }
                (Err(Trouble::Store(error)), Some(store))
                    if step == Step::Flush && store.maintain().is_ok() =>
                {
                    return Err(Trouble::Violation(format!("the store goes on after: {error}")));
                }
                (result, _) => return result,
            }
        }
        Err(Trouble::Violation(format!(
            "{step:?} finds no space, although there is some"
        )))
    }

    fn note_promise(&mut self) {
        if let Some(store) = &self.store {
            self.promised = store.flushed_mark();
            self.shim.note(Note::Durable(self.promised));
        }
    }

    fn open(&mut self) -> Result<(), Trouble> {
        let store = match LsmStore::exists(&self.dir)? {
            true => LsmStore::open(&self.dir, small())?,
            false => LsmStore::create(&self.dir, small())?,
        };
        self.written = store.flushed_mark();
        if self.written < self.promised {
            return Err(Trouble::Violation(format!(
                "mark {} was durable, and is gone",
                self.promised
            )));
        }
        self.store = Some(apart(store));
        Ok(())
    }

    fn attempt(&mut self, step: Step) -> Result<(), Trouble> {
        if self.store.is_none() {
            self.open()?;
        }
        let store = self.store.as_ref().unwrap();
        match step {
            Step::Open => {}
            Step::Write => {
                store.write(batch(self.written + 1))?;
                self.written += 1;
            }
            Step::Flush => store.flush()?,
            Step::Merge => try_settle(store)?,
            Step::Rewrite => {
                store.flush()?;
                store.rewrite()()?;
            }
            Step::Expire => {
                store.allow_level(HISTORY_EXPIRES);
                store.expire(horizon(self.written), false);
                store.request_survey();
                try_settle(store)?;
            }
            Step::Relieve => {
                store.set_short_of_space(true);
                // The store's own thread pauses for long after a full disk.
                let collected = store.shared.collect(Goal::Relief, &mut Duration::default());
                collected.map_err(StoreError::from)?;
            }
            Step::Scrub => scrub(store)?,
            Step::Read => check_content(store, self.written)?,
            Step::Install => {
                let loaded = load(Installer::begin(&self.dir, small())?)?;
                loaded.make_current(SNAPSHOT)?;
                self.switch_to(loaded)?;
            }
            Step::Rebuild => {
                let loaded = load(Installer::begin_rebuild(&self.dir, small())?)?;
                loaded.replace_damaged(SNAPSHOT)?;
                self.switch_to(loaded)?;
            }
        }
        Ok(())
    }

    fn switch_to(&mut self, loaded: LsmStore) -> Result<(), StoreError> {
        self.shim.note(Note::Durable(SNAPSHOT.index));
        self.written = SNAPSHOT.index;
        let store = self.store.insert(loaded);
        self.shim.note(Note::LogReset);
        store.clear_install_record(SNAPSHOT)
    }

    /// Each flush of one batch makes at most one value file. Others are from failed attempts, and would keep a full disk full.
    pub(super) fn check_value_files(&self) -> Result<(), Trouble> {
        let store = self.store.as_ref().unwrap();
        let files = lock(&store.shared.catalog).durable.values.len();
        match files as u64 <= self.written {
            true => Ok(()),
            false => Err(Trouble::Violation(format!(
                "{} batches have {files} value files",
                self.written
            ))),
        }
    }
}

fn load(installer: Installer) -> Result<LsmStore, StoreError> {
    let store = apart(installer.into_store());
    store.ingest(content(SNAPSHOT.index).into_iter().collect())?;
    store.write(Batch {
        writes: Vec::new(),
        mark: SNAPSHOT.index,
    })?;
    Ok(store)
}

fn scrub(store: &LsmStore) -> Result<(), Trouble> {
    for _ in 0..10 {
        let mut scrub = store.begin_scrub();
        while scrub.step(&mut |_| ())? {}
        if scrub.take_harmless().is_empty() {
            return Ok(());
        }
    }
    Err(Trouble::Violation("the damaged file stays".into()))
}
