//! The flat paths of release 0.3.0. The program imports by folder.

pub use kvorum_options as options;
pub use kvorum_options::backup as backup_options;
pub use kvorum_options::etcd as etcd_options;
pub use kvorum_options::formation as formation_options;
pub use kvorum_options::join_token::{self, JoinToken};
pub use kvorum_options::{
    Address, CompatOptions, Founder, InitialMember, OptionsError, ServeOptions, SurfaceOptions,
};

pub use super::core::Core;
pub use super::{joining, operations};
pub use crate::admin::etcd_ids;
pub use crate::auth::{jwt, passwords};
pub use crate::core::access::{list, reads};
pub use crate::core::{access, delegation, member_list};
pub use crate::grpc::{received, routes, service, unary};
pub use crate::memory::{budget, write_budget};
pub use crate::replica::{handle, local, mailbox, pending, watching};

/// The former path of [`crate::core`].
pub mod shared {
    pub use super::{Core, access, delegation, joining, operations};
    pub use crate::core::WIRE_OVERHEAD_BYTES;
    pub use crate::core::standby as following;
}

/// The former path of [`crate::grpc::streamed`].
pub mod streamed {
    pub use crate::grpc::streamed::Streamed;

    /// See [`crate::grpc::streamed::leaderless`].
    #[deprecated = "use `grpc::streamed::leaderless`"]
    pub async fn leaderless(core: &super::Core) {
        crate::grpc::streamed::leaderless(&core.into()).await;
    }
}
