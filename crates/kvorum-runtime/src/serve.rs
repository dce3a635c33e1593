//! Starts a member from its options, runs it, and shuts it down.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::audit::Audit;
use kvorum_api::backup_options::BackupOptions;
use kvorum_api::formation_options::FormationOptions;
use kvorum_api::jwt::Jwt;
use kvorum_api::options::{AuthToken, ServeOptions};
use kvorum_follow::FollowOptions;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::adoption;
use crate::directory::Directory;
use crate::discovery::{self, Discovery};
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

/// Options of a member beside [`ServeOptions`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Extensions {
    /// The running etcd that the member follows. An empty directory is filled from its snapshot.
    pub follow: Option<FollowOptions>,
    /// How the cluster forms, and who leads it.
    pub formation: FormationOptions,
    /// The continuous backup, and the scrub.
    pub backup: BackupOptions,
    /// Client ports without a certificate may be reached from other machines. Ports with a certificate still require TLS.
    pub allow_plaintext_clients: bool,
}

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
    run_with(options, &Extensions::default(), make_routes, stop, served, None)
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
    run_extended(options, &Extensions::default(), make_routes, stop, Some(report))
}

/// Like [`run_and_report`], with more options.
///
/// # Errors
/// See [`run`].
pub fn run_extended(
    options: ServeOptions,
    extensions: &Extensions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    report: Option<&mut dyn FnMut(&Availability)>,
) -> Result<(), ServeError> {
    run_with(options, extensions, make_routes, stop, Box::new(|| {}), report)
}

fn run_with(
    mut options: ServeOptions,
    extensions: &Extensions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    served: Box<dyn FnOnce() + '_>,
    mut report: Option<&mut dyn FnMut(&Availability)>,
) -> Result<(), ServeError> {
    let discovery = Discovery::configure(&mut options, extensions)?;
    options
        .validate_allowing(extensions.allow_plaintext_clients)
        .map_err(StartError::other)?;
    let jwt = match &options.auth_token {
        AuthToken::Simple => None,
        AuthToken::Jwt(jwt) => Some(Arc::new(Jwt::open(jwt).map_err(StartError::Other)?)),
    };
    // A mistake in these options must not wait for a founding or a restore.
    crate::backup::configure(&extensions.backup, &options.data_dir)?;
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
    let mut tell = |now: &Availability| report.iter_mut().for_each(|report| report(now));
    let start = Start {
        extensions,
        discovery: discovery.as_ref(),
        runtime: &runtime,
        stopped: &stopped,
    };
    let member = match start.member(&mut options, &mut listeners, &mut tell) {
        Err(ServeError::Start(StartError::Stopped)) => return Ok(()),
        member => member?,
    };
    let calls = listeners.calls(&options);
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
        let removal = async {
            match &discovery {
                Some(discovery) => discovery.removal(calls, &member.handle).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            end = reporting => end,
            _ = stopped.wait_for(|stopped| *stopped) => End::Stopped,
            end = member.ended() => end,
            () = removal => End::Removed,
            why = following::run(&options, extensions.follow.clone(), member.handle.clone()) => End::Stranger(why),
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
            // The replica has ended. Whoever waits for it must go to another member now.
            member.port.pending().close();
            if discovery.is_some() {
                discovery::note_removal(&options, &member.handle.status());
            }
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

/// What the steps before a member serves clients share.
struct Start<'a> {
    extensions: &'a Extensions,
    discovery: Option<&'a Discovery<'a>>,
    runtime: &'a Runtime,
    stopped: &'a watch::Receiver<bool>,
}

impl Start<'_> {
    /// Gives the data directory an identity in one of the ways that the options allow, and starts the member on it.
    fn member(
        &self,
        options: &mut ServeOptions,
        listeners: &mut Listeners,
        report: &mut dyn FnMut(&Availability),
    ) -> Result<Member, ServeError> {
        let Start {
            extensions,
            discovery,
            runtime,
            stopped,
        } = *self;
        let has_adopted = adoption::run(options, listeners, runtime, stopped)?;
        if let Some(source) = &extensions.follow {
            following::begin(options, source, listeners, runtime, stopped)?;
        }
        let lobby = discovery.map(|own| own.enter(options, listeners, runtime, stopped, report));
        let lobby = lobby.transpose()?;
        if name_discovery::is_needed(options)? {
            options.initial_cluster =
                runtime.block_on(name_discovery::learn_names(options, listeners, stopped))?;
        }
        let callers = match running_cluster::are_awaited(options)? {
            true => runtime.block_on(running_cluster::listen(options, listeners, stopped))?,
            false => Vec::new(),
        };
        let directory = Directory::open(options, &listeners.calls(options), runtime, stopped, callers)?;
        let member = Member::start(
            options,
            listeners.calls(options),
            runtime,
            std::mem::take(&mut listeners.peers),
            directory,
            extensions,
            discovery.map(Discovery::wanted),
        )?;
        adoption::serve_when_ready(options, has_adopted, &member, listeners, runtime, stopped)?;
        let others = discovery.map_or_else(|| crate::directory::others(options), Discovery::others);
        if !runtime.block_on(member.look_for_rivals(others, stopped)) {
            // The caller finds the reason, and ends the member.
            listeners.clients.clear();
        }
        if let Some((discovery, lobby)) = discovery.zip(lobby) {
            let formed = discovery.formed(&lobby, listeners.calls(options), &member, stopped, report);
            match runtime.block_on(formed) {
                Ok(()) => {}
                Err(End::Removed) => {
                    member.stop();
                    return Err(ServeError::Removed);
                }
                // The caller finds the same reason, and ends the member.
                Err(_) => listeners.clients.clear(),
            }
        }
        Ok(member)
    }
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
