//! Reads the buckets of a file. Only meta pages have checksums, so the reader checks every bound, and reads no page twice.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use super::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, META_BYTES, VERSION, checksum,
};
use crate::{Error, damaged};

const PAGE_BYTES_MIN: u64 = 512;
const PAGE_BYTES_MAX: u64 = 16 << 20;
/// The largest page with its continuations. A leaf has only a few values if they are large.
const NODE_BYTES_MAX: u64 = 512 << 20;
/// Each branch has at least two children, so no file is deeper.
const DEPTH_MAX: usize = 64;

/// Receives the keys and values of a bucket in order.
pub(crate) type Visit<'a> = dyn FnMut(Bytes, Bytes) -> Result<(), Error> + 'a;

/// An open file.
#[derive(Debug)]
pub(crate) struct Reader {
    file: File,
    meta: Meta,
}

#[derive(Clone, Copy, Debug)]
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

/// Where a bucket's keys are.
#[derive(Clone, Debug)]
pub(crate) enum Bucket {
    /// In the tree below this page.
    Root(u64),
    /// In this leaf, which is a part of the bucket's value.
    Inline(Bytes),
}

impl Reader {
    pub(crate) fn open(file: File) -> Result<Reader, Error> {
        let first = read_meta(&file, 0)?;
        // Without the first meta page, only the second one tells the page size, and so its own place.
        let sizes = std::iter::successors(Some(PAGE_BYTES_MIN), |size| Some(size * 2));
        let sizes = sizes.take_while(|size| *size <= PAGE_BYTES_MAX);
        let mut valid = Vec::from_iter(first);
        for size in sizes.filter(|size| first.is_none_or(|first| first.page_bytes == *size)) {
            valid.extend(read_meta(&file, size)?.filter(|second| second.page_bytes == size));
        }
        let meta = valid.into_iter().rev().max_by_key(|meta| meta.transaction);
        let meta = meta.ok_or_else(|| damaged("it has no valid meta page"))?;
        let (length, needed) = (file.metadata()?.len(), meta.pages.saturating_mul(meta.page_bytes));
        if length < needed {
            return Err(damaged(format!(
                "it is truncated after {length} of {needed} bytes"
            )));
        }
        Ok(Reader { file, meta })
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// The size of all pages, free ones included.
    pub(crate) fn bytes(&self) -> u64 {
        self.meta.pages * self.meta.page_bytes
    }

    /// The buckets, in the order of their names.
    pub(crate) fn buckets(&self) -> Result<Vec<(Bytes, Bucket)>, Error> {
        let mut buckets = Vec::new();
        self.walk(&Bucket::Root(self.meta.root), IS_BUCKET, &mut |name, value| {
            if value.len() < BUCKET_BYTES {
                return Err(damaged("a bucket has no header"));
            }
            buckets.push(match u64_at(&value, 0) {
                0 => (name, Bucket::Inline(value.slice(BUCKET_BYTES..))),
                root => (name, Bucket::Root(root)),
            });
            Ok(())
        })?;
        Ok(buckets)
    }

    pub(crate) fn each(&self, bucket: &Bucket, visit: &mut Visit<'_>) -> Result<(), Error> {
        self.walk(bucket, 0, visit)
    }

    fn walk(&self, bucket: &Bucket, flags: u32, visit: &mut Visit<'_>) -> Result<(), Error> {
        let mut walk = Walk {
            reader: self,
            flags,
            seen: vec![0; self.meta.pages.div_ceil(8) as usize],
            last: Bytes::new(),
            visit,
        };
        match bucket {
            Bucket::Root(page) => walk.page(*page, 0),
            Bucket::Inline(leaf) => walk.node(0, leaf, DEPTH_MAX),
        }
    }
}

/// The meta page at `offset`, if it is valid.
fn read_meta(file: &File, offset: u64) -> Result<Option<Meta>, Error> {
    let mut page = [0; HEADER_BYTES + META_BYTES + 8];
    match file.read_exact_at(&mut page, offset) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let fields = &page[HEADER_BYTES..];
    if offset == 0 && u32_at(fields, 0) == MAGIC.swap_bytes() {
        return Err(Error::Unsupported(
            "a big-endian machine wrote it; copy its keys with `kvorum export` and `kvorum import`".into(),
        ));
    }
    let meta = Meta {
        page_bytes: u32_at(fields, 8).into(),
        root: u64_at(fields, 16),
        pages: u64_at(fields, 40),
        transaction: u64_at(fields, 48),
    };
    let is_valid = (u32_at(fields, 0), u32_at(fields, 4)) == (MAGIC, VERSION)
        && u64_at(fields, META_BYTES) == checksum(&fields[..META_BYTES])
        && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&meta.page_bytes);
    Ok(is_valid.then_some(meta))
}

