//! The thread on which a standby copies the changes of its source.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_follow::Standby;
use kvorum_options::standby::StandbyOptions;
use kvorum_options::{MemberOptions, OptionsError};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::ending::StartError;

const READY_POLL: Duration = Duration::from_millis(100);

/// `None` without `--standby-of`.
pub(crate) fn open(
    options: &MemberOptions,
    handle: &ReplicaHandle,
) -> Result<Option<Arc<Standby>>, StartError> {
    if !options.standby.is_on() {
        return Ok(None);
    }
    let standby = Standby::new(handle.clone(), options.standby.clone()).map_err(StartError::Other)?;
    Ok(Some(Arc::new(standby)))
}

/// Copies on a thread of its own until this future is dropped. Returns only if the member cannot copy, with the reason.
pub(crate) async fn run(
    options: &MemberOptions,
    standby: Option<Arc<Standby>>,
    handle: &ReplicaHandle,
) -> String {
    let Some(standby) = standby else {
        // As the leader, this member would neither copy nor remove a fence. It knows that only when it has caught up.
        while !handle.is_ready() || handle.state().is_following() {
            let state = handle.state();
            if state.is_following()
                && handle.read_barrier(handle.deadline(None)).await.is_ok()
                && state.is_following()
            {
                return "its cluster is a standby of etcd and is not promoted; start it with --standby-of"
                    .to_owned();
            }
            tokio::time::sleep(READY_POLL).await;
        }
        return std::future::pending().await;
    };
    let scratch = options.data_dir.clone();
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
        return format!("cannot start a thread: {error}");
    }
    match failed.await {
        Ok(Ok(())) => std::future::pending().await,
        Ok(Err(why)) => why,
        Err(_) => "copying etcd has panicked; the message is above".to_owned(),
    }
}

/// Checks the form of the endpoints, and reads the certificates. Does not call the source.
///
/// # Errors
/// An endpoint is invalid, or a certificate cannot be used.
pub fn check_standby(options: &StandbyOptions) -> Result<(), OptionsError> {
    kvorum_follow::validate(options).map_err(OptionsError)
}
