//! A member's connections to the others: which members it connects to and at which addresses, which ones may connect to
//! it, and when their answers make it stop.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_mvcc::ClusterState;
use kvorum_raft::{Configuration, MemberId, Micros};

use super::acquaintance::Acquaintance;
use super::addresses::{AddressBook, is_reachable};
use super::dialer::Backoff;
use super::hello::{Hello, Rejection};
use super::outages::{Failure, Outages};
use super::verdicts::{Conclusion, Responder, Verdict, Verdicts};
use crate::history::Rivals;

/// How long to keep connections to a removed member, in microseconds. It may lead until its removal is committed, which
/// takes answers, and it must learn of the removal.
pub const REMOVED_PEER_GRACE: Micros = 10_000_000;
/// If a peer reports that this member was removed, all peers are asked at least this often before their answers refute
/// it: they may apply the removal a little later.
const INQUIRIES_MIN: u32 = 8;

/// A process that runs with the data of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Process {
    boot: u64,
    /// The number of the data directory.
    incarnation: u128,
    name: String,
    addresses: Vec<String>,
}

/// What to do after a peer has reported that this member was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inquiry {
    /// The removal is confirmed.
    Confirmed,
    /// Ask all peers after this time, then call [`Links::inquired`].
    Ask(Micros),
    /// Nothing: the peers are already being asked.
    UnderWay,
    /// Nothing: a majority of the voters accepts this member.
    Refuted,
}

/// The connections of a member. The caller opens and closes them as [`Links::peers`] says.
#[derive(Clone, Debug)]
pub struct Links {
    acquaintance: Acquaintance,
    /// Addresses of the initial members, from this member's options.
    told: BTreeMap<MemberId, Vec<String>>,
    book: AddressBook,
    /// Removed members with their addresses, and until when to keep their connections.
    leaving: BTreeMap<MemberId, (Vec<String>, Micros)>,
    /// The process that is accepted as each member: a copy of the data may run, too.
    processes: BTreeMap<MemberId, Process>,
    /// Addresses of each peer at which another cluster answered last.
    strange: BTreeMap<MemberId, BTreeSet<String>>,
    /// Peers that report that they have committed a different history than this member.
    apart: BTreeSet<MemberId>,
    rivals: Rivals,
    outages: Outages,
    verdicts: Verdicts,
    /// Whether any peer has accepted a connection of this process.
    was_accepted: bool,
    /// Set while all peers are asked whether this member was removed: the number of rounds, and the pauses between
    /// them.
    inquiry: Option<(u32, Backoff)>,
}

impl Links {
    /// For a member that starts with this Hello. `told` has the addresses of the initial members.
    pub fn new(own: Hello, mut told: BTreeMap<MemberId, Vec<String>>) -> Self {
        told.remove(&own.member);
        Links {
            acquaintance: Acquaintance::new(own),
            told,
            book: AddressBook::default(),
            leaving: BTreeMap::new(),
            processes: BTreeMap::new(),
            strange: BTreeMap::new(),
            apart: BTreeSet::new(),
            rivals: Rivals::default(),
            outages: Outages::default(),
            verdicts: Verdicts::default(),
            was_accepted: false,
            inquiry: None,
        }
    }

    /// The Hello of this member.
    pub fn own(&self) -> &Hello {
        self.acquaintance.own()
    }

    /// The Hello for `to` (0: any member).
    pub fn hello(&self, to: MemberId) -> Hello {
        Hello {
            others: self.book.announced().clone(),
            ..self.acquaintance.hello(to)
        }
    }

    /// The Hello for a request that opens no connection.
    pub fn question(&self, to: MemberId) -> Hello {
        Hello {
            boot: 0,
            ..self.hello(to)
        }
    }

    // Members to connect to.

