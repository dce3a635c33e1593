//! Reads etcd's write-ahead log.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use super::Position;
use crate::schema::decode;
use crate::{Error, damaged};

const SECTOR_BYTES: u64 = 512;
const LENGTH_BYTES: u64 = 8;

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

#[derive(Clone, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Clone, Message)]
pub(super) struct Metadata {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(uint64, tag = "2")]
    pub cluster: u64,
}

#[derive(Clone, Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

#[derive(Clone, Message)]
struct State {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

#[derive(Clone, Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(message, optional, tag = "3")]
    roles: Option<Roles>,
}

/// Raft's own list of the members (`ConfState`).
#[derive(Clone, Message)]
pub(super) struct Roles {
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
}

/// An entry whose data stays in its file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stored {
    pub position: Position,
    pub is_configuration: bool,
    file: usize,
    /// Where its record is.
    offset: u64,
    bytes: usize,
}

/// The log of a member.
#[derive(Debug, Default)]
pub(super) struct Log {
    files: Vec<PathBuf>,
    pub metadata: Metadata,
    /// Later entries may be committed, too.
    pub commit: u64,
    /// The newest snapshot that is committed.
    pub snapshot: Position,
    /// The roles as of that snapshot. etcd 3.4 does not log them.
    pub roles: Roles,
    /// All committed snapshots, oldest first.
    pub snapshots: Vec<Position>,
    /// The member's current term.
    pub term: u64,
    /// Contiguous.
    entries: Vec<Stored>,
}

/// The files of the log in `dir`, with their sequence numbers, in order.
pub(super) fn files(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let sequence = |path: &Path| {
        let (sequence, index) = path
            .file_name()?
            .to_str()?
            .strip_suffix(".wal")?
            .split_once('-')?;
        u64::from_str_radix(index, 16).ok().filter(|_| path.is_file())?;
        u64::from_str_radix(sequence, 16).ok()
    };
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        files.extend(sequence(&path).map(|sequence| (sequence, path)));
    }
    files.sort();
    Ok(files)
}

impl Log {
    pub(super) fn read(dirs: &[&Path]) -> Result<Log, Error> {
        let mut files = dirs
            .iter()
            .map(|dir| files(dir))
            .collect::<io::Result<Vec<_>>>()?
            .concat();
        files.sort();
        if let Some(pair) = files.windows(2).find(|pair| pair[1].0 - pair[0].0 != 1) {
            return Err(damaged(format!(
                "the log file after {} is missing",
                pair[0].1.display()
            )));
        }
        let mut log = Log {
            files: files.into_iter().map(|(_, path)| path).collect(),
            ..Log::default()
        };
        let (mut crc, mut snapshots) = (None, Vec::new());
        for number in 0..log.files.len() {
            let mut frames = Frames::open(&log.files[number], number + 1 == log.files.len())?;
            while let Some((offset, bytes, record)) = frames.next(&mut crc)? {
                match record.kind {
                    METADATA => log.identify(decode(record.data, "the metadata of the log")?)?,
                    ENTRY => {
                        let entry: Entry = decode(record.data, "an entry of the log")?;
                        log.append(Stored {
                            position: Position::new(entry.term, entry.index),
                            is_configuration: entry.kind != 0,
                            file: number,
                            offset,
                            bytes,
                        });
                    }
                    STATE => {
                        let state: State = decode(record.data, "the state of the log")?;
                        log.commit = state.commit;
                        log.term = state.term;
                    }
                    SNAPSHOT => snapshots.push(decode::<Snapshot>(record.data, "a snapshot of the log")?),
                    CRC => {}
                    other => {
                        return Err(damaged(format!(
                            "the log has a record of the unknown type {other}"
                        )));
                    }
                }
            }
        }
        if log.metadata.member == 0 {
            return Err(damaged("the log does not name its member"));
        }
        snapshots.retain(|snapshot| snapshot.index <= log.commit);
        snapshots.sort_by_key(|snapshot| snapshot.index);
        for snapshot in snapshots {
            log.snapshot = Position::new(snapshot.term, snapshot.index);
            log.roles = snapshot.roles.unwrap_or_default();
            log.snapshots.push(log.snapshot);
        }
        // A snapshot from the leader has replaced the entries that were written before it.
        if log
            .entries
            .last()
            .is_some_and(|last| last.position < log.snapshot)
        {
            log.entries.clear();
        }
        Ok(log)
    }

