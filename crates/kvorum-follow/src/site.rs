//! What the leader of a [site](kvorum_mvcc::site) does in each role: a standby copies the writer, and the writer calls the sites
//! that may take writes beside it. A sealed or fenced site waits to be called.

mod copier;
mod dialer;
#[cfg(test)]
mod simulation;

use std::cell::RefCell;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_api::activity::now_ms;
use kvorum_api::core::site::{Silence, site_name};
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_model::Revision;
use kvorum_mvcc::SITES;
use kvorum_mvcc::follow::{Following, Phase, Step};
use kvorum_mvcc::site::{Call, Card, Feed, Order, Relation, Role, Site, SiteId};
use kvorum_options::standby::StandbyOptions;
use tokio::time::sleep;

use self::copier::{Copied, Copier, Own, check_source, not_the_writer};
pub(crate) use self::dialer::Dialer;
use self::dialer::Member;
use crate::log::{Log, standby_id};
use crate::promotion::{self, Standby};
use crate::{Failure, LEADER_POLL, OWN_DATA, PAUSE, Told};

/// How often a standby makes its copy complete, if that takes no more than a twentieth of the time.
const COMPLETE_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two pulls that reach the newest revision. Changes gather meanwhile, which spares the source.
const PULL_INTERVAL: Duration = Duration::from_millis(50);
/// A switch is cancelled after this time.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(20);
/// After a snapshot has failed, the next one waits as long as that one took, but no longer than this.
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(300);
const FOUNDING: Duration = Duration::from_secs(10);
/// How often the writer calls a site that it cannot fence.
const RIVAL_INTERVAL: Duration = Duration::from_secs(2);
/// How often it asks the sites that took no writes at their last answer.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// What a new standby finds at `--standby-of`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    /// A kvorum that can hand over to it.
    Site,
    /// etcd, or a kvorum that can only be copied through etcd's API.
    Etcd,
}

/// Finds out how the source can be copied.
///
/// # Errors
/// It does not answer, refuses the standby, or takes no writes.
pub async fn source_kind(options: &StandbyOptions) -> Result<SourceKind, String> {
    let is_writer = |card: &Card| match card.role {
        Role::Writer => Ok(()),
        _ => Err(Failure::Trouble(not_the_writer(card))),
    };
    match Dialer::new(options).find(&[], is_writer).await {
        Ok(_) => Ok(SourceKind::Site),
        Err(failure) if failure.kind == Silence::NoSite => Ok(SourceKind::Etcd),
        Err(failure) => Err(failure.why),
    }
}

/// Makes a new, empty cluster a standby. Waits for a source that takes writes.
///
/// # Errors
/// The cluster has data, or the source is no site.
pub(crate) async fn attach(handle: &ReplicaHandle, dialer: &Dialer) -> Result<(), String> {
    let state = handle.state();
    let mut told = Told::default();
    let started = Instant::now();
    loop {
        // Another member may have attached the cluster, and filled it.
        let has_keys = state.facts().revision > 1;
        if state.following().is_some() {
            return Ok(());
        } else if has_keys {
            return Err(OWN_DATA.to_owned());
        }
        let own = standby_id(&**state);
        match dialer
            .find(&[], |card| check_source(&Site::default(), own, card))
            .await
        {
            Ok(_) if own == 0 || state.cluster().feature_level < SITES => {
                // A new cluster gets its name and level within a moment.
                if started.elapsed() > FOUNDING {
                    told.tell(
                        "a standby needs a cluster whose upgrade is finished; waiting for that".to_owned(),
                    );
                }
            }
            Ok(_) => {
                let attached = handle.order(Order::Attach, handle.deadline(None)).await;
                if attached.is_ok() {
                    return state.following().map(drop).ok_or_else(|| OWN_DATA.to_owned());
                }
            }
            Err(failure) if failure.kind == Silence::NoSite => {
                return Err(format!(
                    "{}, and a standby of that begins with one member, without --discover or data of its own",
                    failure.why
                ));
            }
            Err(failure) => told.tell(format!("cannot begin to copy: {}", failure.why)),
        }
        sleep(PAUSE).await;
    }
}

/// The writer's revision, read linearizably.
pub(crate) async fn source_revision(dialer: &Dialer, site: &Site, own: SiteId) -> Result<Revision, String> {
    if site.replaced_by != 0 {
        return Err("it waits for a snapshot".to_owned());
    }
    let found = dialer
        .find(site.writer_urls(), |card| check_source(site, own, card))
        .await;
    Ok(found.map_err(|failure| failure.why)?.1.revision)
}

/// A member's work for its site.
pub(crate) struct Leader<'a> {
    pub handle: &'a ReplicaHandle,
    pub dialer: Dialer,
    /// A directory on the disk of the store.
    pub scratch: &'a Path,
}

