//! Writes a file from front to back, with one open node for each level of a tree.
//!
//! The meta pages come first, but name the root and the size. So a caller writes the file twice: first into nothing, to learn
//! its [`Tree`].

use std::io::{self, Write};

use super::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, META, VERSION, checksum,
};

const PAGE_BYTES: usize = 4096;
/// In place of a page number: the file has no list of free pages.
const NO_FREE_LIST: u64 = u64::MAX;
/// bbolt panics when it rebalances a branch with a single child.
const CHILDREN_MIN: usize = 2;

/// What the meta pages say about a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tree {
    root: u64,
    pages: u64,
}

impl Tree {
    pub(crate) fn bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// Writes buckets in the order of their names, and keys in order.
pub(crate) struct Writer<'a> {
    out: &'a mut dyn Write,
    next_page: u64,
    /// The keys and values of the open leaf, and their lengths.
    data: Vec<u8>,
    lengths: Vec<(usize, usize)>,
    /// For each level above the leaves, the children of its open branch: first key and page.
    branches: Vec<Vec<(Vec<u8>, u64)>>,
    buckets: Vec<(&'static [u8], u64)>,
}

impl<'a> Writer<'a> {
    /// Writes the meta pages.
    pub(crate) fn begin(out: &'a mut dyn Write, tree: Tree) -> io::Result<Writer<'a>> {
        let mut writer = Writer {
            out,
            next_page: 0,
            data: Vec::new(),
            lengths: Vec::new(),
            branches: Vec::new(),
            buckets: Vec::new(),
        };
        // bbolt writes transaction N to page N mod 2.
        for transaction in [2, 1] {
            let mut meta = [MAGIC, VERSION, PAGE_BYTES as u32, 0]
                .map(u32::to_le_bytes)
                .concat();
            let fields = [tree.root, 0, NO_FREE_LIST, tree.pages, transaction];
            meta.extend(fields.map(u64::to_le_bytes).concat());
            writer.node(META, 0, &meta, &checksum(&meta).to_le_bytes())?;
        }
        Ok(writer)
    }

    /// Adds a key to the open bucket.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let used = HEADER_BYTES + self.lengths.len() * ELEMENT_BYTES + self.data.len();
        let room = used.next_multiple_of(PAGE_BYTES);
        // A leaf with much free space grows by further pages. Else values of just over a page would double the file.
        if used + ELEMENT_BYTES + key.len() + value.len() > room && room - used <= room / 8 {
            self.end_leaf(0)?;
        }
        self.append(key, value);
        Ok(())
    }

    /// Ends the open bucket, which gets this name.
    pub(crate) fn end_bucket(&mut self, name: &'static [u8]) -> io::Result<()> {
        self.end_leaf(0)?;
        let mut level = 0;
        while level + 1 < self.branches.len() || self.branches[level].len() > 1 {
            self.end_branch(level, 0)?;
            level += 1;
        }
        self.buckets.push((name, self.branches[level][0].1));
        self.branches.clear();
        Ok(())
    }

    /// Writes the list of the buckets.
    pub(crate) fn finish(mut self) -> io::Result<Tree> {
        for (name, root) in std::mem::take(&mut self.buckets) {
            let mut value = [0; BUCKET_BYTES];
            value[..8].copy_from_slice(&root.to_le_bytes());
            self.append(name, &value);
        }
        let root = self.next_page;
        self.end_leaf(IS_BUCKET)?;
        let pages = self.next_page;
        Ok(Tree { root, pages })
    }

    fn append(&mut self, key: &[u8], value: &[u8]) {
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        self.lengths.push((key.len(), value.len()));
    }

    fn end_leaf(&mut self, flags: u32) -> io::Result<()> {
        let (count, mut data) = (self.lengths.len(), std::mem::take(&mut self.data));
        let first = data[..self.lengths.first().map_or(0, |first| first.0)].to_vec();
        // A position counts from its own element.
        let mut position = count * ELEMENT_BYTES;
        let mut elements = Vec::with_capacity(position);
        for (key, value) in self.lengths.drain(..) {
            let fields = [flags, small(position), small(key), small(value)];
            elements.extend(fields.map(u32::to_le_bytes).as_flattened());
            position = position + key + value - ELEMENT_BYTES;
        }
        let page = self.node(LEAF, count, &elements, &data)?;
        data.clear();
        self.data = data;
        self.add_child(0, first, page)
    }

    fn add_child(&mut self, level: usize, first: Vec<u8>, page: u64) -> io::Result<()> {
        if self.branches.len() == level {
            self.branches.push(Vec::new());
        }
        let children = &mut self.branches[level];
        children.push((first, page));
        let bytes: usize = children.iter().map(|(key, _)| ELEMENT_BYTES + key.len()).sum();
        match HEADER_BYTES + bytes > PAGE_BYTES && children.len() >= 2 * CHILDREN_MIN {
            true => self.end_branch(level, CHILDREN_MIN),
            false => Ok(()),
        }
    }

    /// Writes the open branch of a level. Its last `left` children begin the next one.
    fn end_branch(&mut self, level: usize, left: usize) -> io::Result<()> {
        let count = self.branches[level].len() - left;
        let mut children: Vec<_> = self.branches[level].drain(..count).collect();
        let (mut elements, mut keys) = (Vec::new(), Vec::new());
        for (key, page) in &children {
            let position = count * ELEMENT_BYTES - elements.len() + keys.len();
            elements.extend(
                [position, key.len()]
                    .map(|field| small(field).to_le_bytes())
                    .as_flattened(),
            );
            elements.extend(page.to_le_bytes());
            keys.extend_from_slice(key);
        }
        let page = self.node(BRANCH, count, &elements, &keys)?;
        self.add_child(level + 1, children.swap_remove(0).0, page)
    }

    /// Writes a page with its continuations, and returns its number.
    fn node(&mut self, kind: u16, count: usize, elements: &[u8], data: &[u8]) -> io::Result<u64> {
        let (number, bytes) = (self.next_page, HEADER_BYTES + elements.len() + data.len());
        let pages = bytes.div_ceil(PAGE_BYTES);
        let count = u16::try_from(count).expect("a node ends after a few pages of small elements");
        self.out.write_all(&number.to_le_bytes())?;
        self.out
            .write_all([kind, count].map(u16::to_le_bytes).as_flattened())?;
        self.out.write_all(&small(pages - 1).to_le_bytes())?;
        self.out.write_all(elements)?;
        self.out.write_all(data)?;
        self.out
            .write_all(&[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes])?;
        self.next_page += pages as u64;
        Ok(number)
    }
}

fn small(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a node is far below 4 GiB")
}
