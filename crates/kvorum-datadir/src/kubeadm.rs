//! kubeadm undoes a failed upgrade by writing an older copy over the data directory. Newer files outside `member` stay, and
//! contradict the copy. The copy may also be torn, because kubeadm makes it while the member runs.

use kvorum_mvcc::LsmStore;
use kvorum_options::MemberOptions;
use kvorum_wal::{RealDisk, Wal};

use super::placement::{log_dir, store_dir};
use crate::StartError;

const WAY_OUT: &str = "; if `kubeadm upgrade` has rolled back the etcd data, this directory mixes two states: in a cluster of one, \
                       move its contents away and copy kubeadm's backup from /etc/kubernetes/tmp into it (see \"Recover from \
                       kubeadm's rollback\" in the manual)";

/// Adds the way out to the error of a member with etcd's flags that has both a log and a store, and cannot recover from them.
pub fn with_way_out(mut error: StartError, options: &MemberOptions) -> StartError {
    if let StartError::Other(why) | StartError::Directory { why, .. } = &mut error
        && options.etcd.identity.is_some()
        && Wal::exists(&RealDisk, &log_dir(options)) == Ok(true)
        && LsmStore::exists(&store_dir(options)) == Ok(true)
    {
        why.push_str(WAY_OUT);
    }
    error
}
