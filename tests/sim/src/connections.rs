//! How a process finds its peers and is found: what the server's peer connections are around [`Links`].
//!
//! A member has one connection to each peer and sends on it; what it hears comes on those that its peers opened. To open
//! one, it calls at an address, and whoever listens there judges its Hello.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kvorum_mvcc::ClusterState;
use kvorum_raft::{MemberId, Micros, Token};
use kvorum_replica::peers::{
    Conclusion, Dialer, Failure, Hello, Inquiry, Leaderless, Links, PATIENCE, Rejection, Responder, Verdict,
    are_same_addresses,
};
use kvorum_replica::{Input, PeerMessage};

use crate::bugs::Bug;
use crate::damage::Rot;
use crate::env::{Env, ProcessEvent};
use crate::incidents::Incident;
use crate::marks::Mark;
use crate::network::{Frame, HostId};
use crate::process::{End, Process};

/// Between two looks at the connections, and at whether there is a leader.
const LOOK_INTERVAL: Micros = 100_000;
/// A joiner without a log calls the cluster so often.
const GREET_INTERVAL: Micros = 300_000;
/// As in the server: a process that runs answers the question whether it does within this time.
const RIVAL_PATIENCE: Micros = 1_000_000;

/// A Hello on its way to whoever listens at an address.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// The caller: its machine, its process, its number for this call.
    pub from: HostId,
    pub life: u64,
    pub id: u64,
    pub address: String,
    pub hello: Hello,
    /// The caller stops waiting.
    pub until: Micros,
}

/// What comes back.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    /// This process of this machine takes the caller.
    Taken { hello: Hello, host: HostId, life: u64 },
    /// This member does not.
    Refused { why: Rejection, by: MemberId },
    /// The connection is refused: nobody listens there, or a firewall says so.
    Closed,
    /// Nobody answered in time.
    Silence,
}

/// What a call is for.
#[derive(Debug)]
enum Purpose {
    /// A connection to this peer.
    Connect(MemberId),
    /// To learn whether another process runs with the data of a caller, which waits.
    Rival { doubt: u64 },
    /// To learn what this peer says about this member.
    Inquiry { peer: MemberId, left: Vec<String> },
    /// To be known in the cluster, or to hear where others are.
    Greeting,
    /// To send a snapshot.
    Transfer { stream: u64 },
}

/// A connection to a peer.
#[derive(Debug)]
struct Wire {
    addresses: Vec<String>,
    dialer: Dialer,
    /// The call that is to open it.
    call: u64,
    open: Option<(HostId, u64)>,
}

/// The connections of one process.
#[derive(Debug)]
pub(crate) struct Connections {
    pub links: Links,
    /// The applied index at which the cluster's records changed last.
    learned_at: u64,
    wires: BTreeMap<MemberId, Wire>,
    /// The process on each machine that was received last.
    speakers: BTreeMap<HostId, u64>,
    calls: BTreeMap<u64, (String, Purpose)>,
    last_call: u64,
    /// Callers that wait, and how many questions about each are open.
    doubts: BTreeMap<u64, (Box<Call>, usize)>,
    /// A peer's word that this member was removed, and how many others have still to say what they know.
    inquiry: Option<(PeerMessage, usize)>,
    leaderless: Leaderless,
    /// When it had a leader last, in the world's time.
    pub led_at: Micros,
    /// What the log said about peers that refuse, and last about why there is no leader.
    pub refusals: Vec<String>,
    pub report: Option<String>,
}

impl Connections {
    pub(crate) fn new(links: Links) -> Connections {
        Connections {
            links,
            wires: BTreeMap::new(),
            speakers: BTreeMap::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            doubts: BTreeMap::new(),
            inquiry: None,
            leaderless: Leaderless::default(),
            led_at: 0,
            refusals: Vec::new(),
            report: None,
            learned_at: 0,
        }
    }
}

