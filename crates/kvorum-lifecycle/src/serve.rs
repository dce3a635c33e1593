//! Starts a member from its options, runs it, and shuts it down.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::audit::Audit;
use kvorum_api::auth::jwt::Jwt;
use kvorum_api::port::http::HttpServer;
use kvorum_datadir::StartError;
use kvorum_options::{AuthToken, MemberOptions};
use kvorum_runtime::ending::{End, Restart, ServeError};
use kvorum_runtime::listeners::Listeners;
use kvorum_runtime::member::availability::{self, Availability};
use kvorum_runtime::member::{BuildRoutes, Member, drain};
use kvorum_runtime::peers::placement::{one_thread, peer_threads};
use kvorum_runtime::threads::{compactor, settings_log, standby};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::bootstrap::{self, StartContext, Started, discovery};

/// How long a stopping leader waits for another member to take over leadership.
const HANDOVER: Duration = Duration::from_secs(2);

/// How long a stopping member waits until the audit log is written.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(1);

/// What a running member tells its caller, on the caller's thread. By default, nothing.
#[derive(Default)]
pub struct Observer<'a> {
    listening: Option<Box<dyn FnOnce() + 'a>>,
    ready: Option<Ready<'a>>,
    availability: Option<Report<'a>>,
    restart: Option<Box<dyn FnOnce() + 'a>>,
}

impl<'a> Observer<'a> {
    /// Calls `listening` as soon as all sockets serve clients.
    #[must_use]
    pub fn on_listening(mut self, listening: impl FnOnce() + 'a) -> Self {
        self.listening = Some(Box::new(listening));
        self
    }

    /// Calls `ready` with the member's client URLs as soon as it can serve reads and writes. They name the port that the system
    /// has chosen for port 0.
    #[must_use]
    pub fn on_ready(mut self, ready: impl FnOnce(&[String]) + 'a) -> Self {
        self.ready = Some(Box::new(ready));
        self
    }

    /// Calls `report` while the member waits for its cluster in the lobby, and at least every few seconds while it serves clients.
    #[must_use]
    pub fn on_availability(mut self, report: impl FnMut(&Availability) + 'a) -> Self {
        self.availability = Some(Box::new(report));
        self
    }

    /// Calls `restart` if the member has stopped in order to wait for its cluster again, as in a recovery. The run then succeeds, and
    /// the caller should start the member in a new process. Without this, the run fails with an error that says so.
    #[must_use]
    pub fn on_restart(mut self, restart: impl FnOnce() + 'a) -> Self {
        self.restart = Some(Box::new(restart));
        self
    }
}

type Ready<'a> = Box<dyn FnOnce(&[String]) + 'a>;
type Report<'a> = Box<dyn FnMut(&Availability) + 'a>;

/// Runs a member until `stop` resolves or the member ends by itself.
///
/// # Errors
/// The member cannot start, or fails while running. The error's message gives the cause and the remedy.
pub fn run_member(
    options: MemberOptions,
    make_routes: BuildRoutes<'_>,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    mut observer: Observer<'_>,
) -> Result<(), ServeError> {
    let restart = Restart::default();
    let on_restart = observer.restart.take();
    let result = run(options, make_routes, stop, &restart, observer);
    let Some(why) = restart.reason() else {
        return result;
    };
    let on_restart = on_restart.ok_or_else(|| ServeError::Fatal(format!("{why}; start it again")))?;
    on_restart();
    Ok(())
}