    /// Takes over the cluster's new records. Returns the cluster's UUID if it became known.
    pub fn learn(&mut self, now: Micros, cluster: &ClusterState) -> Option<u128> {
        let before = self.peers(now);
        let named = self.acquaintance.learn(cluster);
        let mut recorded = self.told.clone();
        for member in cluster
            .members
            .values()
            .filter(|member| member.id != self.own().member)
        {
            let known = recorded.entry(member.id).or_default();
            for address in &member.peer_addresses {
                if !known.contains(address) {
                    known.push(address.clone());
                }
            }
        }
        recorded.retain(|id, addresses| !cluster.removed.contains(id) && !addresses.is_empty());
        self.book.record(recorded, &cluster.removed);
        for (id, addresses) in before {
            if cluster.removed.contains(&id) {
                self.leaving
                    .entry(id)
                    .or_insert((addresses, now + REMOVED_PEER_GRACE));
            }
        }
        named
    }

    /// All members to connect to, with their addresses.
    pub fn peers(&self, now: Micros) -> BTreeMap<MemberId, Vec<String>> {
        let mut peers = self.book.peers();
        let leaving = self.leaving.iter().filter(|(_, (_, until))| now < *until);
        peers.extend(leaving.map(|(id, (addresses, _))| (*id, addresses.clone())));
        peers
    }

    /// Whether a joiner with this newest `configuration` must still greet the addresses in its options.
    ///
    /// It does so until its log has the entry that has added it, because an earlier part may name only members that are gone. It
    /// also needs the address of a peer, which a snapshot of a young cluster can lack.
    pub fn must_greet(&self, now: Micros, configuration: &Configuration) -> bool {
        let own = self.own().member;
        let lacks_peers = self.peers(now).is_empty() && !configuration.is_sole_voter(own);
        !configuration.has_added(own) || lacks_peers
    }

    fn seeks(&self, now: Micros, id: MemberId) -> bool {
        self.book.has(id) || self.leaving.get(&id).is_some_and(|(_, until)| now < *until)
    }

    /// Records the addresses that a member of the cluster reported for itself. They are tried first, whatever the
    /// cluster's records contain.
    pub fn meet(&mut self, hello: &Hello) {
        self.verdicts.meet_own_cluster();
        let addresses = hello.addresses.iter().filter(|address| is_reachable(address));
        self.book.announce(hello.member, addresses.cloned().collect());
        self.hear_of(hello);
        for (id, addresses) in &hello.others {
            if self.outages.is_unlocated(*id) {
                self.book.hear_of(*id, addresses.clone());
            }
        }
    }

    /// Records where the other member has reached peers that this member cannot reach.
    fn hear_of(&mut self, hello: &Hello) {
        for (id, addresses) in &hello.others {
            if self.outages.latest(*id).is_some() && self.book.has(*id) {
                self.book.hear_of(*id, addresses.clone());
            }
        }
    }

    /// Makes [`Links::search`] look for the members of the newest `configuration` that have no address here.
    ///
    /// A joiner lacks the address of an initial member that has not published its record. If the joiner leads, that member gets
    /// neither the joiner's record nor a chance to publish its own.
    pub fn expect_members(&mut self, now: Micros, configuration: &Configuration) {
        let mut unlocated = configuration.members();
        unlocated.retain(|&id| {
            id != self.own().member && !self.book.has(id) && self.acquaintance.check_not_removed(id).is_ok()
        });
        self.outages.set_unlocated(now, unlocated);
    }

    /// The members to ask now for the address of a peer that this member cannot reach. Send [`Links::question`], and
    /// call [`Links::meet`] for each answer. If two members moved, or were added with wrong addresses, perhaps only a
    /// third one knows both.
    pub fn search(&mut self, now: Micros) -> Vec<(MemberId, String)> {
        if !self.outages.search(now) {
            return Vec::new();
        }
        let reached = self
            .processes
            .iter()
            .filter(|(id, _)| self.outages.latest(**id).is_none());
        let asked = reached.filter_map(|(id, process)| Some((*id, process.addresses.first()?.clone())));
        asked.collect()
    }

    // Members that may connect.

