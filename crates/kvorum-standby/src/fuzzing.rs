//! Entry points for `kvorum-fuzz`. Each returns whether its parser has accepted the input.

use kvorum_client::TlsOptions;

use crate::quota::{Space, has_weak_fence};
use crate::session::comparing::omits_deletions;
use crate::source::fence_in;
use crate::source::metrics::ClientPort;

/// The file `source-position`, without its checksum.
pub fn position(input: &[u8]) -> bool {
    let file = [input, &crc32c::crc32c(input).to_le_bytes()].concat();
    let Some(position) = crate::notes::decode(&file) else {
        return false;
    };
    assert_eq!(crate::notes::encode(position), file);
    true
}

/// The source's `/metrics`. A full etcd with a weak fence never passes.
pub fn metrics(text: &str) -> bool {
    let Some(space) = Space::from_metrics(text) else {
        return false;
    };
    let is_full = (0..=space.used_bytes).contains(&space.quota_bytes);
    assert!(space.check().is_err() || !is_full || !has_weak_fence(&space.version));
    true
}

/// An error or the version in the source's status. No alarm CORRUPT is overlooked.
pub fn status(text: &str) -> bool {
    let is_fence = fence_in(text).is_some();
    assert!(is_fence || !text.contains("alarm:CORRUPT"));
    omits_deletions(text) || is_fence
}

/// A client URL of the source. One with `https` never leads to plaintext.
pub fn url(text: &str) -> bool {
    let Some(port) = ClientPort::parse(text, &TlsOptions::default()) else {
        return false;
    };
    assert!(matches!(port, ClientPort::Tls { .. }) || !text.starts_with("https://"));
    true
}