impl Process {
    /// The process begins to look for its peers.
    pub(crate) fn begin_connections(&mut self, env: &mut Env) {
        self.net.led_at = env.now;
        let cluster = self.replica().cluster_with_leaving();
        self.learn_cluster(env, &cluster);
        self.greet(env);
        self.after(env, LOOK_INTERVAL, ProcessEvent::Connections);
    }

    /// The cluster's records changed.
    pub(crate) fn learn_cluster(&mut self, env: &mut Env, cluster: &ClusterState) {
        let now = self.clock.local(env.now);
        self.net.links.learn(now, cluster);
        self.net.learned_at = self.machine().applied().1;
        self.follow_links(env);
    }

    /// Whether the member would still have its present records of the others after a crash.
    pub(crate) fn has_durable_records(&self) -> bool {
        let has_learned_all =
            self.replica().cluster_with_leaving().members == self.machine().cluster().members;
        has_learned_all && self.net.learned_at <= self.durable_commit
    }

    /// Opens and gives up connections as the links want it.
    fn follow_links(&mut self, env: &mut Env) {
        let wanted = self.net.links.peers(self.clock.local(env.now));
        let keeps_addresses = env.has_bug(Bug::FirstAddressKept);
        self.net.wires.retain(|id, wire| {
            wanted
                .get(id)
                .is_some_and(|sought| keeps_addresses || are_same_addresses(&wire.addresses, sought))
        });
        for (peer, addresses) in wanted {
            if let Entry::Vacant(place) = self.net.wires.entry(peer) {
                place.insert(Wire {
                    dialer: Dialer::new(addresses.clone()),
                    addresses,
                    call: 0,
                    open: None,
                });
                self.dial(env, peer);
            }
        }
    }

    /// Tries to open the connection to this peer.
    pub(crate) fn dial(&mut self, env: &mut Env, peer: MemberId) {
        let wire = self.net.wires.get(&peer);
        let wire = wire.filter(|wire| wire.open.is_none() && wire.call == 0);
        if let Some(address) = wire.and_then(|wire| wire.dialer.address()).map(str::to_owned) {
            let hello = self.net.links.hello(peer);
            let call = self.call(env, address, hello, PATIENCE, Purpose::Connect(peer));
            self.net.wires.get_mut(&peer).expect("it was there").call = call;
        }
    }

    fn call(
        &mut self,
        env: &mut Env,
        address: String,
        hello: Hello,
        patience: Micros,
        purpose: Purpose,
    ) -> u64 {
        self.net.last_call += 1;
        let id = self.net.last_call;
        self.net.calls.insert(id, (address.clone(), purpose));
        let reply = Response::Silence;
        self.after(env, patience, ProcessEvent::Answered { id, reply });
        env.call(Call {
            from: self.host,
            life: self.life,
            id,
            address,
            hello,
            until: env.now + patience,
        });
        id
    }

    /// Somebody calls here.
    pub(crate) fn called(&mut self, env: &mut Env, call: Box<Call>) {
        let doubts = self.net.links.doubts(&call.hello);
        if doubts.is_empty() || self.net.links.judge(&call.hello).is_err() || env.has_bug(Bug::CopyTaken) {
            let answer = self.net.links.receive(&call.hello);
            return self.answer(env, &call, answer);
        }
        self.net.last_call += 1;
        let (doubt, member) = (self.net.last_call, call.hello.member);
        self.net.doubts.insert(doubt, (call, doubts.len()));
        for address in doubts {
            let question = self.net.links.question(member);
            self.call(env, address, question, RIVAL_PATIENCE, Purpose::Rival { doubt });
        }
    }

