//! The table of idempotency keys: which are known, whose they are, and when they expire. `docs/internals/design/idempotency.md` has the rules.
//!
//! Outcomes are only in the store, so each key takes the same memory. Their records ascend by expiry: the store appends at one end and
//! deletes at the other, and a [handover](crate::site::Handover) can go on where it has stopped.
//!
//! At a primary, no key goes before its time. A full table refuses new keys instead.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kvorum_model::{Error, IdempotencyKey, Revision};
use kvorum_store::{StoreError, View};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::layout::{IDEMPOTENCY, corrupt};
use crate::outcome;
use crate::records::{Fields, Write};
use crate::sessions::Ran;

/// The record with [`IdempotencyKeys::missing_until_ms`].
const MISSING_KEY: Bytes = Bytes::from_static(&[IDEMPOTENCY]);
/// A user may hold this many times the room that is still free. One user alone gets seven eighths, and busy users get equal parts.
const SHARE_OF_FREE: usize = 7;

/// A user's name, hashed.
pub(crate) type Owner = u64;

pub(crate) fn owner_of(user: &str) -> Owner {
    xxh3_64(user.as_bytes())
}

/// The key of one user. Two halves, because a `u128` would pad each [`Place`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyId(pub u64, pub u64);

impl KeyId {
    /// The name is a cryptographic hash, so no user can aim at the ID of another one's key.
    pub fn of(owner: Owner, key: &IdempotencyKey) -> KeyId {
        let id = xxh3_128_with_seed(&key.name, owner);
        KeyId((id >> 64) as u64, id as u64)
    }
}

/// Where the record of an idempotency key is. The default is before all records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// In the time of this cluster.
    pub(crate) expires_ms: u64,
    pub(crate) id: KeyId,
}

impl Place {
    /// Behind all records.
    pub(crate) const END: Place = Place {
        expires_ms: u64::MAX,
        id: KeyId(u64::MAX, u64::MAX),
    };

    pub(crate) fn key(self) -> Bytes {
        let numbers = [self.expires_ms, self.id.0, self.id.1].map(u64::to_be_bytes);
        [&[IDEMPOTENCY][..], numbers.as_flattened()].concat().into()
    }

    fn of_key(key: &[u8]) -> Result<Place, StoreError> {
        let mut fields = Fields(&key[1..]);
        let mut number = || fields.array().map(u64::from_be_bytes);
        Ok(Place {
            expires_ms: number()?,
            id: KeyId(number()?, number()?),
        })
    }
}

/// What is kept under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    pub owner: Owner,
    /// See [`IdempotencyKey::request`].
    pub request: u64,
    /// The revision after the write.
    pub revision: Revision,
    /// As [`crate::outcome`] writes it.
    pub outcome: Bytes,
}

impl Kept {
    const HEADER_BYTES: usize = 24;

    pub fn encode(&self) -> Bytes {
        let header = [self.owner, self.request, self.revision as u64].map(u64::to_le_bytes);
        [header.as_flattened(), &self.outcome[..]].concat().into()
    }

    /// What a retry gets.
    pub fn replay(&self) -> Result<Ran, StoreError> {
        let (result, is_outline) =
            outcome::decode(&self.outcome).map_err(|_| corrupt("the outcome under an idempotency key"))?;
        Ok(Ran {
            // The write may have run at another site.
            index: 0,
            revision: self.revision,
            result,
            is_outline,
        })
    }

    pub fn decode(record: &Bytes) -> Result<Kept, StoreError> {
        let mut fields = Fields(record);
        Ok(Kept {
            owner: fields.u64()?,
            request: fields.u64()?,
            revision: fields.i64()?,
            outcome: record.slice(Kept::HEADER_BYTES..),
        })
    }
}

/// The stored keys from a place on, in order.
pub(crate) fn stored(
    view: &impl View,
    from: Place,
) -> impl Iterator<Item = Result<(Place, Kept), StoreError>> {
    let end = Bytes::from_static(&[IDEMPOTENCY + 1]);
    view.range(Bound::Included(from.key()), Bound::Excluded(end))
        .map(|item| {
            let (key, record) = item?;
            Ok((Place::of_key(&key)?, Kept::decode(&record)?))
        })
}

