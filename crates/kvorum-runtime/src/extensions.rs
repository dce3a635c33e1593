//! Options of a member beside [`ServeOptions`](kvorum_api::options::ServeOptions).

use kvorum_api::backup_options::BackupOptions;
use kvorum_api::formation_options::FormationOptions;
use kvorum_follow::FollowOptions;

/// Options of a member beside `ServeOptions`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Extensions {
    /// The running etcd that the member follows. An empty directory is filled from its snapshot.
    pub follow: Option<FollowOptions>,
    /// How the cluster forms, and who leads it.
    pub formation: FormationOptions,
    /// The continuous backup, and the scrub.
    pub backup: BackupOptions,
    /// Client ports without a certificate may be reached from other machines. Ports with a certificate still require TLS.
    pub allow_plaintext_clients: bool,
    /// etcd's `--force-new-cluster`; `None` for a member without etcd's flags.
    pub force_new_cluster: Option<bool>,
}