    /// The addresses at which another process may run with the data of a member whose process is new here. Ask each of
    /// them ([`Links::question`]) before [`Links::receive`]. Refuse the member if [`Links::is_duplicate`] holds for an
    /// answer.
    pub fn doubts(&self, hello: &Hello) -> Vec<String> {
        let taken = self.processes.get(&hello.member);
        if hello.boot == 0 || taken.is_some_and(|taken| taken.boot == hello.boot) {
            return Vec::new();
        }
        let mut addresses = self.book.addresses(hello.member);
        let others = taken.into_iter().flat_map(|taken| &taken.addresses);
        for address in others.chain(&hello.addresses) {
            if is_reachable(address) && !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// Whether this answer came from another process with the data of the connecting member.
    pub fn is_duplicate(hello: &Hello, answer: &Hello) -> bool {
        answer.member == hello.member && answer.boot != 0 && answer.boot != hello.boot
    }

    /// Checks the Hello of a member that opens a connection. Returns the answer.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn receive(&mut self, hello: &Hello) -> Result<Hello, Rejection> {
        self.judge(hello)?;
        if hello.member != 0 && hello.boot != 0 {
            self.take_for(hello, hello.addresses.clone());
            self.meet(hello);
        }
        let mut answer = self.hello(hello.member);
        if hello.feature_level == 0 {
            // The caller may be about to create its directory, which an older version must be able to read after a rollback.
            answer.feature_level = self.acquaintance.cluster_level();
        }
        if hello.member == 0 {
            answer.to = self.acquaintance.awaited(hello)?;
            answer
                .others
                .insert(answer.to, self.acquaintance.recorded_addresses(answer.to));
        }
        Ok(answer)
    }

    /// Checks the Hello of a request.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn judge(&mut self, hello: &Hello) -> Result<(), Rejection> {
        self.check_no_rival(hello.boot)?;
        self.acquaintance.judge(hello)
    }

    /// The peers with another history. Their requests and messages are refused.
    pub fn rivals(&mut self) -> &mut Rivals {
        &mut self.rivals
    }

    fn check_no_rival(&self, boot: u64) -> Result<(), Rejection> {
        match self.rivals.refuses(boot) {
            true => Err(Rejection::OtherHistory(self.own().name.clone())),
            false => Ok(()),
        }
    }

    /// Checks a message of member `from`, whose process `boot` was accepted earlier: it may have been removed or
    /// replaced since.
    ///
    /// # Errors
    /// Why its messages are no longer accepted.
    pub fn check(&self, now: Micros, from: MemberId, boot: u64) -> Result<(), Rejection> {
        self.check_no_rival(boot)?;
        // While this member answers it, the answers tell it of its removal.
        if !self.seeks(now, from) {
            self.acquaintance.check_not_removed(from)?;
        }
        self.acquaintance.check_history(from)?;
        let Some(taken) = self.processes.get(&from) else {
            return Ok(());
        };
        if boot != 0 && boot != taken.boot {
            return Err(Rejection::Doubled {
                member: from,
                at: taken.addresses.join(", "),
            });
        }
        // Perhaps this member has learned only now which data the cluster knows.
        self.acquaintance.check_data(from, taken.incarnation, &taken.name)
    }

    fn take_for(&mut self, hello: &Hello, mut addresses: Vec<String>) {
        addresses.retain(|address| is_reachable(address));
        let process = Process {
            boot: hello.boot,
            incarnation: hello.incarnation,
            name: hello.name.clone(),
            addresses,
        };
        self.processes.insert(hello.member, process);
    }

    /// Whether this process must stop for good if a peer knows another one with its data. That one acknowledges writes that this
    /// one lacks. Only a newcomer stops, so that a copy cannot end its running original.
    pub fn yields_to_duplicate(&self) -> bool {
        !self.was_accepted && self.own().cluster_uuid != 0
    }

    /// Whether a peer answers and refuses this member. Then the cluster is not lost.
    pub fn is_refused(&self) -> bool {
        self.outages.has_refusal()
    }

    /// Whether a member has published its record, or has been connected to this process.
    pub fn has_run(&self, id: MemberId) -> bool {
        self.acquaintance.has_run(id)
    }

    /// Whether the cluster's records contain this member.
    pub fn is_member(&self, id: MemberId) -> bool {
        self.acquaintance.is_member(id)
    }

