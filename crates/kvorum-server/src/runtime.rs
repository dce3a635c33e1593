//! Running a member with all of its services.

use std::future::Future;

use kvorum_api::options::ServeOptions;
#[allow(deprecated)]
pub use kvorum_runtime::{
    Availability, ETCD_VERSION, End, Extensions, FollowOptions, Rescued, RestoreError, Restored, ServeError,
    SnapshotSummary, StartError, choose_data_dir, force_new_cluster, has_data, inspect, is_initialized,
    restore, restore_member,
};

use crate::api::routes_of;
#[allow(deprecated)]
pub use crate::released::serve_and_tell;

/// Runs a member until `stop` resolves or the member ends by itself.
///
/// # Errors
/// The member cannot start, fails while running, or is removed from the cluster. The one-line message gives the cause
/// and the remedy.
pub fn serve(
    options: ServeOptions,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), ServeError> {
    serve_and_notify(options, stop, || {})
}

/// Like [`serve`], and calls `served` once all sockets are ready for clients.
///
/// # Errors
/// See [`serve`].
pub fn serve_and_notify(
    options: ServeOptions,
    stop: impl Future<Output = ()> + Send + 'static,
    served: impl FnOnce(),
) -> Result<(), ServeError> {
    kvorum_runtime::run(options, routes_of, Box::pin(stop), Box::new(served))
}

/// Like [`serve`], and calls `report` at least every few seconds while the member serves clients.
///
/// # Errors
/// See [`serve`].
pub fn serve_and_report(
    options: ServeOptions,
    stop: impl Future<Output = ()> + Send + 'static,
    mut report: impl FnMut(&Availability),
) -> Result<(), ServeError> {
    kvorum_runtime::run_and_report(options, routes_of, Box::pin(stop), &mut report)
}

/// Like [`serve_and_report`], with more options.
///
/// # Errors
/// See [`serve`].
pub fn serve_extended(
    options: ServeOptions,
    extensions: &Extensions,
    stop: impl Future<Output = ()> + Send + 'static,
    report: Option<&mut dyn FnMut(&Availability)>,
) -> Result<(), ServeError> {
    kvorum_runtime::run_extended(options, extensions, routes_of, Box::pin(stop), report)
}
