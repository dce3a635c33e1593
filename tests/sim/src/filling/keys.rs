//! The keys that fill the disks, and which of them the members must have.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use kvorum_model::{Command, DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest};
use kvorum_mvcc::ReadView;
use kvorum_testkit::Random;

use crate::clients::Answer;
use crate::store::SimStore;
use crate::volume::SCALE;

/// Each key begins with one of so many prefixes.
pub(super) const FOLDERS: u32 = 1 << 12;
pub(super) const LEASE: i64 = 1;
/// A transaction takes puts until it has about this size.
const TXN_BYTES: usize = 1200;

pub(super) struct Keys {
    key_bytes: usize,
    value_bytes_max: u64,
    /// The share of the keys that have the lease, in a thousand. `None` once the lease has ended.
    leased_per_mille: Option<u64>,
    count: u64,
    /// The puts of the request that is under way.
    sent: Vec<PutRequest>,
    acknowledged: BTreeMap<Bytes, PutRequest>,
    /// The keys of puts whose outcome is unknown.
    doubtful: BTreeSet<Bytes>,
}

fn folder(number: u32) -> Bytes {
    format!("{number:03x}").into()
}

/// Deletes these folders, as a request of its own or in a transaction.
pub(super) fn deletion(folders: Range<u32>) -> Command {
    let range = KeyRange {
        key: folder(folders.start),
        end: folder(folders.end),
    };
    let request = DeleteRangeRequest {
        range,
        prev_kv: false,
    };
    if folders.end.is_multiple_of(3) {
        transaction(vec![RequestOp::DeleteRange(request)])
    } else {
        Command::DeleteRange(request)
    }
}

fn transaction(success: Vec<RequestOp>) -> Command {
    Command::Txn(TxnRequest {
        success,
        ..TxnRequest::default()
    })
}

impl Keys {
    pub fn draw(random: &mut Random) -> Keys {
        Keys {
            key_bytes: *random.pick(&[12, 45, 200, 600]),
            value_bytes_max: *random.pick(&[0, 32, 256, SCALE.mib(1)]),
            leased_per_mille: Some(*random.pick(&[0, 100, 600, 1000])),
            count: 0,
            sent: Vec::new(),
            acknowledged: BTreeMap::new(),
            doubtful: BTreeSet::new(),
        }
    }

    pub fn has_lease(&self) -> bool {
        self.leased_per_mille.is_some()
    }

    /// A transaction that creates new keys.
    pub fn next_puts(&mut self, random: &mut Random) -> Command {
        let mut bytes = 0;
        while bytes < TXN_BYTES {
            self.count += 1;
            let mut key = folder(random.below(FOLDERS.into()) as u32).to_vec();
            key.extend(format!("/{}", self.count).bytes());
            key.resize(self.key_bytes, b'.');
            let value = vec![self.count as u8; random.between(0, self.value_bytes_max) as usize];
            bytes += key.len() + value.len() + 32;
            let is_leased = self.leased_per_mille.is_some_and(|share| random.per_mille(share));
            self.sent.push(PutRequest {
                key: key.into(),
                value: value.into(),
                lease: if is_leased { LEASE } else { 0 },
                ..PutRequest::default()
            });
        }
        transaction(self.sent.iter().cloned().map(RequestOp::Put).collect())
    }

    pub fn note_answer(&mut self, answer: &Answer) {
        let sent = self.sent.drain(..);
        match answer {
            Answer::Applied { result: Ok(_), .. } => {
                self.acknowledged.extend(sent.map(|put| (put.key.clone(), put)))
            }
            Answer::Unknown => self.doubtful.extend(sent.map(|put| put.key)),
            _ => {}
        }
    }

    pub fn note_lease_ended(&mut self) {
        self.leased_per_mille = None;
        self.acknowledged.retain(|_, put| put.lease == 0);
    }

    pub fn note_deleted_below(&mut self, end: u32) {
        self.acknowledged = self.acknowledged.split_off(&folder(end));
    }

    /// Compares a member's keys with the acknowledged ones.
    pub fn check(&self, view: &ReadView<SimStore>) -> Result<(), String> {
        let all = KeyRange {
            key: folder(0),
            end: "g".into(),
        };
        let mut missing = self.acknowledged.clone();
        for kv in view.scan(&all, 0).map_err(|error| error.to_string())? {
            let kv = kv.map_err(|error| error.to_string())?;
            let is_expected = missing.remove(&kv.key).is_some_and(|put| put.value == kv.value);
            if !is_expected && !self.doubtful.contains(&kv.key) {
                return Err(format!(
                    "the key {:?} was deleted or refused, or has another value",
                    kv.key
                ));
            }
        }
        match missing.keys().next() {
            Some(key) => Err(format!("the acknowledged key {key:?} is lost")),
            None => Ok(()),
        }
    }
}
