//! The [idempotency keys](crate::idempotency) that a primary gives its successor during a switchover.

use bytes::BufMut;
use kvorum_model::limits::IDEMPOTENCY_KEY_MS;
use kvorum_store::{StoreError, View};

use super::codec::Coded;
use crate::follow::codec::put_list;
use crate::idempotency::{self, Kept, KeyId, Place};
use crate::records::{Fields, put_bytes};

/// A handover ends after this many bytes of keys. The applier takes it in one step.
const BYTES_MAX: usize = if cfg!(test) { 200 } else { 2 << 20 };
/// The bytes of a key beside its outcome.
const KEY_BYTES: usize = 52;

/// The next keys of the source. Its times are durations, because each site has its own clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Handover {
    pub(crate) keys: Vec<HandedKey>,
    /// For so long, keys may exist that the source does not know, in ms.
    pub(crate) missing_ms: u64,
    /// Where the next handover begins. All keys that the source adds later lie beyond it.
    pub next: Place,
    /// Whether the source has no more keys at present.
    pub is_last: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HandedKey {
    pub id: KeyId,
    /// The time until it expires, in ms.
    pub left_ms: u64,
    pub kept: Kept,
}

impl Handover {
    /// Stands for the handover of a source that is too old to make one, and may have followed a primary with keys.
    pub fn of_missing_keys() -> Handover {
        Handover {
            missing_ms: IDEMPOTENCY_KEY_MS,
            is_last: true,
            ..Handover::default()
        }
    }

    /// Whether it would change nothing.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.missing_ms == 0
    }

    /// Reads the keys from a place on. `time_ms` is that of the view's last entry, so no key loses any of its time.
    pub(crate) fn read_from(view: &impl View, from: Place, time_ms: u64) -> Result<Handover, StoreError> {
        let mut handover = Handover {
            keys: Vec::new(),
            missing_ms: idempotency::missing_until_ms(view)?.saturating_sub(time_ms),
            next: first_at(time_ms.saturating_add(IDEMPOTENCY_KEY_MS)),
            is_last: true,
        };
        let mut bytes = 0;
        for item in idempotency::stored(view, from.max(first_at(time_ms))) {
            let (place, kept) = item?;
            // Keys with lower IDs may still join the newest millisecond, so no handover ends within it.
            if bytes >= BYTES_MAX && place <= handover.next {
                (handover.next, handover.is_last) = (place, false);
                break;
            }
            bytes += KEY_BYTES + kept.outcome.len();
            handover.keys.push(HandedKey {
                id: place.id,
                left_ms: place.expires_ms - time_ms,
                kept,
            });
        }
        Ok(handover)
    }
}

fn first_at(expires_ms: u64) -> Place {
    Place {
        expires_ms,
        ..Place::default()
    }
}

impl Coded for KeyId {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.0);
        out.put_u64_le(self.1);
    }

    fn read(fields: &mut Fields<'_>) -> Result<KeyId, StoreError> {
        Ok(KeyId(fields.u64()?, fields.u64()?))
    }
}

impl Coded for Place {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.expires_ms);
        self.id.put(out);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Place, StoreError> {
        Ok(Place {
            expires_ms: fields.u64()?,
            id: KeyId::read(fields)?,
        })
    }
}

impl Coded for HandedKey {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        out.put_u64_le(self.left_ms);
        put_bytes(out, &self.kept.encode());
    }

    fn read(fields: &mut Fields<'_>) -> Result<HandedKey, StoreError> {
        let key = HandedKey {
            id: KeyId::read(fields)?,
            left_ms: fields.u64()?,
            kept: Kept::decode(&fields.bytes()?)?,
        };
        // A stored outcome that cannot be read would stop each member at the retry.
        key.kept.replay().map(|_| key)
    }
}

impl Coded for Handover {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(out, &self.keys, |out, key| key.put(out));
        out.put_u64_le(self.missing_ms);
        self.next.put(out);
        out.push(self.is_last.into());
    }

    fn read(fields: &mut Fields<'_>) -> Result<Handover, StoreError> {
        Ok(Handover {
            keys: fields.list(HandedKey::read)?,
            missing_ms: fields.u64()?,
            next: Place::read(fields)?,
            is_last: fields.u8()? != 0,
        })
    }
}
