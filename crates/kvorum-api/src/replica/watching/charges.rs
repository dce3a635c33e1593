//! Counts the events that have left the hub. Streams share their large values, so each of those counts once.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use kvorum_mvcc::watch::WatchOutput;
use rustc_hash::FxHashMap;

use crate::memory::PIECE_BYTES;
use crate::memory::budget::{Budget, Reserved};

/// A smaller value counts for each stream that has it.
const SHARED_VALUE_BYTES: usize = 1024;

/// Memory that counts until the last stream has dropped it.
#[derive(Debug)]
pub(super) struct Charge {
    _reserved: Reserved,
    /// Keeps another value from getting the address of this one.
    _value: Option<Bytes>,
}

/// The charges of the large values that streams hold, by the values' addresses.
#[derive(Debug, Default)]
pub(super) struct Charges(FxHashMap<usize, Weak<Charge>>);

impl Charges {
    /// Counts the events of `outputs` in `budget`.
    pub(super) fn of(&mut self, outputs: &[WatchOutput], budget: &Budget) -> Vec<Arc<Charge>> {
        let (mut charges, mut own_bytes) = (Vec::new(), 0);
        for output in outputs {
            let WatchOutput::Events { events, .. } = output else {
                continue;
            };
            own_bytes += size_of_val(&events[..]);
            for kv in events
                .iter()
                .flat_map(|event| [&event.kv].into_iter().chain(&event.prev_kv))
            {
                own_bytes += kv.key.len();
                match kv.value.len() {
                    bytes @ ..SHARED_VALUE_BYTES => own_bytes += bytes,
                    _ => charges.push(self.of_value(&kv.value, budget)),
                }
            }
        }
        if own_bytes > PIECE_BYTES {
            charges.push(Arc::new(Charge {
                _reserved: budget.charge(own_bytes),
                _value: None,
            }));
        }
        charges
    }

    fn of_value(&mut self, value: &Bytes, budget: &Budget) -> Arc<Charge> {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|_, charge| charge.strong_count() > 0);
            self.0.reserve(self.0.len());
        }
        let known = self.0.entry(value.as_ptr().addr()).or_default();
        known.upgrade().unwrap_or_else(|| {
            let charge = Arc::new(Charge {
                _reserved: budget.charge(value.len()),
                _value: Some(value.clone()),
            });
            *known = Arc::downgrade(&charge);
            charge
        })
    }
}
