//! Counts a stream and its watchers: for its connection, which the limits look at, and in the ledger, which people look at.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crate::limits::ledger::{Claim, Ledger, Resource};
use crate::mutex::lock;

/// What all streams of one connection hold together.
#[derive(Debug, Default)]
pub(super) struct ConnectionTotals {
    watchers: AtomicUsize,
    _listed: Option<Claim>,
}

impl ConnectionTotals {
    /// Counts a connection in the ledger until it and its streams have ended.
    pub fn new(ledger: &Ledger, client: &Arc<str>) -> Self {
        ConnectionTotals {
            watchers: AtomicUsize::new(0),
            _listed: Some(ledger.claim(Resource::Connections, client, "", 1)),
        }
    }
}

/// Counts a stream until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenStream {
    connection: Arc<ConnectionTotals>,
    stream: Mutex<Claim>,
    watchers: Mutex<Claim>,
}

impl OpenStream {
    pub(super) fn new(connection: Arc<ConnectionTotals>, ledger: &Ledger, client: &Arc<str>) -> Self {
        OpenStream {
            connection,
            stream: Mutex::new(ledger.claim(Resource::Streams, client, "", 1)),
            watchers: Mutex::new(ledger.claim(Resource::Watchers, client, "", 0)),
        }
    }

    /// A stream that belongs to no client. It counts as a connection of its own, and is listed nowhere.
    pub(super) fn unlisted() -> Self {
        OpenStream::new(Arc::default(), &Ledger::default(), &Arc::default())
    }

    pub fn set_user(&self, user: &str) {
        lock(&self.stream).set_user(user);
        lock(&self.watchers).set_user(user);
    }

    pub fn set_watchers(&self, watchers: usize) {
        let previous = lock(&self.watchers).set_amount(watchers);
        if watchers != previous {
            self.connection.watchers.fetch_add(watchers, Ordering::Relaxed);
            self.connection.watchers.fetch_sub(previous, Ordering::Relaxed);
        }
    }

    pub fn watchers_of_connection(&self) -> usize {
        self.connection.watchers.load(Ordering::Relaxed)
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.set_watchers(0);
    }
}
