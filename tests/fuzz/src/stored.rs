//! What a member reads from its disk and from snapshots.
//!
//! A checksum would reject almost every input before the parser behind it runs. So these targets compute the checksums
//! for their input, as the pages in `docs/internals/design` describe them.

use std::path::Path;
use std::sync::LazyLock;

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};
use kvorum_datadir::identity::Identity;
use kvorum_model::{
    AgreedSources, ClusterSize, Command, CommandLimits, Error, KeyRange, LogEntry, RangeRequest, Reply,
    Secret, Setting,
};
use kvorum_mvcc::{
    ApplyEntry, Batch, Compressor, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, LsmStore, MemStore, Options, Payload,
    SnapshotSink, StateMachine, Store, Wanted, decompress_frame, lsm,
};
use kvorum_wal::disk::{Disk, DiskFile, write_all_at};
use kvorum_wal::{Base, Entry, HardState, SimDisk, Wal, Write};
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Target, split};

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "entry",
        examples: entry_examples,
        check: entry,
        rounds: 10_000,
    },
    Target {
        name: "reply",
        examples: reply_examples,
        check: reply,
        rounds: 10_000,
    },
    Target {
        name: "log",
        examples: log_examples,
        check: log,
        rounds: 3000,
    },
    Target {
        name: "snapshot-file",
        examples: snapshot_file_examples,
        check: snapshot_file,
        rounds: 1000,
    },
    Target {
        name: "snapshot-frame",
        examples: snapshot_frame_examples,
        check: snapshot_frame,
        rounds: 1000,
    },
    Target {
        name: "snapshot-state",
        examples: snapshot_state_examples,
        check: snapshot_state,
        rounds: 3000,
    },
    Target {
        name: "manifest",
        examples: manifest_examples,
        check: manifest,
        rounds: 150,
    },
    Target {
        name: "table-list",
        examples: table_list_examples,
        check: table_list,
        rounds: 3000,
    },
    Target {
        name: "identity",
        examples: identity_examples,
        check: identity,
        rounds: 3000,
    },
];

fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

/// The commands in a log of version 0.1.0, and some of later feature levels.
pub(crate) fn entry_examples() -> Vec<Vec<u8>> {
    let mut rest = &include_bytes!("../included/level-1.log")[..];
    let mut examples = Vec::new();
    while !rest.is_empty() {
        let [command, configuration] = [(); 2].map(|()| {
            let field;
            (field, rest) = rest[4..].split_at(u32_at(rest, 0).unwrap());
            field
        });
        rest = &rest[16..];
        if configuration.is_empty() && !command.is_empty() {
            examples.push(command.to_vec());
        }
    }
    let later = [
        Command::ClusterSetting(Setting::FeatureLevel(kvorum_mvcc::FEATURE_LEVEL)),
        Command::CreateJoinToken {
            hash: Secret(Bytes::from_static(&[7; 32])),
            valid_ms: 1 << 30,
        },
        Command::UseJoinToken { token: 1, member: 2 },
        Command::DeleteJoinToken(1),
    ];
    let first = LogEntry::decode(examples[0].clone().into()).unwrap();
    let later = later.map(|command| {
        LogEntry {
            command,
            ..first.clone()
        }
        .encode()
        .to_vec()
    });
    examples.splice(1..1, later);
    let size = ClusterSize {
        changes: 1,
        members: 3,
    };
    let sources = AgreedSources {
        changes: 2,
        by_member: [("b".to_owned(), "a".to_owned())].into(),
    };
    for command in [
        Command::ClusterSetting(Setting::Size(size)),
        Command::ClusterSetting(Setting::StandbyOf(sources)),
        Command::ClusterSetting(Setting::Quotas(kvorum_model::Quotas {
            changes: 1,
            quota_bytes: Some(5 << 30),
            soft_quota_bytes: 4 << 30,
        })),
        Command::WallClock { unix_ms: 1 << 40 },
        Command::ExpireIdempotencyKeys,
    ] {
        examples.push(LogEntry::new(first.origin, command).encode().to_vec());
    }
    examples.push(keyed_put().encode().to_vec());
    examples
}

pub(crate) fn keyed_put() -> LogEntry {
    let key = kvorum_model::IdempotencyKey {
        name: [7; 16],
        request: 1,
        keys_max: 8,
        keeps_refusal: true,
    };
    let put = kvorum_model::PutRequest {
        key: "keyed".into(),
        ..Default::default()
    };
    LogEntry {
        once: Some(kvorum_model::Once::Key(key)),
        ..LogEntry::new(Default::default(), Command::Put(put))
    }
}

