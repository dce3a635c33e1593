//! Ranges inside transactions, over many deleted keys.

use kvorum_model::{
    DeleteRangeRequest, KeyRange, RangeRequest, Reply, RequestOp, ResponseOp, SortOrder, SortTarget,
    TxnRequest,
};
use kvorum_store::work;

use super::*;

/// What etcd's clients ask in the transaction that puts their key: the oldest one of the queue. And how many records the
/// applier walked over for it.
fn oldest(machine: &mut StateMachine<MemStore>) -> (Option<Bytes>, u64) {
    let request = RangeRequest {
        range: KeyRange::prefix(b"queue/"),
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::default()
    };
    let txn = TxnRequest {
        compare: Vec::new(),
        success: vec![RequestOp::Range(request)],
        failure: Vec::new(),
    };
    let before = work::walked();
    let reply = apply(machine, Command::Txn(txn)).result;
    let walked = work::walked() - before;
    let Ok(Reply::Txn(mut answer)) = reply else {
        panic!("{reply:?}")
    };
    let Some(ResponseOp::Range(range)) = answer.responses.pop() else {
        panic!("{answer:?}")
    };
    (range.kvs.into_iter().next().map(|kv| kv.key), walked)
}

fn delete(machine: &mut StateMachine<MemStore>, range: KeyRange) {
    let delete = DeleteRangeRequest {
        range,
        prev_kv: false,
    };
    apply(machine, Command::DeleteRange(delete)).result.unwrap();
}

/// Each member that joined a queue below which 100,000 keys had been deleted held up all writes for 150 ms.
#[test]
fn deleted_keys_are_walked_over_once() {
    let mut machine = open(MemStore::lazy());
    for n in 0..3_000 {
        apply(&mut machine, put(&format!("queue/{n:04}"), "1"));
    }
    delete(&mut machine, KeyRange::prefix(b"queue/"));
    let (found, walked) = oldest(&mut machine);
    assert_eq!(found, None);
    assert!(walked >= 6_000, "{walked}");
    let (found, walked) = oldest(&mut machine);
    assert_eq!(found, None);
    assert!(walked < 10, "{walked}");
    // Places are taken and given up in the middle of them.
    for n in 0..600 {
        let key = format!("queue/{:04}x", n * 7 % 3_000);
        apply(&mut machine, put(&key, "1"));
        let (found, walked) = oldest(&mut machine);
        assert_eq!(found, Some(Bytes::from(key.clone())));
        assert!(walked < 20, "{walked} after {n}");
        delete(&mut machine, KeyRange::point(key));
    }
    assert!(oldest(&mut machine).1 < 20);
}

#[test]
fn with_the_index_no_deleted_key_or_old_version_is_walked_over() {
    let mut machine = open(MemStore::lazy());
    machine.maintenance(0).unwrap();
    for n in 0..3_000 {
        apply(&mut machine, put(&format!("queue/0{n}"), "1"));
        apply(&mut machine, put("queue/1", "1"));
    }
    delete(&mut machine, KeyRange::prefix(b"queue/0"));
    let (found, walked) = oldest(&mut machine);
    assert_eq!(found.unwrap(), "queue/1");
    assert!(walked <= 1, "{walked}");
}

#[test]
fn with_the_index_an_older_revision_is_not_walked_over_either() {
    let mut machine = open(MemStore::lazy());
    machine.maintenance(0).unwrap();
    for n in 0..300 {
        apply(&mut machine, put(&(n % 3).to_string(), "1"));
    }
    let request = RangeRequest {
        range: KeyRange::prefix(b""),
        revision: 150,
        ..RangeRequest::default()
    };
    let txn = TxnRequest {
        success: vec![RequestOp::Range(request)],
        ..TxnRequest::default()
    };
    let before = work::walked();
    apply(&mut machine, Command::Txn(txn)).result.unwrap();
    assert_eq!(work::walked() - before, 3);
}
