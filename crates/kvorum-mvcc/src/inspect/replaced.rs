//! A weighted sample of the versions that were replaced or deleted, and are not compacted yet.
//!
//! It tells which prefixes the history belongs to, in bounded memory. About one version in each `step` bytes is taken, and
//! stands for those bytes. A put pays one subtraction for it. Versions that were replaced before this member's start are
//! added by a survey of the store, which runs only when somebody asks.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvorum_model::{KeyRange, Revision};
use kvorum_store::StoreError;
use xxhash_rust::xxh3::xxh3_64;

use super::walk::{Versions, Work, each_key};
use super::{Inspector, Scope};

/// The work for one part of the survey.
const SURVEY_STEPS: u64 = if cfg!(test) { 10 } else { 60_000 };
/// The finest step, in bytes.
const STEP_MIN: u64 = if cfg!(test) { 1 } else { 32 * 1024 };
/// Memory of the sample, in bytes. Above it, the step doubles.
const MEMORY_MAX: usize = if cfg!(test) { 256 * 1024 } else { 2 << 20 };

pub(super) struct Taken {
    /// The revision that replaced the version.
    pub revision: Revision,
    pub key: Box<[u8]>,
    /// The size of the version's key and value.
    pub version_bytes: u64,
    /// The bytes that it stands for.
    pub bytes: u64,
}

/// Picks versions at random distances, so that a load with a period does not mislead it.
struct Picker {
    /// Bytes until the next pick.
    left: i64,
    picks: u64,
}

impl Picker {
    fn new(step: u64) -> Picker {
        Picker {
            left: step.div_ceil(2) as i64,
            picks: step,
        }
    }

    /// Counts the bytes of a version. Returns whether a pick falls into them.
    #[inline]
    fn is_due(&mut self, bytes: u64) -> bool {
        self.left -= bytes as i64;
        self.left <= 0
    }

    /// The weight of the version that is due: a step for each pick that falls into it.
    fn pick(&mut self, step: u64) -> u64 {
        let mut weight = 0;
        while self.left <= 0 {
            self.picks += 1;
            self.left += (step.div_ceil(2) + xxh3_64(&self.picks.to_le_bytes()) % (step | 1)) as i64;
            weight += step;
        }
        weight
    }

    /// The weight of a version; 0 if it is not picked. One that is as large as the step stands for itself.
    fn weigh(&mut self, bytes: u64, step: u64) -> u64 {
        match bytes >= step {
            true => bytes,
            false if self.is_due(bytes) => self.pick(step),
            false => 0,
        }
    }
}

struct Sample {
    taken: Vec<Taken>,
    step: u64,
    memory: usize,
}

impl Sample {
    fn add(&mut self, revision: Revision, key: &[u8], version_bytes: u64, bytes: u64) {
        let key: Box<[u8]> = key.into();
        self.memory += size_of::<Taken>() + key.len();
        self.taken.push(Taken {
            revision,
            key,
            version_bytes,
            bytes,
        });
        while self.memory > MEMORY_MAX {
            self.step *= 2;
            let (mut picker, step) = (Picker::new(self.step), self.step);
            self.retain(|taken| {
                taken.bytes = picker.weigh(taken.bytes, step);
                taken.bytes > 0
            });
        }
    }

    fn retain(&mut self, keep: impl FnMut(&mut Taken) -> bool) {
        self.taken.retain_mut(keep);
        self.memory = self
            .taken
            .iter()
            .map(|taken| size_of::<Taken>() + taken.key.len())
            .sum();
    }
}

/// The walk over the versions that were replaced before the start.
struct Survey {
    /// The revision at the start.
    until: Revision,
    /// The next key, and the revision up to which its versions are left.
    next: (Bytes, Revision),
    picker: Picker,
}

/// The sample, shared by the applier and the readers.
pub(crate) struct Replaced {
    sample: Mutex<Sample>,
    /// `None` once it is done.
    survey: Mutex<Option<Survey>>,
}