impl Leader<'_> {
    pub async fn run(&self) -> Infallible {
        let mut told = Told::default();
        let mut known_role = None;
        let mut survey_at = Instant::now();
        loop {
            let role = self.site().role;
            if known_role.replace(role) != Some(role) {
                self.log_role();
            }
            let work = async {
                match role {
                    // Only a site that was promoted has replaced another.
                    Role::Writer if self.following().attempts > 0 && Instant::now() >= survey_at => {
                        // Side by side, because fencing must not wait for sites that are gone.
                        tokio::join!(self.survey(), self.call_others(&mut told));
                        survey_at = Instant::now() + SURVEY_INTERVAL;
                    }
                    Role::Writer => self.call_others(&mut told).await,
                    Role::Standby if self.following().phase != Phase::Stopped => self.copy(&mut told).await,
                    _ => sleep(PAUSE).await,
                }
            };
            let leads = || self.handle.leader() == self.handle.identity().member_id;
            let changed = async {
                while leads() && self.site().role == role {
                    sleep(LEADER_POLL).await;
                }
            };
            match leads() {
                true => tokio::select! {
                    () = work => {}
                    () = changed => {}
                },
                false => sleep(LEADER_POLL).await,
            }
        }
    }

    fn following(&self) -> Arc<Following> {
        self.handle.state().following().expect("a site stays one")
    }

    fn site(&self) -> Site {
        self.following().site.clone().expect("a site stays one")
    }

    fn feed(&self) -> Box<dyn Feed> {
        self.handle
            .state()
            .feed()
            .expect("the state of a member has views")
    }

    fn log_role(&self) {
        let site = self.site();
        let writer = site_name(site.writer, site.writer_urls());
        match site.role {
            Role::Writer => tracing::info!("this cluster takes the writes, as {writer}"),
            Role::Sealed { .. } => tracing::info!("stopped the writes for a switch to {writer}"),
            Role::Standby if !site.has_data() => {
                tracing::info!("this cluster is a standby, and waits for its first copy")
            }
            Role::Standby => tracing::info!("this cluster is a standby of {writer}"),
            Role::Fenced { branch } => tracing::warn!(
                "this cluster is fenced: {writer} has replaced it, and lacks its changes after revision {branch}; see `kvorum standby changes`"
            ),
        }
    }

    /// Commits what another site has answered, if that is news.
    async fn note(&self, card: Card) {
        let own = self.feed().card();
        let order = Order::Note(card);
        if self.site().is_changed_by(&order, own.id, own.revision) {
            // If this is lost, the next answer says the same.
            let _ = self.handle.order(order, self.handle.deadline(None)).await;
        }
    }

    /// Asks the settled sites whether they still are. On old disks, a former writer takes writes again.
    async fn survey(&self) {
        let others = self.site().others.into_iter();
        let settled = others.filter(|other| other.relation == Relation::Settled);
        let advertised: Vec<String> = settled.flat_map(|other| other.urls).collect();
        let ask = async |url: &String| {
            if let Ok(answer) = self.dialer.call(url, Call::Describe).await {
                self.note(answer).await;
            }
        };
        join_all(self.dialer.urls(&advertised).iter().map(ask)).await;
    }

    /// Calls each site once that may take writes.
    async fn call_others(&self, told: &mut Told) {
        let mut pending = self.site().others;
        pending.retain(|other| other.relation != Relation::Settled);
        if pending.is_empty() {
            return sleep(PAUSE).await;
        }
        let advertised: Vec<String> = pending.iter().flat_map(|other| other.urls.clone()).collect();
        let card = self.feed().card();
        let announce = async |url: &String| match self.dialer.call(url, Call::Announce(card.clone())).await {
            Ok(answer) => {
                self.note(answer).await;
                None
            }
            // The right to copy is enough to find a rival.
            Err(refusal) if refusal.kind == Silence::Refusing => {
                if let Ok(answer) = self.dialer.call(url, Call::Describe).await {
                    self.note(answer).await;
                }
                Some(refusal.why)
            }
            Err(_) => None,
        };
        let refusals = join_all(self.dialer.urls(&advertised).iter().map(announce)).await;
        let refusal = refusals.into_iter().flatten().next();
        let must_fence = pending.iter().any(|other| other.relation == Relation::Replaced);
        if let Some(why) = refusal.as_ref().filter(|_| must_fence) {
            told.tell(format!("cannot fence the former writer: {why}"));
        }
        sleep(if must_fence && refusal.is_none() {
            PAUSE
        } else {
            RIVAL_INTERVAL
        })
        .await;
    }

    /// Runs one session of a standby.
    async fn copy(&self, told: &mut Told) {
        if let Some(log) = Log::open(self.handle).await {
            let own = Session { leader: self, log };
            let Err(failure) = own.run().await else { return };
            self.dialer.forget_found();
            let stopped = |why| format!("the standby has stopped copying: {why}; see `kvorum doctor`");
            let following = self.following();
            match &failure {
                Failure::Trouble(why) => told.tell(format!("cannot copy at the moment: {why}")),
                Failure::Lost(why) => told.tell(stopped(why)),
                // A step that finds another history stops the standby by itself.
                Failure::Outdated if following.phase == Phase::Stopped => told.tell(stopped(&following.why)),
                Failure::Outdated => {}
            }
            // If this is lost, the next session meets the same failure.
            let _ = promotion::record(&own, failure).await;
        }
        sleep(PAUSE).await;
    }
}

