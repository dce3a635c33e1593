//! Idempotency keys in the worlds of [`Kind::Keyed`](crate::Kind::Keyed). They take no random numbers, so other worlds stay the same.

use kvorum_model::limits::IDEMPOTENCY_KEY_MS;
use kvorum_model::{Error, IdempotencyKey, LogEntry, Once};
use kvorum_mvcc::Applied;
use kvorum_raft::Entry;

use crate::env::Env;
use crate::marks::Mark;

/// So small that the busier worlds fill the table.
const KEYS_MAX: u32 = 1000;

/// The key of a client's attempt.
pub(crate) fn key(client: usize, attempt: u64) -> IdempotencyKey {
    IdempotencyKey {
        name: ((client as u128) << 64 | u128::from(attempt)).to_le_bytes(),
        request: attempt,
        keys_max: KEYS_MAX,
        keeps_refusal: true,
    }
}

/// Notes what a batch has reached, given the number of keys before and after it.
pub(crate) fn note_marks(env: &mut Env, keys_before: usize, keys_after: usize, replies: &[Applied]) {
    if keys_after < keys_before {
        env.reach(Mark::KeyExpired);
    }
    for reply in replies {
        if reply.index == 0 {
            env.reach(Mark::KeyedRetryReplayed);
        } else if reply.result == Err(Error::TooManyIdempotencyKeys) {
            env.reach(Mark::KeyTableFull);
        }
    }
}

/// Plants [`Bug::KeysExpireEarly`](crate::Bug::KeysExpireEarly): moves a keyed entry beyond the expiry of all earlier keys.
pub(crate) fn outlast_all_keys(entry: &mut Entry) {
    if let Ok(mut decoded) = LogEntry::decode(entry.data.clone())
        && matches!(decoded.once, Some(Once::Key(_)))
    {
        decoded.time_ms += entry.index * IDEMPOTENCY_KEY_MS;
        entry.data = decoded.encode();
    }
}
