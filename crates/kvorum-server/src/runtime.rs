//! What a caller of [`serve`](crate::serve) needs beside the options: errors, states, and checks before a start.

pub use kvorum_runtime::{
    Availability, ETCD_VERSION, End, Restored, ServeError, SnapshotSummary, StartError, check_standby,
    find_data_dir, has_data, is_initialized,
};
#[allow(deprecated)]
pub use kvorum_runtime::{
    Extensions, FollowOptions, Rescued, RestoreError, choose_data_dir, force_new_cluster, inspect, restore,
    restore_member,
};

#[allow(deprecated)]
pub use crate::released::{serve, serve_and_notify, serve_and_report, serve_and_tell, serve_extended};
