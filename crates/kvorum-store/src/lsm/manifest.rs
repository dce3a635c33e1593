//! `MANIFEST`: what a healthy generation must hold, written beside the tree and checked before it is opened.
//!
//! The version file lists the tables. One that is whole but *old* (a rename that a disk lost) looks healthy: a start would open the old
//! state and delete the newer tables as strays. So after every change of the tables, and before anyone is told that a batch is durable,
//! the manifest states the version, its tables and the highest durable mark. At a start the version must be that one, or at most
//! [`AHEAD_MAX`] changes further (a crash between the change and the manifest), hold every table that is listed, and hold at least that
//! mark. Anything else is corruption, found before a file is deleted.
//!
//! ```text
//! 0 "KVMF" | 4 format u32 | 8 generation u64 | 16 tree version u64 | 24 mark u64 | 32 tables u32 | 36 zero u32
//! 40 per table: id u64 | bytes u64 | xxh3-128 of the file u128
//! from format 2 on: the number of the next value u64
//!   per value file: id u64 | first number u64 | values u64 | bytes u64 | xxh3-128 of the file u128
//! end xxh3-64 of all before
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::blocks::is_only_checksum_wrong;
use super::fault::Fault;
use super::layout::{Replacement, VALUES, check_format, u32_at, u64_at};
use super::scrub::checksum;
use super::tables::Tables;
use super::values::file::Listing;
use super::version::{POINTER, Version};

pub(super) const MANIFEST: &str = "MANIFEST";
const MAGIC: &[u8; 4] = b"KVMF";
/// Format 1 is written until the store has had a value file, and format 2 until it may have segments.
const FORMAT: u32 = 3;
const HEAD_BYTES: usize = 40;
const TABLE_BYTES: usize = 32;
const VALUE_FILE_BYTES: usize = 48;

/// Changes of the tree that a crash may leave without a manifest. In releases before 0.5.0, a flush and a merge could each leave one.
const AHEAD_MAX: u64 = 2;

/// One table file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StatedTable {
    bytes: u64,
    checksum: u128,
}

/// See the module's documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Manifest {
    generation: u64,
    pub version: u64,
    pub mark: u64,
    tables: BTreeMap<u64, StatedTable>,
    /// The number that the next value gets, and the value files.
    pub next_value: u64,
    pub values: Vec<Listing>,
    /// Whether the version file may list segments, which releases before 0.5.0 would delete.
    pub has_segments: bool,
}

impl Manifest {
    pub(super) fn empty(generation: u64) -> Self {
        Self {
            generation,
            ..Self::default()
        }
    }

    pub(super) fn has_table(&self, id: u64) -> bool {
        self.tables.contains_key(&id)
    }

    pub(super) fn table_bytes(&self, id: u64) -> Option<u64> {
        self.tables.get(&id).map(|table| table.bytes)
    }

    /// This manifest with another version.
    pub(super) fn with_tables(&self, version: u64, tables: &Tables) -> Self {
        let tables = tables.all().iter().map(|table| {
            let stated = StatedTable {
                bytes: table.file.bytes,
                checksum: table.file.checksum(),
            };
            (table.file.id(), stated)
        });
        Self {
            version,
            tables: tables.collect(),
            values: self.values.clone(),
            ..*self
        }
    }

    /// Writes it durably into the generation's directory.
    pub(super) fn write(&self, dir: &Path) -> Result<(), Fault> {
        self.prepare(dir)?.install()
    }

    pub(super) fn prepare(&self, dir: &Path) -> Result<Replacement, Fault> {
        Replacement::prepare(&dir.join(MANIFEST), &self.encode())
    }

