//! Reads whole tables for background work, in key order, and says where each entry comes from.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use lsm_tree::InternalValue;

use super::Placed;
use crate::lsm::fault::{Fault, reading};
use crate::lsm::table::open_tables_max;

pub(in crate::lsm) struct Scanned {
    pub entry: InternalValue,
    /// The position of its table among the tables of the cursor.
    pub table: usize,
    /// The position of the entry in its table.
    pub position: usize,
}

/// Yields all entries of some tables. The entries of one key come newest first, and copies of one entry in the order of their tables.
pub(in crate::lsm) struct Cursor<'a> {
    /// Boxes keep the moves within the heap small.
    heap: BinaryHeap<Box<Source<'a>>>,
}

/// A sequence of tables whose keys ascend.
struct Source<'a> {
    head: Scanned,
    rest: Entries,
    later: &'a [Placed],
    has_descriptor: bool,
}

type Entries = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>>>;

impl<'a> Cursor<'a> {
    /// `tables` are in the order of [`Tables::all`](super::Tables::all).
    pub fn new(tables: &'a [Placed]) -> Result<Cursor<'a>, Fault> {
        let descriptors = open_tables_max() / 2;
        let mut heap = BinaryHeap::new();
        let mut first = 0;
        for sequence in tables.chunk_by(|left, right| left.file.last_key() < right.file.first_key()) {
            heap.push(Box::new(Source::open(sequence, first, heap.len() < descriptors)?));
            first += sequence.len();
        }
        Ok(Cursor { heap })
    }

    pub fn next(&mut self) -> Result<Option<Scanned>, Fault> {
        let Some(mut source) = self.heap.peek_mut() else {
            return Ok(None);
        };
        let Scanned { table, position, .. } = source.head;
        Ok(Some(
            match reading("reading a table", || source.rest.next().transpose())? {
                Some(entry) => {
                    let position = position + 1;
                    std::mem::replace(
                        &mut source.head,
                        Scanned {
                            entry,
                            table,
                            position,
                        },
                    )
                }
                None if source.later.is_empty() => PeekMut::pop(source).head,
                None => {
                    let next = Source::open(source.later, table + 1, source.has_descriptor)?;
                    std::mem::replace(&mut **source, next).head
                }
            },
        ))
    }

    /// The next entry, if it has the same key as `newer`.
    pub fn next_older(&mut self, newer: &Scanned) -> Result<Option<Scanned>, Fault> {
        match self.heap.peek() {
            Some(source) if source.head.entry.key.user_key == newer.entry.key.user_key => self.next(),
            _ => Ok(None),
        }
    }

    /// The newest entry of the next key.
    pub fn next_newest(&mut self) -> Result<Option<Scanned>, Fault> {
        let Some(newest) = self.next()? else {
            return Ok(None);
        };
        while self.next_older(&newest)?.is_some() {}
        Ok(Some(newest))
    }
}

impl Source<'_> {
    /// With a descriptor of its own, a source reads past the block cache, which clients need.
    fn open(tables: &[Placed], table: usize, has_descriptor: bool) -> Result<Source<'_>, Fault> {
        let file = &tables[0].file;
        reading(&format!("reading table {}", file.id()), || {
            let mut rest: Entries = match has_descriptor {
                true => Box::new(file.table.scan()?),
                false => Box::new(file.table.iter()),
            };
            let entry = rest.next().expect("no table is empty")?;
            Ok(Source {
                head: Scanned {
                    entry,
                    table,
                    position: 0,
                },
                rest,
                later: &tables[1..],
                has_descriptor,
            })
        })
    }
}

/// The source whose head comes first is the greatest, and so the top of the heap.
impl Ord for Source<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.head.entry.key, other.head.table).cmp(&(&self.head.entry.key, self.head.table))
    }
}

impl PartialOrd for Source<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Source<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Source<'_> {}
