//! The services' interface to the replica: writes, linearizable reads and status.
//!
//! The replica's threads use the other end, [`ReplicaPort`]. This module never blocks, and makes no decisions: the
//! replica orders requests, and the state machine executes them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use kvorum_model::{Caller, Command, CommandLimits, Once, Origin, SizedCommand};
use kvorum_mvcc::{Applied, AuthChange, Unread};
use kvorum_options::AuthOptions;
use kvorum_proto::Outcome;
use kvorum_raft::LogId;
use kvorum_replica::{AdminError, AdminReply, AdminRequest, LeaseAnswer, LeaseAsk, Readiness, ReplicaStatus};
use tokio::sync::watch;
use tonic::Status;

use crate::auth::passwords::Passwords;
use crate::auth::tokens::Tokens;
use crate::condition::{Condition, Noted};
use crate::errors::{Cause, RequestError};
use crate::replica::admission::AbandonedWrites;
use crate::replica::demotion::Demotion;
use crate::replica::local::LocalState;
use crate::replica::mailbox::{Admin, Full, Lease, Mailbox, Read, Submit, Write};
use crate::replica::pending::{Answer, Kind, Pending};
use crate::replica::site_links::SiteLinks;
use crate::replica::standby_checks::StandbyChecks;
use crate::space::gauge::Gauge;
use crate::space::{Fill, Limits};

/// Limit for the records in the answer to [`ReplicaHandle::write`], in bytes. Writes of clients have a budget instead.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The identity of this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The ID by which members recognize their cluster. Clients get [`ReplicaHandle::cluster_id`].
    pub cluster_id: u64,
    /// This member's ID.
    pub member_id: u64,
    /// Identifies this run of the member: changes at each start.
    pub boot: u64,
    /// This member's name.
    pub name: String,
    /// The configured names of the initial members, by ID. A fallback for members that have not published a name yet.
    pub founders: BTreeMap<u64, String>,
}

/// Store metrics that [`LocalState`] does not provide, published by the applier thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreMetrics {
    /// Size of the store on disk, in bytes.
    pub disk_bytes: u64,
    /// Number of open sessions.
    pub sessions: u64,
    /// Number of idempotency keys.
    pub idempotency_keys: u64,
}

/// The state of the store's background work, published with its [`StoreMetrics`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreUpkeep {
    /// What the store reports.
    pub store: kvorum_mvcc::lsm::Upkeep,
    /// The part of the store's size that does not count against the quota, because it is garbage, may be, or records deletions.
    pub exempt_bytes: u64,
    /// The last compaction whose garbage is all exempt. It is `None` if the store does not look for garbage.
    pub surveyed_compaction: Option<kvorum_model::Revision>,
}

/// All that the applier has published about the store at one time.
#[derive(Clone, Copy, Default)]
pub(crate) struct Measurement {
    pub metrics: StoreMetrics,
    pub upkeep: StoreUpkeep,
    pub fill: Fill,
    /// The sum of the admitted writes that these sizes include.
    pub measured_bytes: u64,
}

impl Measurement {
    /// The size that is compared with the quota, in bytes.
    pub fn charged_bytes(&self) -> u64 {
        self.metrics.disk_bytes.saturating_sub(self.upkeep.exempt_bytes)
    }
}

/// Options of a [`ReplicaHandle`].
#[derive(Clone, Copy, Debug)]
pub struct HandleOptions {
    /// Number of threads that serve the client port. Each thread has one shard of the table of waiting callers, and
    /// runs [`Pending::dispatch`] for that shard.
    pub shards: usize,
    /// Maximum number of requests that wait for the replica. Writes, reads, lease requests and admin requests are
    /// counted separately.
    pub requests_max: usize,
    /// Maximum size of an encoded command, in bytes.
    pub request_bytes_max: usize,
    /// Maximum number of comparisons in a transaction, and maximum number of operations in each of its branches.
    pub txn_ops_max: usize,
    /// Maximum duration of a request, except for [long calls](crate::grpc::patience). A caller may set a shorter deadline.
    pub request_timeout: Duration,
    /// Options for logins.
    pub auth: AuthOptions,
}

/// The services' interface to the replica. Cheap to clone.
#[derive(Clone)]
pub struct ReplicaHandle(Arc<Shared>);

