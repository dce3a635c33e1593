//! What a member accepts from its clients.

use kvorum_model::limits::{KEY_BYTES_CEILING, KEY_BYTES_MAX, REQUEST_BYTES_MAX};

use crate::{Key, MIB, OptionsError, Spelling, require};

/// Bytes by which a gRPC message may exceed the largest request. Larger messages are refused before they are read
/// (etcd's `grpcOverheadBytes`).
pub const WIRE_OVERHEAD_BYTES: usize = 512 * 1024;

/// The limits on requests, connections and their buffers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LimitOptions {
    /// Maximum size of an encoded request, in bytes.
    pub request_bytes_max: usize,
    /// Maximum length of a key, in bytes. Used only when a cluster is created.
    pub key_bytes_max: usize,
    /// Maximum number of requests that wait for the replica. Applies separately to writes, linearizable reads, lease
    /// renewals and admin requests.
    pub requests_max: usize,
    /// Limit on the writes that are not in the log yet, in bytes; see [`LimitOptions::write_limit`].
    pub write_bytes_max: usize,
    /// Maximum number of open client connections.
    pub connections_max: usize,
    /// Limit on the total memory of all large responses to non-streaming reads, in bytes.
    pub range_bytes_max: usize,
    /// Limit on the recent events that are kept in memory for watchers, in bytes.
    pub watch_ring_bytes: usize,
    /// Limit on the unsent events of one watch stream, in bytes. Further events are not buffered: the stream's watchers
    /// read them from the store later.
    pub watch_stream_bytes_max: usize,
}

impl Default for LimitOptions {
    fn default() -> Self {
        LimitOptions {
            request_bytes_max: REQUEST_BYTES_MAX,
            key_bytes_max: KEY_BYTES_MAX,
            requests_max: 65_536,
            write_bytes_max: 256 * MIB,
            connections_max: 16_384,
            range_bytes_max: 512 * MIB,
            watch_ring_bytes: 4 * MIB,
            watch_stream_bytes_max: MIB,
        }
    }
}

impl LimitOptions {
    /// Limit on the writes that are not in the log yet, in bytes: `write_bytes_max`, raised if necessary to fit two
    /// writes of the maximum size.
    pub fn write_limit(&self) -> usize {
        let largest = self.request_bytes_max.saturating_add(WIRE_OVERHEAD_BYTES);
        self.write_bytes_max.max(largest.saturating_mul(2))
    }

    pub(crate) fn validate(&self, spelling: &Spelling) -> Result<(), OptionsError> {
        let request_bytes_max = spelling.name(Key::RequestBytesMax);
        let positive = [
            (request_bytes_max.as_str(), self.request_bytes_max),
            ("key-bytes-max", self.key_bytes_max),
            ("requests-max", self.requests_max),
            ("write-bytes-max", self.write_bytes_max),
            ("connections-max", self.connections_max),
            ("range-bytes-max", self.range_bytes_max),
            ("watch-ring-bytes", self.watch_ring_bytes),
            ("watch-stream-bytes-max", self.watch_stream_bytes_max),
        ];
        for (option, value) in positive {
            require(value > 0, || format!("{option} must be greater than 0"))?;
        }
        require(self.key_bytes_max <= KEY_BYTES_CEILING, || {
            format!("key-bytes-max must be at most {KEY_BYTES_CEILING}")
        })
    }
}
