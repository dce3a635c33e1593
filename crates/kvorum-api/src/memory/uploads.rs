//! The memory for *uploads*: large request bodies that are still arriving.
//!
//! A client decides how long its upload takes, so no reserve could keep room for others. Instead, a connection's only upload
//! displaces others if the memory is full. Its further uploads get only memory that is free.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::Context;

use tokio::sync::oneshot;

use crate::mutex::lock;

/// The uploads of all connections. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Uploads(Arc<Mutex<UploadTable>>);

/// Invariant: `bytes` is the sum over `entries`, and at most `bytes_max`.
#[derive(Debug, Default)]
struct UploadTable {
    bytes_max: usize,
    bytes: usize,
    /// By their numbers, and so in order of arrival.
    entries: BTreeMap<u64, UploadEntry>,
    last_number: u64,
}

#[derive(Debug)]
struct UploadEntry {
    connection: usize,
    bytes: usize,
    /// Dropping it tells the upload that it is displaced. A complete upload has closed it.
    displace: oneshot::Sender<()>,
}

impl Uploads {
    pub fn new(bytes_max: usize) -> Uploads {
        Uploads(Arc::new(Mutex::new(UploadTable {
            bytes_max,
            ..UploadTable::default()
        })))
    }

    /// Reserved bytes.
    pub fn used(&self) -> usize {
        lock(&self.0).bytes
    }

    /// Adds an upload that has no memory yet.
    pub fn begin(&self, connection: usize) -> Upload {
        let (displace, displaced) = oneshot::channel();
        let mut table = lock(&self.0);
        table.last_number += 1;
        let number = table.last_number;
        table.entries.insert(
            number,
            UploadEntry {
                connection,
                bytes: 0,
                displace,
            },
        );
        Upload {
            uploads: self.clone(),
            number,
            bytes: 0,
            displaced: Some(displaced),
        }
    }
}

impl UploadTable {
    /// Gives an upload `bytes` more; `None` if they do not fit, or if it is displaced.
    fn grow(&mut self, number: u64, bytes: usize) -> Option<()> {
        let missing = bytes.saturating_sub(self.bytes_max - self.bytes);
        if missing > 0 {
            for other in self.to_displace(number, missing)? {
                self.remove(other);
            }
        }
        self.entries.get_mut(&number)?.bytes += bytes;
        self.bytes += bytes;
        Some(())
    }

    /// The uploads that must go to free `missing` bytes for `number`; `None` if that one is refused instead.
    fn to_displace(&self, number: u64, mut missing: usize) -> Option<Vec<u64>> {
        let own = self.entries.get(&number)?.connection;
        let others = || self.entries.iter().filter(|(other, _)| **other != number);
        if others().any(|(_, entry)| entry.connection == own) {
            return None;
        }

        // Connections with several uploads lose their newest ones first. Then the uploads of middle age go: the oldest ones
        // complete however many others arrive, and a new one has time to show that it is fast.
        let mut connections = BTreeSet::new();
        let (firsts, further): (Vec<_>, Vec<_>) = others()
            .filter(|(_, entry)| !entry.displace.is_closed())
            .partition(|(_, entry)| connections.insert(entry.connection));
        let (older, newer) = firsts.split_at(firsts.len() / 2);
        let mut candidates = further.iter().rev().chain(newer).chain(older.iter().rev());

        let mut chosen = Vec::new();
        while missing > 0 {
            let (other, entry) = candidates.next()?;
            chosen.push(**other);
            missing = missing.saturating_sub(entry.bytes);
        }
        Some(chosen)
    }

    fn remove(&mut self, number: u64) {
        self.bytes -= self.entries.remove(&number).map_or(0, |entry| entry.bytes);
    }
}

/// The memory of one upload, until it is dropped or displaced.
#[derive(Debug)]
pub(super) struct Upload {
    uploads: Uploads,
    number: u64,
    bytes: usize,
    /// `None` once the upload is complete.
    displaced: Option<oneshot::Receiver<()>>,
}

impl Upload {
    /// Reserves `bytes` in all, and wakes the task if the upload is displaced later. Returns false if it is refused or
    /// displaced; the caller must then drop it.
    pub fn keep(&mut self, bytes: usize, context: &mut Context<'_>) -> bool {
        if bytes > self.bytes {
            if lock(&self.uploads.0)
                .grow(self.number, bytes - self.bytes)
                .is_none()
            {
                return false;
            }
            self.bytes = bytes;
        }
        self.displaced
            .as_mut()
            .is_none_or(|displaced| Pin::new(displaced).poll(context).is_pending())
    }

    /// From now on the upload is not displaced, because its reader would not notice, and would keep the data.
    pub fn complete(&mut self) {
        self.displaced = None;
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        lock(&self.uploads.0).remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn keeps(upload: &mut Upload, bytes: usize) -> bool {
        upload.keep(bytes, &mut Context::from_waker(Waker::noop()))
    }

    /// Begins uploads, each given as its connection and its size, with memory for 4 bytes. Returns the positions of those that remain.
    fn remaining(arrivals: impl IntoIterator<Item = (usize, usize)>) -> Vec<usize> {
        let uploads = Uploads::new(4);
        let mut open = BTreeMap::new();
        for (position, (connection, bytes)) in arrivals.into_iter().enumerate() {
            let mut upload = uploads.begin(connection);
            if keeps(&mut upload, bytes) {
                open.insert(position, upload);
            }
            open.retain(|_, upload| keeps(upload, 0));
            assert_eq!(
                uploads.used(),
                open.values().map(|upload| upload.bytes).sum::<usize>()
            );
        }
        let positions = open.into_keys().collect();
        assert_eq!(uploads.used(), 0);
        positions
    }

    #[test]
    fn connection_with_several_uploads_displaces_none_and_is_displaced_first() {
        assert_eq!(remaining([(1, 3), (2, 1), (2, 1)]), [0, 1]);
        assert_eq!(remaining([(1, 1), (1, 1), (2, 1), (3, 1), (4, 1)]), [0, 2, 3, 4]);
    }

    #[test]
    fn oldest_and_newest_uploads_outlast_a_crowd() {
        assert_eq!(
            remaining((0..100).map(|connection| (connection, 1))),
            [0, 1, 98, 99]
        );
    }

    #[test]
    fn upload_displaces_others_only_if_it_then_fits() {
        assert_eq!(remaining([(1, 2), (2, 2), (3, 4)]), [2]);
        assert_eq!(remaining([(1, 2), (2, 2), (3, 5)]), [0, 1]);
    }

    #[test]
    fn complete_upload_keeps_its_memory() {
        let uploads = Uploads::new(4);
        let mut first = uploads.begin(1);
        assert!(keeps(&mut first, 4));
        first.complete();
        assert!(!keeps(&mut uploads.begin(2), 1));
    }
}
