//! Makes large and costly writes wait for their turn, so that few of them are ahead of any other write.

use kvorum_model::{Command, KeyRange, PutRequest, RangeRequest};

use super::{MemberApi, RECORD_OVERHEAD_BYTES};
use crate::context::Context;
use crate::errors::Cause;
use crate::memory::write_queue::{BYPASS_BYTES_MAX, BYPASS_VISITS_MAX, NoTurn, Turns};
use crate::space::demand::{each_put, visits};

/// A range is taken to have so many keys while the index cannot count them.
const UNCOUNTED_KEYS: u64 = BYPASS_VISITS_MAX + 1;
/// A memtable has a key up to five times: in the history, and twice each in the record of its version and in that of its lease.
const EXTRA_KEY_COPIES: usize = 4;

/// What a write costs the log and the applier.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    /// The size of its request, and of the values that it copies.
    pub bytes: usize,
    /// The space that it may take in the store.
    pub stored_bytes: u64,
    visits: u64,
}

impl Cost {
    #[inline]
    pub fn needs_turn(self) -> bool {
        self.bytes > BYPASS_BYTES_MAX || self.visits > BYPASS_VISITS_MAX
    }
}

impl MemberApi {
    #[inline]
    pub(super) fn cost_of(&self, command: &Command, request_bytes: usize) -> Cost {
        let mut bytes = request_bytes;
        let (mut records, mut key_bytes) = (0, 0);
        each_put(command, |put| {
            bytes += self.copied_bytes(put);
            key_bytes += put.key.len();
            records += 1;
        });
        let overhead_bytes = RECORD_OVERHEAD_BYTES * records.max(1) + EXTRA_KEY_COPIES * key_bytes;
        Cost {
            bytes,
            stored_bytes: (bytes + overhead_bytes) as u64,
            visits: visits(command, |range| self.keys_in(range), |key| self.value_bytes(key)),
        }
    }

    /// The size of the stored value that a put writes again.
    #[inline]
    pub(super) fn copied_bytes(&self, put: &PutRequest) -> usize {
        if put.ignore_value {
            self.value_bytes(&put.key)
        } else {
            0
        }
    }

    fn value_bytes(&self, key: &[u8]) -> usize {
        self.handle.state().value_bytes(key).unwrap_or(0)
    }

    fn keys_in(&self, range: &KeyRange) -> u64 {
        let request = RangeRequest {
            range: range.clone(),
            ..RangeRequest::default()
        };
        self.handle.state().records_of(&request).unwrap_or(UNCOUNTED_KEYS)
    }

    /// Waits until a write may be proposed. The queue for bytes comes first, because it also bounds the memory of waiting writes.
    pub(super) async fn turns(
        &self,
        context: &Context,
        cost: Cost,
        request_bytes_max: usize,
    ) -> Result<Turns, Cause> {
        let refusal = |why| match why {
            NoTurn::Late if self.handle.leader() == 0 => Cause::NoLeader,
            NoTurn::Late | NoTurn::Full => Cause::Overloaded,
        };
        let mut turns = Turns::default();
        if cost.bytes > BYPASS_BYTES_MAX {
            // The copied values may exceed the whole queue.
            let bytes = cost.bytes.min(request_bytes_max);
            let turn = self.writes.turn(bytes, context.deadline).await;
            turns.large = Some(Box::new(turn.map_err(refusal)?));
        }
        if cost.visits > BYPASS_VISITS_MAX {
            let turn = self.writes.turn_to_visit(cost.visits, context.deadline).await;
            turns.costly = Some(Box::new(turn.map_err(refusal)?));
        }
        Ok(turns)
    }
}