impl Replaced {
    fn sample(&self) -> MutexGuard<'_, Sample> {
        self.sample.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The applier's side of the sample.
pub(crate) struct Sampler {
    pub replaced: Arc<Replaced>,
    picker: Picker,
}

impl Sampler {
    /// An empty sample of a store at this revision.
    pub fn new(revision: Revision) -> Sampler {
        let sample = Sample {
            taken: Vec::new(),
            step: STEP_MIN,
            memory: 0,
        };
        let survey = Survey {
            until: revision,
            next: (Bytes::from_static(&[0]), revision),
            picker: Picker::new(STEP_MIN),
        };
        let replaced = Replaced {
            sample: Mutex::new(sample),
            survey: Mutex::new(Some(survey)),
        };
        Sampler {
            replaced: Arc::new(replaced),
            picker: Picker::new(STEP_MIN),
        }
    }

    /// A revision replaces or deletes a version of a key.
    #[inline]
    pub fn note(&mut self, revision: Revision, key: &[u8], value_bytes: usize) {
        let bytes = (key.len() + value_bytes) as u64;
        if self.picker.is_due(bytes) {
            let mut sample = self.replaced.sample();
            let weight = self.picker.pick(sample.step);
            sample.add(revision, key, bytes, weight);
        }
    }

    /// Forgets what a compaction has freed.
    pub fn compacted(&self, revision: Revision) {
        let mut sample = self.replaced.sample();
        sample.retain(|taken| taken.revision > revision);
        let mut memory = sample.memory;
        while sample.step > STEP_MIN && memory < MEMORY_MAX / 4 {
            (sample.step, memory) = (sample.step / 2, memory * 2);
        }
    }
}

impl Inspector {
    /// Visits the kept versions of the walk's key that a revision up to `until` has replaced, with that revision and their
    /// size. If the work runs out, returns the `until` for the rest.
    pub(super) fn each_replaced(
        &self,
        versions: &mut Versions<'_>,
        until: Revision,
        mut visit: impl FnMut(Revision, &[u8], u64),
    ) -> Result<Option<Revision>, StoreError> {
        let mut newer = versions.at(until)?;
        while let Some(revision) = newer
            .map(|newer| newer.revision)
            .filter(|revision| *revision > self.compacted)
        {
            newer = versions.at(revision - 1)?;
            let Some(older) = &newer else { break };
            if let Some(kv) = older.live()? {
                visit(revision, &kv.key, (kv.key.len() + kv.value.len()) as u64);
            }
            if versions.work.is_spent() {
                return Ok(Some(older.revision));
            }
        }
        Ok(None)
    }

    /// Adds a part of the history from before this member's start to the sample. Returns whether the sample is complete.
    pub fn survey(&self) -> Result<bool, StoreError> {
        let work = &mut Work::new(SURVEY_STEPS);
        let replaced = self.source.replaced();
        let mut state = replaced.survey.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(survey) = state.as_mut().filter(|survey| survey.until > self.oldest()) else {
            return Ok(true);
        };
        let mut range = KeyRange::prefix(b"");
        range.key = survey.next.0.clone();
        let (mut step, mut left) = (replaced.sample().step, None);
        let stop = each_key(&*self.source, &range, self.compacted, work, |versions| {
            // After an error, the next call goes on from here.
            if versions.key != survey.next.0 {
                survey.next = (versions.key.clone(), survey.until);
            }
            left = self.each_replaced(versions, survey.next.1, |revision, key, bytes| {
                survey.next.1 = revision - 1;
                if let weight @ 1.. = survey.picker.weigh(bytes, step) {
                    let mut sample = replaced.sample();
                    sample.add(revision, key, bytes, weight);
                    step = sample.step;
                }
            })?;
            Ok(left.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(())))
        })?;
        match stop {
            Some(key) => survey.next = (key, left.unwrap_or(survey.until)),
            None => *state = None,
        }
        Ok(state.is_none())
    }

    /// Visits the versions of the sample in a scope.
    pub(super) fn each_sampled(&self, scope: &Scope, mut visit: impl FnMut(&Taken)) {
        let kept = self.compacted + 1..=self.revision;
        for taken in &self.source.replaced().sample().taken {
            if kept.contains(&taken.revision) && scope.contains(&taken.key) {
                visit(taken);
            }
        }
    }
}
