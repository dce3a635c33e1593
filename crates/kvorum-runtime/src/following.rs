//! Starts a member that follows etcd: fills its empty directory from a snapshot, and gives `kvorum-follow` a thread.

use std::io;
use std::time::{Duration, Instant};

use kvorum_api::handle::ReplicaHandle;
use kvorum_api::options::ServeOptions;
use kvorum_follow::FollowOptions;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot, watch};

use crate::directory::{has_data, joins_by_itself};
use crate::ending::StartError;
use crate::listeners::Listeners;
use crate::peers::starting::Starting;
use crate::restore::{RestoreOptions, Source, discard_partial, restore_from};

const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// How long a new standby waits for calls of an existing cluster, unless `listen_before_founding` is set.
const LISTEN: Duration = Duration::from_secs(3);
const READY_POLL: Duration = Duration::from_millis(100);

/// Creates the data directory from a snapshot of the source, unless the member has data or joins a cluster.
pub(crate) fn begin(
    options: &ServeOptions,
    source: &FollowOptions,
    listeners: &mut Listeners,
    runtime: &Runtime,
    stopped: &watch::Receiver<bool>,
) -> Result<(), StartError> {
    if has_data(&options.data_dir) || options.join || joins_by_itself(options) {
        return Ok(());
    }
    let refuse = |why: &str| Err(StartError::Other(why.to_owned()));
    if options.initial_cluster.len() + options.unnamed_founders.len() > 1 {
        return refuse(
            "a follower begins with one member; remove --initial-cluster, and add the others with `kvorum member add`",
        );
    }
    if options.store_dir.is_some() {
        return refuse(
            "a follower begins with its store in --data-dir; remove --store-dir, and move the store after the first start",
        );
    }
    let cannot =
        |why: String| StartError::Other(format!("cannot follow {}: {why}", source.endpoints.join(",")));
    // With open ports, clients would hang.
    listeners.clients.clear();
    refuse_lost_data(options, listeners, runtime, stopped)?;
    let follows = Some(runtime.block_on(source.cluster_id()).map_err(cannot)?);
    runtime.block_on(source.check_unfenced()).map_err(cannot)?;
    tracing::info!("copying a snapshot of etcd");
    let (mut reader, mut writer) = io::pipe().map_err(StartError::other)?;
    let (mut reported, how) = (
        Instant::now(),
        RestoreOptions {
            follows,
            ..RestoreOptions::default()
        },
    );
    let restore = move || {
        let mut progress = |step: &str, done: u64, total: u64| {
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                tracing::info!("{step} etcd's snapshot: {} of {} MiB", done >> 20, total >> 20);
            }
        };
        discard_partial(&options.data_dir);
        restore_from(options, Source::Stream(&mut reader), &how, &mut progress)
    };
    let (received, restored) = std::thread::scope(|scope| {
        let (restoring, mut stopped) = (scope.spawn(restore), stopped.clone());
        let received = runtime.block_on(async {
            tokio::select! {
                received = source.snapshot(&mut writer) => received.map_err(cannot),
                _ = stopped.wait_for(|stopped| *stopped) => Err(StartError::Stopped),
            }
        });
        let has_failed = restoring.is_finished();
        drop(writer);
        let restored = restoring.join().expect("a restore does not panic");
        // Each side fails if the other does. The first failure is the cause.
        let is_closed =
            matches!(&received, Err(error) if error.to_string().contains("cannot write the snapshot"));
        (if has_failed || is_closed { Ok(()) } else { received }, restored)
    });
    received?;
    let report = restored.map_err(|error| cannot(error.to_string()))?;
    report.notes.iter().for_each(|note| tracing::warn!("{note}"));
    tracing::info!(
        revision = report.restored.revision,
        keys = report.restored.keys,
        "copied etcd's snapshot"
    );
    listeners.clients = Listeners::open_clients(options).map_err(StartError::other)?;
    Ok(())
}

/// Fails if a running cluster calls this member. The first member of a standby keeps its flags when it loses its disk, and would found
/// a second standby behind the same endpoints.
fn refuse_lost_data(
    options: &ServeOptions,
    listeners: &Listeners,
    runtime: &Runtime,
    stopped: &watch::Receiver<bool>,
) -> Result<(), StartError> {
    let (notify, mut calls) = mpsc::unbounded_channel();
    let why = "this member has an empty data directory and is checking whether its cluster already exists";
    let _server = Starting::new(&options.name, why)
        .reporting_to(notify)
        .serve(listeners)?;
    let patience = match options.listen_before_founding {
        Duration::ZERO => LISTEN,
        chosen => chosen,
    };
    let mut stopped = stopped.clone();
    runtime.block_on(async {
        tokio::select! {
            Some(caller) = calls.recv() => Err(StartError::Other(format!(
                "cannot begin a new standby: {} is empty, but member {} of a running cluster expects this member; mount its disk, or \
                 run `kvorum member replace {}` and start it as that command says",
                options.data_dir.display(),
                caller.name,
                kvorum_node::shell::word(&options.name)
            ))),
            () = tokio::time::sleep(patience) => Ok(()),
            _ = stopped.wait_for(|stopped| *stopped) => Err(StartError::Stopped),
        }
    })
}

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