/// The stored [`IdempotencyKeys::missing_until_ms`].
pub(crate) fn missing_until_ms(view: &impl View) -> Result<u64, StoreError> {
    view.get(&MISSING_KEY)?
        .map_or(Ok(0), |record| Fields(&record).u64())
}

/// All keys. Invariants: `known` and `places` have the keys of the store, and `held` counts them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct IdempotencyKeys {
    /// The expiry and the owner of each key.
    known: BTreeMap<KeyId, (u64, Owner)>,
    places: BTreeSet<Place>,
    held: BTreeMap<Owner, usize>,
    /// Until this time, an unknown key may be one that an earlier primary has applied.
    missing_until_ms: u64,
}

impl IdempotencyKeys {
    /// Reads what the store holds.
    pub fn load(view: &impl View) -> Result<IdempotencyKeys, StoreError> {
        let mut keys = IdempotencyKeys {
            missing_until_ms: missing_until_ms(view)?,
            ..IdempotencyKeys::default()
        };
        for item in stored(view, Place::default()) {
            let (place, kept) = item?;
            keys.insert(place, kept.owner);
        }
        Ok(keys)
    }

    pub fn len(&self) -> usize {
        self.known.len()
    }

    pub fn place_of(&self, id: KeyId) -> Option<Place> {
        let &(expires_ms, _) = self.known.get(&id)?;
        Some(Place { expires_ms, id })
    }

    /// Whether a write with an unknown key may run, if the table may have `keys_max` keys.
    pub fn admit(&self, owner: Owner, keys_max: u32, time_ms: u64) -> Result<(), Error> {
        if time_ms < self.missing_until_ms {
            return Err(Error::IdempotencyKeysMissing);
        }
        let free = (keys_max as usize).saturating_sub(self.len());
        let held = self.held.get(&owner).copied().unwrap_or(0);
        match held < SHARE_OF_FREE * free {
            true => Ok(()),
            false => Err(Error::TooManyIdempotencyKeys),
        }
    }

    /// Adds a key that is not known.
    pub fn keep(&mut self, place: Place, kept: &Kept, writes: &mut Vec<Write>) {
        self.insert(place, kept.owner);
        writes.push((place.key(), Some(kept.encode())));
    }

    fn insert(&mut self, place: Place, owner: Owner) {
        self.known.insert(place.id, (place.expires_ms, owner));
        self.places.insert(place);
        *self.held.entry(owner).or_default() += 1;
    }

    /// Removes a key, if it is known.
    pub fn remove(&mut self, id: KeyId, writes: &mut Vec<Write>) {
        let Some((expires_ms, owner)) = self.known.remove(&id) else {
            return;
        };
        let place = Place { expires_ms, id };
        self.places.remove(&place);
        if let Entry::Occupied(mut held) = self.held.entry(owner) {
            *held.get_mut() -= 1;
            if *held.get() == 0 {
                held.remove();
            }
        }
        writes.push((place.key(), None));
    }

    /// The oldest key, if its time is over.
    pub fn first_expired(&self, time_ms: u64) -> Option<KeyId> {
        let first = self.places.first()?;
        (first.expires_ms <= time_ms).then_some(first.id)
    }

    /// Removes up to `count` keys whose time is over.
    pub fn expire(&mut self, time_ms: u64, count: usize, writes: &mut Vec<Write>) {
        for _ in 0..count {
            let Some(id) = self.first_expired(time_ms) else {
                return;
            };
            self.remove(id, writes);
        }
    }

    /// Removes all keys, also those whose time is not over.
    pub fn clear(&mut self, writes: &mut Vec<Write>) {
        self.expire(u64::MAX, usize::MAX, writes);
    }

    /// Refuses unknown keys until at least this time.
    pub fn note_missing(&mut self, until_ms: u64, writes: &mut Vec<Write>) {
        if until_ms > self.missing_until_ms {
            self.missing_until_ms = until_ms;
            writes.push((MISSING_KEY, Some(Bytes::copy_from_slice(&until_ms.to_le_bytes()))));
        }
    }

    /// Lets unknown keys run again.
    pub fn forget_missing(&mut self, writes: &mut Vec<Write>) {
        if std::mem::take(&mut self.missing_until_ms) != 0 {
            writes.push((MISSING_KEY, None));
        }
    }
}
