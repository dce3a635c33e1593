//! Metrics of each peer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use super::{Counter, Exposition, Histogram};
use crate::prometheus::Bounds;

/// Metrics of the snapshot transfers to one peer, or from one peer.
#[derive(Debug, Default)]
pub struct Transfers {
    running: AtomicUsize,
    failures: Counter,
    durations: Histogram,
}

impl Transfers {
    /// Runs a snapshot transfer and records it in the metrics. A cancelled transfer counts as failed.
    #[allow(clippy::disallowed_methods)] // metrics may read the clock: no replicated state depends on them
    pub async fn count<T, E>(&self, transfer: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        struct Running<'a>(&'a Transfers, bool);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                self.0.running.fetch_sub(1, Ordering::Relaxed);
                if !self.1 {
                    self.0.failures.add_one();
                }
            }
        }
        let started = Instant::now();
        self.running.fetch_add(1, Ordering::Relaxed);
        let mut running = Running(self, false);
        let result = transfer.await;
        if result.is_ok() {
            running.1 = true;
            self.durations.observe(started.elapsed());
        }
        result
    }

    fn successes(&self) -> u64 {
        self.durations.counts(Bounds::Snapshots).iter().sum()
    }
}

/// Metrics of one peer.
#[derive(Debug, Default)]
pub struct PeerMetrics {
    /// Encoded size of the messages sent to the peer, in bytes.
    pub sent_bytes: Counter,
    /// Encoded size of the messages received from the peer, in bytes.
    pub received_bytes: Counter,
    /// Messages that could not be sent to the peer.
    pub send_failures: Counter,
    /// Messages from the peer that could not be read.
    pub receive_failures: Counter,
    /// Connections from the peer that have ended.
    pub disconnections: Counter,
    /// Open connections to the peer.
    pub open: AtomicUsize,
    /// Snapshots sent to the peer.
    pub snapshots_sent: Transfers,
    /// Snapshots received from the peer.
    pub snapshots_received: Transfers,
    round_trips: Histogram,
    /// Send time of the oldest unanswered heartbeat. The next response is matched to that heartbeat.
    asked: Mutex<Option<Instant>>,
}

impl PeerMetrics {
    /// Records that a heartbeat was sent.
    #[allow(clippy::disallowed_methods)] // metrics may read the clock: no replicated state depends on them
    pub fn heartbeat_sent(&self) {
        let mut asked = self.asked.lock().expect("no holder of the lock panics");
        asked.get_or_insert_with(Instant::now);
    }

    /// Records that a heartbeat was answered.
    pub fn heartbeat_answered(&self) {
        let asked = self.asked.lock().expect("no holder of the lock panics").take();
        if let Some(asked) = asked {
            self.round_trips.observe(asked.elapsed());
        }
    }

    /// Stops timing the unanswered heartbeat. Called when the connection closes, because no response can arrive then.
    pub fn forget_heartbeat(&self) {
        *self.asked.lock().expect("no holder of the lock panics") = None;
    }
}

/// Metrics of all peers.
#[derive(Debug, Default)]
pub struct Peers(Mutex<BTreeMap<u64, Arc<PeerMetrics>>>);

impl Peers {
    /// The metrics of one peer, created on first use.
    pub fn of(&self, peer: u64) -> Arc<PeerMetrics> {
        let mut all = self.0.lock().expect("no holder of the lock panics");
        all.entry(peer).or_default().clone()
    }

    /// Drops the metrics of removed members: those for which `is_peer` returns false.
    pub fn keep(&self, is_peer: impl Fn(u64) -> bool) {
        let mut all = self.0.lock().expect("no holder of the lock panics");
        all.retain(|peer, _| is_peer(*peer));
    }