    /// Another process runs with the data of a caller at this address, or not.
    fn doubt_answered(&mut self, env: &mut Env, doubt: u64, address: &str, reply: &Response) {
        let Some((call, open)) = self.net.doubts.get_mut(&doubt) else {
            return;
        };
        *open -= 1;
        let is_duplicate =
            matches!(reply, Response::Taken { hello, .. } if Links::is_duplicate(&call.hello, hello));
        if !is_duplicate && *open > 0 {
            return;
        }
        let (call, _) = self.net.doubts.remove(&doubt).expect("it was there");
        let answer = if is_duplicate {
            Err(Rejection::Doubled {
                member: call.hello.member,
                at: address.to_owned(),
            })
        } else {
            self.net.links.receive(&call.hello)
        };
        self.answer(env, &call, answer);
    }

    fn answer(&mut self, env: &mut Env, call: &Call, answer: Result<Hello, Rejection>) {
        let reply = match answer {
            Ok(hello) => {
                // The late call of a dead process does not change who speaks on its successor's connection.
                if call.hello.boot != 0 && call.life == env.net.life(call.from) {
                    self.net.speakers.insert(call.from, call.hello.boot);
                }
                Response::Taken {
                    hello,
                    host: self.host,
                    life: self.life,
                }
            }
            Err(why) => {
                match why {
                    Rejection::Doubled { .. } => env.reach(Mark::CopyKeptOut),
                    Rejection::Removed(_) => env.reach(Mark::RemovedMemberReturned),
                    _ => {}
                }
                let by = self.id;
                Response::Refused { why, by }
            }
        };
        self.follow_links(env);
        env.reply(self.host, call, reply);
    }

    /// A call was answered, or its time is over.
    pub(crate) fn answered(&mut self, env: &mut Env, id: u64, reply: Response) -> Option<End> {
        let (address, purpose) = self.net.calls.remove(&id)?;
        match purpose {
            Purpose::Connect(peer) => return self.connected(env, id, peer, &address, reply),
            Purpose::Rival { doubt } => self.doubt_answered(env, doubt, &address, &reply),
            Purpose::Inquiry { peer, left } => self.inquiry_answered(env, peer, &address, left, reply),
            Purpose::Greeting => {
                if let Response::Taken { mut hello, .. } = reply
                    && hello.member != self.id
                {
                    hello.addresses.push(address);
                    self.net.links.meet(&hello);
                    self.follow_links(env);
                }
            }
            Purpose::Transfer { stream } => match reply {
                Response::Taken { host, .. } => self.offer(env, stream, host),
                _ => self.transfer_failed(env, stream, None),
            },
        }
        None
    }

    fn connected(
        &mut self,
        env: &mut Env,
        call: u64,
        peer: MemberId,
        address: &str,
        reply: Response,
    ) -> Option<End> {
        let (own, now) = (self.id, self.clock.local(env.now));
        // It may be sought elsewhere by now.
        let wire = self.net.wires.get_mut(&peer).filter(|wire| wire.call == call)?;
        wire.call = 0;
        let links = &mut self.net.links;
        let is_closed = matches!(reply, Response::Closed);
        let (why, is_refusal, heard) = match reply {
            Response::Taken { hello, host, life } => match links.opened(peer, address, &hello) {
                Ok(_) => {
                    wire.open = Some((host, life));
                    wire.dialer.connected();
                    return None;
                }
                Err(why) => (why, true, None),
            },
            Response::Refused { why, by } => {
                let verdict = why.verdict(own);
                if env.has_bug(Bug::OneAnswerEnds) && verdict.is_some() {
                    return Some(End::Removed);
                }
                let heard = verdict.map(|verdict| (Responder::Member(by), verdict));
                (why.to_string(), true, heard)
            }
            Response::Closed | Response::Silence => ("nobody answers".to_owned(), false, None),
        };
        let address = address.to_owned();
        let failure = Failure {
            address,
            why,
            is_refusal,
        };
        let text = failure.why.clone();
        if links.failed(now, peer, failure, heard) && is_refusal {
            self.net.refusals.push(text);
        }
        let has_refused = if is_closed {
            wire.dialer.refused()
        } else {
            wire.dialer.failed();
            false
        };
        let pause = wire.dialer.pause();
        // The server also waits until the peer's own connections have closed. The core must be safe without that.
        if has_refused && !env.has_bug_in(Incident::Kill) {
            self.push(env, Input::PeerRefused(peer));
        }
        self.after(env, pause, ProcessEvent::Dial(peer));
        match self
            .net
            .links
            .conclusion(now, self.replica().raft().latest_configuration())?
        {
            Conclusion::Removed => Some(End::Removed),
            // Nobody calls a removed member, so it rightly stops if strangers have taken the addresses that it knows.
            Conclusion::OtherCluster(_)
                if self
                    .replica()
                    .raft()
                    .latest_configuration()
                    .removed
                    .contains(&self.id) =>
            {
                Some(End::Removed)
            }
            Conclusion::OtherCluster(uuid) => {
                env.fail(format!(
                    "member {own} takes itself for one of another cluster than {uuid:x}"
                ));
                None
            }
        }
    }