pub(crate) fn apply(machine: &mut StateMachine<MemStore>, command: &[u8]) -> Vec<Result<Reply, Error>> {
    let entry = ApplyEntry {
        index: machine.applied().1 + 1,
        term: 1,
        payload: Payload::Command(Bytes::copy_from_slice(command)),
    };
    let replies = machine.apply(&[entry]).unwrap().replies;
    replies.into_iter().map(|applied| applied.result).collect()
}

fn entry(input: &[u8]) -> bool {
    let _ = (
        LogEntry::peek_time(input),
        LogEntry::peek_origin(input),
        LogEntry::peek_command(input),
        LogEntry::peek_put_key(input),
    );
    let Ok(envelope) = LogEntry::decode(Bytes::copy_from_slice(input)) else {
        return false;
    };
    let encoded = envelope.encode();
    assert_eq!(encoded.len(), envelope.encoded_len());
    assert_eq!(LogEntry::peek_time(input), Ok(envelope.time_ms));
    assert_eq!(LogEntry::decode(encoded).as_ref(), Ok(&envelope));
    envelope.command.validate(&CommandLimits::default()).is_ok()
}

fn reply_examples() -> Vec<Vec<u8>> {
    let mut machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
    let encode = |result: Result<Reply, Error>| {
        let mut out = Vec::new();
        Reply::encode_result(&result, &mut out);
        out
    };
    let results = entry_examples()
        .into_iter()
        .flat_map(|command| apply(&mut machine, &command));
    let distinct: std::collections::BTreeSet<_> = results.map(encode).collect();
    distinct.into_iter().collect()
}

fn reply(input: &[u8]) -> bool {
    let Ok(result) = Reply::decode_result(Bytes::copy_from_slice(input)) else {
        return false;
    };
    let mut encoded = Vec::new();
    Reply::encode_result(&result, &mut encoded);
    assert_eq!(encoded.len(), Reply::encoded_len(&result));
    assert_eq!(Reply::decode_result(encoded.into()), Ok(result));
    true
}

const LOG_DIR: &str = "/log";
const SEGMENT: &str = "/log/0000000000000001.log";
const VOTE: &str = "/log/vote";
const PAGE: usize = 4096;
/// The size of the vote file and of a segment's header, and the size of their part that is not padding.
const SHEET: usize = 256;
const SHEET_USED: usize = 48;
const LOG_FRAME_HEADER: usize = 64;

/// A log with records of all kinds in one segment.
fn example_log() -> SimDisk {
    let disk = SimDisk::new(1);
    let base = |index| Base {
        index,
        term: 1,
        configuration: Bytes::from_static(b"voters"),
    };
    let entry = |index| Entry {
        index,
        term: 2,
        kind: index as u8 % 3,
        data: Bytes::from_static(b"data"),
    };
    let initial = Write {
        hard_state: Some(HardState { term: 1, vote: 1 }),
        ..Write::default()
    };
    let options = kvorum_wal::Options::small();
    let mut wal = Wal::create(disk.clone(), Path::new(LOG_DIR), options, b"id", &initial).unwrap();
    let hard_state = Some(HardState { term: 2, vote: 3 });
    let first = Write {
        hard_state,
        entries: (1..5).map(entry).collect(),
        ..Write::default()
    };
    wal.append(&[first]).unwrap();
    wal.purge(Base { term: 2, ..base(1) }).unwrap();
    let second = Write {
        truncate_from: Some(4),
        entries: vec![entry(4)],
        commit_mark: 3,
        ..Write::default()
    };
    wal.append(&[second]).unwrap();
    wal.close().unwrap();
    disk
}

/// An input is the vote file, the header of the segment and its frames, all without padding.
fn log_examples() -> Vec<Vec<u8>> {
    let disk = example_log();
    let [vote, segment] = [VOTE, SEGMENT].map(|path| disk.content(Path::new(path)).unwrap());
    let mut example = [&vote[..SHEET_USED], &segment[..SHEET_USED]].concat();
    for page in segment.chunks(PAGE).filter(|page| page.starts_with(b"KVFR")) {
        example.extend_from_slice(&page[..LOG_FRAME_HEADER + u32_at(page, 56).unwrap()]);
    }
    vec![example]
}

fn sealed_sheet(used: &[u8]) -> Vec<u8> {
    let mut sheet = used.to_vec();
    sheet.resize(SHEET, 0);
    let checksum = crc32c_append(crc32c(&sheet[..12]), &sheet[16..]);
    sheet[12..16].copy_from_slice(&checksum.to_le_bytes());
    sheet
}