    fn identify(&mut self, metadata: Metadata) -> Result<(), Error> {
        let known = std::mem::replace(&mut self.metadata, metadata);
        match known.member == 0
            || (known.member, known.cluster) == (self.metadata.member, self.metadata.cluster)
        {
            true => Ok(()),
            false => Err(damaged("the log has files of different members")),
        }
    }

    /// An entry replaces those with the same or a higher index. After a gap, which a snapshot fills, the log begins anew.
    fn append(&mut self, entry: Stored) {
        let index = entry.position.index;
        let before = self.entries.partition_point(|known| known.position.index < index);
        self.entries.truncate(before);
        if self
            .entries
            .last()
            .is_some_and(|last| last.position.index + 1 != index)
        {
            self.entries.clear();
        }
        self.entries.push(entry);
    }

    pub(super) fn last(&self) -> Position {
        self.entries.last().map_or(self.snapshot, |last| last.position)
    }

    /// The entries after `index`; `None` if the log lacks some of them.
    pub(super) fn after(&self, index: u64) -> Option<&[Stored]> {
        let rest = &self.entries[self
            .entries
            .partition_point(|entry| entry.position.index <= index)..];
        (self.last().index.checked_sub(index)? == rest.len() as u64).then_some(rest)
    }

    pub(super) fn data(&self, entry: &Stored) -> Result<Bytes, Error> {
        let mut record = vec![0; entry.bytes];
        File::open(&self.files[entry.file])?.read_exact_at(&mut record, entry.offset)?;
        let record: Record = decode(record.into(), "a record of the log")?;
        Ok(decode::<Entry>(record.data, "an entry of the log")?.data)
    }
}

/// The records of one file.
struct Frames {
    path: PathBuf,
    input: BufReader<File>,
    offset: u64,
    length: u64,
    /// Only the last file may end with a write that a crash has torn.
    is_last: bool,
}

impl Frames {
    fn open(path: &Path, is_last: bool) -> io::Result<Frames> {
        let file = File::open(path)?;
        Ok(Frames {
            path: path.to_owned(),
            length: file.metadata()?.len(),
            input: BufReader::with_capacity(1 << 18, file),
            offset: 0,
            is_last,
        })
    }

    /// The next record, with its offset and length. `crc` runs over the data of all records of all files.
    fn next(&mut self, crc: &mut Option<u32>) -> Result<Option<(u64, usize, Record)>, Error> {
        if self.offset == self.length {
            return Ok(None);
        }
        let start = self.offset + LENGTH_BYTES;
        if start > self.length {
            return self.end(true);
        }
        let mut word = [0; LENGTH_BYTES as usize];
        self.input.read_exact(&mut word)?;
        let word = u64::from_le_bytes(word);
        if word == 0 {
            return Ok(None);
        }
        let bytes = word & !(0xff << 56);
        let padded = bytes + if word >> 63 == 1 { word >> 56 & 7 } else { 0 };
        if padded > self.length - start {
            return self.end(true);
        }
        let mut frame = vec![0; padded as usize];
        self.input.read_exact(&mut frame)?;
        let frame = Bytes::from(frame);
        let is_sound = |record: &Record| match (record.kind, *crc) {
            (CRC, None) => true,
            (_, known) => record.crc == crc32c::crc32c_append(known.unwrap_or(0), &record.data),
        };
        let Some(record) = Record::decode(frame.slice(..bytes as usize))
            .ok()
            .filter(is_sound)
        else {
            // A sector that the disk has not written is zero, because the file is preallocated.
            let (first, rest) = frame.split_at((SECTOR_BYTES - start % SECTOR_BYTES).min(padded) as usize);
            let mut sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize));
            return self.end(sectors.any(|sector| sector.iter().all(|byte| *byte == 0)));
        };
        (*crc, self.offset) = (Some(record.crc), start + padded);
        Ok(Some((start, bytes as usize, record)))
    }

    /// The outcome of a bad record.
    fn end<T>(&self, looks_torn: bool) -> Result<Option<T>, Error> {
        match self.is_last && looks_torn {
            true => Ok(None),
            false => Err(damaged(format!(
                "the record at byte {} of {} is corrupt",
                self.offset,
                self.path.display()
            ))),
        }
    }
}
