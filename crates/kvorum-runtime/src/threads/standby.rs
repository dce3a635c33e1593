//! The thread on which a standby copies the changes of its source.

use std::time::Duration;

use kvorum_api::handle::ReplicaHandle;
use kvorum_api::options::ServeOptions;
use kvorum_follow::FollowOptions;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

const READY_POLL: Duration = Duration::from_millis(100);

/// Follows on a thread of its own until this future is dropped. Returns only if the member cannot follow, with the reason.
pub(crate) async fn run(
    options: &ServeOptions,
    source: Option<FollowOptions>,
    handle: ReplicaHandle,
) -> String {
    let Some(source) = source else {
        // As the leader, this member would neither follow nor remove a fence. It knows that only when it has caught up.
        while !handle.is_ready() || handle.state().is_following() {
            let state = handle.state();
            if state.is_following()
                && handle.read_barrier(handle.deadline(None)).await.is_ok()
                && state.is_following()
            {
                return "its cluster follows etcd and is not promoted; start it with --follow".to_owned();
            }
            tokio::time::sleep(READY_POLL).await;
        }
        return std::future::pending().await;
    };
    let ((mut failure, failed), scratch) = (oneshot::channel(), options.data_dir.clone());
    let follow = move || {
        let ended = Builder::new_current_thread().enable_all().build().map(|runtime| {
            let ended = runtime.block_on(async {
                tokio::select! {
                    ended = kvorum_follow::run(handle, &source, &scratch) => ended,
                    () = failure.closed() => Ok(()),
                }
            });
            runtime.shutdown_background();
            ended
        });
        // Nobody listens if the member stops.
        let _ = failure.send(ended.unwrap_or_else(|error| Err(error.to_string())));
    };
    if let Err(error) = std::thread::Builder::new()
        .name("follow".to_owned())
        .spawn(follow)
    {
        return format!("cannot start a thread: {error}");
    }
    match failed.await {
        Ok(Ok(())) => std::future::pending().await,
        Ok(Err(why)) => why,
        Err(_) => "following etcd has panicked; the message is above".to_owned(),
    }
}