/// Sets the checksums of a frame. Those of its entries stay as they are.
fn seal_frame(frame: &mut [u8]) {
    let seed = crc32c(&frame[8..16]);
    let payload = crc32c_append(seed, &frame[LOG_FRAME_HEADER..]);
    frame[60..64].copy_from_slice(&payload.to_le_bytes());
    let header = crc32c_append(seed, &frame[8..LOG_FRAME_HEADER]);
    frame[4..8].copy_from_slice(&header.to_le_bytes());
}

/// A log that opens can be read from its first entry to its last.
fn log(input: &[u8]) -> bool {
    static EXAMPLE: LazyLock<SimDisk> = LazyLock::new(example_log);
    let Some((sheets, mut rest)) = input.split_at_checked(2 * SHEET_USED) else {
        return false;
    };
    let mut segment = sealed_sheet(&sheets[SHEET_USED..]);
    while rest.len() >= LOG_FRAME_HEADER {
        let length = rest.len().min(LOG_FRAME_HEADER + u32_at(rest, 56).unwrap());
        let start = segment.len().next_multiple_of(PAGE);
        segment.resize(start, 0);
        segment.extend_from_slice(&rest[..length]);
        seal_frame(&mut segment[start..]);
        rest = &rest[length..];
    }
    let (disk, options) = (EXAMPLE.fork(), kvorum_wal::Options::small());
    segment.resize(options.segment_bytes as usize, 0);
    for (path, content) in [(VOTE, sealed_sheet(&sheets[..SHEET_USED])), (SEGMENT, segment)] {
        let file = disk.open(Path::new(path)).unwrap();
        write_all_at(&file, &content, 0).unwrap();
        file.set_size(content.len() as u64).unwrap();
    }
    let Ok((wal, recovered)) = Wal::open(disk, Path::new(LOG_DIR), options, b"id") else {
        return false;
    };
    if let Some((first, last)) = recovered.entries.first().zip(recovered.entries.last()) {
        assert_eq!(last.index, recovered.last_index);
        let read = wal.reader().read(first.index, last.index, usize::MAX).unwrap();
        assert_eq!(read[..], recovered.entries[..read.len()]);
    }
    true
}

/// The frames of snapshots after a growing number of commands.
fn snapshots() -> Vec<Vec<Bytes>> {
    let mut machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
    let mut snapshots = Vec::new();
    for (count, command) in entry_examples().iter().enumerate() {
        apply(&mut machine, command);
        if [3, 20, 60, 150].contains(&count) {
            let mut reader = machine.snapshot();
            snapshots.push(std::iter::from_fn(|| reader.next_frame().unwrap()).collect());
        }
    }
    snapshots
}

fn snapshot_file_examples() -> Vec<Vec<u8>> {
    snapshots().iter().map(|frames| frames.concat()).collect()
}

/// The framing of a backup, with the checksums of the input.
fn snapshot_file(mut input: &[u8]) -> bool {
    kvorum_lifecycle::restore::inspect(
        kvorum_lifecycle::restore::Source::Stream(&mut input),
        &mut |_, _, _| {},
    )
    .is_ok()
}

fn snapshot_frame_examples() -> Vec<Vec<u8>> {
    let example = |frames: Vec<Bytes>| Compressor::default().pack(frames[1].clone()).to_vec();
    snapshots().into_iter().map(example).collect()
}

/// A frame as it arrives from a peer.
fn snapshot_frame(input: &[u8]) -> bool {
    let frame = decompress_frame(Bytes::copy_from_slice(input));
    frame
        .inspect(|frame| assert!(frame.len() <= FRAME_BYTES_MAX))
        .is_ok()
}

const BETWEEN_PARTS: &[u8] = b"--part--";

/// An input is the body of a snapshot's header, and the body of its only chunk.
fn snapshot_state_examples() -> Vec<Vec<u8>> {
    let body = |frame: &Bytes| frame[FRAME_HEADER_BYTES..frame.len() - 32].to_vec();
    let example = |frames: &Vec<Bytes>| [body(&frames[0]), body(&frames[1])].join(BETWEEN_PARTS);
    snapshots().iter().map(example).collect()
}

