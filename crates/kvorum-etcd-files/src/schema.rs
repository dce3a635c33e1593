//! The buckets of etcd's database, and the encoding of their keys and values. Integers are big-endian.

use bytes::Bytes;
use kvorum_model::{Access, Alarm, EventKind, KeyRange, KeyValue, Permission, Revision};
use kvorum_mvcc::exchange::Version;
use kvorum_proto::authpb::{self, permission::Type};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::mvccpb;
use prost::Message;

use crate::{Error, damaged};

pub(crate) const ALARM: &[u8] = b"alarm";
pub(crate) const AUTH: &[u8] = b"auth";
pub(crate) const ROLES: &[u8] = b"authRoles";
pub(crate) const USERS: &[u8] = b"authUsers";
pub(crate) const CLUSTER: &[u8] = b"cluster";
pub(crate) const KEY: &[u8] = b"key";
pub(crate) const LEASE: &[u8] = b"lease";
pub(crate) const MEMBERS: &[u8] = b"members";
pub(crate) const MEMBERS_REMOVED: &[u8] = b"members_removed";
pub(crate) const META: &[u8] = b"meta";

pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";

#[derive(Clone, Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

#[derive(Clone, Message)]
pub(crate) struct User {
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub password: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub roles: Vec<Vec<u8>>,
    #[prost(message, optional, tag = "4")]
    pub options: Option<authpb::UserAddOptions>,
}

#[derive(Clone, Message)]
pub(crate) struct Role {
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    pub permissions: Vec<authpb::Permission>,
}

/// Decodes a message. The error names `what`, and nothing of the content, which may be a password.
pub(crate) fn decode<M: Message + Default>(bytes: Bytes, what: &str) -> Result<M, Error> {
    M::decode(bytes).map_err(|_| damaged(format!("{what} is malformed")))
}

/// The key of a change in the bucket `key`. Keys order as these fields do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub revision: Revision,
    pub sub: u32,
    pub is_deletion: bool,
}

impl Place {
    /// The mark of a compaction.
    pub(crate) fn first_of(revision: Revision) -> Place {
        Place {
            revision,
            sub: 0,
            is_deletion: false,
        }
    }

    pub(crate) fn of(version: &Version) -> Place {
        Place {
            revision: version.kv.mod_revision,
            sub: version.sub,
            is_deletion: version.kind == EventKind::Delete,
        }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut key = Vec::new();
        self.encode_into(&mut key);
        key
    }

    /// Overwrites a buffer that is used again.
    pub(crate) fn encode_into(self, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(&self.revision.to_be_bytes());
        key.push(b'_');
        key.extend_from_slice(&u64::from(self.sub).to_be_bytes());
        if self.is_deletion {
            key.push(b't');
        }
    }

    pub(crate) fn decode(key: &[u8]) -> Result<Place, Error> {
        let parsed = key.split_first_chunk().and_then(|(revision, rest)| {
            let (sub, end) = rest.strip_prefix(b"_")?.split_first_chunk()?;
            let place = Place {
                revision: i64::from_be_bytes(*revision),
                sub: u64::from_be_bytes(*sub).try_into().ok()?,
                is_deletion: end == b"t",
            };
            (place.revision >= 0 && (place.is_deletion || end.is_empty())).then_some(place)
        });
        parsed.ok_or_else(|| damaged("a revision is malformed"))
    }
}

/// The value of a change in the bucket `key`.
pub(crate) fn record(kind: EventKind, kv: KeyValue) -> mvccpb::KeyValue {
    match kind {
        EventKind::Put => kv.into(),
        EventKind::Delete => mvccpb::KeyValue {
            key: kv.key,
            ..Default::default()
        },
    }
}

/// Decodes a change. `None` for the empty record with which `--bump-revision` marks a revision.
pub(crate) fn version(place: Place, value: Bytes) -> Result<Option<Version>, Error> {
    if value.is_empty() {
        return Ok(None);
    }
    let malformed = || damaged(format!("a record of revision {} is malformed", place.revision));
    let kv = mvccpb::KeyValue::decode(value).map_err(|_| malformed())?;
    if place.is_deletion {
        return Ok(Some(Version::deletion(kv.key, place.revision, place.sub)));
    }
    if kv.mod_revision != place.revision || !(1..=place.revision).contains(&kv.version) {
        return Err(malformed());
    }
    let kv = KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    };
    Ok(Some(Version::put(kv, place.sub)))
}

/// `None` for an unknown type, which grants nothing in etcd.
pub(crate) fn permission(stored: authpb::Permission) -> Option<Permission> {
    let access = match Type::try_from(stored.perm_type).ok()? {
        Type::Read => Access::Read,
        Type::Write => Access::Write,
        Type::Readwrite => Access::ReadWrite,
    };
    let range = KeyRange {
        key: stored.key,
        end: stored.range_end,
    };
    Some(Permission { access, range })
}

pub(crate) fn stored_permission(permission: &Permission) -> authpb::Permission {
    let kind = match permission.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    authpb::Permission {
        perm_type: kind.into(),
        key: permission.range.key.clone(),
        range_end: permission.range.end.clone(),
    }
}

pub(crate) fn alarm(stored: AlarmType) -> Option<Alarm> {
    match stored {
        AlarmType::None => None,
        AlarmType::Nospace => Some(Alarm::NoSpace),
        AlarmType::Corrupt => Some(Alarm::Corrupt),
    }
}

pub(crate) fn stored_alarm(alarm: Alarm) -> AlarmType {
    match alarm {
        Alarm::NoSpace => AlarmType::Nospace,
        Alarm::Corrupt => AlarmType::Corrupt,
    }
}