struct Shared {
    identity: Identity,
    options: HandleOptions,
    submit: Arc<dyn Submit>,
    pending: Arc<Pending>,
    node: RwLock<Arc<ReplicaStatus>>,
    measurement: RwLock<Measurement>,
    space: Gauge,
    abandoned: AbandonedWrites,
    noted: Noted,
    damage: RwLock<Option<String>>,
    state: Arc<dyn LocalState>,
    tokens: Tokens,
    passwords: Passwords,
    standby_checks: StandbyChecks,
    site_links: SiteLinks,
    demotion: Demotion,
    /// See [`ReplicaHandle::cluster_id`].
    cluster_id: AtomicU64,
    // Copies of the fields of `node` that every request needs, readable without a lock.
    term: AtomicU64,
    leader: AtomicU64,
    is_learner: AtomicBool,
    key_bytes_max: AtomicU64,
    /// `(readiness, is_stranded)`. A member is stranded if it needs a leader to catch up after its start, and has had
    /// none for four election timeouts. [`ReplicaHandle::require`] then returns at once.
    standing: watch::Sender<(Readiness, bool)>,
    /// Since when no leader is known; `None` while one is.
    leaderless_since: watch::Sender<Option<Instant>>,
    /// [`ReplicaHandle::is_standby_or_site`] as of the last published status.
    standby_or_site: watch::Sender<bool>,
    /// Notified when users, permissions or API tokens may have changed.
    accounts: watch::Sender<()>,
    /// Whether this member is [`Readiness::Ready`].
    is_ready: AtomicBool,
    /// The highest `(index, term)` of all applied writes. Updated before those writes are answered, so that
    /// [`ReplicaHandle::status_after_answers`] covers every answered write.
    answered: (AtomicU64, AtomicU64),
}

/// The replica's end of a [`ReplicaHandle`], used to publish answers and status.
#[derive(Clone)]
pub struct ReplicaPort(Arc<Shared>);

/// Creates a [`ReplicaHandle`] for the services and a [`ReplicaPort`] for the replica's threads.
///
/// `mailbox` carries requests to the replica. `node`, `store_metrics` and `state` are the values recovered at startup.
pub fn replica_handle<X: Send + 'static>(
    identity: Identity,
    options: HandleOptions,
    mailbox: Arc<Mailbox<X>>,
    node: ReplicaStatus,
    store_metrics: StoreMetrics,
    state: Arc<dyn LocalState>,
) -> (ReplicaHandle, ReplicaPort) {
    let shared = Arc::new(Shared {
        cluster_id: AtomicU64::new(cluster_id_for_clients(&identity, &*state)),
        identity,
        options,
        submit: mailbox,
        pending: Arc::new(Pending::new(options.shards, options.requests_max)),
        term: AtomicU64::new(node.term),
        leader: AtomicU64::new(node.leader),
        is_learner: AtomicBool::new(node.is_learner()),
        key_bytes_max: AtomicU64::new(node.cluster.settings.key_bytes_max),
        standing: watch::Sender::new((node.readiness, node.is_stranded)),
        leaderless_since: watch::Sender::new((node.leader == 0).then(Instant::now)),
        standby_or_site: watch::Sender::new(false),
        accounts: watch::Sender::new(()),
        is_ready: AtomicBool::new(node.readiness == Readiness::Ready),
        node: RwLock::new(Arc::new(node)),
        measurement: RwLock::new(Measurement {
            metrics: store_metrics,
            ..Measurement::default()
        }),
        space: Gauge::default(),
        abandoned: AbandonedWrites::default(),
        noted: Noted::default(),
        damage: RwLock::default(),
        tokens: Tokens::new(options.auth.token_ttl),
        passwords: Passwords::new(options.auth.bcrypt_cost),
        standby_checks: StandbyChecks::default(),
        site_links: SiteLinks::default(),
        demotion: Demotion::default(),
        state,
        answered: <(AtomicU64, AtomicU64)>::default(),
    });
    (ReplicaHandle(shared.clone()), ReplicaPort(shared))
}

fn cluster_id_for_clients(identity: &Identity, state: &dyn LocalState) -> u64 {
    let following = state.following();
    let of_site = following.and_then(|following| following.site.as_ref()?.cluster_id(&state.cluster()));
    of_site.unwrap_or(identity.cluster_id)
}

impl Shared {
    fn is_short_of_space(&self, fill: &Fill) -> bool {
        fill.is_low || !self.noted.get(Condition::LowDisk).is_empty()
    }

