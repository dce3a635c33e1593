//! The thread on which a standby copies the changes of its source, and on which a site calls the others.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::StartError;
use kvorum_datadir::places::Places;
use kvorum_datadir::recovery::journal::recovery_of;
use kvorum_mvcc::site::Site;
use kvorum_options::standby::StandbyOptions;
use kvorum_options::{MemberOptions, OptionsError};
use kvorum_standby::Standby;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

const READY_POLL: Duration = Duration::from_millis(100);

pub(crate) fn open(options: &MemberOptions, handle: &ReplicaHandle) -> Result<Arc<Standby>, StartError> {
    let standby =
        Standby::new(handle.clone(), options.standby.clone(), options.pace()).map_err(StartError::Other)?;
    Ok(Arc::new(standby))
}

/// Does the member's part in a standby or site, until this future is dropped. Returns only if it cannot, with the reason.
pub async fn run(options: &MemberOptions, standby: &Arc<Standby>, handle: &ReplicaHandle) -> String {
    if has_source(options, handle)
        && let Err(why) = on_own_thread(options, standby.clone()).await
    {
        return why;
    }
    // Most clusters never become a site, and need no thread.
    while !is_site_with_data(handle) {
        // As the leader, this member would neither copy nor remove a fence. It knows that only when it has caught up.
        let lacks_source = || handle.state().is_following() && !is_site_with_data(handle);
        if lacks_source() && handle.read_barrier(handle.deadline(None)).await.is_ok() && lacks_source() {
            return "its cluster is a standby and is not promoted; start it with --standby-of".to_owned();
        }
        tokio::time::sleep(READY_POLL).await;
        handle.wait_until_standby_or_site().await;
    }
    match on_own_thread(options, standby.clone()).await {
        Ok(()) => unreachable!("the work for a site does not end"),
        Err(why) => why,
    }
}

/// Whether `--standby-of` counts. A recovered primary may still have the setting, but has no role among sites any more.
pub fn has_source(options: &MemberOptions, handle: &ReplicaHandle) -> bool {
    options.standby.is_on()
        && (handle.state().following().is_some() || recovery_of(&options.data_dir).is_none())
}

fn is_site_with_data(handle: &ReplicaHandle) -> bool {
    let following = handle.state().following();
    following.is_some_and(|following| following.site.as_ref().is_some_and(Site::has_data))
}

/// Whether a member with `--standby-of` has data that it may serve.
pub fn has_copy(handle: &ReplicaHandle) -> bool {
    let following = handle.state().following();
    following.is_some_and(|following| following.site.as_ref().is_none_or(Site::has_data))
}

async fn on_own_thread(options: &MemberOptions, standby: Arc<Standby>) -> Result<(), String> {
    let scratch = Places::of(options).root();
    let (mut failure, failed) = oneshot::channel();
    let copy = move || {
        let ended = Builder::new_current_thread().enable_all().build().map(|runtime| {
            let ended = runtime.block_on(async {
                tokio::select! {
                    ended = standby.run(&scratch) => ended,
                    () = failure.closed() => Ok(()),
                }
            });
            runtime.shutdown_background();
            ended
        });
        // Nobody listens if the member stops.
        let _ = failure.send(ended.unwrap_or_else(|error| Err(error.to_string())));
    };
    if let Err(error) = std::thread::Builder::new().name("standby".to_owned()).spawn(copy) {
        return Err(format!("cannot start a thread: {error}"));
    }
    let panicked = |_| Err("copying the source has panicked; the message is above".to_owned());
    failed.await.unwrap_or_else(panicked)
}

/// Checks the form of the endpoints, and reads the certificates. Does not call the source.
///
/// # Errors
/// An endpoint is invalid, or a certificate cannot be used.
pub fn check_standby(options: &StandbyOptions) -> Result<(), OptionsError> {
    kvorum_standby::validate(options).map_err(OptionsError)
}