    /// Whether whoever speaks from this machine is still heard.
    pub(crate) fn is_heard(&self, env: &Env, host: HostId, member: MemberId) -> bool {
        let boot = self.net.speakers.get(&host).copied().unwrap_or_default();
        let now = self.clock.local(env.now);
        self.net.links.check(now, member, boot).is_ok()
    }

    /// Sends on the connection to this peer; without one, the replica hears so.
    pub(crate) fn send_frame(&mut self, env: &mut Env, peer: MemberId, frame: Frame) {
        match self.host_of(env, peer) {
            Some(host) => env.transmit(self.host, host, frame),
            None => env.unsent(self.host, peer, &frame),
        }
    }

    /// The machine that this peer runs on, if it is connected to.
    fn host_of(&self, env: &Env, peer: MemberId) -> Option<HostId> {
        let (host, life) = self.net.wires.get(&peer)?.open?;
        (!env.net.is_known_gone(host, life, env.now)).then_some(host)
    }

    /// The connection to this machine broke. `handed`: the last forward that went on it.
    pub(crate) fn disconnected(&mut self, env: &mut Env, host: HostId, handed: Token) {
        let on_it = |(_, wire): &(&MemberId, &mut Wire)| wire.open.is_some_and(|open| open.0 == host);
        let Some((&peer, wire)) = self.net.wires.iter_mut().find(on_it) else {
            return;
        };
        wire.open = None;
        let pause = wire.dialer.pause();
        self.after(env, pause, ProcessEvent::Dial(peer));
        let unsent = if env.has_bug_in(Incident::Resets) {
            vec![handed]
        } else {
            Vec::new()
        };
        self.push(env, Input::Unreachable { peer, handed, unsent });
    }

    /// Looks at the connections, and whether the log has to say that there is no leader.
    pub(crate) fn look_at_connections(&mut self, env: &mut Env) {
        self.after(env, LOOK_INTERVAL, ProcessEvent::Connections);
        let open = self.net.wires.values().filter_map(|wire| wire.open);
        let gone = open.filter(|(host, life)| env.net.is_known_gone(*host, *life, env.now));
        for (host, _) in gone.collect::<Vec<_>>() {
            let handed = env.net.last_forward(self.host, host);
            self.disconnected(env, host, handed);
        }
        let (now, has_leader) = (self.clock.local(env.now), self.replica().leader() != 0);
        let configuration = self.assembly.replica.raft().latest_configuration();
        self.net.links.expect_members(now, configuration);
        for (peer, address) in self.net.links.search(now) {
            let question = self.net.links.question(peer);
            self.call(env, address, question, PATIENCE, Purpose::Greeting);
        }
        if self.net.leaderless.look(now, has_leader).is_some() && !env.has_bug(Bug::Silent) {
            let report = self.net.links.describe(|peer| peer.to_string());
            env.note(format_args!("{} has no leader: {report}", self.host));
            env.reach(Mark::LeaderMissed);
            self.net.report = Some(report);
        }
        if has_leader {
            (self.net.led_at, self.net.report) = (env.now, None);
        }
    }

