//! Starts a member from its options, runs it, and shuts it down.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::audit::Audit;
use kvorum_api::jwt::Jwt;
use kvorum_api::options::{AuthToken, ServeOptions};
use kvorum_follow::FollowOptions;
use tokio::sync::watch;

use crate::adoption;
use crate::directory::Directory;
use crate::ending::End;
use crate::ending::{ServeError, StartError};
use crate::following;
use crate::listeners::Listeners;
use crate::member::availability::{self, Availability};
use crate::member::drain;
use crate::member::node_options::drawn;
use crate::member::{MakeRoutes, Member};
use crate::peers::name_discovery;
use crate::peers::running_cluster;
use crate::threads::compactor;

/// How long a stopping leader waits for another member to take over leadership.
const HANDOVER: Duration = Duration::from_secs(2);

/// How long a stopping member waits until the audit log is written.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a member until `stop` resolves or the member ends by itself. Calls `served` as soon as all sockets serve
/// clients.
///
/// # Errors
/// The member cannot start, or fails while running. The error's message gives the cause and the remedy.
pub fn run(
    options: ServeOptions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    served: Box<dyn FnOnce() + '_>,
) -> Result<(), ServeError> {
    run_with(options, None, make_routes, stop, served, None)
}

/// Like [`run`], but calls `report` at least every few seconds while the member serves clients.
///
/// # Errors
/// See [`run`].
pub fn run_and_report(
    options: ServeOptions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    report: &mut dyn FnMut(&Availability),
) -> Result<(), ServeError> {
    run_with(options, None, make_routes, stop, Box::new(|| {}), Some(report))
}

/// Like [`run_and_report`], for a member that follows a running etcd. An empty directory is filled from etcd's snapshot.
///
/// # Errors
/// See [`run`].
pub fn run_following(
    options: ServeOptions,
    source: FollowOptions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    report: &mut dyn FnMut(&Availability),
) -> Result<(), ServeError> {
    run_with(
        options,
        Some(source),
        make_routes,
        stop,
        Box::new(|| {}),
        Some(report),
    )
}

