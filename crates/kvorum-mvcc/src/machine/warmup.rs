//! Gathers the keys of the store after a start, in bounded steps, into the index of live keys and into the filter. Nothing
//! waits for it: until it is done, ranges walk and look-ups search.
//!
//! The filter is gathered again whenever the keys have outgrown it.

use std::ops::Bound;
use std::sync::Arc;

use kvorum_model::Revision;
use kvorum_store::{StoreError, View};

use super::core::Core;
use crate::cache::{KeyFilter, hash_of};
use crate::keys::{Gathering, Metadata};
use crate::layout::{DATA, after, only, raw_key, read_head, split_data_key};

/// Records that one step walks over: well below a millisecond.
const STEP_RECORDS: usize = 256;
/// Further records for each key written since the last step, so that the walk also advances between large batches.
const RECORDS_PER_WRITE: usize = 4;

/// Where the walk is. The applier adds to what it fills, too: so no key is missed, whether it is written before or behind the
/// walk.
#[derive(Debug, Default)]
pub(super) struct Warmup {
    /// Where the next step begins in the store; empty if no walk is going on.
    from: Vec<u8>,
    /// There is no index: the live keys take more memory than allowed, or their number contradicts the state.
    is_too_large: bool,
    /// The number of keys, live or deleted, that the last walk found.
    stored_keys: usize,
}

impl Warmup {
    /// Returns true if there is something to do.
    pub fn is_pending<V>(&self, core: &Core<V>) -> bool {
        !self.from.is_empty() || needs_filter(core) || self.needs_keys(core)
    }

    fn needs_keys<V>(&self, core: &Core<V>) -> bool {
        !self.is_too_large && core.shared.keys.memory_bytes().is_none()
    }

    /// One step on a view of the newest state. The last one puts in place what was gathered.
    pub fn step<V: View>(
        &mut self,
        core: &mut Core<V>,
        view: &impl View,
        key_index_bytes: usize,
    ) -> Result<(), StoreError> {
        self.check_memory(core, key_index_bytes);
        let writes = std::mem::take(&mut core.recent_writes);
        if !self.is_pending(core) {
            return Ok(());
        }
        if self.from.is_empty() {
            self.from = vec![DATA];
            core.next_filter = needs_filter(core)
                .then(|| KeyFilter::new(3 * self.stored_keys.max(core.state.live_keys as usize)));
            core.gathering = self.needs_keys(core).then(Gathering::default);
            if core.gathering.is_some() {
                // Changes that found a reader in the way. The walk sees their result.
                core.life_changes.clear();
            }
        }
        let is_done = self.walk(core, view, STEP_RECORDS + RECORDS_PER_WRITE * writes);
        if let Some(gathering) = &mut core.gathering {
            gathering.end.clone_from(&self.from);
        }
        if is_done? {
            self.from.clear();
            if let Some(filter) = core.next_filter.take() {
                self.stored_keys = filter.added();
                core.filter = Some(Arc::new(filter));
            }
            if let Some(gathering) = core.gathering.take() {
                let is_complete = gathering.len() as u64 == core.state.live_keys;
                debug_assert!(is_complete, "the walk finds each live key once");
                // An index that contradicts the state would give wrong counts.
                self.is_too_large = !is_complete;
                if is_complete {
                    core.shared.keys.start(gathering, core.state.revision);
                }
            }
        }
        Ok(())
    }

    fn check_memory<V>(&mut self, core: &mut Core<V>, bytes_max: usize) {
        let gathered = core.gathering.as_ref().map(Gathering::memory_bytes);
        if gathered.or(core.shared.keys.memory_bytes()) > Some(bytes_max) {
            self.is_too_large = true;
            core.gathering = None;
            core.shared.keys.clear();
        }
    }

    /// Walks on. Returns true at the end.
    fn walk<V: View>(
        &mut self,
        core: &mut Core<V>,
        view: &impl View,
        records_max: usize,
    ) -> Result<bool, StoreError> {
        let end = Bound::Excluded(vec![DATA + 1].into());
        let from = Bound::Included(self.from.clone().into());
        for (records, item) in view.versions(from, end, only(Revision::MAX)).enumerate() {
            if records == records_max {
                return Ok(false);
            }
            let (stored, record) = item?;
            let (prefix, _) = split_data_key(&stored)?;
            let next = after(prefix.to_vec());
            if next == self.from {
                continue;
            }
            self.from = next;
            if let Some(filter) = &core.next_filter {
                filter.add(hash_of(&raw_key(&stored)?));
            }
            if let Some(gathering) = &mut core.gathering
                && let Some((kv, value_bytes)) = read_head(&stored, &record)?
            {
                let mut metadata = Metadata::of(&kv);
                metadata.value_bytes = value_bytes;
                gathering.found(&kv.key, metadata);
            }
        }
        Ok(true)
    }
}

fn needs_filter<V>(core: &Core<V>) -> bool {
    core.filter.as_ref().is_none_or(|filter| filter.is_overfull())
}