    /// A joiner calls the cluster until its log names it: so the others learn where it is, even if another address was
    /// announced for it. So does a member whose store, which has the addresses of the others, did not open.
    pub(crate) fn greet(&mut self, env: &mut Env) {
        let configuration = self.replica().raft().latest_configuration();
        let now = self.clock.local(env.now);
        if !self.net.links.must_greet(now, configuration) && self.rot != Rot::Unreadable {
            return;
        }
        for address in env.net.addresses_but(self.host) {
            let hello = self.net.links.hello(0);
            self.call(env, address, hello, PATIENCE, Purpose::Greeting);
        }
        self.after(env, GREET_INTERVAL, ProcessEvent::Greet);
    }

    // Whether this member was removed.

    /// The core of a peer says so.
    pub(crate) fn on_removal_notice(&mut self, env: &mut Env, message: PeerMessage) {
        let configuration = self.assembly.replica.raft().latest_configuration();
        match self.net.links.on_removal_notice(message.from, configuration) {
            Inquiry::Confirmed => self.push(env, Input::Peer(message)),
            Inquiry::Ask(pause) => {
                self.net.inquiry = Some((message, 0));
                self.after(env, pause, ProcessEvent::Inquire);
            }
            Inquiry::UnderWay | Inquiry::Refuted => {}
        }
    }

    /// All peers are asked.
    pub(crate) fn inquire(&mut self, env: &mut Env) {
        let peers = self.net.links.peers(self.clock.local(env.now));
        let Some((_, awaited)) = &mut self.net.inquiry else {
            return;
        };
        if peers.is_empty() {
            return self.after(env, GREET_INTERVAL, ProcessEvent::Inquire);
        }
        *awaited = peers.len();
        for (peer, addresses) in peers {
            self.ask_peer(env, peer, addresses);
        }
    }

    fn ask_peer(&mut self, env: &mut Env, peer: MemberId, mut left: Vec<String>) {
        if !left.is_empty() {
            let (address, hello) = (left.remove(0), self.net.links.hello(peer));
            self.call(env, address, hello, PATIENCE, Purpose::Inquiry { peer, left });
            return;
        }
        let Some((message, awaited)) = &mut self.net.inquiry else {
            return;
        };
        *awaited -= 1;
        if *awaited > 0 {
            return;
        }
        let configuration = self.assembly.replica.raft().latest_configuration();
        match self.net.links.inquired(configuration) {
            Inquiry::Ask(pause) => self.after(env, pause, ProcessEvent::Inquire),
            Inquiry::Confirmed => {
                let message = message.clone();
                self.net.inquiry = None;
                self.push(env, Input::Peer(message));
            }
            Inquiry::Refuted | Inquiry::UnderWay => self.net.inquiry = None,
        }
    }

    fn inquiry_answered(
        &mut self,
        env: &mut Env,
        peer: MemberId,
        address: &str,
        mut left: Vec<String>,
        reply: Response,
    ) {
        match reply {
            Response::Taken { hello, .. } if hello.member == peer => {
                let heard = (Responder::Member(peer), Verdict::Accepted);
                self.net.links.hear(peer, address, Some(heard));
                left.clear();
            }
            Response::Refused { why, by } => {
                let verdict = why.verdict(self.id);
                let heard = verdict.map(|verdict| (Responder::Member(by), verdict));
                self.net.links.hear(peer, address, heard);
            }
            Response::Taken { .. } | Response::Closed | Response::Silence => {}
        }
        self.ask_peer(env, peer, left);
    }

    /// Calls this peer to send it a snapshot.
    pub(crate) fn call_for_transfer(&mut self, env: &mut Env, peer: MemberId, address: String, stream: u64) {
        let hello = self.net.links.hello(peer);
        self.call(env, address, hello, PATIENCE, Purpose::Transfer { stream });
    }
}