    fn is_standby_or_site(&self) -> bool {
        self.state
            .following()
            .is_some_and(|following| following.is_active() || following.site.is_some())
    }

    fn refresh_cluster_id(&self) {
        let id = cluster_id_for_clients(&self.identity, &*self.state);
        self.cluster_id.store(id, Ordering::Relaxed);
    }
}

impl ReplicaPort {
    /// How messages name the member with this ID.
    pub fn member_label(&self, id: u64) -> String {
        let status = self.0.node.read().expect("no holder of the lock panics");
        crate::names::member_label(&status, &self.0.identity.founders, id)
    }

    /// The callers that wait for answers.
    pub fn pending(&self) -> &Arc<Pending> {
        &self.0.pending
    }

    /// Updates the login tokens after auth changes were applied. Must be called before the requests that made those
    /// changes are answered.
    pub fn note_auth(&self, changes: Vec<AuthChange>) {
        if changes.is_empty() {
            return;
        }
        if changes
            .iter()
            .any(|change| matches!(change, AuthChange::PermissionsAfter(_)))
        {
            self.0.accounts.send_replace(());
        }
        self.0.tokens.note(changes);
    }

    /// Invalidates all simple tokens. Called after a snapshot is installed, because the snapshot may have deleted users
    /// or changed their passwords.
    pub fn forget_tokens(&self) {
        self.0.tokens.clear();
    }

    /// Delivers the results of applied writes to the waiting callers. Only writes that this member received since its
    /// last start can have such a caller; all other results are skipped.
    pub fn complete(&self, applied: Vec<Applied>) {
        let Identity { member_id, boot, .. } = self.0.identity;
        // The results are not always in index order: a retried write reports the index of its first attempt.
        let index = applied.iter().map(|applied| applied.index).max();
        let term = applied.last().map(|applied| applied.term);
        self.0.answered.0.fetch_max(index.unwrap_or(0), Ordering::Relaxed);
        self.0.answered.1.fetch_max(term.unwrap_or(0), Ordering::Relaxed);
        let ours = |applied: &Applied| applied.origin.member == member_id && applied.origin.boot == boot;
        self.0.pending.complete(applied.into_iter().filter(ours));
    }

    /// Like [`Self::complete`] for writes of this member whose answers the applier has not read.
    pub fn complete_unread(&self, unread: Vec<Unread>) {
        for outline in unread.iter().map(Unread::outline) {
            self.0.answered.0.fetch_max(outline.index, Ordering::Relaxed);
            self.0.answered.1.fetch_max(outline.term, Ordering::Relaxed);
        }
        if !unread.is_empty() {
            self.0.pending.complete_unread(unread);
        }
    }

    /// Publishes the replica's status. Called after changes and periodically.
    pub fn publish_replica(&self, status: ReplicaStatus) {
        self.0.refresh_cluster_id();
        self.0.term.fetch_max(status.term, Ordering::Relaxed);
        let is_leaderless = status.leader == 0;
        let was_leaderless = self.0.leader.swap(status.leader, Ordering::Relaxed) == 0;
        self.0.is_learner.store(status.is_learner(), Ordering::Relaxed);
        self.0
            .key_bytes_max
            .store(status.cluster.settings.key_bytes_max, Ordering::Relaxed);
        let standing = (status.readiness, status.is_stranded);
        *self.0.node.write().expect("no holder of the lock panics") = Arc::new(status);
        self.0
            .is_ready
            .store(standing.0 == Readiness::Ready, Ordering::Release);
        self.0
            .standing
            .send_if_modified(|known| std::mem::replace(known, standing) != standing);
        let is_standby_or_site = self.0.is_standby_or_site();
        self.0
            .standby_or_site
            .send_if_modified(|known| std::mem::replace(known, is_standby_or_site) != is_standby_or_site);
        // Last, so that the calls that this wakes see the whole status.
        if is_leaderless != was_leaderless {
            self.0
                .leaderless_since
                .send_replace(is_leaderless.then(Instant::now));
        }
    }

    /// Publishes the metrics of a store that has no garbage and no background work.
    pub fn publish_store_metrics(&self, store_metrics: StoreMetrics) {
        self.publish_measurement(store_metrics, StoreUpkeep::default(), Fill::default());
    }

