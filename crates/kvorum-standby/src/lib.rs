//! A *standby* copies its *source*: a running etcd, as a client of its public API, or another [`site`] of kvorum.
//! `docs/internals/design/standby.md` and `sites.md` explain the protocols.
//!
//! The leader runs one [`session`] after the other. A session turns what it learns from the source into steps
//! ([`kvorum_mvcc::follow`]) in the log, so all members apply the same, and any of them can lead next.

// This crate talks to the network, and measures time.
#![allow(clippy::disallowed_methods)]

mod continuity;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod log;
mod notes;
mod pause;
mod promotion;
mod quota;
mod readiness;
mod session;
mod site;
mod source;

use std::cell::Cell;
use std::convert::Infallible;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvorum_api::member::site::{AskSites, Cards, Question};
use kvorum_api::member::standby::AskSource;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_mvcc::follow::Phase;
use kvorum_options::pace::Pace;
use kvorum_options::standby::StandbyOptions;

use self::log::Log;
use self::notes::SourceNotes;
use self::session::Session;
use self::site::{Dialer, Leader};
pub use self::site::{SourceKind, source_kind};
use self::source::Etcd;
pub use self::source::{check_unfenced, cluster_id, snapshot, validate};

/// How often a member looks whether it leads.
const LEADER_POLL: Duration = Duration::from_millis(50);
/// Between two sessions of a leader.
const PAUSE: Duration = Duration::from_millis(250);
/// How often each member notes the source's position.
const POSITION_INTERVAL: Duration = Duration::from_secs(5);

const OWN_DATA: &str = "its cluster has data of its own, so it cannot be a standby; remove --standby-of, or choose an empty --data-dir";

/// Why a session ends.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Failure {
    /// The next session may succeed. A promotion is cancelled.
    Trouble(String),
    /// No session can ever succeed.
    Lost(String),
    /// A step may not have been applied, so the session no longer knows the state.
    Outdated,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Trouble(why) | Failure::Lost(why) => f.write_str(why),
            Failure::Outdated => f.write_str("the leader has changed, or cannot commit; try again"),
        }
    }
}

/// A member's part in a standby or site. Any cluster can become a site, so each member has one.
pub struct Standby {
    handle: ReplicaHandle,
    options: StandbyOptions,
    pace: Pace,
    /// For linearizable reads; `None` without `--standby-of`.
    etcd: Option<Etcd>,
}

impl Standby {
    /// Does not call the source yet.
    ///
    /// # Errors
    /// The options are invalid.
    pub fn new(handle: ReplicaHandle, options: StandbyOptions, pace: Pace) -> Result<Standby, String> {
        let etcd = options
            .is_on()
            .then(|| Etcd::new(&options, &options.endpoints))
            .transpose()?;
        if !options.is_on() {
            // The stored addresses are the only ones that this member has.
            handle.site_links().trust_stored_urls();
        }
        Ok(Standby {
            handle,
            options,
            pace,
            etcd,
        })
    }

    /// Returns `Ok` once a standby of etcd is promoted; in a site, it goes on. Temporary files, and one that saves a hash after a restart, go to `scratch`.
    ///
    /// # Errors
    /// The cluster has data of its own, and has never been a standby or site.
    pub fn run<'a>(&'a self, scratch: &'a Path) -> LocalBoxFuture<'a, Result<(), String>> {
        // The box keeps this code in this crate (docs/internals/adr/0008).
        Box::pin(self.take_part(scratch))
    }

    async fn take_part(&self, scratch: &Path) -> Result<(), String> {
        let handle = &self.handle;
        while handle.read_barrier(handle.deadline(None)).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        let dialer = Dialer::new(&self.options);
        site::attach(handle, &dialer).await?;
        if handle
            .state()
            .following()
            .is_some_and(|following| following.site.is_some())
        {
            let leader = Leader {
                handle,
                dialer,
                pace: self.pace,
                scratch,
                failed_snapshots: Cell::new(0),
            };
            match leader.run().await {}
        }
        // A connection ends with the thread that has made it, so this one must not share the client of the reads.
        let etcd = Etcd::new(&self.options, &self.options.endpoints)?;
        let notes = SourceNotes::open(scratch);
        tokio::select! {
                ended = run_sessions(handle, &self.options, &notes, scratch) => ended,
                never = note_positions(handle, &etcd, &notes) => match never {},
                never = readiness::monitor(handle, &etcd) => match never {},
        }
    }

