//! The version file, which lists the tables with their places, and the pointer that names it.
//!
//! A version file is an archive of named sections. This release reads the section `kvorum`. While a member may still roll back, the file
//! also has the sections that `lsm-tree` opens in earlier releases. A file of such a release has only those.
//! `docs/internals/design/store-format.md` has the bytes.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, TryGetError};
use xxhash_rust::xxh3::xxh3_128;

use super::fault::Fault;
use super::layout::{Replacement, replace_durably, u64_at};
use super::syncs::both;
use super::table::{Summary, Volume};
use super::tables::{Place, Placed, Tables, Zone};

pub(super) const POINTER: &str = "current";
const POINTER_BYTES: usize = 25;
const OWN_SECTION: &str = "kvorum";
const LEVELS_SECTION: &str = "tables";
const LEVELS: usize = 7;
/// A run of this size is worth a level of its own.
const LEVEL_BYTES_MIN: u64 = if cfg!(test) { 12 << 10 } else { 64 << 20 };
/// Earlier releases count the runs of a level in a byte, and must be able to add some.
pub(super) const RELEASED_RUNS_MAX: usize = 200;

/// A table, as a version file lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub id: u64,
    pub checksum: u128,
    pub place: Place,
    pub summary: Option<Summary>,
}

#[derive(Debug, Default)]
pub(super) struct Version {
    pub number: u64,
    pub tables: Vec<Listed>,
}

pub(super) fn path(tree: &Path, number: u64) -> PathBuf {
    tree.join(format!("v{number}"))
}

impl Version {
    /// Reads the version that the pointer in `tree` names.
    pub fn read(tree: &Path) -> Result<Version, Fault> {
        let read = |path: PathBuf| {
            fs::read(&path).map_err(|error| Fault::io(format_args!("reading {}", path.display()), &error))
        };
        let pointer = read(tree.join(POINTER))?;
        if pointer.len() != POINTER_BYTES || pointer[24] != 0 {
            return Err(Fault::Corrupt("the tree's pointer is malformed".into()));
        }
        let number = u64_at(&pointer, 0);
        let damaged = |why| Fault::Corrupt(format!("the tree's version {number}: {why}"));
        let file = read(path(tree, number))?;
        if xxh3_128(&file).to_le_bytes() != pointer[8..24] {
            return Err(damaged("checksum mismatch"));
        }
        let tables = decode(&file).ok_or_else(|| damaged("the list of tables is malformed"))?;
        Ok(Version { number, tables })
    }
}

/// Writes an encoded version, and returns the pointer that switches to it. After a failure, the same call may be repeated.
pub(super) fn write(tree: &Path, number: u64, file: &[u8]) -> Result<Replacement, Fault> {
    let mut pointer = Vec::with_capacity(POINTER_BYTES);
    pointer.put_u64_le(number);
    pointer.put_u128_le(xxh3_128(file));
    pointer.put_u8(0);
    let ((), pointer) = both(
        || replace_durably(&path(tree, number), file),
        || Replacement::prepare(&tree.join(POINTER), &pointer),
    )?;
    Ok(pointer)
}

pub(super) fn encode(tables: &Tables, allows_rollback: bool) -> Vec<u8> {
    let mut sections = Vec::new();
    if allows_rollback {
        sections.extend([
            ("format_version", vec![3]),
            ("crate_version", b"3.1.10".to_vec()),
            ("tree_type", vec![0]),
            ("level_count", vec![LEVELS as u8]),
            ("filter_hash_type", vec![0]),
            (LEVELS_SECTION, encode_levels(tables)),
            ("blob_files", vec![0; 4]),
            ("blob_gc_stats", vec![0; 4]),
        ]);
    }
    sections.push((OWN_SECTION, encode_places(tables)));
    let archive = || {
        let mut archive = sfa::Writer::from_writer(io::Cursor::new(Vec::new()));
        for (name, content) in sections {
            archive.start(name)?;
            archive.write_all(&content)?;
        }
        archive.into_inner()
    };
    archive().expect("a write to memory cannot fail").into_inner()
}

fn decode(file: &[u8]) -> Option<Vec<Listed>> {
    let archive = sfa::Reader::from_reader(&mut io::Cursor::new(file)).ok()?;
    let section = |name: &str| {
        let section = archive.toc().section(name.as_bytes())?;
        file.get(section.pos() as usize..)?.get(..section.len() as usize)
    };
    match section(OWN_SECTION) {
        Some(places) => decode_places(places).ok(),
        None => decode_levels(section(LEVELS_SECTION)?).ok(),
    }
}

/// For the fuzzer: how many tables a section of a version file lists, read as the own kind and as that of earlier releases.
#[doc(hidden)]
pub fn count_listed_tables(section: &[u8]) -> [Option<usize>; 2] {
    [decode_places(section), decode_levels(section)].map(|tables| Some(tables.ok()?.len()))
}

