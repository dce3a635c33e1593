//! etcd's database, log and `.snap` file. The targets compute the checksums of the last two.

use std::sync::LazyLock;

use crc32c::{crc32c, crc32c_append};
use kvorum_etcd_files::{Database, Directory, Export, Replay};
use kvorum_model::{KeyRange, RangeRequest};
use kvorum_mvcc::{MemStore, Options, StateMachine, Wanted};
use kvorum_proto::etcdserverpb::{self as pb, request_op};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::stored::{apply, entry_examples};
use crate::{Target, in_file, split};

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "etcd-database",
        examples: database_examples,
        check: database,
        rounds: 1500,
    },
    Target {
        name: "etcd-log",
        examples: log_examples,
        check: log,
        rounds: 1000,
    },
];

const PAGE_BYTES: usize = 4096;
const BETWEEN: &[u8] = b"--next--";

/// The database after the first `count` example commands.
fn exported(count: usize) -> Vec<u8> {
    let mut machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
    entry_examples()
        .iter()
        .take(count)
        .for_each(|command| drop(apply(&mut machine, command)));
    let (export, mut bytes) = (
        Export::plan(Box::new(machine.reader().view()), &mut |_, _| true),
        Vec::new(),
    );
    export.unwrap().write(&mut bytes).unwrap();
    bytes
}

/// An input is a list of pages without the zeros at their ends, so that most changes hit something.
fn database_examples() -> Vec<Vec<u8>> {
    let example = |count| {
        let bytes = exported(count);
        let used = |page: &'_ [u8]| {
            page.iter()
                .rposition(|byte| *byte != 0)
                .map_or(0, |last| last + 1)
        };
        let pages: Vec<&[u8]> = bytes.chunks(PAGE_BYTES).map(|page| &page[..used(page)]).collect();
        pages.join(BETWEEN)
    };
    [3, 20, 60, 150].map(example).into()
}

fn parts(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (part, rest) = (!input.is_empty()).then(|| split(input, BETWEEN))?;
        input = rest;
        Some(part)
    })
}

/// Whatever is converted can be read and exported, and has the revision of the status.
fn database(input: &[u8]) -> bool {
    let mut bytes = Vec::new();
    for page in parts(input).take(1000) {
        bytes.extend(page.iter().chain(&[0; PAGE_BYTES]).take(PAGE_BYTES));
    }
    in_file(&bytes, |path| {
        let Ok(database) = Database::open(std::fs::File::open(path).unwrap()) else {
            return false;
        };
        let status = database.status(&mut |_, _| true);
        let Ok(converted) = database.convert(MemStore::new(), &mut |_, _| true) else {
            return false;
        };
        assert!(status.is_err() || status.unwrap().revision >= converted.machine.revision());
        read_all(&converted.machine);
        true
    })
}

fn read_all(machine: &StateMachine<MemStore>) {
    let view = machine.reader().view();
    let all = RangeRequest {
        range: KeyRange::prefix(b""),
        ..RangeRequest::default()
    };
    assert_eq!(view.range(&all).unwrap().kvs.len() as u64, view.live_keys());
    view.history(view.compacted(), usize::MAX, usize::MAX, |_, _, _| {
        Wanted::WithPrevious
    })
    .unwrap();
    view.hash_kv(0).unwrap();
    let export = Export::plan(Box::new(view), &mut |_, _| true).unwrap();
    export.write(&mut std::io::sink()).unwrap();
}