    /// The way on which linearizable reads ask the source for its revision.
    pub fn source(&self) -> AskSource {
        let handle = self.handle.clone();
        let etcd = self.etcd.clone();
        let dialer = Arc::new(Dialer::new(&self.options));
        Box::new(move |following, revision, awaited| {
            let id = log::standby_id(&**handle.state());
            if let Some(site) = following.site.clone() {
                let (dialer, handle) = (dialer.clone(), handle.clone());
                return Box::pin(
                    async move { site::source_revision(&dialer, &handle, &site, id, awaited).await },
                );
            }
            let etcd = etcd.clone();
            let cluster = following.source;
            // The next promotion may begin during the read.
            let attempts = following.attempts.saturating_add(1);
            Box::pin(async move {
                let etcd = etcd.ok_or("this member has no --standby-of")?;
                // The call outlives a read with a short deadline. Otherwise the client would never leave a member that hangs.
                let look = tokio::spawn(async move { etcd.look(cluster, revision).await });
                let sighting = look
                    .await
                    .map_err(|error| error.to_string())?
                    .map_err(|failure| failure.to_string())?;
                promotion::check_fences(id, attempts, &sighting.fences)
                    .map_err(|failure| failure.to_string())?;
                Ok(sighting.revision)
            })
        })
    }

    /// The way on which requests ask other sites for their state.
    pub fn sites(&self) -> Arc<AskSites> {
        let options = self.options.clone();
        Arc::new(move |question| describe_sites(&options, question))
    }
}

/// Asks the members of other sites for their state.
pub fn describe_sites(options: &StandbyOptions, question: Question) -> Cards {
    let options = options.clone();
    Box::pin(async move { Dialer::probe(&options, question).await })
}

/// Notes the source's position while a leader vouches for its history, so that this member needs no hash when it is elected.
async fn note_positions(handle: &ReplicaHandle, etcd: &Etcd, notes: &SourceNotes) -> Infallible {
    loop {
        let verified = handle.state().following().filter(|following| {
            let contact = &following.contact;
            following.phase == Phase::Following && contact.trouble.is_empty() && contact.term == handle.term()
        });
        let Some(following) = verified else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        if let Some(found) = etcd.position(following.source).await
            && notes.position().is_none_or(|known| found.has_reached(known))
        {
            notes.set_position(found);
        }
        tokio::time::sleep(POSITION_INTERVAL).await;
    }
}

async fn run_sessions(
    handle: &ReplicaHandle,
    options: &StandbyOptions,
    notes: &SourceNotes,
    scratch: &Path,
) -> Result<(), String> {
    let leads = || handle.leader() == handle.identity().member_id;
    let (mut sessions, mut warnings) = (0, WarningThrottle::default());
    loop {
        let following = handle.state().following().ok_or(OWN_DATA)?;
        if following.phase == Phase::Promoted {
            tracing::info!("this cluster is promoted and takes writes; stop etcd, and remove --standby-of");
            return Ok(());
        }
        if following.phase == Phase::Stopped {
            warnings.tell(format!(
                "the standby has stopped copying etcd: {}; keep this data directory, and begin a new standby with another one",
                following.why
            ));
        }
        if !leads() {
            tokio::time::sleep(LEADER_POLL).await;
            continue;
        }
        if let Some(log) = Log::open(handle).await {
            // Each session talks to the next member of the source, so it ends if that one hangs. It reads the certificates again.
            let endpoint = &options.endpoints[sessions % options.endpoints.len()..][..1];
            let session = async {
                Session::new(
                    &log,
                    Etcd::new(options, endpoint).map_err(Failure::Trouble)?,
                    options,
                    notes,
                    scratch,
                )
                .run()
                .await
            };
            let deposed = async {
                while leads() {
                    tokio::time::sleep(LEADER_POLL).await;
                }
            };
            let ended = tokio::select! {
                ended = session => ended,
                () = deposed => Err(Failure::Outdated),
            };
            if let Err(failure) = ended {
                if let Failure::Trouble(why) = &failure {
                    warnings.tell(format!("cannot copy {} at the moment: {why}", endpoint[0]));
                }
                // If this is lost, the next session meets the same failure.
                let _ = promotion::record(&log, failure).await;
            }
            sessions += 1;
        }
        if handle.state().is_following() {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// The last warning, which is not repeated within a minute.
#[derive(Default)]
struct WarningThrottle(Option<(String, std::time::Instant)>);

impl WarningThrottle {
    fn tell(&mut self, warning: String) {
        let is_known = |(last, at): &(String, std::time::Instant)| {
            *last == warning && at.elapsed() < Duration::from_secs(60)
        };
        if !self.0.as_ref().is_some_and(is_known) {
            tracing::warn!("{warning}");
            self.0 = Some((warning, std::time::Instant::now()));
        }
    }
}
