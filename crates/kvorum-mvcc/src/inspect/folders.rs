//! The children of a prefix. With the index of live keys, a child costs two searches whatever lies below it.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::{KeyRange, Revision};
use kvorum_store::StoreError;

use super::walk::Work;
use super::{Inspector, Items, Part, Scope, rest, successor};
use crate::keys::{KeysAt, Metadata};
use crate::read::ReadError;

/// A key or a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    /// The key, or the prefix of the folder.
    pub path: Bytes,
    /// Whether it is a folder.
    pub is_folder: bool,
    /// The keys in it at all depths; 1 for a key.
    pub keys: u64,
    /// `None` for a folder.
    pub metadata: Option<Metadata>,
}

/// Some children of a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Folder {
    /// In key order.
    pub children: Items<Child>,
    /// The keys from the start of this part on.
    pub keys: u64,
    /// There was no index, and the walk did not reach the end: counts are lower bounds.
    pub is_partial: bool,
}

impl Inspector {
    /// The children of the scope's prefix.
    pub fn list(&self, scope: &Scope, part: &Part) -> Result<Folder, ReadError> {
        let at = self.check(scope, part)?;
        let mut folder = Folder {
            children: Items::new(at),
            keys: 0,
            is_partial: false,
        };
        let mut work = Work::of_a_part();
        for range in scope.from(&part.start) {
            match self.source.keys_at(&range, at) {
                Some(keys) => folder.add_indexed(&keys, range, scope, part),
                None if folder.is_partial => break,
                None => self.add_walked(&mut folder, &range, scope, part, &mut work)?,
            }
        }
        self.complete(&mut folder.children, at)?;
        Ok(folder)
    }

    fn add_walked(
        &self,
        folder: &mut Folder,
        range: &KeyRange,
        scope: &Scope,
        part: &Part,
        work: &mut Work,
    ) -> Result<(), StoreError> {
        let stop = self.each_live(range, folder.children.revision, work, |key, metadata| {
            folder.keys += 1;
            folder.add(scope.child_of(key), 1, Some(metadata), part);
            ControlFlow::Continue(())
        })?;
        let Some(stop) = stop else { return Ok(()) };
        folder.is_partial = true;
        let children = &mut folder.children;
        let open = children
            .items
            .last()
            .filter(|last| last.is_folder && stop.starts_with(&last.path));
        // The next part must not list the same folder again.
        let next = open.map_or(stop, |open| KeyRange::prefix(&open.path).end);
        children.next.get_or_insert(next);
        Ok(())
    }

    /// Reads the metadata of the keys that have changed since the revision.
    fn complete(&self, children: &mut Items<Child>, at: Revision) -> Result<(), StoreError> {
        let mut work = Work::of_a_part();
        for number in 0..children.items.len() {
            let child = &mut children.items[number];
            if child.is_folder || child.metadata.is_some() {
                continue;
            }
            if work.is_spent() {
                children.next = Some(child.path.clone());
                children.items.truncate(number);
                break;
            }
            child.metadata = Some(self.metadata(&child.path, None, at, &mut work)?);
        }
        Ok(())
    }
}

impl Folder {
    fn add_indexed(&mut self, keys: &KeysAt<'_>, range: KeyRange, scope: &Scope, part: &Part) {
        self.keys += keys.count(&range) as u64;
        let mut left = Some(range);
        while let Some(range) = left.filter(|_| self.children.next.is_none()) {
            let first = keys.first(&range, 1);
            let Some((key, metadata)) = first.iter().next() else {
                return;
            };
            let (path, is_folder) = scope.child_of(key);
            // A folder ends with a slash, so there is a key above it.
            let end = if is_folder {
                KeyRange::prefix(path).end
            } else {
                successor(key)
            };
            left = rest(&range, &end);
            let count = match &left {
                _ if !is_folder => 1,
                Some(_) => keys.count(&KeyRange { key: range.key, end }),
                None => keys.count(&range),
            };
            self.add((path, is_folder), count as u64, metadata, part);
        }
    }

    /// Adds keys to the last child or to a new one. The first child that finds no room becomes `next`.
    fn add(&mut self, (path, is_folder): (&[u8], bool), keys: u64, metadata: Option<Metadata>, part: &Part) {
        let children = &mut self.children;
        if children.next.is_some() {
            return;
        }
        if let Some(last) = children.items.last_mut().filter(|last| last.path == path) {
            last.keys += keys;
        } else if children.is_full(part) {
            children.next = Some(Bytes::copy_from_slice(path));
        } else {
            let child = Child {
                path: Bytes::copy_from_slice(path),
                is_folder,
                keys,
                metadata: metadata.filter(|_| !is_folder),
            };
            children.push(child, path.len());
        }
    }
}
