//! What the streams that peers open to this member tell about those peers.
//!
//! A peer with an open stream is running, even if a firewall refuses this member's connections to it. The first stream of a
//! process shows that the peer has started, so tasks that back off while it is down need not sit out their pause.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::watch;

#[derive(Default)]
pub(super) struct IncomingStreams {
    open: Mutex<BTreeMap<u64, Weak<OpenStream>>>,
    /// The boot number of the last process of each peer that has opened a stream.
    boots: watch::Sender<BTreeMap<u64, u64>>,
}

/// Shared by the open streams of one peer.
pub(super) struct OpenStream;

impl IncomingStreams {
    /// Counts a stream of the process `boot` of `peer` as open until the result is dropped.
    pub(super) fn open(&self, peer: u64, boot: u64) -> Arc<OpenStream> {
        // A process that is not a member yet has the ID 0.
        if peer != 0 {
            self.boots
                .send_if_modified(|boots| boots.insert(peer, boot) != Some(boot));
        }

        let mut peers = self.open.lock().expect("no panic while held");
        peers.retain(|_, streams| streams.strong_count() > 0);
        let stream = peers
            .get(&peer)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| Arc::new(OpenStream));
        peers.insert(peer, Arc::downgrade(&stream));
        stream
    }

    pub(super) fn has_any(&self, peer: u64) -> bool {
        let peers = self.open.lock().expect("no panic while held");
        peers.get(&peer).is_some_and(|streams| streams.strong_count() > 0)
    }

    /// Completes when a new process of `peer` opens a stream, from this call on. Further streams of a known process do not
    /// count, or two members whose streams keep breaking would call each other without a pause.
    pub(super) fn next_start_of(&self, peer: u64) -> impl Future<Output = ()> + '_ {
        let mut boots = self.boots.subscribe();
        let known = boots.borrow().get(&peer).copied();
        async move {
            let started = boots.wait_for(|boots| boots.get(&peer).copied() != known);
            drop(started.await.expect("the sender is borrowed"));
        }
    }

    /// Like [`Self::next_start_of`], for any peer.
    pub(super) fn next_start(&self) -> impl Future<Output = ()> + '_ {
        let mut boots = self.boots.subscribe();
        async move { boots.changed().await.expect("the sender is borrowed") }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(future: Pin<&mut impl Future<Output = ()>>) -> bool {
        future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn only_a_new_process_of_a_peer_counts_as_its_start() {
        let incoming = IncomingStreams::default();
        incoming.open(1, 7);
        let mut of_first = pin!(incoming.next_start_of(1));
        let mut of_any = pin!(incoming.next_start());
        incoming.open(1, 7);
        incoming.open(0, 8);
        assert!(!is_ready(of_first.as_mut()) && !is_ready(of_any.as_mut()));
        incoming.open(2, 9);
        assert!(!is_ready(of_first.as_mut()) && is_ready(of_any));
        incoming.open(1, 10);
        assert!(is_ready(of_first));
    }

    #[test]
    fn a_peer_counts_until_its_last_stream_closes() {
        let incoming = IncomingStreams::default();
        let first = incoming.open(1, 7);
        drop(incoming.open(1, 7));
        assert!(incoming.has_any(1) && !incoming.has_any(2));
        drop(first);
        assert!(!incoming.has_any(1));
    }
}