    /// Records that the other member has committed a different history than this one. From now on, neither accepts the
    /// other.
    pub fn mark_diverged(&mut self, id: MemberId) {
        self.acquaintance.mark_diverged(id);
    }

    /// Whether this member and another one have committed different histories, as far as either knows.
    pub fn has_conflict(&self) -> bool {
        self.conflicts().next().is_some()
    }

    /// The peers with another history according to Raft, here or there. They need not be among [`Links::rivals`].
    pub fn conflicts(&self) -> impl Iterator<Item = MemberId> {
        self.acquaintance.conflicting().union(&self.apart).copied()
    }

    // Answers of the others.

    /// Records that an address of `peer` accepted this member's Hello. Returns whether this ends an outage that was
    /// logged.
    ///
    /// # Errors
    /// Why the answer did not come from `peer`.
    pub fn opened(&mut self, peer: MemberId, address: &str, answer: &Hello) -> Result<bool, String> {
        if answer.member != peer {
            return Err(format!(
                "{address} is member {:016x} ({}), not {peer:016x}: check the peer addresses",
                answer.member, answer.name
            ));
        }
        // The check of the peer says nothing about this member.
        let judged = self.acquaintance.judge_answer(answer);
        judged.map_err(|rejection| format!("unexpected answer: {rejection}"))?;
        // At the address of the previous process, only its successor can run.
        let is_other = |taken: &&Process| {
            let is_elsewhere = !taken.addresses.is_empty() && !taken.addresses.iter().any(|at| at == address);
            answer.boot != 0 && answer.boot != taken.boot && is_elsewhere
        };
        if let Some(taken) = self.processes.get(&peer).filter(is_other) {
            let at = taken.addresses.join(", ");
            let rejection = Rejection::Doubled { member: peer, at };
            return Err(format!("unexpected answer: {rejection}"));
        }
        if answer.boot != 0 {
            let mut addresses = answer.addresses.clone();
            addresses.push(address.to_owned());
            self.take_for(answer, addresses);
        }
        self.was_accepted = true;
        self.hear_of(answer);
        self.hear(peer, address, Some((Responder::Member(peer), Verdict::Accepted)));
        Ok(self.outages.connect(peer))
    }

    /// Records that no connection to `peer` opened. `heard`: who refused, and what the refusal says about this member,
    /// if anything. Returns whether to log the failure.
    pub fn failed(
        &mut self,
        now: Micros,
        peer: MemberId,
        failure: Failure,
        heard: Option<(Responder, Verdict)>,
    ) -> bool {
        let has_left = !failure.is_refusal || matches!(heard, Some((_, Verdict::OtherCluster(_))));
        self.hear(peer, &failure.address, heard);
        if let Some(taken) = self.processes.get_mut(&peer).filter(|_| has_left) {
            // The process no longer runs there, so one at another address may be the member.
            taken.addresses.retain(|address| *address != failure.address);
        }
        self.outages.fail(now, peer, failure)
    }

    /// Records the answer from an address of `peer`.
    pub fn hear(&mut self, peer: MemberId, address: &str, heard: Option<(Responder, Verdict)>) {
        let strange = self.strange.entry(peer).or_default();
        let Some((speaker, verdict)) = heard else {
            strange.remove(address);
            return self.verdicts.hear_nothing(peer);
        };
        match verdict {
            Verdict::OtherHistory => self.apart.insert(peer),
            _ => self.apart.remove(&peer),
        };
        if let Verdict::OtherCluster(uuid) = verdict {
            strange.insert(address.to_owned());
            // Another cluster may use an old address of the peer; then the peer is at one of its other addresses. And a
            // cluster without a UUID says nothing about a member of a cluster that has one.
            let is_everywhere = self.book.addresses(peer).iter().all(|at| strange.contains(at));
            if !is_everywhere || uuid == 0 && self.own().cluster_uuid != 0 {
                return self.verdicts.hear_nothing(peer);
            }
        } else {
            strange.clear();
        }
        self.verdicts.hear(peer, speaker, verdict);
    }

