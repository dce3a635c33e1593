//! The versions of keys as `kvorum.v1` describes them, whether they come from a member's store or from a backup.

use bytes::Bytes;
use kvorum_mvcc::Author;
use kvorum_mvcc::inspect::Version;
use kvorum_proto::kvorum::v1 as pb;

/// The message for a version of `key`.
pub fn version_message(key: Bytes, version: Version) -> pb::Version {
    let metadata = version.metadata.unwrap_or_default();
    let message = pb::Version {
        key,
        value: version.value,
        value_bytes: metadata.value_bytes as u64,
        revision: version.revision,
        time_ms: version.time_ms.unwrap_or(0),
        create_revision: metadata.create_revision,
        version: metadata.version,
        lease: metadata.lease,
        deleted: version.metadata.is_none(),
        ..pb::Version::default()
    };
    with_author(message, version.author)
}

/// Adds an author to a message that has none.
pub fn with_author(mut message: pb::Version, author: Option<Author>) -> pb::Version {
    match author {
        Some(Author::User(name)) => message.author = name,
        Some(Author::LeaseExpiry) => message.lease_expired = true,
        None => {}
    }
    message
}