/// One leader's copying as long as nothing fails.
struct Session<'a> {
    leader: &'a Leader<'a>,
    log: Log,
}

impl Session<'_> {
    /// Returns `Ok` when this site has become the writer.
    async fn run(&self) -> Result<(), Failure> {
        let remote = self.find_source().await?;
        let copier = Copier {
            own: self,
            remote: &remote,
        };
        copier.open().await?;
        let checks = self.leader.handle.standby_checks();
        let (mut complete_at, mut last) = (Instant::now(), Copied::Changes);
        while self.state().phase != Phase::Promoting {
            if checks.is_asked() {
                let callers = checks.take();
                callers.answer(&copier.rehearse().await.map_err(|failure| failure.to_string()));
            }
            let started = Instant::now();
            last = copier
                .copy(last != Copied::Partly && started >= complete_at)
                .await?;
            match last {
                Copied::Nothing => copy_snapshot(&copier).await?,
                Copied::Partly => continue,
                Copied::All => complete_at = started + COMPLETE_INTERVAL.max(self.cost_of_leases()),
                Copied::Changes => {}
            }
            sleep(PULL_INTERVAL.saturating_sub(started.elapsed())).await;
        }
        tracing::info!("switching: stopping the source's writes");
        let switched = tokio::time::timeout(SWITCH_TIMEOUT, copier.switch()).await;
        switched.map_err(|_| Failure::Trouble(format!("the switch took more than {SWITCH_TIMEOUT:?}")))?
    }

    async fn find_source(&self) -> Result<Member, Failure> {
        let site = self.leader.site();
        let refused = RefCell::new(Vec::new());
        let check = |card: &Card| {
            check_source(&site, self.id(), card).inspect_err(|_| refused.borrow_mut().push(card.clone()))
        };
        let found = self.leader.dialer.find(site.writer_urls(), check).await;
        // A source that has handed over names the next one.
        for card in refused.into_inner() {
            if found.is_err() && !card.role.is_source() {
                self.leader.note(card).await;
            }
        }
        Ok(found.map_err(|failure| Failure::Trouble(failure.why))?.0)
    }

    /// Twenty times what the source needs to list the leases, at a microsecond each.
    fn cost_of_leases(&self) -> Duration {
        Duration::from_micros(20) * self.leader.feed().ttls().map_or(0, |ttls| ttls.len() as u32)
    }
}

async fn copy_snapshot(copier: &Copier<'_, Session<'_>, Member>) -> Result<(), Failure> {
    tracing::info!("copying a snapshot of the source");
    let started = Instant::now();
    match copier.copy_snapshot().await {
        Ok(()) => {
            let revision = copier.own.feed().card().revision;
            tracing::info!(
                revision,
                "installed the source's snapshot after {:.1?}",
                started.elapsed()
            );
            Ok(())
        }
        Err(Failure::Trouble(why)) => {
            promotion::record(copier.own, Failure::Trouble(why.clone())).await?;
            sleep(started.elapsed().min(SNAPSHOT_PAUSE_MAX)).await;
            Err(Failure::Trouble(why))
        }
        Err(failure) => Err(failure),
    }
}

impl Standby for Session<'_> {
    fn state(&self) -> Arc<Following> {
        self.log.state()
    }

    fn id(&self) -> u32 {
        self.log.id()
    }

    async fn apply(&self, step: Step) -> Result<(), Failure> {
        self.log.apply(step).await
    }
}

impl Own for Session<'_> {
    fn feed(&self) -> Box<dyn Feed> {
        self.leader.feed()
    }

    fn now_ms(&self) -> u64 {
        now_ms()
    }

    fn check_room(&self, bytes: u64) -> Result<(), Failure> {
        let disk = rustix::fs::statvfs(self.leader.scratch)
            .ok()
            .filter(|disk| disk.f_blocks > 0);
        match disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)) {
            Some(free) if free < bytes => Err(Failure::Trouble(
                "the disk has no room for a snapshot of the source; it needs twice the source's size beside the present data"
                    .to_owned(),
            )),
            _ => Ok(()),
        }
    }
}
