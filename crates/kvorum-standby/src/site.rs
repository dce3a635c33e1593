//! What the leader of a [site](kvorum_mvcc::site) does in each role: a standby copies the writer, and the writer calls the sites
//! that may take writes beside it. A sealed or fenced site waits to be called.

mod addresses;
mod copier;
mod dialer;
mod monitor;
#[cfg(test)]
mod simulation;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use kvorum_api::activity::now_ms;
use kvorum_api::member::site::{Silence, Unanswered, site_name};
use kvorum_api::member::standby::Awaited;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_model::Revision;
use kvorum_mvcc::follow::{Following, Phase, Step};
use kvorum_mvcc::site::{Call, Feed, Kinship, Order, Relation, Role, Site, SiteId, SiteInfo};
use kvorum_mvcc::{API_TOKENS, SITES};
use kvorum_options::pace::Pace;
use kvorum_options::standby::StandbyOptions;
use tokio::time::sleep;

use self::copier::{Copied, Copier, Own, Remote, check_source, not_the_writer};
pub(crate) use self::dialer::Dialer;
use self::dialer::Member;
use crate::log::{Log, standby_id};
use crate::promotion::{self, Standby};
use crate::{Failure, LEADER_POLL, OWN_DATA, PAUSE, WarningThrottle};

/// How often a standby makes its copy complete, if that takes no more than a twentieth of the time.
const COMPLETE_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two pulls that reach the newest revision. Changes gather meanwhile, which spares the source.
const PULL_INTERVAL: Duration = Duration::from_millis(50);
/// A switch is cancelled after this time.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(20);
/// After a snapshot has failed, the next one waits as long as that one took, but no longer than this.
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(300);
/// The least pause after a failed snapshot. It doubles with each failure in a row, up to the second value.
const SNAPSHOT_BACKOFF_FIRST: Duration = Duration::from_millis(500);
const SNAPSHOT_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How often a standby tells the primary its URLs. They change with its members, and they reveal a copy of its disks.
const ENROL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a switchover waits for dead members while it looks for a duplicate site. The primary still takes writes then.
const DUPLICATE_PATIENCE: Duration = Duration::from_millis(1500);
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
/// It does not answer, refuses the standby, takes no writes, or runs a binary that is too old.
pub fn source_kind(options: &StandbyOptions) -> BoxFuture<'_, Result<SourceKind, String>> {
    let is_writer = |card: &SiteInfo| match card.role {
        Role::Writer => Ok(()),
        _ => Err(Failure::Trouble(not_the_writer(card))),
    };
    Box::pin(async move {
        let dialer = Dialer::new(options);
        let kind = match dialer.find(&[], is_writer).await {
            Ok(_) => SourceKind::Site,
            Err(failure) if failure.kind == Silence::NoSite => SourceKind::Etcd,
            Err(failure) => return Err(failure.why),
        };
        dialer.check_floor().await?;
        Ok(kind)
    })
}

/// Makes a new, empty cluster a standby. Waits for a source that takes writes.
///
/// # Errors
/// The cluster has data, or the source is no site.
pub(crate) async fn attach(handle: &ReplicaHandle, dialer: &Dialer) -> Result<(), String> {
    let state = handle.state();
    let mut warnings = WarningThrottle::default();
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
                    warnings.tell(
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
            Err(failure) => warnings.tell(format!("cannot begin to copy: {}", failure.why)),
        }
        sleep(PAUSE).await;
    }
}

/// The writer's revision, read linearizably. Accounts are awaited only for their API tokens.
pub(crate) async fn source_revision(
    dialer: &Dialer,
    handle: &ReplicaHandle,
    site: &Site,
    own: SiteId,
    awaited: Awaited,
) -> Result<Revision, String> {
    if site.replaced_by != 0 {
        return Err("it waits for a snapshot".to_owned());
    }
    let urls = handle.site_links().primary_urls(site);
    let found = dialer.find(urls, |card| check_source(site, own, card)).await;
    let (source, card) = found.map_err(|failure| failure.why)?;
    if awaited == Awaited::KeysAndAccounts && card.feature_level >= API_TOKENS {
        while lacks_accounts(handle, &source).await? {
            sleep(PULL_INTERVAL).await;
        }
    }
    Ok(card.revision)
}

