//! Reads what the choice of an origin depends on. Changes nothing.

use std::path::Path;

use kvorum_options::MemberOptions;
use kvorum_wal::RealDisk;

use super::adoption;
use super::origin::{Calling, Evidence, OnDisk, Wish};
use crate::directory::identity::Identity;
use crate::directory::is_initialized;

/// Like [`is_initialized`], but also true for a directory of etcd, which a member with etcd's flags takes over.
pub fn has_data(dir: &Path) -> bool {
    is_initialized(dir) || dir.join("member/snap/db").exists() || dir.join(adoption::BACKUP).exists()
}

pub(super) fn gather(options: &MemberOptions, discovers: bool) -> Evidence {
    let identity = Identity::load(&RealDisk, &options.data_dir);
    // A member stores the UUID when it has the state of its cluster.
    let lacks_state = matches!(identity, Ok(None | Some(Identity { cluster_uuid: 0, .. })));
    let is_of_etcd =
        adoption::has_files_of_etcd(options) || (lacks_state && adoption::outcome(options).is_some());
    let on_disk = match identity {
        _ if is_of_etcd => OnDisk::Etcd,
        Ok(None) => OnDisk::Nothing,
        Ok(Some(Identity { started: false, .. })) => OnDisk::Identity,
        // Opening the directory reports the error.
        Ok(Some(_)) | Err(_) => OnDisk::Member,
    };
    let wish = if discovers {
        Wish::Discover
    } else if options.join {
        Wish::Join
    } else if !options.join_through.is_empty() {
        Wish::JoinThrough
    } else if options.standby.is_on() {
        Wish::Standby
    } else if options.bootstrap {
        Wish::Found
    } else {
        Wish::None
    };
    Evidence {
        on_disk,
        wish,
        calling: Calling::Unknown,
        source: None,
        listens_before_founding: !options.listen_before_founding.is_zero(),
        lacks_names: lacks_state && !options.unnamed_founders.is_empty(),
        has_other_initial_members: options.initial_cluster.len() + options.unnamed_founders.len() > 1,
        shares_peer_port: options.shares_peer_port(),
        has_store_elsewhere: options.store_dir.is_some(),
    }
}
