//! The modules in which version 0.3.0 had the commands.

/// Defines a command as an `async fn`, which runs on the caller's runtime.
macro_rules! async_command {
    ($name:ident($args:ty) => $($module:ident)::+) => {
        pub async fn $name(args: $args) -> Result<(), crate::Failure> {
            crate::commands::$($module)::+::execute(args).await
        }
    };
}

#[deprecated = "moved to `commands`"]
pub mod auth {
    pub use crate::commands::auth::AuthArgs;
    pub use crate::commands::role::RoleArgs;
    pub use crate::commands::user::UserArgs;
    async_command!(auth(AuthArgs) => auth);
    async_command!(user(UserArgs) => user);
    async_command!(role(RoleArgs) => role);
}

#[deprecated = "moved to `commands`"]
pub mod backup {
    pub use crate::commands::backup::{BackupArgs, run};
}

#[deprecated = "moved to `commands`"]
pub mod cert {
    pub use crate::commands::cert::{CertArgs, for_this_machine, run};
}

#[deprecated = "moved to `commands`"]
pub mod cluster {
    pub use crate::commands::cluster::{ClusterArgs, run};
}

#[deprecated = "moved to `commands`"]
pub mod completion {
    #[cfg(feature = "fuzzing")]
    pub use crate::commands::completion::fuzz;
    pub use crate::commands::completion::{CompletionArgs, run};
}

#[deprecated = "moved to `commands`"]
pub mod concurrency {
    pub use crate::commands::elect::ElectArgs;
    pub use crate::commands::lock::LockArgs;
    async_command!(lock(LockArgs) => lock);
    async_command!(elect(ElectArgs) => elect);
}

#[deprecated = "moved to `commands`"]
pub mod context {
    pub use crate::commands::context::{ContextArgs, complete_arguments, run, with_option};
}

#[deprecated = "moved to `commands`"]
pub mod etcdctl {
    pub use crate::commands::etcdctl::EtcdctlArgs;
    async_command!(run(EtcdctlArgs) => etcdctl);

    // These are defined here, because `tools/release/compare` does not follow a re-export into another crate.
    pub const NAME: &str = kvorum_etcdctl::NAME;

    pub mod utl {
        pub use crate::commands::etcdutl::{EtcdutlArgs, run};
        pub const NAME: &str = kvorum_etcdctl::utl::NAME;
    }

    #[cfg(feature = "fuzzing")]
    pub fn fuzz(input: &[u8]) -> bool {
        kvorum_etcdctl::fuzz(input)
    }

    pub struct Failed(kvorum_etcdctl::Failed);

    impl std::fmt::Debug for Failed {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            self.0.fmt(f)
        }
    }

    impl From<kvorum_client::Error> for Failed {
        fn from(error: kvorum_client::Error) -> Self {
            Failed(error.into())
        }
    }

    impl From<crate::Failure> for Failed {
        fn from(error: crate::Failure) -> Self {
            Failed(error.into())
        }
    }

    impl From<std::io::Error> for Failed {
        fn from(error: std::io::Error) -> Self {
            Failed(error.into())
        }
    }
}

#[deprecated = "moved to `commands`"]
pub mod follow {
    pub use crate::commands::promote::{PromoteArgs, run as promote};
}

#[deprecated = "moved to `commands`"]
pub mod history {
    pub use crate::commands::history::HistoryArgs;
    async_command!(run(HistoryArgs) => history);
}

#[deprecated = "moved to `commands`"]
pub mod join_token {
    pub use crate::commands::member::token::TokenCommand;
    async_command!(run(TokenCommand) => member::token);
}

#[deprecated = "moved to `commands`"]
pub mod kv {
    pub use crate::commands::del::DelArgs;
    pub use crate::commands::get::GetArgs;
    pub use crate::commands::ls::LsArgs;
    pub use crate::commands::put::PutArgs;
    pub use crate::range::RangeArgs;
    async_command!(put(PutArgs) => put);
    async_command!(get(GetArgs) => get);
    async_command!(del(DelArgs) => del);
    async_command!(ls(LsArgs) => ls);
}

#[deprecated = "moved to `commands`"]
pub mod lease {
    pub use crate::commands::lease::{LeaseArgs, is_granted_line, parse_id};
    async_command!(run(LeaseArgs) => lease);
}

#[deprecated = "moved to `commands`"]
pub mod member {
    pub use crate::commands::member::{MemberArgs, to_json};
    pub use crate::member_text::{id, is_secure};
    async_command!(run(MemberArgs) => member);

    /// The certificate flags for starting a new member, with a leading space; empty if the cluster does not use TLS.
    /// Without these flags, the member would serve plaintext and TLS clients could not connect to it.
    pub fn tls_flags(name: &str, members: &[kvorum_client::proto::v1::Member]) -> String {
        match is_secure(members) {
            true => format!(
                " --cert-file {name}.crt --key-file {name}.key --trusted-ca-file ca.crt \
                 --peer-cert-file {name}.crt --peer-key-file {name}.key --peer-trusted-ca-file ca.crt"
            ),
            false => String::new(),
        }
    }
}

#[deprecated = "moved to `commands`"]
pub mod send {
    pub use crate::commands::send::SendArgs;
    async_command!(run(SendArgs) => send);
}

#[deprecated = "moved to `commands`"]
pub mod snapshot {
    pub use crate::commands::restore::{RestoreArgs, run as restore};
    pub use crate::commands::snapshot::SnapshotArgs;
    async_command!(run(SnapshotArgs) => snapshot);
}

#[deprecated = "moved to `commands`"]
pub mod status {
    pub use crate::commands::status::StatusArgs;
    pub use crate::released::former_status::{Answer, ask, diagnosis, notes, role, table};
    async_command!(run(StatusArgs) => status);
}

#[deprecated = "moved to `commands`"]
pub mod tree {
    pub use crate::commands::tree::TreeArgs;
    async_command!(run(TreeArgs) => tree);
}

#[deprecated = "moved to `commands`"]
pub mod txn {
    pub use crate::commands::txn::TxnArgs;
    #[cfg(feature = "fuzzing")]
    pub use crate::commands::txn::fuzz;
    async_command!(run(TxnArgs) => txn);
}

#[deprecated = "moved to `commands`"]
pub mod ui {
    pub use crate::commands::ui::UiArgs;
    async_command!(run(UiArgs) => ui);
}

#[deprecated = "moved to `commands`"]
pub mod upgrade {
    pub use crate::commands::upgrade::{UpgradeArgs, run};
}

#[deprecated = "moved to `commands`"]
pub mod upkeep {
    pub use crate::commands::alarm::AlarmArgs;
    pub use crate::commands::compact::CompactArgs;
    pub use crate::commands::defrag::DefragArgs;
    async_command!(alarm(AlarmArgs) => alarm);
    async_command!(compact(CompactArgs) => compact);
    async_command!(defrag(DefragArgs) => defrag);
}

#[deprecated = "moved to `commands`"]
pub mod watch {
    pub use crate::commands::watch::WatchArgs;
    async_command!(run(WatchArgs) => watch);
}