    /// Whether this member must stop, according to its log or to a majority of the voters. `configuration` is the
    /// newest one in the log.
    pub fn conclusion(&self, now: Micros, configuration: &Configuration) -> Option<Conclusion> {
        let conclusion = self.judgement(configuration)?;
        // The cluster may have moved, and another one may use its old addresses. A member that knows this one's address
        // connects within this time.
        (conclusion == Conclusion::Removed || self.outages.last(now)).then_some(conclusion)
    }

    fn judgement(&self, configuration: &Configuration) -> Option<Conclusion> {
        self.verdicts
            .conclusion(self.own().member, &self.electorate(configuration))
    }

    /// The voters that decide about this member. Without a log, these are all known peers and this member.
    fn electorate(&self, configuration: &Configuration) -> Configuration {
        if !configuration.is_empty() {
            return configuration.clone();
        }
        let peers = self.book.peers().into_keys();
        Configuration::of_voters(peers.chain([self.own().member]))
    }

    /// Records that a peer's Raft messages say that this member was removed. One peer alone does not make it stop.
    pub fn on_removal_notice(&mut self, peer: MemberId, configuration: &Configuration) -> Inquiry {
        self.verdicts
            .hear(peer, Responder::Member(peer), Verdict::Removed);
        if self.judgement(configuration) == Some(Conclusion::Removed) {
            return Inquiry::Confirmed;
        }
        if self.inquiry.is_some() {
            return Inquiry::UnderWay;
        }
        self.inquiry = Some((0, Backoff::default()));
        Inquiry::Ask(0)
    }

    /// Call this when all peers were asked and their answers recorded.
    pub fn inquired(&mut self, configuration: &Configuration) -> Inquiry {
        let is_removed = self.judgement(configuration) == Some(Conclusion::Removed);
        let is_accepted = self.verdicts.is_accepted(&self.electorate(configuration));
        if is_removed {
            self.inquiry = None;
            return Inquiry::Confirmed;
        }
        let Some((rounds, backoff)) = &mut self.inquiry else {
            return Inquiry::Refuted;
        };
        *rounds += 1;
        if *rounds >= INQUIRIES_MIN && is_accepted {
            self.inquiry = None;
            return Inquiry::Refuted;
        }
        Inquiry::Ask(backoff.pause())
    }

