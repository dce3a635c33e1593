//! A state machine whose store's disk is full.

use std::cell::RefCell;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

use kvorum_model::{DeleteRangeRequest, KeyRange, RequestOp, TxnRequest};
use kvorum_store::lsm::InstallRecord;
use kvorum_store::{Batch, MemView, Store, StoreError, View};

use super::limited::{all_keys, delete_all, filled, limit};
use super::*;
use crate::follow::{SiteStep, Step};
use crate::site::{Feed, Order};
use crate::{FEATURE_LEVEL, Reader};

/// A store that finds its disk full at the first attempt of each operation.
#[derive(Default)]
struct TightStore {
    inner: MemStore,
    has_refused: AtomicBool,
}

impl TightStore {
    /// Uses up the space that has come since the last refusal.
    fn take_space(&self) -> Result<(), StoreError> {
        self.admit_write()?;
        self.has_refused.store(false, Ordering::Relaxed);
        Ok(())
    }
}

impl Store for TightStore {
    type View = MemView;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.get(key)
    }

    fn admit_write(&self) -> Result<(), StoreError> {
        let has_space = self.has_refused.swap(true, Ordering::Relaxed);
        has_space.then_some(()).ok_or(StoreError::NoSpace)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.take_space()?;
        self.inner.write(batch)
    }

    fn view(&self) -> MemView {
        self.inner.view()
    }

    fn maintain(&self) -> Result<(), StoreError> {
        Err(StoreError::NoSpace)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }

    fn flushed_mark(&self) -> u64 {
        self.inner.flushed_mark()
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }

    fn successor(&self) -> Result<Self, StoreError> {
        self.take_space().map(|()| TightStore::default())
    }

    fn succeed(&self, _: InstallRecord) -> Result<(), StoreError> {
        self.take_space()
    }
}

fn records(store: &impl Store) -> Vec<(Bytes, Bytes)> {
    store
        .view()
        .range(Bound::Unbounded, Bound::Unbounded)
        .map(Result::unwrap)
        .collect()
}

fn frames(reader: &Reader<impl Store>) -> Vec<Bytes> {
    let mut snapshot = reader.view().snapshot();
    std::iter::from_fn(|| snapshot.next_frame().unwrap()).collect()
}

fn large_deletions() -> [Command; 3] {
    let txn = TxnRequest {
        success: ["k002", "k001", "k"]
            .map(|prefix| RequestOp::DeleteRange(deletion(prefix)))
            .into(),
        ..TxnRequest::default()
    };
    [
        delete_all(false),
        Command::Txn(txn),
        Command::LeaseRevoke { id: 1, expiry: None },
    ]
}

fn deletion(prefix: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        range: KeyRange::prefix(prefix.as_bytes()),
        prev_kv: false,
    }
}

/// What a crash leaves after each part of a command's revision.
fn crashes_within(machine: &mut StateMachine<MemStore>, command: Command) -> Vec<MemStore> {
    machine.store().flush().unwrap();
    apply(machine, command);
    let store = machine.store();
    assert!(store.unflushed_batches() > 4);
    let crashes = (1..store.unflushed_batches()).map(|_| {
        store.flush_batches(1);
        store.crash()
    });
    crashes.collect()
}

#[test]
fn deletion_waits_in_its_middle_while_readers_keep_the_state_before_it() {
    for command in large_deletions() {
        let mut machine = filled(FEATURE_LEVEL, 40, true);
        let before = frames(&machine.reader());
        let entries = [entry(machine.applied().1 + 1, command.clone())];
        let mut needs = Vec::new();
        let crashes = crashes_within(&mut machine, command);
        let parts = crashes.len();

        for (stored_parts, store) in (1..).zip(crashes) {
            store.set_fault(Some(StoreError::NoSpace));
            let mut restarted = open(store);
            limit(&mut restarted, true, 4000);
            let reader = restarted.reader();
            assert_eq!(frames(&reader), before);

            let waits = RefCell::new(Vec::new());
            let await_space = |store: &MemStore, needed_bytes| {
                assert_eq!(frames(&reader), before);
                assert_eq!(reader.view().range(&all_keys()).unwrap().kvs.len(), 40);
                waits.borrow_mut().push(needed_bytes);
                if waits.borrow().len() == 2 {
                    store.set_fault(None);
                }
                true
            };
            restarted.apply_waiting(&entries, &await_space).unwrap();

            assert_eq!(
                restarted.store().unflushed_batches(),
                parts - stored_parts + 1,
                "no part is written twice"
            );
            assert_eq!(records(restarted.store()), records(machine.store()));
            needs.push(waits.borrow()[0]);
        }
        assert!(needs[0] > needs[1] && needs[1] > needs[2], "{needs:?}");
    }
}

/// An operator may skip the entry that wrote the parts.
#[test]
fn leftovers_of_another_entry_are_removed() {
    let mut machine = filled(FEATURE_LEVEL, 40, true);
    let before = site::copy_of(&machine);
    for store in crashes_within(&mut machine, delete_all(false)) {
        let opened = StateMachine::open(store.crash(), Options::default()).unwrap();
        assert_eq!(records(opened.store()), records(before.store()));

        for other in [
            put("k0001", "new"),
            Command::DeleteRange(deletion("k000")),
            Command::DeleteRange(deletion("k001")),
        ] {
            let [restarted, expected] = [open(store.crash()), site::copy_of(&before)].map(|mut machine| {
                limit(&mut machine, true, 2000);
                apply(&mut machine, Command::Register);
                apply(&mut machine, other.clone());
                records(machine.store())
            });
            assert_eq!(restarted, expected);
        }
    }
}

#[test]
fn standby_installs_a_snapshot_although_each_step_meets_a_full_disk() {
    let mut source = site::cluster(1, FEATURE_LEVEL);
    let mut standby = site::cluster(2, FEATURE_LEVEL);
    site::commit(&mut source, put("key", "value"));
    site::commit(&mut standby, Command::Register);
    site::order(&mut standby, Order::Attach);
    site::order(&mut source, Order::Enrol(standby.reader().view().card()));

    standby.store().flush().unwrap();
    let store = TightStore {
        inner: standby.store().crash(),
        ..TightStore::default()
    };
    let mut tight = StateMachine::resume(store, Options::default()).unwrap();
    let snapshot = site::snapshot_for(&source, FEATURE_LEVEL);
    for step in [SiteStep::Stage(0, snapshot.into()), site::installation()] {
        let part = site::part(Step::Site(step), site::state(&standby).sequence);
        let entries = [site::entry_of(&standby, 0, part)];
        standby.apply(&entries).unwrap();
        tight.apply_waiting(&entries, &|_, _| true).unwrap();
    }
    assert_eq!(tight.revision(), source.revision());
    assert_eq!(tight.sessions(), 1);
    assert_eq!(records(tight.store()), records(standby.store()));
}

#[test]
fn space_for_the_ends_of_leases_follows_their_keys() {
    let mut machine = filled(FEATURE_LEVEL, 40, true);
    let for_keys = |keys: u64| 48 + keys * (3 * 5 + 48);
    assert_eq!(machine.lease_ending_bytes(), for_keys(40));
    apply(&mut machine, put("k0039", "without a lease"));
    apply(&mut machine, Command::DeleteRange(deletion("k000")));
    assert_eq!(machine.lease_ending_bytes(), for_keys(29));
    assert_eq!(site::copy_of(&machine).lease_ending_bytes(), for_keys(29));
    apply(&mut machine, Command::LeaseRevoke { id: 1, expiry: None });
    assert_eq!(machine.lease_ending_bytes(), 0);
}
