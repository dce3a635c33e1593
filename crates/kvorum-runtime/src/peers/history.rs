//! Compares this member's history with those of its peers, and carries out what [`kvorum_replica::history`] decides.
//!
//! A member compares before it opens a connection, and again and again while that is open: a peer that is merely behind may still
//! begin another history. A sole voter also asks the addresses in its settings, because its disk may be older than its peers.

mod copies;
mod message;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Once};
use std::time::{Duration, Instant};

use kvorum_api::clock;
use kvorum_api::grpc::service::Service;
use kvorum_api::names::member_name;
use kvorum_datadir::{duplicate, yielded};
use kvorum_model::shell::word;
use kvorum_mvcc::{LsmStore, Reader};
use kvorum_options::MemberOptions;
use kvorum_proto::kvorum::v1::HistoryWitness;
use kvorum_raft::{Configuration, Index, MEMBERS_MAX, MemberId};
use kvorum_replica::ReplicaStatus;
use kvorum_replica::history::{Difference, History, Membership, Rival, Rivals, Witness};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use self::copies::Examined;
use crate::ending::End;
use crate::peers::dial::{ROUND_TRIP_TIMEOUT, explained, reply_within, unary};
use crate::peers::questions::ask_all;
use crate::peers::refusals::Ground;
use crate::peers::{PeerNet, Shared};

/// Between two comparisons with one peer.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a comparison waits for this member's replica.
const REPLICA_PATIENCE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(5);
/// A member that yields lets its answer leave first, so that the other side can tell the operator.
const ANSWER_GRACE: Duration = Duration::from_millis(50);

/// How long a member of a second founding is reported after the last contact.
const NAMESAKE_MEMORY: Duration = Duration::from_secs(5);

/// Where this member's history is.
pub(crate) struct OwnHistory {
    state: Reader<LsmStore>,
    /// Until this entry is applied, the state lacks a part of what the member had committed before its start.
    committed_at_start: Index,
    pub(super) options: MemberOptions,
    yielding: Once,
    /// Held while this member finds out whether forced rivals are copies.
    examining: Arc<tokio::sync::Mutex<()>>,
    /// See [`Shared::note_namesake`]: their names, and the last contact.
    namesakes: Mutex<BTreeMap<String, Instant>>,
}

impl OwnHistory {
    pub(crate) fn new(
        state: Reader<LsmStore>,
        committed_at_start: Index,
        options: MemberOptions,
    ) -> OwnHistory {
        OwnHistory {
            state,
            committed_at_start,
            options,
            yielding: Once::new(),
            examining: Arc::default(),
            namesakes: Mutex::default(),
        }
    }

    fn recent_namesakes(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        let mut namesakes = self.namesakes.lock().expect("no panic while held");
        namesakes.retain(|_, met_at| met_at.elapsed() < NAMESAKE_MEMORY);
        namesakes
    }

    /// Whether members rejoin by themselves when they start with an empty directory.
    fn discovers(&self) -> bool {
        self.options.start.mode.discovers()
    }

    fn read(&self) -> History {
        History::of(&self.state.view()).expect("the applier stores only configurations that it has decoded")
    }
}

/// How a comparison has ended, unless the histories differ.
#[derive(PartialEq, Eq)]
pub(super) enum Compared {
    Alike,
    /// The peer has no data yet.
    Unsupported,
}

pub(super) fn service(net: PeerNet) -> Service<PeerNet> {
    Service::new("kvorum.v1.PeerHistory", net)
        .unary("Compare", |net, request| Box::pin(net.answer_comparison(request)))
}

impl PeerNet {
    async fn answer_comparison(
        &self,
        request: Request<HistoryWitness>,
    ) -> Result<Response<HistoryWitness>, Status> {
        let shared = self.shared.clone();
        let peer = message::decode(request.into_inner())?;
        if !shared.witness().await?.history.is_comparable(&peer.history) {
            return Ok(Response::new(HistoryWitness::default()));
        }
        if shared.meet_witness(peer).await?.is_some() {
            self.shared.runtime.spawn(async move {
                sleep(ANSWER_GRACE).await;
                shared.judge_rivals();
            });
        }
        Ok(Response::new(message::encode(self.shared.witness().await?)))
    }

    /// If this member is the sole voter, compares its history with whatever runs at `addresses`.
    pub(crate) async fn look_for_rivals(&self, addresses: &[String]) {
        if addresses.is_empty() || sole_voter_end(&self.shared.replica.status()).is_none() {
            return;
        }
        while !self.shared.has_replayed() {
            sleep(POLL).await;
        }
        let questions = ask_all(addresses, |address| {
            let address = address.clone();
            let shared = self.shared.clone();
            async move {
                let channel = shared.calls.channel(&address).await?;
                reply_within(ROUND_TRIP_TIMEOUT, shared.compare(channel)).await
            }
        });
        // A difference is recorded, and silence is normal at these addresses.
        questions.all().await;
        // A member that starts must not serve clients before it has decided whether to yield.
        drop(self.shared.history.examining.lock().await);
    }