    /// Describes each peer with its address and last error, for messages.
    pub fn describe(&self, name: impl Fn(MemberId) -> String) -> String {
        let peers = self.book.peers().into_iter().map(|(id, addresses)| {
            let name = name(id);
            match self.outages.latest(id) {
                Some(Failure { address, why, .. }) if why.contains(address.as_str()) => {
                    format!("{name}: {why}")
                }
                Some(Failure { address, why, .. }) => format!("{name} at {address}: {why}"),
                None => format!("{name} at {}: connected", addresses.join(", ")),
            }
        });
        let peers: Vec<String> = peers.collect();
        if peers.is_empty() {
            let own = self.own().addresses.join(", ");
            return format!(
                "no other member is known, and none connects to {own}; compare this address with `kvorum member list`, \
                 and see the other members' logs, which say whether they refuse it"
            );
        }
        peers.join("; ")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_model::MemberRecord;

    use super::super::hello::PROTOCOL;
    use super::*;

    fn process(member: MemberId, boot: u64, address: &str) -> Hello {
        Hello {
            version: PROTOCOL,
            token_hash: 5,
            member,
            incarnation: 1,
            boot,
            feature_level: kvorum_mvcc::FEATURE_LEVEL,
            name: format!("m{member}"),
            addresses: vec![address.to_owned()],
            ..Hello::default()
        }
    }

    /// Member 1, which knows member 2 at `b:1`.
    fn links() -> Links {
        let told = BTreeMap::from([(1, vec!["a:1".to_owned()]), (2, vec!["b:1".to_owned()])]);
        let mut links = Links::new(process(1, 1, "a:1"), told);
        links.learn(0, &ClusterState::default());
        links
    }

    fn addresses(links: &Links, now: Micros, id: MemberId) -> Vec<String> {
        links.peers(now).remove(&id).unwrap_or_default()
    }

    fn voters(ids: &[MemberId]) -> Configuration {
        Configuration {
            voters: ids.iter().copied().collect(),
            ..Configuration::default()
        }
    }

    #[test]
    fn a_joiner_greets_until_its_log_names_it() {
        assert!(links().must_greet(0, &voters(&[])));
        assert!(links().must_greet(0, &voters(&[2])));
        assert!(!links().must_greet(0, &voters(&[1, 2])));
    }

    #[test]
    fn a_joiner_greets_until_it_has_the_address_of_a_peer() {
        let mut links = Links::new(process(1, 1, "a:1"), BTreeMap::new());
        assert!(!links.must_greet(0, &voters(&[1])));
        assert!(links.must_greet(0, &voters(&[1, 2])));
        links.meet(&process(2, 7, "b:1"));
        assert!(!links.must_greet(0, &voters(&[1, 2])));
    }

    /// A copy of a data directory that is started beside the original must not be taken for a member that moved.
    #[test]
    fn of_two_processes_with_the_same_data_one_is_heard() {
        let mut links = links();
        let (original, copy) = (process(2, 7, "b:1"), process(2, 8, "c:1"));
        assert_eq!(links.doubts(&original), ["b:1"], "this member has just started");
        assert!(!Links::is_duplicate(&original, &original));
        links.receive(&original).unwrap();
        assert!(links.doubts(&original).is_empty());
        assert_eq!(links.doubts(&copy), ["b:1", "c:1"]);
        assert!(Links::is_duplicate(&copy, &original));
        let refused = links.opened(2, "c:1", &copy).unwrap_err();
        assert!(refused.contains("another process"), "{refused}");

        // The original no longer answers: it moved, or has stopped.
        links.receive(&copy).unwrap();
        assert_eq!(addresses(&links, 0, 2), ["c:1", "b:1"]);
        assert!(links.check(0, 2, 8).is_ok());
        let refused = links.check(0, 2, 7).unwrap_err().to_string();
        assert!(refused.contains("at c:1: stop one of the two"), "{refused}");
    }

    #[test]
    fn only_a_process_that_no_peer_has_accepted_yields_to_its_duplicate() {
        let mut links = Links::new(
            Hello {
                cluster_uuid: 5,
                ..links().own().clone()
            },
            BTreeMap::new(),
        );
        assert!(links.yields_to_duplicate());
        let answer = Hello {
            cluster_uuid: 5,
            ..process(2, 7, "b:1")
        };
        links.opened(2, "b:1", &answer).unwrap();
        assert!(!links.yields_to_duplicate());
    }

    /// The others must connect to a member again after a copy of it has run while it was suspended.
    #[test]
    fn the_original_is_taken_again_when_its_copy_is_gone() {
        let mut links = links();
        let (original, copy) = (process(2, 7, "b:1"), process(2, 8, "c:1"));
        links.receive(&copy).unwrap();
        assert!(links.opened(2, "b:1", &original).is_err());
        let gone = Failure {
            address: "c:1".to_owned(),
            why: "nobody answers".to_owned(),
            is_refusal: false,
        };
        links.failed(0, 2, gone, None);
        assert!(links.opened(2, "b:1", &original).is_ok());
        assert!(links.check(0, 2, 8).is_err());
    }

    /// A member that was suspended can accept the Hello of a dead process after that of its successor.
    #[test]
    fn a_process_is_gone_when_another_cluster_answers_at_its_address() {
        let mut links = links();
        let (dead, moved) = (process(2, 7, "b:1"), process(2, 8, "c:1"));
        links.receive(&dead).unwrap();
        let refusal = Failure {
            address: "b:1".to_owned(),
            why: "refused".to_owned(),
            is_refusal: true,
        };
        links.failed(0, 2, refusal.clone(), None);
        assert!(
            links.opened(2, "c:1", &moved).is_err(),
            "it may have refused itself"
        );

        let stranger = (Responder::Member(2), Verdict::OtherCluster(9));
        links.failed(0, 2, refusal, Some(stranger));
        assert!(links.opened(2, "c:1", &moved).is_ok());
    }

    #[test]
    fn a_process_that_answers_at_the_same_address_is_the_next_one() {
        let mut links = links();
        links.receive(&process(2, 7, "b:1")).unwrap();
        assert_eq!(links.opened(2, "b:1", &process(2, 8, "b:1")), Ok(false));
        assert!(links.doubts(&process(2, 8, "b:1")).is_empty());
        // A request is accepted from any process.
        let question = process(2, 0, "x:1");
        assert!(links.doubts(&question).is_empty() && links.receive(&question).is_ok());
        assert_eq!(addresses(&links, 0, 2), ["b:1"]);
    }

    /// A member that lost its data must be refused as soon as the records show this, even if it was accepted before.
    #[test]
    fn a_member_without_its_data_is_not_heard_as_soon_as_that_is_known() {
        let mut links = links();
        links.receive(&process(2, 7, "b:1")).unwrap();
        let mut cluster = ClusterState::default();
        let mut learn = |incarnation| {
            let record = MemberRecord {
                id: 2,
                incarnation,
                ..MemberRecord::default()
            };
            cluster.members.insert(2, record);
            links.learn(0, &cluster);
            links.check(0, 2, 7)
        };
        assert_eq!(learn(1), Ok(()));
        assert!(learn(2).unwrap_err().knows(2));
    }

    #[test]
    fn a_member_that_was_removed_is_talked_to_for_a_while() {
        let mut links = links();
        let cluster = ClusterState {
            removed: [2].into(),
            ..ClusterState::default()
        };
        links.learn(5, &cluster);
        links.learn(6, &cluster);
        assert_eq!(addresses(&links, 4 + REMOVED_PEER_GRACE, 2), ["b:1"]);
        assert!(links.check(4 + REMOVED_PEER_GRACE, 2, 0).is_ok());
        assert!(links.peers(5 + REMOVED_PEER_GRACE).is_empty());
        assert_eq!(
            links.check(5 + REMOVED_PEER_GRACE, 2, 0),
            Err(Rejection::Removed(2))
        );
    }

    #[test]
    fn records_and_settings_name_addresses() {
        let mut links = links();
        let mut cluster = ClusterState {
            uuid: 9,
            ..ClusterState::default()
        };
        for (id, address) in [(1, "a:2"), (2, "b:2"), (3, "c:2")] {
            let record = MemberRecord {
                id,
                peer_addresses: vec![address.to_owned()],
                ..MemberRecord::default()
            };
            cluster.members.insert(id, record);
        }
        assert_eq!(
            [links.learn(0, &cluster), links.learn(0, &cluster)],
            [Some(9), None]
        );
        assert_eq!(addresses(&links, 0, 2), ["b:1", "b:2"]);
        assert_eq!(addresses(&links, 0, 3), ["c:2"]);
        assert_eq!(links.peers(0).len(), 2);
        links.meet(&process(3, 1, "0.0.0.0:1"));
        assert_eq!(addresses(&links, 0, 3), ["c:2"], "nobody reaches it there");
    }

    /// Two members that were both added with wrong addresses must find each other if a third one knows both.
    #[test]
    fn a_peer_is_sought_where_the_others_met_it() {
        let mut links = links();
        let failure = Failure {
            address: "b:1".to_owned(),
            why: "nobody answers".to_owned(),
            is_refusal: false,
        };
        links.receive(&process(3, 9, "c:1")).unwrap();
        links.failed(0, 2, failure, None);
        assert_eq!(links.search(0), []);
        assert_eq!(links.search(1_000_000), [(3, "c:1".to_owned())]);
        let answer = Hello {
            others: BTreeMap::from([(2, vec!["b:2".to_owned()]), (4, vec!["d:1".to_owned()])]),
            ..process(3, 9, "c:1")
        };
        links.meet(&answer);
        assert_eq!(addresses(&links, 0, 2), ["b:1", "b:2"]);
        assert_eq!(
            addresses(&links, 0, 4),
            [""; 0],
            "the records decide who is a member"
        );
        links.receive(&process(2, 7, "b:2")).unwrap();
        assert_eq!(addresses(&links, 0, 2), ["b:2", "b:1"]);
        assert_eq!(links.hello(3).others[&2], ["b:2"]);
    }

    #[test]
    fn a_member_without_a_record_is_sought_where_the_others_met_it() {
        let mut links = links();
        links.receive(&process(2, 7, "b:1")).unwrap();
        links.expect_members(0, &voters(&[1, 2, 3]));
        assert_eq!(links.search(1_000_000), [(2, "b:1".to_owned())]);
        links.meet(&Hello {
            others: BTreeMap::from([(3, vec!["c:1".to_owned()]), (4, vec!["d:1".to_owned()])]),
            ..process(2, 7, "b:1")
        });
        assert_eq!(addresses(&links, 0, 3), ["c:1"]);
        assert_eq!(addresses(&links, 0, 4), [""; 0], "it is no member");

        links.expect_members(2_000_000, &voters(&[1, 2, 3]));
        assert_eq!(links.search(100_000_000), []);
    }

    /// Perhaps only one of the two can detect that their histories differ. The one without a leader needs to log it.
    #[test]
    fn a_member_knows_of_another_history_by_hearsay() {
        let mut links = links();
        let said = Rejection::OtherHistory("m2".to_owned()).verdict(1).unwrap();
        links.hear(2, "b:1", Some((Responder::Member(2), said)));
        assert!(links.has_conflict() && links.check(0, 2, 0).is_ok());
        links.opened(2, "b:1", &process(2, 7, "b:1")).unwrap();
        assert!(!links.has_conflict());
    }

    /// If both peers of a member moved and another cluster with the same names uses their old addresses, the member
    /// must not stop at its next start.
    #[test]
    fn another_cluster_at_the_old_address_of_a_peer_ends_nobody() {
        let configuration = Configuration::of_voters([1, 2, 3]);
        let other = |peer| Some((Responder::Member(peer), Verdict::OtherCluster(8)));
        let mut links = links();
        links.hear(3, "d:1", other(3));
        links.book.announce(2, vec!["c:1".to_owned()]);
        let mut hear = |second: Micros, address: &str, heard| {
            let failure = Failure {
                address: address.to_owned(),
                why: "why".to_owned(),
                is_refusal: true,
            };
            links.failed(second * 1_000_000, 2, failure, heard);
            links.conclusion(second * 1_000_000, &configuration)
        };
        assert_eq!(hear(0, "b:1", other(2)), None);
        assert_eq!(hear(1, "c:1", None), None);
        assert_eq!(hear(9, "b:1", other(2)), None, "it may be down");
        assert_eq!(hear(9, "c:1", other(2)), Some(Conclusion::OtherCluster(8)));

        let mut links = self::links();
        links.hear(2, "b:1", other(2));
        links.hear(3, "d:1", other(3));
        let conclusion = links.conclusion(9, &configuration);
        assert_eq!(conclusion, None, "they may have moved, and call");
    }

    #[test]
    fn a_removal_is_believed_when_a_majority_confirms_it() {
        let configuration = Configuration::of_voters([1, 2, 3]);
        let removed = |peer| Some((Responder::Member(peer), Verdict::Removed));
        let accepted = |peer| Some((Responder::Member(peer), Verdict::Accepted));
        let mut links = links();
        assert_eq!(links.on_removal_notice(2, &configuration), Inquiry::Ask(0));
        assert_eq!(links.on_removal_notice(2, &configuration), Inquiry::UnderWay);
        assert_eq!(links.inquired(&configuration), Inquiry::Ask(50_000));
        links.hear(3, "c:1", removed(3));
        assert_eq!(links.inquired(&configuration), Inquiry::Confirmed);
        assert_eq!(links.on_removal_notice(2, &configuration), Inquiry::Confirmed);

        let mut links = self::links();
        links.on_removal_notice(2, &configuration);
        for peer in [2, 3] {
            links.hear(peer, "x:1", accepted(peer));
        }
        let rounds = (1..).find(|_| links.inquired(&configuration) == Inquiry::Refuted);
        assert_eq!(rounds, Some(INQUIRIES_MIN));
    }
}