/// Whether the source has other accounts than this member. It sends them with each page if so.
async fn lacks_accounts(handle: &ReplicaHandle, source: &Member) -> Result<bool, String> {
    let (wish, level) = {
        let feed = handle.state().feed();
        let wish = feed.wish(false).map_err(|error| error.to_string())?;
        (wish.only_accounts(), feed.card().feature_level)
    };
    let page = source.page(wish, level).await;
    Ok(page.map_err(|failure| failure.to_string())?.accounts.is_some())
}

fn site_of(handle: &ReplicaHandle) -> Site {
    let following = handle.state().following();
    following
        .and_then(|following| following.site.clone())
        .expect("a site stays one")
}

/// Whether noting this answer would drop a site that may still take writes. A site with a foreign lineage is forgotten, which is
/// right for a detached standby. A former primary that was restored, or went back to old disks, has not been fenced by that.
fn hides_second_primary(site: &Site, card: &SiteInfo) -> bool {
    let is_unfenced = site
        .others
        .iter()
        .any(|other| other.id == card.id && other.relation == Relation::Replaced);
    site.lineage.kinship(&card.lineage) == Kinship::Unrelated && (is_unfenced || card.lineage.is_empty())
}

/// The order that records what another site has answered.
fn order_for(site: &Site, card: SiteInfo) -> Order {
    // This site may be fenced before the order is applied. A note would then make an unrelated primary its successor.
    if card.role == Role::Writer && site.lineage.kinship(&card.lineage) == Kinship::Unrelated {
        Order::Forget(card.id)
    } else {
        Order::Note(card)
    }
}

/// A member's work for its site.
pub(crate) struct Leader<'a> {
    pub handle: &'a ReplicaHandle,
    pub dialer: Dialer,
    /// Applies to the intervals at which this site asks the others.
    pub pace: Pace,
    /// A directory on the disk of the store.
    pub scratch: &'a Path,
    /// The number of snapshots in a row that could not be installed.
    pub failed_snapshots: Cell<u32>,
}