    /// Repeats [`Self::look_for_rivals`] for ever. A later cluster does not call a member that it has removed.
    pub(crate) async fn keep_looking_for_rivals(self, addresses: Vec<String>) {
        loop {
            clock::next_tick(INTERVAL).await;
            self.look_for_rivals(&addresses).await;
        }
    }

    /// A line for each peer with another history, with the command that ends the conflict.
    pub(crate) fn describe_rivals(&self) -> Vec<String> {
        let own = self.shared.history.read().membership;
        let status = self.shared.replica.status();
        let identity = self.shared.replica.identity();
        let side = Side {
            name: &identity.name,
            has_majority: has_quorum(&status),
            discovers: self.shared.history.discovers(),
        };
        let mut links = self.shared.links();
        links.rivals().expire(clock::now(), &own);
        // Raft may find a difference that no comparison has found.
        let mut uncompared: Vec<_> = links
            .conflicts()
            .filter(|id| own.configuration.contains(*id))
            .collect();
        let mut lines = Vec::new();
        for rival in links.rivals().all() {
            uncompared.retain(|id| *id != rival.witness.member);
            let line = side.describe_rival(rival, &own);
            // For a while, a forced rival that has restarted is known as two processes.
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        for id in uncompared {
            let name = member_name(&status, &identity.founders, id);
            lines.push(side.describe(&name, "the committed entries differ", true));
        }
        let namesakes = self.shared.history.recent_namesakes();
        lines.extend(
            namesakes
                .keys()
                .map(|name| describe_namesake(name, side.discovers)),
        );
        lines
    }
}

impl Shared {
    /// Records a peer whose cluster has another UUID, but shares a member with this one: the cluster was founded twice. Nothing
    /// tells an accident from a new installation, so both go on, and report it.
    pub(super) fn note_namesake(&self, name: String) {
        let mut namesakes = self.history.recent_namesakes();
        if namesakes.len() < MEMBERS_MAX && namesakes.insert(name.clone(), Instant::now()).is_none() {
            tracing::error!("{}", describe_namesake(&name, self.history.discovers()));
        }
    }

    /// Compares histories with the process behind `channel`.
    ///
    /// # Errors
    /// `FailedPrecondition` if they differ. Other codes if the comparison has failed.
    pub(super) async fn compare(self: &Arc<Self>, channel: Channel) -> Result<Compared, Status> {
        let own = self.witness().await?;
        let peer = match exchange(channel.clone(), own).await {
            Ok(peer) => peer,
            Err(status) if status.code() == Code::Unimplemented => return Ok(Compared::Unsupported),
            Err(status) => return Err(explained(status)),
        };
        let is_known_to_peer = peer.refused_boots.contains(&self.replica.identity().boot);
        let Some(difference) = self.meet_witness(peer).await? else {
            return Ok(Compared::Alike);
        };
        if !is_known_to_peer {
            // If this fails, the peer misses only the report to its operator.
            let report = exchange(channel, self.witness().await?);
            let _ = timeout(REPLICA_PATIENCE, report).await;
        }
        self.judge_rivals();
        Err(Status::failed_precondition(format!(
            "it has another history: {difference}"
        )))
    }

    /// Compares again and again. Rivals go on, too, because their configurations may change.
    pub(super) async fn keep_comparing(self: Arc<Self>, channel: Channel) {
        loop {
            clock::next_tick(INTERVAL).await;
            // A difference is recorded on both sides, which then refuse each other's messages.
            let _ = self.compare(channel.clone()).await;
        }
    }

    /// A member that cannot apply entries must still vote and fetch a snapshot, so it shows what it has.
    fn has_replayed(&self) -> bool {
        let history = self.history.read();
        let status = self.replica.status();
        let is_current = history.applied.index >= self.history.committed_at_start
            && !awaits_forcing(status.id, &status.configuration, &history.membership);

        is_current || self.replica.damage().is_some() || status.space_exhausted
    }

    async fn witness(&self) -> Result<Witness, Status> {
        await_replica(|| self.has_replayed()).await?;
        let history = self.history.read();
        let mut links = self.links();
        let refused_boots = links.rivals().refused_boots();
        let own = links.own();
        Ok(Witness {
            member: own.member,
            incarnation: own.incarnation,
            boot: own.boot,
            name: own.name.clone(),
            history,
            refused_boots,
        })
    }