fn run_with(
    mut options: ServeOptions,
    source: Option<FollowOptions>,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    served: Box<dyn FnOnce() + '_>,
    report: Option<&mut dyn FnMut(&Availability)>,
) -> Result<(), ServeError> {
    options.validate().map_err(StartError::other)?;
    let jwt = match &options.auth_token {
        AuthToken::Simple => None,
        AuthToken::Jwt(jwt) => Some(Arc::new(Jwt::open(jwt).map_err(StartError::Other)?)),
    };
    let mut listeners = Listeners::open(&options)?;
    Listeners::warn_of_exposure(&options);
    let audit = Audit::start(&options.audit, &options.name).map_err(StartError::other)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("replica")
        .enable_all()
        .build()
        .map_err(StartError::other)?;
    let (notify, mut stopped) = watch::channel(false);
    runtime.spawn(async move {
        stop.await;
        notify.send_replace(true);
    });
    if runtime.block_on(delay(options.start_delay, &stopped))? {
        return Ok(());
    }
    let has_adopted = match adoption::run(&options, &mut listeners, &runtime, &stopped) {
        Err(ServeError::Start(StartError::Stopped)) => return Ok(()),
        adopted => adopted?,
    };
    if let Some(source) = &source {
        match following::begin(&options, source, &mut listeners, &runtime, &stopped) {
            Err(StartError::Stopped) => return Ok(()),
            begun => begun?,
        }
    }
    if name_discovery::is_needed(&options)? {
        match runtime.block_on(name_discovery::learn_names(&options, &listeners, &stopped)) {
            Err(ServeError::Start(StartError::Stopped)) => return Ok(()),
            learned => options.initial_cluster = learned?,
        }
    }
    let mut callers = Vec::new();
    if running_cluster::are_awaited(&options)? {
        match runtime.block_on(running_cluster::listen(&options, &listeners, &stopped)) {
            Err(ServeError::Start(StartError::Stopped)) => return Ok(()),
            response => callers = response?,
        }
    }
    let directory = match Directory::open(&options, &listeners.calls(&options), &runtime, &stopped, callers) {
        Err(StartError::Stopped) => return Ok(()),
        directory => directory?,
    };
    let member = match Member::start(
        &options,
        listeners.calls(&options),
        &runtime,
        std::mem::take(&mut listeners.peers),
        directory,
    ) {
        Err(ServeError::Start(StartError::Stopped)) => return Ok(()),
        member => member?,
    };
    adoption::serve_when_ready(&options, has_adopted, &member, &mut listeners, &runtime, &stopped)?;
    if options.serve_when_voter && !member.is_voter() {
        // Closes the client sockets until this member is a voter, so that connection attempts fail at once instead of
        // hanging.
        listeners.clients.clear();
        if runtime.block_on(member.wait_for_vote(&stopped)) {
            listeners.clients = Listeners::open_clients(&options)?;
        }
    }
    let workers = std::thread::available_parallelism().map_or(2, usize::from).min(8);
    let core = member.core(&options, jwt, audit.clone());
    let server = member.open_client_port(&core, &options, listeners.clients, workers, make_routes)?;
    if let Some(policy) = options.etcd.compaction {
        runtime.spawn(compactor::run(core, policy));
    }
    tracing::info!(
        name = options.name,
        member = %format_args!("{:016x}", member.handle.identity().member_id),
        clients = %options.client_urls().join(","),
        peers = %options.peer_address(),
        "listening"
    );
    served();
    let end = runtime.block_on(async {
        let reporting = async {
            if let Some(report) = report {
                availability::report(&member.handle, report).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            end = reporting => end,
            _ = stopped.wait_for(|stopped| *stopped) => End::Stopped,
            end = member.ended() => end,
            why = following::run(&options, source, member.handle.clone()) => End::Stranger(why),
        }
    });
    let result = match end {
        End::Stopped => {
            if !options.stop_delay.is_zero() {
                tracing::info!(
                    "stopping in {:?}; /readyz answers 503 until then",
                    options.stop_delay
                );
                member.leave();
                let _ = runtime
                    .block_on(async { tokio::time::timeout(options.stop_delay, member.ended()).await });
            }
            tracing::info!("stopping: transferring leadership and finishing requests");
            let deadline = Instant::now() + options.drain_timeout;
            member.hand_over(&runtime, HANDOVER.min(options.drain_timeout / 2));
            runtime.spawn(drain::give(
                deadline - drain::margin(options.drain_timeout),
                member.inbox.clone(),
                member.port.pending().clone(),
            ));
            server.drain(deadline.saturating_duration_since(Instant::now()));
            Ok(())
        }
        // Finish the client requests in progress before exiting. One of them may be the request that removed this
        // member.
        End::Removed => {
            server.drain(HANDOVER.min(options.drain_timeout));
            Err(ServeError::Removed)
        }
        End::Stranger(why) => Err(ServeError::Start(StartError::Directory {
            dir: options.data_dir,
            why,
        })),
        End::Fatal(why) => Err(ServeError::Fatal(why)),
    };
    member.stop();
    if !audit.wait_until_written(Instant::now() + AUDIT_TIMEOUT) {
        tracing::warn!("stopped before the audit log was written");
    }
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

/// Sleeps for a random time between `at_least` and twice that. Returns true if `stopped` ended the sleep early.
async fn delay(at_least: Duration, stopped: &watch::Receiver<bool>) -> Result<bool, StartError> {
    if at_least.is_zero() {
        return Ok(false);
    }
    let drawn = drawn(at_least)?;
    tracing::info!("waiting {drawn:?} before starting, as set by start-delay");
    let mut stopped = stopped.clone();
    let stop = stopped.wait_for(|stopped| *stopped);
    Ok(tokio::time::timeout(drawn, stop).await.is_ok())
}