impl Leader<'_> {
    pub async fn run(&self) -> Infallible {
        let trust = async {
            addresses::trust_when_agreed(self.handle, self.dialer.given(), self.scratch).await;
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            // The first session should already have the stored addresses, if they count.
            biased;
            never = trust => never,
            never = self.lead() => never,
            never = self.monitor() => never,
        }
    }

    async fn lead(&self) -> Infallible {
        let mut warnings = WarningThrottle::default();
        let mut known_role = None;
        loop {
            let role = self.site().role;
            if known_role.replace(role) != Some(role) {
                self.log_role();
            }
            let work = async {
                match role {
                    // Side by side, because fencing must not wait for sites that are gone.
                    Role::Writer => tokio::select! {
                        never = self.survey() => match never {},
                        never = self.fence_others(&mut warnings) => match never {},
                    },
                    Role::Standby if self.following().phase != Phase::Stopped => {
                        self.copy(&mut warnings).await
                    }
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
        site_of(self.handle)
    }

    fn feed(&self) -> Box<dyn Feed> {
        self.handle.state().feed()
    }

    fn log_role(&self) {
        let site = self.site();
        let writer = site_name(site.writer, site.writer_urls());
        match site.role {
            Role::Writer => tracing::info!("this cluster takes the writes, as {writer}"),
            Role::Sealed { .. } => tracing::info!("stopped the writes for a switchover to {writer}"),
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
    async fn note(&self, card: SiteInfo) {
        let site = self.site();
        if hides_second_primary(&site, &card) {
            return;
        }
        let own = self.feed().card();
        let order = order_for(&site, card);
        if site.is_changed_by(&order, own.id, own.revision) {
            // If this is lost, the next answer says the same.
            let _ = self.handle.order(order, self.handle.deadline(None)).await;
        }
    }

    /// Keeps asking the settled sites whether they still are. A standby may have been forced, and on old disks a former primary
    /// takes writes again.
    async fn survey(&self) -> Infallible {
        let own = standby_id(&**self.handle.state());
        let ask = async |url: &String| {
            // A standby of this site enrols by itself. Its answer must not replace the URLs, because it may come from a duplicate.
            if let Ok(answer) = self.dialer.call(url, Call::Describe).await
                && (answer.role != Role::Standby || answer.writer != own)
            {
                self.note(answer).await;
            }
        };
        loop {
            let others = self.site().others.into_iter();
            let settled = others.filter(|other| other.relation == Relation::Settled);
            let advertised: Vec<String> = settled.flat_map(|other| other.urls).collect();
            join_all(self.dialer.urls(&advertised).iter().map(&ask)).await;
            sleep(self.pace.of(SURVEY_INTERVAL)).await;
        }
    }

    async fn fence_others(&self, warnings: &mut WarningThrottle) -> Infallible {
        loop {
            self.call_others(warnings).await;
        }
    }

    /// Announces this primary at a URL, and returns the answer.
    ///
    /// A later primary would learn this site's address from that, and fence it. It may be a promoted copy of the standby, so it is
    /// only told if `--standby-of` names it.
    async fn announce(&self, url: &String, own: &SiteInfo) -> Result<SiteInfo, Unanswered> {
        let is_replaced = own
            .others
            .iter()
            .any(|other| other.relation == Relation::Replaced && other.urls.contains(url));
        if !is_replaced && !self.dialer.given().contains(url) {
            let answer = self.dialer.call(url, Call::Describe).await?;
            if matches!(own.lineage.kinship(&answer.lineage), Kinship::Later { .. }) {
                return Ok(answer);
            }
        }
        self.dialer.call(url, Call::Announce(own.clone())).await
    }

    /// Calls each site once that may take writes.
    async fn call_others(&self, warnings: &mut WarningThrottle) {
        let mut pending = self.site().others;
        pending.retain(|other| other.relation != Relation::Settled);
        if pending.is_empty() {
            return sleep(PAUSE).await;
        }
        let advertised: Vec<String> = pending.iter().flat_map(|other| other.urls.clone()).collect();
        let card = self.feed().card();
        let announce = async |url: &String| match self.announce(url, &card).await {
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
            warnings.tell(format!("cannot fence the former primary: {why}"));
        }
        sleep(if must_fence && refusal.is_none() {
            PAUSE
        } else {
            self.pace.of(RIVAL_INTERVAL)
        })
        .await;
    }

    /// Runs one session of a standby.
    async fn copy(&self, warnings: &mut WarningThrottle) {
        if let Some(log) = Log::open(self.handle).await {
            let own = Session {
                leader: self,
                log,
                started: Instant::now(),
            };
            let Err(failure) = own.run().await else { return };
            self.dialer.forget_found();
            let stopped = |why| format!("the standby has stopped copying: {why}; see `kvorum doctor`");
            let following = self.following();
            match &failure {
                Failure::Trouble(why) => warnings.tell(format!("cannot copy at the moment: {why}")),
                Failure::Lost(why) => warnings.tell(stopped(why)),
                // A step that finds another history stops the standby by itself.
                Failure::Outdated if following.phase == Phase::Stopped => {
                    warnings.tell(stopped(&following.why))
                }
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
    started: Instant,
}

impl Session<'_> {
    /// Returns `Ok` when this site has become the writer.
    async fn run(&self) -> Result<(), Failure> {
        let remote = self.find_source().await?;
        remote.check_floor().await?;
        let copier = Copier::new(self, &remote);
        copier.open().await?;
        let checks = self.leader.handle.standby_checks();
        let (mut complete_at, mut last) = (Instant::now(), Copied::Changes);
        let mut enrolled = Instant::now();
        while self.state().phase != Phase::Promoting {
            if enrolled.elapsed() >= self.leader.pace.of(ENROL_INTERVAL) {
                copier.enrol().await?;
                enrolled = Instant::now();
            }
            if checks.is_asked() {
                let callers = checks.take();
                let check = async {
                    self.refuse_duplicate().await?;
                    copier.rehearse().await
                };
                callers.answer(&check.await.map_err(|failure| failure.to_string()));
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
        // A full table may take longer than the switch itself is allowed to.
        copier.copy_idempotency_keys().await?;
        self.refuse_duplicate().await?;
        tracing::info!("switchover: stopping the primary's writes");
        let switched = tokio::time::timeout(SWITCH_TIMEOUT, copier.switch()).await;
        switched.map_err(|_| Failure::Trouble(format!("the switchover took more than {SWITCH_TIMEOUT:?}")))?
    }

    /// Seals and fences name sites by their IDs, so with a duplicate they could stop the wrong cluster.
    async fn refuse_duplicate(&self) -> Result<(), Failure> {
        let round = self.leader.inspect_primary(DUPLICATE_PATIENCE).await;
        match self.leader.find_duplicate(&round) {
            Some(duplicate) => Err(Failure::Trouble(format!("{duplicate}; stop the copy"))),
            None => Ok(()),
        }
    }

    async fn find_source(&self) -> Result<Member, Failure> {
        let site = self.leader.site();
        let refused = RefCell::new(Vec::new());
        let check = |card: &SiteInfo| {
            check_source(&site, self.id(), card).inspect_err(|_| refused.borrow_mut().push(card.clone()))
        };
        let urls = self.leader.handle.site_links().primary_urls(&site);
        let found = self.leader.dialer.find(urls, check).await;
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
    tracing::info!("copying a snapshot of the primary");
    let started = Instant::now();
    let failures = &copier.own.leader.failed_snapshots;
    match copier.copy_snapshot().await {
        Ok(()) => {
            failures.set(0);
            let revision = copier.own.feed().card().revision;
            tracing::info!(
                revision,
                "installed the primary's snapshot after {:.1?}",
                started.elapsed()
            );
            Ok(())
        }
        Err(Failure::Trouble(why)) => {
            promotion::record(copier.own, Failure::Trouble(why.clone())).await?;
            let earlier_failures = failures.replace(failures.get().saturating_add(1));
            sleep(snapshot_pause(started.elapsed(), earlier_failures)).await;
            Err(Failure::Trouble(why))
        }
        Err(failure) => Err(failure),
    }
}

fn snapshot_pause(took: Duration, earlier_failures: u32) -> Duration {
    let backoff = SNAPSHOT_BACKOFF_FIRST.saturating_mul(2u32.saturating_pow(earlier_failures));
    took.clamp(backoff.min(SNAPSHOT_BACKOFF_MAX), SNAPSHOT_PAUSE_MAX)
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

    fn monotonic_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn check_room(&self, bytes: u64) -> Result<(), Failure> {
        let disk = rustix::fs::statvfs(self.leader.scratch)
            .ok()
            .filter(|disk| disk.f_blocks > 0);
        match disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)) {
            Some(free) if free < bytes => Err(Failure::Trouble(
                "the disk has no room for a snapshot of the primary; it needs twice the primary's size beside the present data"
                    .to_owned(),
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_mvcc::site::{Other, Reign};

    use super::*;

    #[test]
    fn snapshots_that_fail_at_once_back_off() {
        let pauses = [0, 1, 2, u32::MAX].map(|failures| snapshot_pause(Duration::ZERO, failures).as_millis());
        assert_eq!(pauses, [500, 1000, 2000, 60_000]);
        assert_eq!(snapshot_pause(Duration::MAX, 0), SNAPSHOT_PAUSE_MAX);
    }

    #[test]
    fn detached_site_is_forgotten_and_never_becomes_the_successor() {
        const OWN: SiteId = 1;
        let mut drill = SiteInfo {
            id: 7,
            role: Role::Writer,
            ..SiteInfo::default()
        };
        drill.lineage.push(Reign::default());
        let mut primary = Site {
            role: Role::Writer,
            others: vec![Other {
                id: drill.id,
                urls: Vec::new(),
                relation: Relation::Settled,
            }],
            ..Site::default()
        };
        let order = order_for(&primary, drill);

        let fenced = Site {
            role: Role::Fenced { branch: 5 },
            writer: 2,
            ..primary.clone()
        };
        assert!(!fenced.is_changed_by(&order, OWN, 9));
        primary.obey(&order, OWN, 9);
        assert!(primary.others.is_empty());
    }

    #[test]
    fn foreign_lineage_is_no_proof_of_a_fence() {
        let site = |relation| Site {
            others: vec![Other {
                id: 7,
                urls: Vec::new(),
                relation,
            }],
            ..Site::default()
        };
        let mut card = SiteInfo {
            id: 7,
            ..SiteInfo::default()
        };
        assert!(hides_second_primary(&site(Relation::Settled), &card));
        card.lineage.push(Reign::default());
        assert!(hides_second_primary(&site(Relation::Replaced), &card));
        assert!(!hides_second_primary(&site(Relation::Settled), &card));
    }
}