    pub(super) fn read(dir: &Path) -> Result<Self, Fault> {
        let bytes = fs::read(dir.join(MANIFEST))
            .map_err(|error| Fault::io(format_args!("reading {MANIFEST}"), &error))?;
        Self::decode(&bytes)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + self.tables.len() * TABLE_BYTES + 8);
        bytes.extend_from_slice(MAGIC);
        let format = match self.next_value {
            _ if self.has_segments => FORMAT,
            0 => 1,
            _ => 2,
        };
        bytes.extend_from_slice(&format.to_le_bytes());
        bytes.extend_from_slice(&self.generation.to_le_bytes());
        bytes.extend_from_slice(&self.version.to_le_bytes());
        bytes.extend_from_slice(&self.mark.to_le_bytes());
        let count = u32::try_from(self.tables.len()).expect("fewer than four billion tables");
        bytes.extend_from_slice(&count.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        for (id, table) in &self.tables {
            bytes.extend_from_slice(&id.to_le_bytes());
            bytes.extend_from_slice(&table.bytes.to_le_bytes());
            bytes.extend_from_slice(&table.checksum.to_le_bytes());
        }
        if format >= 2 {
            bytes.extend_from_slice(&self.next_value.to_le_bytes());
        }
        for file in &self.values {
            bytes.extend(
                [file.id, file.first, file.values, file.bytes]
                    .map(u64::to_le_bytes)
                    .as_flattened(),
            );
            bytes.extend_from_slice(&file.checksum.to_le_bytes());
        }
        let checksum = xxh3_64(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, Fault> {
        let bad = |why: &str| Fault::Corrupt(format!("{MANIFEST}: {why}"));
        if bytes.len() < HEAD_BYTES + 8 || &bytes[..4] != MAGIC {
            return Err(bad("not a manifest"));
        }
        check_format(MANIFEST, u32_at(bytes, 4), FORMAT)?;
        let end = bytes.len() - 8;
        if xxh3_64(&bytes[..end]) != u64_at(bytes, end) {
            return Err(bad("checksum mismatch"));
        }
        let parts = bytes[HEAD_BYTES..end].split_at_checked(u32_at(bytes, 32) as usize * TABLE_BYTES);
        let (listed, rest) = parts.ok_or_else(|| bad("wrong length"))?;
        let (next_value, files) = match (u32_at(bytes, 4), rest.split_first_chunk()) {
            (1, _) if rest.is_empty() => (0, rest),
            (2.., Some((next, files))) if files.len().is_multiple_of(VALUE_FILE_BYTES) => {
                (u64::from_le_bytes(*next), files)
            }
            _ => return Err(bad("wrong length")),
        };
        let values = files
            .as_chunks::<VALUE_FILE_BYTES>()
            .0
            .iter()
            .map(|entry| Listing {
                id: u64_at(entry, 0),
                first: u64_at(entry, 8),
                values: u64_at(entry, 16),
                bytes: u64_at(entry, 24),
                checksum: u128::from_le_bytes(entry[32..].try_into().expect("the rest is sixteen bytes")),
            });
        let tables = listed.as_chunks::<TABLE_BYTES>().0.iter().map(|entry| {
            let checksum = u128::from_le_bytes(entry[16..].try_into().expect("the rest is sixteen bytes"));
            (
                u64_at(entry, 0),
                StatedTable {
                    bytes: u64_at(entry, 8),
                    checksum,
                },
            )
        });
        Ok(Self {
            generation: u64_at(bytes, 8),
            version: u64_at(bytes, 16),
            mark: u64_at(bytes, 24),
            tables: tables.collect(),
            next_value,
            values: values.collect(),
            has_segments: u32_at(bytes, 4) >= 3,
        })
    }

    /// Checks a version, and the files of its tables in `dir` before they are opened.
    pub(super) fn check_files(&self, generation: u64, found: &Version, dir: &Path) -> Result<(), Fault> {
        let bad = |why: String| Err(Fault::Corrupt(why));
        if self.generation != generation {
            return bad(format!(
                "{MANIFEST} is of generation {}, not {generation}",
                self.generation
            ));
        }
        let version = found.number;
        if version < self.version || version - self.version > AHEAD_MAX {
            return bad(format!(
                "the tree is at version {version}, {MANIFEST} at {}",
                self.version
            ));
        }
        // A further version may have replaced tables of this one; those were removed rightly.
        if version == self.version {
            for (id, table) in &self.tables {
                let path = dir.join(id.to_string());
                let found = fs::metadata(&path)
                    .map_err(|error| Fault::io(format_args!("table {id}"), &error))?
                    .len();
                if found != table.bytes {
                    return bad(format!("table {id} has {found} bytes, not {}", table.bytes));
                }
            }
        }
        for id in found.tables.iter().map(|table| table.id) {
            match has_intact_contents(&dir.join(id.to_string())) {
                Ok(true) => {}
                Ok(false) => return bad(format!("the list of sections of table {id} is damaged")),
                Err(error) => return Err(Fault::io(format_args!("table {id}"), &error)),
            }
        }
        Ok(())
    }

    /// Checks that the value files in `dir` have their lengths.
    pub(super) fn check_values(&self, dir: &Path) -> Result<(), Fault> {
        for Listing { id, bytes, .. } in &self.values {
            let found = fs::metadata(dir.join(id.to_string()));
            let found = found
                .map_err(|error| Fault::io(format_args!("value file {id}"), &error))?
                .len();
            if found != *bytes {
                return Err(Fault::Corrupt(format!(
                    "value file {id} has {found} bytes, not {bytes}"
                )));
            }
        }
        Ok(())
    }

    /// The files of a generation that are missing, or differ from what this manifest or the tree's pointer states.
    pub(super) fn damaged_files(&self, generation: &Path) -> Vec<PathBuf> {
        let tree = &generation.join("tree");
        let version = Version::read(tree).map(|version| version.number);
        // A further version may have removed tables of this one.
        let is_newest = !matches!(version, Ok(version) if version > self.version);
        let tables = self.tables.iter().filter_map(|(id, table)| {
            let path = tree.join("tables").join(id.to_string());
            let is_damaged = match checksum(&path, &mut |_| ()) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => is_newest,
                found => {
                    found.ok() != Some(table.checksum)
                        && !is_only_checksum_wrong(&path, table.bytes, &mut |_| ())
                }
            };
            is_damaged.then_some(path)
        });
        let pointer = version.is_err().then(|| tree.join(POINTER));
        let values = self.values.iter().filter_map(|file| {
            let path = file.path(&generation.join(VALUES));
            (checksum(&path, &mut |_| ()).ok() != Some(file.checksum)).then_some(path)
        });
        pointer.into_iter().chain(tables).chain(values).collect()
    }

    /// Checks what the opened tree holds.
    pub(super) fn check_tree(&self, found: &Self) -> Result<(), Fault> {
        if found.version == self.version && found.tables != self.tables {
            return Err(Fault::Corrupt(format!(
                "the tree's tables are not those of {MANIFEST}"
            )));
        }
        for (id, table) in &found.tables {
            if self.tables.get(id).is_some_and(|listed| listed != table) {
                return Err(Fault::Corrupt(format!("table {id} is not the one of {MANIFEST}")));
            }
        }
        if found.mark < self.mark {
            return Err(Fault::Corrupt(format!(
                "the tree ends at mark {}, {} was durable",
                found.mark, self.mark
            )));
        }
        Ok(())
    }
}

/// Whether a generation has never held a table.
pub(super) fn has_no_tables(generation: &Path) -> bool {
    match fs::read_dir(generation.join("tree/tables")) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Verifies the list of sections at the end of a table file. The tree seeks and allocates by the numbers in it before it
/// compares the checksum, so a flipped bit there could abort the process.
///
/// The list is followed by a trailer: magic and versions (6 bytes), xxh3-128 of the list, its offset u64, its length u64.
fn has_intact_contents(table: &Path) -> std::io::Result<bool> {
    const TRAILER_BYTES: usize = 38;
    let file = fs::File::open(table)?;
    let length = file.metadata()?.len();
    // The list has a few sections of about 30 bytes each.
    let start = length.saturating_sub(4096);
    let mut tail = vec![0; (length - start) as usize];
    file.read_exact_at(&mut tail, start)?;
    let Some((before, trailer)) = tail.split_last_chunk::<TRAILER_BYTES>() else {
        return Ok(false);
    };
    let offset = u64::from_le_bytes(trailer[22..30].try_into().expect("eight bytes"));
    let list = offset
        .checked_sub(start)
        .and_then(|at| before.get(usize::try_from(at).ok()?..));
    Ok(list.is_some_and(|list| xxh3_128(list).to_le_bytes() == trailer[6..22]))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_survives_a_round_trip_and_no_flipped_bit() {
        let table = |bytes| StatedTable {
            bytes,
            checksum: u128::from(bytes) << 70,
        };
        let manifest = Manifest {
            generation: 2,
            version: 9,
            mark: 1234,
            tables: BTreeMap::from([(1, table(10)), (7, table(70))]),
            next_value: 0,
            values: Vec::new(),
            has_segments: false,
        };
        check(&manifest, 1);
        check(
            &Manifest {
                has_segments: true,
                ..manifest.clone()
            },
            3,
        );
        let values = vec![Listing {
            id: 3,
            first: 4,
            values: 5,
            bytes: 600,
            checksum: 7 << 70,
        }];
        check(
            &Manifest {
                next_value: 9,
                values,
                ..manifest
            },
            2,
        );
    }

    fn check(manifest: &Manifest, format: u32) {
        let bytes = manifest.encode();
        assert_eq!(
            (&Manifest::decode(&bytes).unwrap(), u32_at(&bytes, 4)),
            (manifest, format)
        );
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(&damaged).is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert!(Manifest::decode(&bytes[..length]).is_err(), "length {length}");
        }
    }
}