    async fn meet_witness(&self, peer: Witness) -> Result<Option<Difference>, Status> {
        let mut status = self.replica.status();
        if sole_voter_end(&status).is_some_and(|end| end < peer.history.applied.index) {
            // The status may be older than the peer's message. The next but one is newer for certain.
            for _ in 0..2 {
                await_replica(|| !Arc::ptr_eq(&status, &self.replica.status())).await?;
                status = self.replica.status();
            }
        }
        let own = self.witness().await?;
        let mut links = self.links();
        let rivals = links.rivals();
        let name = peer.name.clone();
        let is_new = !rivals.refuses(peer.boot);
        rivals.expire(clock::now(), &own.history.membership);
        let difference = rivals.meet(clock::now(), &own, sole_voter_end(&status), peer);
        if let Some(difference) = difference.filter(|_| is_new) {
            tracing::error!(
                peer = name,
                "the peer has another history: {difference}; the two refuse each other; run `kvorum doctor`"
            );
        }
        Ok(difference)
    }

    /// Yields if the rivals demand it. If one of them may be a copy, a task decides, so that a caller's timeout cannot cancel it.
    fn judge_rivals(self: &Arc<Self>) {
        // The decision uses this list only. A rival that is met later has not been examined.
        let mut rivals = self.links().rivals().clone();
        let possible_copies = rivals.possible_copies(&self.history.read().membership);
        if possible_copies.is_empty() {
            self.yield_if_outvoted(&rivals);
            return;
        }

        // Rivals compare again and again, so the next contact makes up for a decision that is skipped here.
        let Ok(examining) = self.history.examining.clone().try_lock_owned() else {
            return;
        };
        let shared = self.clone();
        self.runtime.spawn(async move {
            for forced in possible_copies {
                if shared.examine(&forced).await == Examined::Copy {
                    rivals.forget(forced.boot);
                }
            }
            shared.yield_if_outvoted(&rivals);
            drop(examining);
        });
    }

    fn yield_if_outvoted(&self, rivals: &Rivals) {
        let own = self.history.read().membership;
        let status = self.replica.status();
        let Some(winner) = winner_over(rivals, status.id, &status.configuration, &own) else {
            return;
        };
        let hello = self.links().own().clone();
        let dir = &self.history.options.data_dir;
        self.history.yielding.call_once(|| {
            let cause = format!(
                "{} has another history of this cluster ({})",
                winner.witness.name, winner.difference
            );
            // This blocks the replica for an fsync, which does no harm to a member that stops.
            if let Err(error) = yielded::note(dir, hello.incarnation, &cause) {
                tracing::error!(
                    "cannot note in the data directory that this member must not start again: {error}"
                );
            }
            (self.on_end)(End::Stranger(yielded::advice(&self.history.options, &cause)));
        });
    }

    /// Stops this member for good if `refusal` shows that it was started beside another process with the same data.
    pub(super) fn yield_if_duplicate(&self, peer: MemberId, refusal: &Status) {
        let own = self.links().own().clone();
        if Ground::against(own.member, refusal) != Ground::Doubled(own.member)
            || !self.links().yields_to_duplicate()
        {
            return;
        }
        // A forced copy has a cluster of its own, but calls its former peers until it has applied their removal.
        if !self.replica.status().configuration.contains(peer) {
            return;
        }
        let dir = &self.history.options.data_dir;
        self.history.yielding.call_once(|| {
            tracing::error!("{}", refusal.message());
            if let Err(error) = duplicate::note(dir, own.incarnation) {
                tracing::error!("cannot note in the data directory that it is a second copy: {error}");
            }
            (self.on_end)(End::Stranger(duplicate::advice(dir, &own.name)));
        });
    }
}

/// Sends this member's witness, and returns the peer's.
pub async fn exchange(channel: Channel, own: Witness) -> Result<Witness, Status> {
    let request = Request::new(message::encode(own));
    let answer: Response<HistoryWitness> = unary(channel, "/kvorum.v1.PeerHistory/Compare", request).await?;
    message::decode(answer.into_inner())
}

/// Whether the log, whose last configuration is `latest`, has made this member the sole voter by a removal that is not applied yet.
fn awaits_forcing(id: MemberId, latest: &Configuration, applied: &Membership) -> bool {
    latest.is_sole_voter(id) && applied.configuration.members().len() > latest.members().len()
}

/// The rival to which this member must yield.
///
/// Until a forced member has applied its forcing, it looks like an old disk. A full disk can keep it in that state, in which it
/// takes no writes and still meets its peers.
fn winner_over<'a>(
    rivals: &'a Rivals,
    id: MemberId,
    latest: &Configuration,
    applied: &Membership,
) -> Option<&'a Rival> {
    rivals
        .winner(applied)
        .filter(|_| !awaits_forcing(id, latest, applied))
}

