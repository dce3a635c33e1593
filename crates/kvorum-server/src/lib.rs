//! A member with all of its services. This crate defines which services each socket offers. `kvorum-lifecycle` runs the
//! member.

// The tests of the services and the fuzzer use this module. It may change in any release.
#[doc(hidden)]
pub mod offers;
pub mod runtime;

pub use kvorum_lifecycle::Observer;
/// The types of the fields of [`MemberOptions`].
pub use kvorum_options as options;
pub use kvorum_options::MemberOptions;

/// Runs a member until `stop` resolves or the member ends by itself. Blocks, and starts its own threads.
///
/// ```no_run
/// use kvorum_server::{MemberOptions, Observer, serve};
///
/// let mut options = MemberOptions::default();
/// options.data_dir = "/var/lib/shop/kvorum".into();
/// options.backup.to = "/mnt/backup/shop".to_owned();
/// let observer = Observer::default().on_listening(|| println!("listening"));
/// serve(options, std::future::pending(), observer)?;
/// # Ok::<(), kvorum_server::runtime::ServeError>(())
/// ```
///
/// # Errors
/// The member cannot start, fails while running, or is removed from the cluster. The one-line message gives the cause
/// and the remedy.
pub fn serve(
    options: MemberOptions,
    stop: impl Future<Output = ()> + Send + 'static,
    observer: Observer<'_>,
) -> Result<(), runtime::ServeError> {
    kvorum_lifecycle::run_member(options, &offers::routes_of, Box::pin(stop), observer)
}