fn encode_places(tables: &Tables) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u64_le(tables.all().len() as u64);
    for Placed { file, place } in tables.all() {
        let summary = file.summary.get().copied().unwrap_or_default();
        out.put_u64_le(file.id());
        out.put_u128_le(file.checksum());
        out.put_u64_le(place.rank);
        out.put_u64_le(place.expires_at.unwrap_or(0));
        out.put_u64_le(summary.first_revision);
        out.put_u64_le(summary.last_revision);
        out.put_u64_le(summary.volume.entries);
        out.put_u64_le(summary.volume.raw_bytes);
        out.put_u64_le(summary.volume.value_bytes);
    }
    // Earlier releases stop reading here.
    for Placed { file, .. } in tables.all() {
        out.put_u64_le(
            file.summary
                .get()
                .map_or(0, |summary| summary.volume.deletion_bytes),
        );
    }
    out
}

fn decode_places(mut bytes: &[u8]) -> Result<Vec<Listed>, TryGetError> {
    let mut tables = Vec::new();
    for _ in 0..bytes.try_get_u64_le()? {
        let id = bytes.try_get_u64_le()?;
        let checksum = bytes.try_get_u128_le()?;
        let place = Place {
            rank: bytes.try_get_u64_le()?,
            expires_at: Some(bytes.try_get_u64_le()?).filter(|revision| *revision > 0),
        };
        let summary = Summary {
            first_revision: bytes.try_get_u64_le()?,
            last_revision: bytes.try_get_u64_le()?,
            volume: Volume {
                entries: bytes.try_get_u64_le()?,
                raw_bytes: bytes.try_get_u64_le()?,
                value_bytes: bytes.try_get_u64_le()?,
                deletion_bytes: 0,
            },
        };
        let summary = (summary.volume.entries > 0).then_some(summary);
        tables.push(Listed {
            id,
            checksum,
            place,
            summary,
        });
    }
    for (table, deletion_bytes) in tables.iter_mut().zip(bytes.as_chunks().0) {
        if let Some(summary) = &mut table.summary {
            summary.volume.deletion_bytes = u64::from_le_bytes(*deletion_bytes);
        }
    }
    Ok(tables)
}

/// Lays the stacks of all zones side by side. Returns runs that span all keys, oldest first.
pub(super) fn released_runs(tables: &Tables) -> Vec<Vec<&Placed>> {
    let mut runs: Vec<Vec<&Placed>> = Vec::new();
    let mut heights = [0; Zone::ALL.len()];
    for same_rank in tables
        .all()
        .chunk_by(|left, right| left.place.rank == right.place.rank)
        .rev()
    {
        let below = heights;
        for table in same_rank {
            assert!(
                table.place.expires_at.is_none(),
                "earlier releases know no segments"
            );
            let height = table.zones().map(|zone| below[zone as usize]).fold(0, usize::max);
            runs.resize(runs.len().max(height + 1), Vec::new());
            runs[height].push(table);
            for zone in table.zones() {
                heights[zone as usize] = heights[zone as usize].max(height + 1);
            }
        }
    }
    for run in &mut runs {
        run.sort_by_key(|table| table.file.first_key());
    }
    runs
}

/// Earlier releases merge all of level 0 at once. So the oldest run and the large ones above it get the last levels, without a gap.
fn encode_levels(tables: &Tables) -> Vec<u8> {
    let runs = released_runs(tables);
    let mut levels = [&runs[..0]; LEVELS];
    let is_large =
        |run: &Vec<&Placed>| run.iter().map(|table| table.file.bytes).sum::<u64>() >= LEVEL_BYTES_MIN;
    // Level 1 stays empty, because those releases gather small flushes there.
    let last_deep = runs.iter().take(LEVELS - 2).rposition(is_large).unwrap_or(0);
    let (deep, young) = runs.split_at(runs.len().min(last_deep + 1));
    levels[0] = young;
    for (level, run) in levels.iter_mut().rev().zip(deep.chunks(1)) {
        *level = run;
    }
    let mut out = vec![LEVELS as u8];
    for level in levels {
        out.put_u8(
            level
                .len()
                .try_into()
                .expect("flushes stop before there are 256 runs"),
        );
        for run in level.iter().rev() {
            out.put_u32_le(run.len() as u32);
            for table in run {
                out.put_u64_le(table.file.id());
                out.put_u8(0);
                out.put_u128_le(table.file.checksum());
                out.put_u64_le(0);
            }
        }
    }
    out
}

fn decode_levels(mut bytes: &[u8]) -> Result<Vec<Listed>, TryGetError> {
    let mut tables = Vec::new();
    // The runs come newest first, and there are fewer than this.
    let mut rank = 1 << 16;
    for _level in 0..bytes.try_get_u8()? {
        for _run in 0..bytes.try_get_u8()? {
            rank -= 1;
            let place = Place {
                rank,
                expires_at: None,
            };
            for _ in 0..bytes.try_get_u32_le()? {
                let id = bytes.try_get_u64_le()?;
                let _checksum_type = bytes.try_get_u8()?;
                let checksum = bytes.try_get_u128_le()?;
                let _sequence_offset = bytes.try_get_u64_le()?;
                tables.push(Listed {
                    id,
                    checksum,
                    place,
                    summary: None,
                });
            }
        }
    }
    Ok(tables)
}