    /// Publishes the store's metrics. Called after changes and periodically. No entry may have been applied since they were measured.
    #[doc(hidden)]
    pub fn publish_measurement(&self, metrics: StoreMetrics, upkeep: StoreUpkeep, fill: Fill) {
        let space = &self.0.space;
        let measurement = Measurement {
            metrics,
            upkeep,
            fill,
            measured_bytes: space.ended_bytes(),
        };
        *self.0.measurement.write().expect("no holder of the lock panics") = measurement;
        if self.0.is_short_of_space(&fill) || space.culprits().is_some() {
            space.measured.notify_one();
        }
    }

    /// The conditions that this member's threads have noticed.
    pub fn noted(&self) -> &Noted {
        &self.0.noted
    }

    /// Publishes the damage of this member's store and the next step, or `None` after the rebuild.
    pub fn publish_damage(&self, damage: Option<String>) {
        *self.0.damage.write().expect("no holder of the lock panics") = damage;
    }
}

impl ReplicaHandle {
    /// The identity of this member.
    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// The callers that wait for answers from the replica.
    pub fn pending(&self) -> &Arc<Pending> {
        &self.0.pending
    }

    /// The replica's last published status.
    pub fn status(&self) -> Arc<ReplicaStatus> {
        self.0.node.read().expect("no holder of the lock panics").clone()
    }

    /// Like [`Self::status`], but never older than a write that this member has already answered. If the published
    /// status lags behind such a write, returns a copy with the indexes and term advanced.
    pub fn status_after_answers(&self) -> Arc<ReplicaStatus> {
        let mut status = self.status();
        let (index, term) = &self.0.answered;
        let (index, term) = (index.load(Ordering::Relaxed), term.load(Ordering::Relaxed));
        if index > status.applied {
            let status = Arc::make_mut(&mut status);
            status.applied = index;
            status.commit = status.commit.max(index);
            if index > status.last.index {
                status.last = LogId { term, index };
            }
            status.term = status.term.max(term);
        }
        status
    }

    /// The store's last published metrics.
    pub fn store_metrics(&self) -> StoreMetrics {
        self.store().0
    }

    /// The size of the store without its known garbage, in bytes.
    pub fn store_bytes_in_use(&self) -> u64 {
        let (metrics, upkeep) = self.store();
        metrics.disk_bytes.saturating_sub(upkeep.store.garbage_bytes)
    }

    /// The size that is compared with the quota, in bytes.
    pub(crate) fn charged_bytes(&self) -> u64 {
        self.measurement().charged_bytes()
    }

    pub(crate) fn space(&self) -> &Gauge {
        &self.0.space
    }

    /// Whether the store is near a quota, or near the end of its disk.
    pub(crate) fn is_short_of_space(&self, fill: &Fill) -> bool {
        self.0.is_short_of_space(fill)
    }

    /// The limits on the store of this member, whose own option is `member_quota_bytes`.
    pub(crate) fn space_limits(&self, member_quota_bytes: u64) -> Limits {
        Limits::new(self.fill().quotas, member_quota_bytes)
    }

    /// The store's last published metrics, with the state of its background work.
    pub fn store(&self) -> (StoreMetrics, StoreUpkeep) {
        let measurement = self.measurement();
        (measurement.metrics, measurement.upkeep)
    }

    /// The last measurement for the soft quota.
    #[doc(hidden)]
    pub fn fill(&self) -> Fill {
        self.measurement().fill
    }

    pub(crate) fn measurement(&self) -> Measurement {
        *self.0.measurement.read().expect("no holder of the lock panics")
    }

    /// The conditions that this member's threads have noticed.
    pub fn noted(&self) -> &Noted {
        &self.0.noted
    }

    /// See [`ReplicaPort::publish_damage`].
    pub fn damage(&self) -> Option<String> {
        self.0
            .damage
            .read()
            .expect("no holder of the lock panics")
            .clone()
    }

    /// The report of a member whose files were deleted or replaced. Such a member never gets ready again.
    pub fn lost_files(&self) -> Option<String> {
        self.0.noted.get(Condition::FilesLost).pop()
    }

    /// The local state. For a linearizable read, wait for [`Self::read_barrier`] first.
    pub fn state(&self) -> &Arc<dyn LocalState> {
        &self.0.state
    }

    /// The login tokens that this member keeps in memory (etcd's "simple" tokens).
    pub(crate) fn tokens(&self) -> &Tokens {
        &self.0.tokens
    }