fn has_quorum(status: &ReplicaStatus) -> bool {
    status.connected && status.leader != 0
}

fn sole_voter_end(status: &ReplicaStatus) -> Option<Index> {
    status
        .configuration
        .is_sole_voter(status.id)
        .then_some(status.last.index)
}

async fn await_replica(holds: impl Fn() -> bool) -> Result<(), Status> {
    let deadline = Instant::now() + REPLICA_PATIENCE;
    while !holds() {
        if Instant::now() >= deadline {
            return Err(Status::unavailable(
                "histories cannot be compared while a member replays its log",
            ));
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// The member that reports a conflict.
struct Side<'a> {
    name: &'a str,
    has_majority: bool,
    discovers: bool,
}

impl Side<'_> {
    fn describe_rival(&self, rival: &Rival, own: &Membership) -> String {
        let peer = &rival.witness.name;
        let theirs = &rival.witness.history.membership;
        let cause = if theirs.is_copy_of(own) {
            "a process with that name belongs to a cluster that was forced from a copy of this cluster's data"
        } else if own.is_copy_of(theirs) {
            "this cluster was forced from a copy of that member's cluster, which still runs"
        } else {
            return self.describe(peer, &rival.difference.to_string(), rival.is_member_of(own));
        };
        format!(
            "{peer}: split brain: {cause}; both clusters go on; if the copy is for tests, stop it and create it with \
             `kvorum restore` instead; if it is to replace the original cluster, stop and disable all original members"
        )
    }

    fn describe(&self, peer: &str, difference: &str, is_member: bool) -> String {
        let replace = |name, place| {
            let rejoin = if self.discovers {
                "start it again: it rejoins by itself".to_owned()
            } else {
                format!("run `kvorum member replace {}`{place}", word(name))
            };
            format!("stop {name}, move its data directory aside, and {rejoin}")
        };
        let remedy = if !is_member {
            // A healthy member may have its name by now.
            "to go on without its writes, stop that process, which is no member here, unless you have just done so".to_owned()
        } else if self.has_majority {
            format!("to go on without its writes, {}", replace(peer, ""))
        } else {
            // The peer may be part of a healthy majority, which must not lose it.
            format!(
                "start any member that is down; if {peer} then has a majority and this member has none, {}",
                replace(self.name, " there")
            )
        };
        format!(
            "{peer}: {difference}; {remedy}; if no side has a majority, or it has the wrong data, stop all \
             members and run `kvorum restore DIR --data-dir NEW_DIR` with the directory to keep"
        )
    }
}

fn describe_namesake(name: &str, discovers: bool) -> String {
    let rejoin = if discovers {
        "start its members again: they rejoin by themselves"
    } else {
        "add its members again with `kvorum member replace NAME`, or with `kvorum member add` if the other side does not list them"
    };
    format!(
        "{name}: this cluster was bootstrapped twice, as by a first member on an empty, restored or old disk, or it was recovered \
         without members that still ran; stop the side with the wrong data, move its directories aside, and {rejoin}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forced_member_does_not_yield_before_it_has_applied_its_forcing() {
        let old = Configuration::of_voters([1, 2, 3]);
        let witness = |member: MemberId, applied: Index| {
            let mut witness = Witness {
                member,
                incarnation: u128::from(member),
                boot: member,
                ..Witness::default()
            };
            witness.history.uuid = 7;
            witness.history.applied.index = applied;
            witness.history.membership.configuration = old.clone();
            witness
        };

        // The forcing is entry 11, and the old majority has gone on without it.
        let own = witness(1, 10);
        let mut rivals = Rivals::default();
        for peer in [2, 3] {
            assert!(rivals.meet(0, &own, Some(11), witness(peer, 20)).is_some());
        }

        let applied = &own.history.membership;
        assert!(winner_over(&rivals, 1, &old, applied).is_some());
        assert!(winner_over(&rivals, 1, &Configuration::of_voters([1]), applied).is_none());
    }

    #[test]
    fn both_sides_advise_to_replace_the_member_without_a_majority() {
        let healthy = Side {
            name: "a",
            has_majority: true,
            discovers: false,
        };
        let cut_off = Side {
            name: "c",
            has_majority: false,
            discovers: false,
        };
        for advice in [
            healthy.describe("c", "why", true),
            cut_off.describe("a", "why", true),
        ] {
            assert!(
                advice.contains("replace c`") && !advice.contains("replace a`"),
                "{advice}"
            );
        }
    }
}
