//! The wire: messages and clients generated from `proto/`, and the conversions between them and the model.
//!
//! The conversions are the validation boundary: what the model has no words for (unknown enum values, an
//! operation without content) is refused in [`convert`], the rest by the model's own `validate`, and what needs
//! the store (revisions, leases, sessions) by the state machine.
//!
//! Nothing here panics on any input: messages are decoded by prost, which bounds its recursion.
//!
//! The generated files are in the repository, so that building kvorum does not build a protobuf compiler first. After a change
//! of `proto/`, `KVORUM_GENERATE=1 cargo test -p kvorum-proto --test generated` writes them anew.

pub mod codec;
pub mod convert;
mod etcd_error;
mod reason;
#[doc(hidden)]
pub mod site_claim;
mod status;

pub use etcd_error::EtcdError;
pub use reason::{REASON, Reason};
pub use status::{OUTCOME, Outcome, REVISION, Rejected, refused, status_of};

/// The request metadata that chooses the format of `Maintenance.Snapshot`: `etcd` or `kvorum`.
pub const SNAPSHOT_FORMAT: &str = "kvorum-snapshot-format";

/// The request metadata with which `Maintenance.Snapshot` fails unless the member can confirm that it has all acknowledged writes.
pub const SNAPSHOT_LINEARIZABLE: &str = "kvorum-snapshot-linearizable";

/// The request metadata with which a client of `Maintenance.Snapshot` says that it needs `remaining_bytes` only to find the end.
pub const SNAPSHOT_UNMEASURED: &str = "kvorum-snapshot-unmeasured";

/// The request metadata with which a standby announces its feature level to `Replication.Pull` and `Replication.Snapshot`.
pub const STANDBY_LEVEL: &str = "kvorum-standby-level";

/// The request metadata with which a standby accepts compressed pieces from `Replication.Snapshot`.
pub const READS_COMPRESSED: &str = "kvorum-reads-compressed";

/// Every message and service as a `google.protobuf.FileDescriptorSet`, encoded.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// Each API token begins with this, and no other kind of token does.
pub const API_TOKEN_PREFIX: &str = "kvorum_";

/// Whether a text has the whole form of an API token. Users give one by mistake where a name is expected, and nothing may repeat it.
pub fn has_form_of_api_token(text: &str) -> bool {
    const LETTERS: usize = 43;
    let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    text.strip_prefix(API_TOKEN_PREFIX)
        .is_some_and(|rest| rest.len() == LETTERS && rest.bytes().all(is_base64url))
}

/// Generated code: etcd's names and comments, not ours.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}
/// Permissions and options of users, as etcd's Auth service has them.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod authpb {
    include!("generated/authpb.rs");
}
/// etcd's v3 API.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}
/// etcd's lock service.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}
/// etcd's election service.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}
/// The `KVStore` service of the "Raft-Backed Distributed Key-Value Store".
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod kv {
    include!("generated/kv.rs");
}
/// The key-value service of "raft-kv".
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod kv_pb {
    include!("generated/kv_pb.rs");
}
/// What "raft-kv" tells of a member.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod raft_pb {
    include!("generated/raft_pb.rs");
}
/// kvorum's own services.
pub mod kvorum {
    /// Version 1.
    #[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
    pub mod v1 {
        include!("generated/kvorum.v1.rs");
    }
}
/// gRPC's health service.
pub mod grpc_health {
    /// Version 1.
    #[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
    pub mod v1 {
        include!("generated/grpc.health.v1.rs");
    }
}
