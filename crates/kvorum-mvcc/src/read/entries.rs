//! The keys of a prefix, page by page. With a delimiter, one folder stands for all keys below it, and costs one search.

use bytes::Bytes;
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_store::{Store, StoreError};

use super::{RECORD_OVERHEAD_BYTES, ReadError, ReadView, check_bounds, check_revision, kv_bytes, scan_at};
use crate::keys::{KeysAt, Metadata};
use crate::layout::corrupt;

/// The most entries of a page with a delimiter. The index is locked while they are searched.
const SEARCHES_MAX: usize = 1024;

/// A request for the first entries of a prefix.
#[derive(Clone, Debug, Default)]
pub struct EntriesRequest {
    /// All keys begin with this.
    pub prefix: Bytes,
    /// All entries have greater names than this, so a folder that contains it is left out.
    pub after: Option<Bytes>,
    /// A key that has these bytes behind the prefix belongs to the folder that ends with them. They are not empty.
    pub delimiter: Option<Bytes>,
    /// Whether the values are empty.
    pub keys_only: bool,
    /// The revision; 0 for the newest.
    pub revision: Revision,
    /// The most entries, at least 1.
    pub limit: usize,
}

/// A key or a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A key without the delimiter behind the prefix.
    Key(KeyValue),
    /// The beginning of some keys, up to and with the delimiter.
    Folder(Bytes),
}

/// A page of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries {
    /// In the order of their names.
    pub entries: Vec<Entry>,
    /// Whether more entries follow. The page is then not empty.
    pub has_more: bool,
}

impl Entry {
    /// The key, or the prefix of the folder.
    pub fn name(&self) -> &Bytes {
        match self {
            Entry::Key(kv) => &kv.key,
            Entry::Folder(prefix) => prefix,
        }
    }
}

impl EntriesRequest {
    /// The keys of all remaining entries; `None` if there can be none.
    pub fn range(&self) -> Option<KeyRange> {
        match &self.after {
            Some(after) if *after >= self.prefix => self.range_after(after),
            _ => Some(KeyRange::prefix(&self.prefix)),
        }
    }

    /// The keys that follow a key and its folder.
    fn range_after(&self, key: &[u8]) -> Option<KeyRange> {
        let all = KeyRange::prefix(&self.prefix);
        let start = match self.folder_of(key).map(KeyRange::prefix) {
            Some(folder) if folder.is_from_key() => return None,
            Some(folder) => folder.end,
            None => [key, &[0]].concat().into(),
        };
        all.contains(&start)
            .then(|| KeyRange::for_reading(start, all.end))
    }

    fn folder_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let delimiter = self.delimiter.as_deref()?;
        let mut places = key.strip_prefix(&*self.prefix)?.windows(delimiter.len());
        let at = places.position(|bytes| bytes == delimiter)?;
        Some(&key[..self.prefix.len() + at + delimiter.len()])
    }
}

/// The first key of an entry. The metadata is `None` if the key has changed since the revision.
type FirstKey = (Bytes, Option<Metadata>);

impl<S: Store> ReadView<S> {
    /// Reads at least one entry if there is one, and no further one once they take `bytes_max`.
    pub fn entries(&self, request: &EntriesRequest, bytes_max: usize) -> Result<Entries, ReadError> {
        let at = check_revision(request.revision, self.revision(), self.compacted())?;
        let Some(range) = request.range() else {
            return Ok(Entries::default());
        };
        check_bounds(&range)?;
        let at = at.unwrap_or(self.revision());
        if request.delimiter.is_some() {
            let (first_keys, has_more) = self.first_keys(request, range, at, bytes_max)?;
            let mut page = self.entries_of(request, &first_keys, at, bytes_max)?;
            page.has_more |= has_more;
            return Ok(page);
        }
        let page = self.read_page(&range, at, (request.limit, bytes_max), request.keys_only)?;
        Ok(Entries {
            entries: page.kvs.into_iter().map(Entry::Key).collect(),
            has_more: page.next.is_some(),
        })
    }

    /// Jumps from entry to entry. Returns the first key of each, and whether more follow.
    fn first_keys(
        &self,
        request: &EntriesRequest,
        range: KeyRange,
        at: Revision,
        bytes_max: usize,
    ) -> Result<(Vec<FirstKey>, bool), StoreError> {
        let (published, shared) = self.shared();
        let index = shared.keys.at(&range, at, &published.life_changes);
        let (mut found, mut bytes, mut rest) = (Vec::new(), 0, Some(range));
        while let Some(range) = rest
            && let Some((key, metadata)) = self.first_key(index.as_ref(), &range, at)?
        {
            if found.len() >= request.limit.min(SEARCHES_MAX) || bytes >= bytes_max {
                return Ok((found, true));
            }
            rest = request.range_after(&key);
            bytes += key.len() + RECORD_OVERHEAD_BYTES;
            found.push((key, metadata));
        }
        Ok((found, false))
    }

    fn first_key(
        &self,
        index: Option<&KeysAt<'_>>,
        range: &KeyRange,
        at: Revision,
    ) -> Result<Option<FirstKey>, StoreError> {
        // A key may be a slice of a block of the store, which must not stay in memory for it.
        let copied = |(key, metadata): (&[u8], _)| (Bytes::copy_from_slice(key), metadata);
        if let Some(index) = index {
            return Ok(index.first(range, 1).iter().next().map(copied));
        }
        let Some(found) = scan_at(self.store_view(), range, at).next() else {
            return Ok(None);
        };
        let (key, metadata) = found?.metadata()?;
        Ok(Some(copied((&key, Some(metadata)))))
    }

    /// Reads the records of the keys that are in no folder.
    fn entries_of(
        &self,
        request: &EntriesRequest,
        first_keys: &[FirstKey],
        at: Revision,
        bytes_max: usize,
    ) -> Result<Entries, StoreError> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (key, metadata) in first_keys {
            if bytes >= bytes_max {
                break;
            }
            let entry = match request.folder_of(key) {
                Some(folder) => Entry::Folder(key.slice_ref(folder)),
                None if request.keys_only => {
                    Entry::Key(self.metadata(key, *metadata, at)?.without_value(key.clone()))
                }
                None => {
                    let record = self.look_up(key, at)?;
                    Entry::Key(record.ok_or_else(|| corrupt("a live key has no record"))?)
                }
            };
            bytes += match &entry {
                Entry::Key(kv) => kv_bytes(kv),
                Entry::Folder(_) => key.len() + RECORD_OVERHEAD_BYTES,
            };
            entries.push(entry);
        }
        let has_more = entries.len() < first_keys.len();
        Ok(Entries { entries, has_more })
    }
}
