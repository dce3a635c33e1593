//! Metrics of the connections of one server.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::port::hosts::HostCounts;
use crate::port::repeated::Repeated;
use crate::prometheus::{Counter, Exposition};

/// Connection counts and byte counts of a server. Bytes are counted only for HTTP/2, the protocol of gRPC.
#[derive(Debug, Default)]
pub struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
    /// Open connections.
    pub(crate) connections: AtomicU64,
    pub(crate) connections_max: AtomicU64,
    pub(crate) hosts: HostCounts,
    /// Open connections without TLS on ports that accept both TLS and plaintext.
    pub(crate) plaintext: AtomicU64,
    /// Connections that were refused because the connection limit was reached.
    pub(crate) refused: Counter,
    /// Idle connections that the server closed to accept new ones.
    pub(crate) replaced: Counter,
    /// TLS handshakes that wait for the handshake thread.
    pub(crate) handshakes_waiting: AtomicU64,
    /// Connections with an unfinished TLS handshake that the server closed to accept new ones.
    pub(crate) handshakes_closed: Counter,
    /// The kernel's memory for output that clients have not taken, as each connection last saw it.
    pub(crate) queued_bytes: AtomicUsize,
    pub(crate) queued_bytes_max: AtomicUsize,
    /// Connections that were closed because their clients' machines did not acknowledge output.
    pub(crate) vanished: Counter,
    stalled: Counter,
    stall_warnings: Repeated,
}

/// Counts one connection in [`Traffic::plaintext`] until dropped.
pub(crate) struct Plaintext(Arc<Traffic>);

impl Plaintext {
    pub(crate) fn begin(traffic: &Arc<Traffic>) -> Plaintext {
        traffic.plaintext.fetch_add(1, Ordering::Relaxed);
        Plaintext(traffic.clone())
    }
}

impl Drop for Plaintext {
    fn drop(&mut self) {
        self.0.plaintext.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Traffic {
    /// The number of open connections.
    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    /// See [`crate::port::HttpServer::connections_max`].
    pub fn connections_max(&self) -> u64 {
        self.connections_max.load(Ordering::Relaxed)
    }

    /// The host with the most connections, and their number.
    pub fn largest_host(&self) -> Option<(IpAddr, usize)> {
        self.hosts.largest()
    }

    pub(crate) fn is_memory_short(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) > self.queued_bytes_max.load(Ordering::Relaxed)
    }

    pub(crate) fn note_stalled(&self) {
        self.stalled.add_one();
        if let Some(count) = self.stall_warnings.note() {
            tracing::warn!(
                count,
                "closed connections whose clients did not read, because the kernel's memory for them is at its limit"
            );
        }
    }

    pub(crate) fn note_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn note_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Writes the metrics to `page`.
    pub fn render(&self, page: &mut Exposition) {
        page.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "Bytes received from gRPC clients.",
        )
        .sample(&[], self.received.load(Ordering::Relaxed));
        page.counter(
            "etcd_network_client_grpc_sent_bytes_total",
            "Bytes sent to gRPC clients.",
        )
        .sample(&[], self.sent.load(Ordering::Relaxed));
        page.gauge("kvorum_client_connections", "Open client connections.")
            .sample(&[], self.connections.load(Ordering::Relaxed));
        page.gauge(
            "kvorum_client_connections_plaintext",
            "Open client connections without TLS on ports that also accept TLS.",
        )
        .sample(&[], self.plaintext.load(Ordering::Relaxed));
        page.counter(
            "kvorum_client_connections_refused_total",
            "Connections refused because of connections-max or the limit of open files.",
        )
        .sample(&[], self.refused.get());
        page.counter(
            "kvorum_client_connections_replaced_total",
            "Idle connections closed to make room for new ones.",
        )
        .sample(&[], self.replaced.get());
        page.gauge(
            "kvorum_client_handshakes_waiting",
            "TLS handshakes of clients that wait for the handshake thread.",
        )
        .sample(&[], self.handshakes_waiting.load(Ordering::Relaxed));
        page.counter(
            "kvorum_client_handshakes_closed_total",
            "Unfinished TLS handshakes of clients closed to make room for new connections.",
        )
        .sample(&[], self.handshakes_closed.get());
        page.gauge(
            "kvorum_client_socket_memory_bytes",
            "The kernel's memory for output that clients have not taken, in bytes.",
        )
        .sample(&[], self.queued_bytes.load(Ordering::Relaxed) as u64);
        page.gauge(
            "kvorum_client_socket_memory_limit_bytes",
            "The kernel's memory for output beyond which stalled clients are disconnected, in bytes.",
        )
        .sample(&[], self.queued_bytes_max.load(Ordering::Relaxed) as u64);
        let mut family = page.counter(
            "kvorum_client_connections_dropped_total",
            "Connections closed because their clients did not take their output.",
        );
        family.sample(&[("reason", "stalled")], self.stalled.get());
        family.sample(&[("reason", "vanished")], self.vanished.get());
    }
}