/// A protobuf message of integers and byte strings, by their field numbers.
fn message(integers: &[(u32, u64)], strings: &[(u32, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    for (tag, integer) in integers {
        encode_key(*tag, WireType::Varint, &mut out);
        encode_varint(*integer, &mut out);
    }
    for (tag, string) in strings {
        encode_key(*tag, WireType::LengthDelimited, &mut out);
        encode_varint(string.len() as u64, &mut out);
        out.extend_from_slice(string);
    }
    out
}

/// An input is the v2 store of a snapshot at entry 1, then records of the log, each with its type in the first byte. A record of
/// type 0 is written as it is.
fn log_examples() -> Vec<Vec<u8>> {
    let put = pb::PutRequest {
        key: "k".into(),
        value: "v".into(),
        lease: 5,
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(request_op::Request::RequestPut(put.clone())),
        }],
        ..Default::default()
    };
    let header = message(&[(3, 1)], &[(2, b"root")]);
    let requests = [
        (8, message(&[(1, 60), (2, 5)], &[])),
        (4, put.encode_to_vec()),
        (6, txn.encode_to_vec()),
        (7, message(&[(1, 2)], &[])),
        (1100, message(&[], &[(1, b"root"), (4, b"aGFzaA==")])),
        (1104, message(&[], &[(1, b"root"), (2, b"root")])),
        (1000, Vec::new()),
        (9, message(&[(1, 5)], &[])),
    ];
    let added = message(
        &[(2, 0), (3, 7)],
        &[(4, br#"{"id":7,"peerURLs":["http://h:1"],"name":"a"}"#)],
    );
    let requests = requests
        .iter()
        .map(|(tag, request)| (0, message(&[], &[(100, &header), (*tag, request)])));
    let entries = [(1, added)].into_iter().chain(requests).zip(1..);
    let entries =
        entries.map(|((kind, data), index)| (2, message(&[(1, kind), (2, 1), (3, index)], &[(4, &data)])));
    let start = [(4, Vec::new()), (1, message(&[(1, 7), (2, 8)], &[]))];
    let records = start
        .into_iter()
        .chain(entries)
        .chain([(3, message(&[(1, 1), (3, 2)], &[]))]);
    let records: Vec<Vec<u8>> = records
        .map(|(kind, data)| [&[kind][..], &data].concat())
        .collect();
    let store =
        br#"{"Root":{"Children":{"0":{"Children":{"members":{"Children":{"7":{"Children":{"raftAttributes":
        {"Value":"{\"peerURLs\":[\"http://h:1\"]}","Children":null}}}}}}}}}}"#;
    let plain = [&store[..], &records.join(BETWEEN)].join(BETWEEN);
    let snapshot = [&[5][..], &message(&[(1, 1), (2, 1)], &[])].concat();
    let torn = [&[0][..], &40u64.to_le_bytes(), b"torn"].concat();
    vec![
        [&plain[..], &snapshot].join(BETWEEN),
        [&plain[..], &torn].join(BETWEEN),
        plain,
    ]
}

fn log(input: &[u8]) -> bool {
    /// An empty database that has applied nothing, and one that has applied entry 1.
    static DATABASES: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
        let (empty, mut applied) = (exported(0), exported(0));
        let element = [0u32, 16, 16, 8].map(u32::to_le_bytes).concat();
        let leaf = [
            &[1, 0, 0, 0, 0, 0],
            &element[..],
            b"consistent_index",
            &1u64.to_be_bytes(),
        ]
        .concat();
        // The bucket `meta` is the last page before the root.
        applied[empty.len() - 2 * PAGE_BYTES + 10..][..leaf.len()].copy_from_slice(&leaf);
        [empty, applied]
    });
    let (store, records) = split(input, BETWEEN);
    let (mut bytes, mut crc) = (Vec::new(), 0);
    for (kind, data) in parts(records).filter_map(<[u8]>::split_first) {
        if *kind == 0 {
            bytes.extend_from_slice(data);
            continue;
        }
        crc = crc32c_append(crc, data);
        let record = message(&[(1, (*kind).into()), (2, crc.into())], &[(3, data)]);
        let padding = record.len().next_multiple_of(8) - record.len();
        bytes.extend((record.len() as u64 | (0x80 | padding as u64) << 56).to_le_bytes());
        bytes.extend(record.iter().chain(&[0; 8][..padding]));
    }
    let snapshot = message(&[], &[(1, store)]);
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in [
        ("db", &DATABASES[0]),
        ("0000000000000001.snap.db", &DATABASES[1]),
        (
            "0000000000000001-0000000000000001.snap",
            &message(&[(1, crc32c(&snapshot).into())], &[(2, &snapshot)]),
        ),
        ("0000000000000000-0000000000000000.wal", &bytes),
    ] {
        std::fs::write(dir.path().join(name), content).unwrap();
    }
    let converted = Directory::open(dir.path(), dir.path()).and_then(|directory| {
        assert!(directory.committed() <= directory.last().index);
        directory.convert(MemStore::new(), Replay::new(1000, 4), &mut |_, _| true)
    });
    // The translation must keep away every command at which the state machine panics.
    assert!(
        !converted
            .as_ref()
            .is_err_and(|error| error.to_string().contains("panicked"))
    );
    converted.map(|converted| read_all(&converted.machine)).is_ok()
}