    /// The hasher and verifier of passwords.
    pub fn passwords(&self) -> &Passwords {
        &self.0.passwords
    }

    /// The cluster ID in responses. A [site](kvorum_mvcc::site::Site::cluster_id) may have another one than its [`Identity`].
    #[inline]
    pub fn cluster_id(&self) -> u64 {
        self.0.cluster_id.load(Ordering::Relaxed)
    }

    /// Brings [`Self::cluster_id`] up to date without waiting for the replica's next status.
    pub fn refresh_cluster_id(&self) {
        self.0.refresh_cluster_id();
    }

    /// Notes a term that a response shows before the replica has published it, so that no later response has a lower one.
    #[cold]
    pub(crate) fn raise_term(&self, term: u64) {
        self.0.term.fetch_max(term, Ordering::Relaxed);
    }

    /// The highest term that the replica has published, or that the response to a write has shown.
    pub fn term(&self) -> u64 {
        self.0.term.load(Ordering::Relaxed)
    }

    /// The leader's ID in the replica's last published status; 0 if no leader is known.
    pub fn leader(&self) -> u64 {
        self.0.leader.load(Ordering::Relaxed)
    }

    /// Since when no leader is known; `None` while one is.
    pub(crate) fn leaderless_since(&self) -> watch::Receiver<Option<Instant>> {
        self.0.leaderless_since.subscribe()
    }

    /// Whether the replica's last published status shows this member as a learner.
    pub fn is_learner(&self) -> bool {
        self.0.is_learner.load(Ordering::Relaxed)
    }

    /// Whether this member has caught up with the cluster after starting, and may therefore answer all requests.
    pub fn is_ready(&self) -> bool {
        self.0.is_ready.load(Ordering::Acquire)
    }

    /// Whether the readiness of this member is at least `wanted`.
    pub fn is_ready_for(&self, wanted: Readiness) -> bool {
        self.is_ready() || self.0.standing.borrow().0 >= wanted
    }

    /// Whether this member has applied all entries that it knows as committed, and has waited in vain for a leader to decide on the
    /// rest of its log. It can then describe itself and its cluster, but its keys may be older than those that it has served.
    pub fn is_in_doubt(&self) -> bool {
        let status = self.status();
        let is_stranded = status.is_stranded && status.readiness == Readiness::CatchingUp;
        let is_intact = self.damage().is_none() && self.lost_files().is_none();
        // A new member knows no users until it has applied the entry that has added it.
        let has_joined = status.cluster.members.contains_key(&status.id);
        is_stranded && is_intact && has_joined && status.applied >= status.commit
    }

    /// Waits until this member's readiness is at least `wanted`. Until a restarted member has caught up, its keys and
    /// users may be older than those it served before, so requests must wait.
    ///
    /// # Errors
    /// `Unavailable` if `deadline` passes, or this member needs a leader and has had none for four election timeouts.
    pub(crate) async fn ready_for(&self, wanted: Readiness, deadline: Instant) -> Result<(), Status> {
        let mut standing = self.0.standing.subscribe();
        let settled = standing.wait_for(|(readiness, is_stranded)| *readiness >= wanted || *is_stranded);
        // Ignore why the wait ended: the readiness is checked again below, even after a timeout.
        let _ = tokio::time::timeout_at(deadline.into(), settled).await;
        match self.is_ready_for(wanted) {
            true => Ok(()),
            false => Err(self.not_ready()),
        }
    }

    /// The error for requests that arrive before this member is ready.
    pub(crate) fn not_ready(&self) -> Status {
        Outcome::NotApplied.mark(Status::unavailable(self.why_not_ready()))
    }

    /// The reason why this member is not ready yet.
    pub fn why_not_ready(&self) -> String {
        if let Some(damage) = self.lost_files().or_else(|| self.damage()) {
            return format!("kvorum: {damage}");
        }
        let status = self.status();
        let in_doubt = status.last.index.saturating_sub(status.commit);
        match status.leader {
            0 if status.readiness == Readiness::CatchingUp && status.awaits_initial_members() => {
                "etcdserver: no leader (this new cluster waits for a majority of its initial members: start them)"
                    .to_owned()
            }
            0 if in_doubt > 0 && status.readiness == Readiness::CatchingUp => format!(
                "etcdserver: no leader (no majority has confirmed the last {in_doubt} entries of this member's log \
                 since its start; start the other members, or if they are lost for good, run `kvorum recover` on its machine)"
            ),
            0 => "etcdserver: no leader".to_owned(),
            _ => {
                // A member that is not ready returns no status, so this is where a full disk shows.
                let remedy = self.0.noted.get(Condition::DiskFull).pop();
                let obstacle = remedy.map(|remedy| format!("; {}", Condition::DiskFull.with(remedy)));
                format!(
                    "kvorum: this member is catching up after its start: {} of {} entries applied{}",
                    status.applied,
                    status.commit,
                    obstacle.unwrap_or_default()
                )
            }
        }
    }

