//! Writes sorted entries into as many tables as they need. No table is large, and none crosses the border of a [`Zone`].
//!
//! The index has the last key of each block, and the top index has the last key of each partition of the index. The top index and the
//! first and last key of a table are always in memory. So a block, a partition or a table ends at a long key only when it is many
//! times as large as that key.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lsm_tree::table::Writer;
use lsm_tree::table::filter::BloomConstructionPolicy;
use lsm_tree::{CompressionType, InternalValue};

use super::{Summary, TableDir, TableFile};
use crate::lsm::TABLE_BYTES_MAX;
use crate::lsm::fault::{Fault, guarded};
use crate::lsm::syncs::Pieces;
use crate::lsm::tables::Zone;

/// A table holds at most this many times its size in uncompressed entries.
const COMPRESSION_MAX: u64 = 8;
/// The length of the file is read about so many times while a table of incompressible entries fills.
const MEASUREMENTS: u64 = 8;
/// The size of blocks and of partitions, unless the keys are long.
pub(super) const BLOCK_BYTES: u32 = 4096;
/// Lengths of keys are rounded down to a multiple of this, so that the sizes rarely change, and never for ordinary keys.
const KEY_STEP_BYTES: u32 = 128;
/// The least sizes, as multiples of the key at which they end.
const BLOCK_KEYS: u32 = 8;
const PARTITION_KEYS: u32 = 64;
const TABLE_KEYS: u32 = 128;
const WRITING: &str = "writing a table";

/// How new tables are written.
#[derive(Clone, Copy, Debug)]
pub(in crate::lsm) struct TableFormat {
    /// The size at which the next table begins.
    pub table_bytes: u64,
    pub is_compressed: bool,
    /// Whether versions and changes get Bloom filters. Releases before 0.5.0 need them; this one chooses tables by revision.
    pub filters_history: bool,
    /// Whether long keys get larger blocks. Only tests turn this off, to write tables as releases before 0.6.0 did.
    pub scales_with_keys: bool,
}

/// Dropping the writer, or its result, removes the files.
pub(in crate::lsm) struct TableWriter<'a> {
    dir: &'a TableDir,
    format: TableFormat,
    pieces: Pieces,
    growing: Option<Growing>,
    done: Vec<Arc<TableFile>>,
}

struct Growing {
    writer: Writer,
    file: Unfinished,
    zone: Zone,
    summary: Summary,
    /// The uncompressed bytes at which the length of the file was last read.
    measured_at: u64,
    /// The rounded length of key for which `writer` is set up.
    key_bytes: u32,
}

/// A file that is removed unless it becomes a table.
struct Unfinished {
    path: PathBuf,
    bytes: u64,
    synced_bytes: u64,
    is_table: bool,
}

impl TableWriter<'_> {
    pub fn new(dir: &TableDir, format: TableFormat) -> TableWriter<'_> {
        TableWriter {
            dir,
            format,
            pieces: Pieces::new(),
            growing: None,
            done: Vec::new(),
        }
    }

    /// Adds an entry whose key is above all earlier ones.
    pub fn write(&mut self, entry: InternalValue) -> Result<(), Fault> {
        let zone = Zone::of(&entry.key.user_key);
        let key_bytes = if self.format.scales_with_keys {
            entry.key.user_key.len() as u32 / KEY_STEP_BYTES * KEY_STEP_BYTES
        } else {
            0
        };
        let table_bytes = u64::from(TABLE_KEYS * key_bytes)
            .min(TABLE_BYTES_MAX)
            .max(self.format.table_bytes);
        let is_complete = |table: &Growing| {
            table.zone != zone
                || table.file.bytes + entry.value.len() as u64 >= table_bytes
                || table.summary.volume.raw_bytes >= COMPRESSION_MAX * table_bytes
        };
        if self.growing.as_ref().is_none_or(is_complete) {
            self.end_table()?;
            self.growing = Some(self.begin_table(zone)?);
        }
        if let Some(table) = self.growing.take_if(|table| table.key_bytes != key_bytes) {
            self.growing = Some(table.sized_for(key_bytes));
        }
        let table = self.growing.as_mut().expect("a table has begun");
        table.summary.add(&entry);
        guarded(WRITING, || table.writer.write(entry))?;
        if table.summary.volume.raw_bytes >= table.measured_at + table_bytes / MEASUREMENTS {
            table.measured_at = table.summary.volume.raw_bytes;
            table
                .file
                .measure(&mut self.pieces)
                .map_err(|error| Fault::io(WRITING, &error))?;
        }
        Ok(())
    }

    /// Returns the tables in key order. They and their names are durable.
    pub fn finish(mut self) -> Result<Vec<Arc<TableFile>>, Fault> {
        self.end_table()?;
        Ok(self.done)
    }

    fn begin_table(&self, zone: Zone) -> Result<Growing, Fault> {
        let id = self.dir.next_id.fetch_add(1, Ordering::Relaxed);
        let mut writer = guarded(WRITING, || Writer::new(self.dir.path(id), id, 0))?;
        // With partitions, a cache miss reads one page of the index or filter instead of all of it.
        writer = writer.use_partitioned_index().use_partitioned_filter();
        if self.format.is_compressed {
            writer = writer.use_data_block_compression(CompressionType::Lz4);
        }
        if matches!(zone, Zone::Versions | Zone::Changes) && !self.format.filters_history {
            writer = writer.use_bloom_policy(BloomConstructionPolicy::BitsPerKey(0.0));
        }
        Ok(Growing {
            writer,
            file: Unfinished {
                path: self.dir.path(id),
                bytes: 0,
                synced_bytes: 0,
                is_table: false,
            },
            zone,
            summary: Summary::default(),
            measured_at: 0,
            key_bytes: 0,
        })
    }

    fn end_table(&mut self) -> Result<(), Fault> {
        let Some(mut table) = self.growing.take() else {
            return Ok(());
        };
        let finished = guarded(WRITING, || table.writer.finish())?;
        let (id, checksum) = finished.expect("a table begins with its first entry");
        let file = self.dir.open(id, checksum.into_u128(), Some(table.summary))?;
        table.file.is_table = true;
        file.keep(false);
        self.done.push(file);
        Ok(())
    }
}

impl Growing {
    fn sized_for(self, key_bytes: u32) -> Growing {
        let writer = self
            .writer
            .use_data_block_size(BLOCK_BYTES.max(BLOCK_KEYS * key_bytes))
            .use_meta_partition_size(BLOCK_BYTES.max(PARTITION_KEYS * key_bytes));
        Growing {
            writer,
            key_bytes,
            ..self
        }
    }
}

impl Unfinished {
    /// Reads the length, and syncs the file if it has grown by a piece. The kernel reports a failed write to this descriptor and to
    /// the writer's own, so neither hides it from the other.
    fn measure(&mut self, pieces: &mut Pieces) -> io::Result<()> {
        self.bytes = self.path.metadata()?.len();
        let sync = || File::open(&self.path)?.sync_data();
        pieces.sync_if_due(self.bytes, &mut self.synced_bytes, sync)
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.is_table {
            // A file that stays is removed at the next start.
            let _ = fs::remove_file(&self.path);
        }
    }
}