/// One pass over a tree.
struct Walk<'a, 'b> {
    reader: &'a Reader,
    /// The flags that each leaf element must have.
    flags: u32,
    /// One bit for each page.
    seen: Vec<u8>,
    last: Bytes,
    visit: &'a mut Visit<'b>,
}

impl Walk<'_, '_> {
    fn page(&mut self, number: u64, depth: usize) -> Result<(), Error> {
        let Meta {
            page_bytes, pages, ..
        } = self.reader.meta;
        if !(2..pages).contains(&number) {
            return Err(damaged(format!(
                "it refers to page {number}, which does not exist"
            )));
        }
        let (file, offset) = (&self.reader.file, number * page_bytes);
        let mut node = vec![0; page_bytes as usize];
        file.read_exact_at(&mut node, offset)?;
        let count = 1 + u64::from(u32_at(&node, 12));
        if u64_at(&node, 0) != number || count > pages - number || count * page_bytes > NODE_BYTES_MAX {
            return Err(damaged(format!("page {number} has an invalid header")));
        }
        for page in number..number + count {
            let (byte, bit) = (&mut self.seen[(page / 8) as usize], 1 << (page % 8));
            if *byte & bit != 0 {
                return Err(damaged(format!(
                    "page {page} is used twice, or is part of a cycle"
                )));
            }
            *byte |= bit;
        }
        node.resize((count * page_bytes) as usize, 0);
        file.read_exact_at(&mut node[page_bytes as usize..], offset + page_bytes)?;
        self.node(number, &node.into(), depth)
    }

    fn node(&mut self, number: u64, node: &Bytes, depth: usize) -> Result<(), Error> {
        let invalid = |what: &str| damaged(format!("page {number} {what}"));
        let header = node.get(..HEADER_BYTES).ok_or_else(|| invalid("has no header"))?;
        let (kind, count) = (u32_at(header, 8) as u16, (u32_at(header, 8) >> 16) as usize);
        // Keys and values follow the elements in order. If they could overlap, a small file could stand for a huge one.
        let mut end = HEADER_BYTES + count * ELEMENT_BYTES;
        if end > node.len() {
            return Err(invalid("has too many elements"));
        }
        let elements = (0..count).map(|element| HEADER_BYTES + element * ELEMENT_BYTES);
        if kind == BRANCH && count > 0 && depth < DEPTH_MAX {
            let mut children = elements.map(|at| u64_at(node, at + 8));
            return children.try_for_each(|child| self.page(child, depth + 1));
        }
        if kind != LEAF {
            return Err(invalid("is neither a branch nor a leaf"));
        }
        for at in elements {
            let field = |number: usize| u32_at(node, at + 4 * number) as usize;
            let (key_at, value_at) = (at + field(1), at + field(1) + field(2));
            if field(0) != self.flags as usize || key_at < end || value_at + field(3) > node.len() {
                return Err(invalid("has an invalid element"));
            }
            end = value_at + field(3);
            let key = node.slice(key_at..value_at);
            if key <= self.last {
                return Err(invalid("has keys that are out of order"));
            }
            self.last = key.clone();
            (self.visit)(key, node.slice(value_at..end))?;
        }
        Ok(())
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