    /// The limits for requests.
    pub fn limits(&self) -> CommandLimits {
        CommandLimits {
            key_bytes_max: self.0.key_bytes_max.load(Ordering::Relaxed) as usize,
            request_bytes_max: self.0.options.request_bytes_max,
            txn_ops_max: self.0.options.txn_ops_max,
            ..CommandLimits::default()
        }
    }

    /// The deadline of a request that arrives now. Uses the caller's timeout (`wanted`) or the configured request
    /// timeout, whichever is shorter.
    pub fn deadline(&self, wanted: Option<Duration>) -> Instant {
        let limit = self.0.options.request_timeout;
        Instant::now() + wanted.map_or(limit, |wanted| wanted.min(limit))
    }

    /// The longest time that an ordinary request waits.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.0.options.request_timeout
    }

    /// Proposes a write, and waits until this member has applied it. `caller` is `None` for an internal write. Dropping
    /// the future cancels the write, but one that is already forwarded or in the log may still take effect.
    ///
    /// # Errors
    /// The write is refused, too many requests wait, the leader is missing or changes, this member stops, or `deadline`
    /// passes. If [`RequestError::outcome`] is unknown, the write may still take effect.
    pub async fn write(
        &self,
        command: Command,
        caller: Option<Caller>,
        once: Option<Once>,
        deadline: Instant,
    ) -> Result<Applied, RequestError> {
        self.propose_and_read(&self.limits(), command, caller, once, deadline)
            .await
    }

    /// If the answer cannot be read, the caller learns only that the write may have been applied.
    pub(crate) async fn propose_and_read(
        &self,
        limits: &CommandLimits,
        command: Command,
        caller: Option<Caller>,
        once: Option<Once>,
        deadline: Instant,
    ) -> Result<Applied, RequestError> {
        let (command, mut unread) = (SizedCommand::new(&command), None);
        let applied = self
            .propose(limits, command, caller.as_ref(), once, deadline, &mut unread)
            .await?;
        let Some(unread) = unread else { return Ok(applied) };
        let read = crate::blocking::blocking(move || unread.read(&|_| ANSWER_BYTES_MAX)).await;
        read.map_err(|_| Cause::Stopped.in_doubt())?.map_err(|error| {
            tracing::warn!(%error, "cannot read the answer to an applied write");
            Cause::TimedOut.in_doubt()
        })
    }

    /// Encodes a write, sends it to the replica, and waits for the result. Borrows the command, so that the caller can
    /// propose it again. If the applier has not read the answer, returns its outline and sets `unread`.
    pub(crate) async fn propose(
        &self,
        limits: &CommandLimits,
        command: SizedCommand<'_>,
        caller: Option<&Caller>,
        once: Option<Once>,
        deadline: Instant,
        unread: &mut Option<Box<Unread>>,
    ) -> Result<Applied, RequestError> {
        command.validate(limits).map_err(RequestError::refused)?;
        // Most commands have no level, and need no view of the state.
        if command.command().feature_level().is_some() && !self.state().cluster().can_read(command.command())
        {
            return Err(RequestError::refused(kvorum_model::Error::FeatureLevelTooLow));
        }
        let wait = self
            .0
            .pending
            .register(Kind::Write, deadline)
            .map_err(Cause::not_applied)?;
        let Identity {
            member_id: member,
            boot,
            ..
        } = self.0.identity;
        let origin = Origin {
            member,
            boot,
            seq: wait.id(),
        };
        let write = Write {
            seq: wait.id(),
            command: command.encode_unstamped(origin, once, caller),
            deadline: earlier(deadline),
        };
        if let Err(Full) = self.0.submit.write(write) {
            wait.discard();
            return Err(Cause::Overloaded.not_applied());
        }
        match wait.await {
            Answer::Write(result) => result,
            Answer::Unread(answer) => Ok(unread.insert(answer).outline().clone()),
            _ => unreachable!("the answer to a write has another type"),
        }
    }

    /// Proposes a part of a standby's step ([`kvorum_mvcc::follow::Step::parts`]), and waits until this member has applied it.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn follow(&self, part: &[u8], deadline: Instant) -> Result<Applied, RequestError> {
        let command = Command::StandbyPart(part.to_vec().into());
        self.write(command, None, None, deadline).await
    }

    /// Notifies of each later change of users, permissions or API tokens.
    pub(crate) fn account_changes(&self) -> watch::Receiver<()> {
        self.0.accounts.subscribe()
    }

    /// Whether this cluster copies another one, or has a role among sites.
    pub(super) fn is_standby_or_site(&self) -> bool {
        self.0.is_standby_or_site()
    }

    /// Waits until this cluster copies another one, or has a role among sites. Most clusters never do.
    pub async fn wait_until_standby_or_site(&self) {
        let mut changes = self.0.standby_or_site.subscribe();
        changes
            .wait_for(|is_one| *is_one)
            .await
            .map(drop)
            .expect("this handle keeps the sender");
    }

    /// The checks of a standby that wait for this member.
    pub fn standby_checks(&self) -> &StandbyChecks {
        &self.0.standby_checks
    }

    /// What this member has found out about its links to other sites.
    pub fn site_links(&self) -> &SiteLinks {
        &self.0.site_links
    }

    pub(super) fn abandoned(&self) -> &AbandonedWrites {
        &self.0.abandoned
    }

    pub(super) fn demotion(&self) -> &Demotion {
        &self.0.demotion
    }

    /// Waits until [`Self::state`] contains every write that any member acknowledged before this call.
    pub async fn read_barrier(&self, deadline: Instant) -> Result<(), RequestError> {
        let wait = self
            .0
            .pending
            .register(Kind::Read, deadline)
            .map_err(Cause::of_read)?;
        let read = Read {
            id: wait.id(),
            deadline: earlier(deadline),
        };
        self.0
            .submit
            .read(read)
            .map_err(|Full| Cause::Overloaded.of_read())?;
        match wait.await {
            Answer::Read(result) => result,
            _ => unreachable!("the answer to a read has another type"),
        }
    }

    /// Renews a lease, or reads its remaining TTL. Both operations are safe to retry.
    pub async fn ask_lease(
        &self,
        ask: LeaseAsk,
        lease: i64,
        deadline: Instant,
    ) -> Result<LeaseAnswer, RequestError> {
        let wait = self
            .0
            .pending
            .register(Kind::Lease, deadline)
            .map_err(Cause::of_read)?;
        let question = Lease {
            id: wait.id(),
            lease,
            ask,
            deadline: earlier(deadline),
        };
        self.0
            .submit
            .lease(question)
            .map_err(|Full| Cause::Overloaded.of_read())?;
        match wait.await {
            Answer::Lease(result) => result,
            _ => unreachable!("the answer to a lease request has another type"),
        }
    }

    /// Changes the membership, or transfers leadership. Only the leader can do this.
    pub async fn admin(&self, request: AdminRequest, deadline: Instant) -> Result<AdminReply, AdminError> {
        let wait = self
            .0
            .pending
            .register(Kind::Admin, deadline)
            .map_err(|_| AdminError::Busy)?;
        let admin = Admin {
            id: wait.id(),
            request,
            deadline: earlier(deadline),
        };
        self.0.submit.admin(admin).map_err(|Full| AdminError::Busy)?;
        match wait.await {
            Answer::Admin(result) => result,
            _ => unreachable!("the answer to an admin request has another type"),
        }
    }
}

/// Returns the replica's deadline for a request, slightly before the caller's `deadline`. The replica then has time to
/// report the outcome before the caller stops waiting.
fn earlier(deadline: Instant) -> Instant {
    let margin = deadline.saturating_duration_since(Instant::now()) / 10;
    deadline
        .checked_sub(margin.min(Duration::from_millis(100)))
        .unwrap_or(deadline)
}

impl fmt::Debug for ReplicaHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReplicaHandle").field(&self.0.identity).finish()
    }
}

impl fmt::Debug for ReplicaPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReplicaPort").field(&self.0.identity).finish()
    }
}