fn run(
    mut options: MemberOptions,
    make_routes: BuildRoutes<'_>,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    restart: &Restart,
    mut observer: Observer<'_>,
) -> Result<(), ServeError> {
    let roster = discovery::configure(&mut options)?;
    options.validate().map_err(StartError::other)?;
    let workers = std::thread::available_parallelism().map_or(2, usize::from).min(8);
    crate::descriptors::require_enough(&options, workers + peer_threads(&options))?;
    let jwt = match &options.auth_token {
        AuthToken::Simple => None,
        AuthToken::Jwt(jwt) => Some(Arc::new(Jwt::open(jwt).map_err(StartError::Other)?)),
    };
    // A mistake in these options must not wait for a founding or a restore.
    kvorum_runtime::backup::configure(&options)?;
    let listeners = Listeners::open(&options)?;
    Listeners::warn_of_exposure(&options);
    if options
        .network
        .listen_client
        .iter()
        .any(|address| address.port == 0)
    {
        options.network.advertise_client = listeners.client_urls(&options);
    }
    let audit = Audit::start(&options.audit, &options.name).map_err(StartError::other)?;
    let runtime = replica_runtime()?;
    let (notify, mut stopped) = watch::channel(false);
    let restarting = restart.clone();
    runtime.spawn(async move {
        tokio::select! {
            () = stop => {}
            () = restarting.requested() => {}
        }
        notify.send_replace(true);
    });
    let mut context = StartContext::new(&options, listeners, &runtime, &stopped);
    context.restart = restart.clone();
    if let Some(report) = &mut observer.availability {
        context.lobby.report = Box::new(report);
    }
    let Started { member, clients } = match bootstrap::run(&mut options, roster, &audit, context) {
        Err(ServeError::Start(StartError::Stopped)) => return Ok(()),
        started => started?,
    };
    let api = member.api(&options, jwt);
    let server = member.open_client_port(&api, clients, workers, make_routes)?;
    runtime.spawn(
        api.handle
            .clone()
            .monitor_role(server.dismissal(), api.phase.clone()),
    );
    runtime.spawn(settings_log::run(api.clone()));
    if let Some(policy) = options.etcd.compaction {
        runtime.spawn(compactor::run(api, policy));
    }
    tracing::info!(
        name = options.name,
        member = %format_args!("{:016x}", member.handle.identity().member_id),
        clients = %options.client_urls().join(","),
        peers = %options.peer_address(),
        "listening"
    );
    if let Some(listening) = observer.listening {
        listening();
    }
    let end = runtime.block_on(async {
        let reporting = async {
            let is_observed = observer.ready.is_some() || observer.availability.is_some();
            let mut report = |now: &Availability| {
                if let Some(ready) = observer.ready.take_if(|_| now.was_ready) {
                    ready(&options.client_urls());
                }
                if let Some(report) = &mut observer.availability {
                    report(now);
                }
            };
            if is_observed {
                availability::report(&member.reporter.conditions, &mut report).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            end = reporting => end,
            _ = stopped.wait_for(|stopped| *stopped) => End::Stopped,
            end = member.ended() => end,
            why = standby::run(&options, &member.standby, &member.handle) => End::Stranger(why),
        }
    });
    if end == End::Removed && member.wanted.is_some() {
        discovery::note_removal(&options, &member.handle.status());
    }
    if restart.reason().is_some() {
        options.serving.stop_delay = Duration::ZERO;
    }
    let result = finish_requests(end, &options, &member, server, &runtime);
    member.stop();
    if !audit.wait_until_written(Instant::now() + AUDIT_TIMEOUT) {
        tracing::warn!("stopped before the audit log was written");
    }
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

/// The thread of the replica.
pub(crate) fn replica_runtime() -> Result<Runtime, StartError> {
    one_thread("replica").map_err(StartError::other)
}

/// Closes the client ports in the way that the end of the member allows. Returns the result of its run.
fn finish_requests(
    end: End,
    options: &MemberOptions,
    member: &Member,
    server: HttpServer,
    runtime: &Runtime,
) -> Result<(), ServeError> {
    match end {
        End::Stopped => {
            if !options.serving.stop_delay.is_zero() {
                tracing::info!(
                    "stopping in {:?}; /readyz answers 503 until then",
                    options.serving.stop_delay
                );
                member.leave();
                let _ = runtime.block_on(async {
                    tokio::time::timeout(options.serving.stop_delay, member.ended()).await
                });
            }
            tracing::info!("stopping: transferring leadership and finishing requests");
            let deadline = Instant::now() + options.serving.drain_timeout;
            member.hand_over(runtime, HANDOVER.min(options.serving.drain_timeout / 2));
            runtime.spawn(drain::give(
                deadline - drain::margin(options.serving.drain_timeout),
                member.inbox.clone(),
                member.port.pending().clone(),
            ));
            server.drain(deadline.saturating_duration_since(Instant::now()));
            member.finish_backup();
            Ok(())
        }
        // Finish the client requests in progress before exiting. One of them may be the request that removed this
        // member.
        End::Removed => {
            // The replica has ended. Whoever waits for it must go to another member now.
            member.port.pending().close();
            server.drain(HANDOVER.min(options.serving.drain_timeout));
            Err(ServeError::Removed)
        }
        End::Stranger(why) => Err(ServeError::Start(StartError::directory(options, why))),
        End::Fatal(why) => Err(ServeError::Fatal(why)),
    }
}