/// Loads the records of the replicated state, and reads keys, history and leases.
fn snapshot_state(input: &[u8]) -> bool {
    let sealed = |kind: u8, number: u64, body: &[u8]| {
        let length = (body.len() as u32).to_le_bytes();
        let frame = [b"kvS", &[kind][..], &length, &number.to_le_bytes(), body].concat();
        let hash = Sha256::digest(&frame);
        (Bytes::from([&frame[..], &hash].concat()), hash)
    };
    let (header, chunk) = split(input, BETWEEN_PARTS);
    let (mut records, mut at) = (0u64, 0);
    while let Some((key, value)) = u32_at(chunk, at).zip(u32_at(chunk, at + 4)) {
        (records, at) = (records + 1, at + 8 + key + value);
    }
    let (header, chunk) = (sealed(b'H', 0, header), sealed(b'C', 0, chunk));
    let closing = Sha256::digest([header.1, chunk.1].concat());
    let end = sealed(b'E', 1, &[&records.to_le_bytes()[..], &closing].concat());
    let mut sink = SnapshotSink::new(MemStore::new()).unwrap();
    let pushed = [header, chunk, end]
        .into_iter()
        .try_for_each(|(frame, _)| sink.push(frame));
    let Ok(machine) = pushed.and_then(|()| sink.finish(Options::default())) else {
        return false;
    };
    let view = machine.reader().view();
    let all = RangeRequest {
        range: KeyRange::prefix(b""),
        ..RangeRequest::default()
    };
    let history = view.history(view.compacted(), 1000, 1 << 20, |_, _, _| Wanted::WithPrevious);
    let lease_keys = machine
        .leases()
        .iter()
        .all(|lease| view.lease_keys(lease.id).is_ok());
    view.range(&all).is_ok() && history.is_ok() && lease_keys
}

/// The files of a store with one table, by their paths within its directory.
static STORE: LazyLock<Vec<(String, Vec<u8>)>> = LazyLock::new(|| {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("store");
    let store = LsmStore::create(&root, lsm::Options::default()).unwrap();
    let writes = vec![(Bytes::from_static(b"key"), Some(Bytes::from_static(b"value")))];
    store.write(Batch { writes, mark: 1 }).unwrap();
    store.flush().unwrap();
    drop(store);
    let (mut files, mut paths) = (Vec::new(), vec![root.clone()]);
    while let Some(path) = paths.pop() {
        match std::fs::read_dir(&path) {
            Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => {
                let name = path.strip_prefix(&root).unwrap().display().to_string();
                files.push((name, std::fs::read(path).unwrap()));
            }
        }
    }
    files
});
const STORE_FILES: [&str; 2] = ["CURRENT", "g-1/MANIFEST"];

/// An input is `CURRENT` and `MANIFEST`, without their checksums.
fn manifest_examples() -> Vec<Vec<u8>> {
    let content = |name| {
        let (_, content) = STORE.iter().find(|(path, _)| path == name).unwrap();
        &content[..content.len() - 8]
    };
    vec![STORE_FILES.map(content).join(BETWEEN_PARTS)]
}

/// A store that opens has its record.
fn manifest(input: &[u8]) -> bool {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in &*STORE {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
    let (current, manifest) = split(input, BETWEEN_PARTS);
    for (name, body) in STORE_FILES.into_iter().zip([current, manifest]) {
        std::fs::write(
            dir.path().join(name),
            [body, &xxh3_64(body).to_le_bytes()].concat(),
        )
        .unwrap();
    }
    let Ok(store) = LsmStore::open(dir.path(), lsm::Options::default()) else {
        return false;
    };
    assert_eq!(store.get(b"key").unwrap().unwrap(), "value");
    true
}

/// An input is the section of a version file that lists the tables. The examples have one table, in each of the two formats.
fn table_list_examples() -> Vec<Vec<u8>> {
    vec![
        [&1u64.to_le_bytes()[..], &[1; 80]].concat(),
        [&[1, 1, 1, 0, 0, 0][..], &[0; 33]].concat(),
    ]
}

/// No count in a list yields more tables than its bytes can hold.
fn table_list(input: &[u8]) -> bool {
    let [own, released] = lsm::count_listed_tables(input);
    assert!(own <= Some(input.len() / 80) && released <= Some(input.len() / 33));
    own.or(released).is_some()
}

/// An input is the file `identity` without its last line.
fn identity_examples() -> Vec<Vec<u8>> {
    let file = include_bytes!("../included/identity");
    vec![split(file, b"checksum ").0.to_vec()]
}

fn identity(input: &[u8]) -> bool {
    let (disk, dir) = (SimDisk::new(1), Path::new("/data"));
    disk.create_dir(dir).unwrap();
    let load = |content: &[u8]| {
        kvorum_wal::replace_file_durably(&disk, &dir.join("identity"), content).unwrap();
        Identity::load(&disk, dir)
    };
    let _ = load(input);
    load(&[input, format!("checksum {:08x}\n", crc32c(input)).as_bytes()].concat()).is_ok()
}