    /// Adds the metrics of all peers to the output of `/metrics`. `own` is this member's ID.
    pub(crate) fn render(&self, page: &mut Exposition, own: u64) {
        let all = self.0.lock().expect("no holder of the lock panics").clone();
        let (own, ids): (String, Vec<String>) = (
            format!("{own:x}"),
            all.keys().map(|id| format!("{id:x}")).collect(),
        );
        let peers = || ids.iter().map(String::as_str).zip(all.values());
        let mut family = page.gauge(
            "etcd_network_known_peers",
            "ID of each known peer as a label; always 1.",
        );
        for (id, _) in peers() {
            family.sample(&[("Local", &own), ("Remote", id)], 1);
        }
        let mut family = page.gauge(
            "etcd_network_active_peers",
            "Whether a connection to a peer is open.",
        );
        for (id, metrics) in peers() {
            let is_open = metrics.open.load(Ordering::Relaxed) > 0;
            family.sample(&[("Local", &own), ("Remote", id)], u64::from(is_open));
        }
        let mut family = page.counter(
            "etcd_network_disconnected_peers_total",
            "Connections from a peer that have ended. A peer keeps two.",
        );
        for (id, metrics) in peers() {
            family.sample(&[("Local", &own), ("Remote", id)], metrics.disconnections.get());
        }
        let is_loading = all
            .values()
            .any(|metrics| metrics.snapshots_received.running.load(Ordering::Relaxed) > 0);
        page.gauge(
            "etcd_server_snapshot_apply_in_progress_total",
            "Whether this member loads a snapshot from a peer.",
        )
        .sample(&[], u64::from(is_loading));
        type Value = fn(&PeerMetrics) -> u64;
        let counters: [(&'static str, &str, &str, Value); 8] = [
            (
                "etcd_network_peer_received_failures_total",
                "Messages from a peer that could not be read.",
                "From",
                |metrics| metrics.receive_failures.get(),
            ),
            (
                "etcd_network_snapshot_send_success",
                "Snapshots sent to a peer.",
                "To",
                |metrics| metrics.snapshots_sent.successes(),
            ),
            (
                "etcd_network_snapshot_send_failures",
                "Snapshots that could not be sent to a peer.",
                "To",
                |metrics| metrics.snapshots_sent.failures.get(),
            ),
            (
                "etcd_network_snapshot_receive_success",
                "Snapshots received from a peer.",
                "From",
                |metrics| metrics.snapshots_received.successes(),
            ),
            (
                "etcd_network_snapshot_receive_failures",
                "Snapshots that could not be received from a peer.",
                "From",
                |metrics| metrics.snapshots_received.failures.get(),
            ),
            (
                "etcd_network_peer_sent_bytes_total",
                "Bytes of messages sent to a peer.",
                "To",
                |metrics| metrics.sent_bytes.get(),
            ),
            (
                "etcd_network_peer_received_bytes_total",
                "Bytes of messages received from a peer.",
                "From",
                |metrics| metrics.received_bytes.get(),
            ),
            (
                "etcd_network_peer_sent_failures_total",
                "Messages that could not be sent to a peer.",
                "To",
                |metrics| metrics.send_failures.get(),
            ),
        ];
        for (name, help, label, value) in counters {
            let mut family = page.counter(name, help);
            for (id, metrics) in peers() {
                family.sample(&[(label, id)], value(metrics));
            }
        }
        type Direction = fn(&PeerMetrics) -> &Transfers;
        let directions: [(&'static str, &'static str, &str, Direction); 2] = [
            (
                "etcd_network_snapshot_send_inflights_total",
                "etcd_network_snapshot_send_total_duration_seconds",
                "To",
                |metrics| &metrics.snapshots_sent,
            ),
            (
                "etcd_network_snapshot_receive_inflights_total",
                "etcd_network_snapshot_receive_total_duration_seconds",
                "From",
                |metrics| &metrics.snapshots_received,
            ),
        ];
        for (running, duration, label, direction) in directions {
            let mut family = page.gauge(running, "Snapshot transfers in progress.");
            for (id, metrics) in peers() {
                let running = direction(metrics).running.load(Ordering::Relaxed);
                family.sample(&[(label, id)], running as u64);
            }
            let mut family = page.histogram(duration, "Duration of snapshot transfers.");
            for (id, metrics) in peers() {
                family.histogram(&[(label, id)], Bounds::Snapshots, &direction(metrics).durations);
            }
        }
        let mut family = page.histogram(
            "etcd_network_peer_round_trip_time_seconds",
            "Round-trip time of heartbeats to a peer.",
        );
        for (id, metrics) in peers() {
            family.histogram(&[("To", id)], Bounds::RoundTrips, &metrics.round_trips);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn transfers_are_counted_by_their_end() {
        let transfers = Transfers::default();
        let sent = transfers.count(async { Ok::<_, ()>(()) });
        assert_eq!(sent.await, Ok(()));
        assert_eq!(transfers.count(async { Err::<(), _>(1) }).await, Err(1));
        drop(Box::pin(
            transfers.count(std::future::pending::<Result<(), ()>>()),
        ));
        let numbers = (transfers.successes(), transfers.failures.get());
        assert_eq!(numbers, (1, 1), "a transfer that was never polled is not counted");
        assert_eq!(transfers.running.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_round_trip_is_that_of_the_heartbeat_that_waits() {
        let peers = Peers::default();
        let metrics = peers.of(0xa1);
        metrics.heartbeat_answered();
        metrics.heartbeat_sent();
        metrics.heartbeat_sent();
        metrics.heartbeat_answered();
        metrics.heartbeat_answered();
        metrics.heartbeat_sent();
        metrics.forget_heartbeat();
        metrics.heartbeat_answered();
        metrics.sent_bytes.add(7);
        let mut page = Exposition::default();
        peers.render(&mut page, 0xb2);
        let text = page.into_text();
        for line in [
            "etcd_network_peer_round_trip_time_seconds_count{To=\"a1\"} 1",
            "etcd_network_peer_sent_bytes_total{To=\"a1\"} 7",
            "etcd_network_active_peers{Local=\"b2\",Remote=\"a1\"} 0",
            "etcd_network_known_peers{Local=\"b2\",Remote=\"a1\"} 1",
        ] {
            assert!(text.lines().any(|rendered| rendered == line), "{line}: {text}");
        }
        peers.keep(|peer| peer != 0xa1);
        let mut page = Exposition::default();
        peers.render(&mut page, 0xb2);
        assert!(!page.into_text().contains("a1"));
    }
}
