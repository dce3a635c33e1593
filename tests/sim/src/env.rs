//! What all parts of a world share: its clock and queue of events, its randomness, its trace, the network, and the
//! record of what must be true of all members together.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt::Arguments;

use bytes::Bytes;
use kvorum_mvcc::watch::{WatchOutput, WatchRequest};
use kvorum_raft::{Index, LogId, MemberId, Micros, Token};
use kvorum_replica::peers::Links;
use kvorum_replica::{AdminError, AdminReply, AdminRequest, Input};
use kvorum_testkit::Random;

use crate::bugs::Bug;
use crate::clients::{Answer, Request};
use crate::connections::{Call, Response};
use crate::disaster::Step;
use crate::lessees::LeaseTruth;
use crate::marks::{Mark, Marks};
use crate::network::{Frame, HostId, Network};
use crate::profile::Profile;
use crate::space::DiskPlan;
use crate::trace::Trace;
use crate::truth::Truth;
use crate::watchers::Connection;
use crate::{incidents, trials};

/// Something that happens at a time.
#[derive(Debug)]
pub(crate) enum Event {
    /// Inside a process; forgotten if that process has ended meanwhile.
    Process {
        host: MemberId,
        life: u64,
        what: ProcessEvent,
    },
    /// A frame reaches a member. `life`: only that process can take it, as its connection died with it.
    Arrival {
        from: MemberId,
        to: MemberId,
        life: Option<u64>,
        frame: Frame,
    },
    /// Somebody calls at an address; the answer reaches the caller.
    Call(Box<Call>),
    Response {
        from: HostId,
        to: HostId,
        life: u64,
        id: u64,
        until: Micros,
        reply: Box<Response>,
    },
    /// A member of another cluster calls one of this.
    StrangerCalls {
        host: HostId,
    },
    /// A member that lost its disk is started with an empty one.
    BeginAnew {
        host: HostId,
    },
    /// A copy of a member's directory that runs beside it is ended.
    EndCopy {
        host: HostId,
    },
    /// A client's request reaches a member.
    Request {
        host: MemberId,
        client: usize,
        attempt: u64,
        request: Request,
    },
    /// An answer reaches a client.
    Answer {
        client: usize,
        attempt: u64,
        answer: Answer,
    },
    /// A client stops waiting for this attempt.
    Timeout {
        client: usize,
        attempt: u64,
    },
    /// A client begins its next operation.
    Turn {
        client: usize,
    },
    /// A watcher looks whether it has to connect anew.
    WatcherTurn {
        watcher: usize,
    },
    /// It connects, it goes; something is sent to it; its connection broke.
    Watch {
        host: MemberId,
        connection: Connection,
        request: WatchRequest,
        progress: bool,
    },
    Unwatch {
        host: MemberId,
        connection: Connection,
    },
    Watched {
        connection: Connection,
        output: WatchOutput,
    },
    WatchBroken {
        connection: Connection,
    },
    /// An administrator's request reaches a member, and its answer comes back.
    Admin {
        host: MemberId,
        id: u64,
        request: AdminRequest,
    },
    AdminAnswer {
        id: u64,
        result: Result<AdminReply, AdminError>,
    },
    /// Somebody starts a process.
    Boot {
        host: MemberId,
    },
    /// Somebody ends it.
    Crash {
        host: MemberId,
        power: bool,
    },
    /// A member is restarted with the new version.
    Upgrade {
        host: MemberId,
    },
    /// Links work again.
    Unblock {
        links: Vec<(MemberId, MemberId)>,
    },
    /// A paused process runs again.
    Resume {
        host: MemberId,
    },
    /// A disk has its usual speed, its usual space again.
    DiskRecovers {
        host: MemberId,
    },
    /// The weather is as usual again.
    WeatherClears,
    /// The next fault is due; the administrator looks after the membership.
    NextFault,
    Administer,
    /// Whether the cluster serves is looked at.
    CheckService,
    /// Operators make their next mistake.
    Disaster(Step),
    /// A trial takes its next step.
    Trial(trials::Step),
    /// So does an incident.
    Incident(incidents::Step),
    /// Faults end; then the members must come together within a minute; then everything is looked at.
    Heal,
    Look,
}

/// What happens inside a process.
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// The replica's thread wakes up.
    Run,
    /// The log's writer has done what it took; or tries a full disk again.
    LogDone,
    LogRetry,
    /// The further syncs of that work have taken their time.
    LogSynced,
    /// The applier has done what it took.
    ApplyDone,
    /// A store with files is maintained.
    Upkeep,
    /// The log's reader has read.
    FetchDone {
        id: u64,
        from: Index,
        to: Index,
        bytes_max: usize,
    },
    /// Reads are served from a view taken now.
    ServeReads(Vec<u64>),
    /// The caller of this write disconnects.
    CallerLeaves(u64),
    /// The network says something of its own.
    Notice(Box<Input>),
    /// The connection to this machine broke; `handed`: the last forward on it.
    Disconnected {
        host: HostId,
        handed: Token,
    },
    /// The connection to this peer is tried again.
    Dial(MemberId),
    /// A call was answered, or its time is over.
    Answered {
        id: u64,
        reply: Response,
    },
    /// The connections are looked at; a joiner calls the cluster; all peers are asked whether this member was removed.
    Connections,
    Greet,
    Inquire,
    /// A snapshot's transfer is tried, again perhaps.
    Transfer {
        stream: u64,
    },
    /// A snapshot's transfer to this peer has gone on for too long without an answer.
    TransferTimeout {
        stream: u64,
        sent: u64,
    },
    /// A member with a damaged store asks for a snapshot.
    Rebuild,
    /// The watch hub's turn.
    Watch,
}

struct Scheduled {
    at: Micros,
    order: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    /// The earliest is the greatest: a `BinaryHeap` gives the greatest first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.order).cmp(&(self.at, self.order))
    }
}

/// Shared by all parts of a world. See the module's documentation.
pub(crate) struct Env {
    pub now: Micros,
    /// Events so far: the histories' clock, which tells apart what the same microsecond holds.
    pub events: u64,
    queue: BinaryHeap<Scheduled>,
    scheduled: u64,
    pub random: Random,
    pub trace: Trace,
    pub marks: Marks,
    pub net: Network,
    pub truth: Truth,
    pub leases: LeaseTruth,
    pub profile: Profile,
    pub bug: Option<Bug>,
    /// Members of other clusters, by their machines.
    pub strangers: BTreeMap<HostId, Links>,
    /// Members that once came back from an old backup.
    pub restored: BTreeSet<MemberId>,
    /// Acknowledged writes are lost: nothing can be said about histories.
    pub disaster: bool,
    /// What the members had committed that were away in it.
    pub committed_before: BTreeMap<MemberId, LogId>,
    pub trial: Option<trials::Running>,
    pub incident: Option<incidents::Course>,
    /// Set if the stores have files.
    pub disks: Option<DiskPlan>,
    /// Faults are over.
    pub calm: bool,
    /// The first thing that went wrong by itself.
    pub failure: Option<String>,
}

impl Env {
    pub(crate) fn new(random: Random, profile: Profile, trace: Trace, bug: Option<Bug>) -> Env {
        Env {
            now: 0,
            events: 0,
            queue: BinaryHeap::new(),
            scheduled: 0,
            random,
            trace,
            marks: Marks::default(),
            net: Network::default(),
            truth: Truth::new(bug.is_none_or(|bug| !bug.hides_from_invariants())),
            leases: LeaseTruth::default(),
            profile,
            bug,
            strangers: BTreeMap::new(),
            restored: BTreeSet::new(),
            disaster: false,
            committed_before: BTreeMap::new(),
            trial: None,
            incident: None,
            disks: None,
            calm: false,
            failure: None,
        }
    }

    /// Lets something happen after `delay`.
    pub(crate) fn schedule(&mut self, delay: Micros, event: Event) {
        self.scheduled += 1;
        self.queue.push(Scheduled {
            at: self.now + delay,
            order: self.scheduled,
            event,
        });
    }

    /// Moves on to the next event.
    pub(crate) fn next(&mut self) -> Option<Event> {
        let Scheduled { at, event, .. } = self.queue.pop()?;
        self.now = at;
        self.events += 1;
        Some(event)
    }

    pub(crate) fn note(&mut self, what: Arguments<'_>) {
        self.trace.note(self.now, what);
    }

    pub(crate) fn reach(&mut self, mark: Mark) {
        self.marks.reach(mark);
    }

    /// The run has failed. The first reason counts.
    pub(crate) fn fail(&mut self, why: String) {
        self.note(format_args!("FAILED: {why}"));
        self.failure.get_or_insert(why);
    }

    /// Fails if a check says so.
    pub(crate) fn must(&mut self, check: Result<(), String>) {
        if let Err(why) = check {
            self.fail(why);
        }
    }

    pub(crate) fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn link_delay(&mut self) -> Micros {
        20 + self.profile.slowness.latency + self.random.about(self.profile.link)
    }

    /// Sends a frame that takes part in the world's weather.
    pub(crate) fn transmit(&mut self, from: MemberId, to: MemberId, frame: Frame) {
        if self.net.is_blocked(from, to) {
            return self.not_sent(from, to, &frame);
        }
        let profile = &self.profile;
        let (mut loss, mut spikes) = (profile.loss, profile.delay_spikes);
        if self.net.bad_weather {
            (loss, spikes) = (loss + 100, spikes + 200);
        }
        if self.calm {
            (loss, spikes) = (0, 0);
        }
        let is_lost = self.random.per_mille(loss);
        if is_lost && !frame.is_of_transfer() {
            return self.not_sent(from, to, &frame);
        }
        let Some(queued) = self.net.lanes.enqueue(&self.profile, self.now, from, to, &frame) else {
            return self.not_sent(from, to, &frame);
        };
        if let Frame::Forward { id, .. } = frame {
            self.net.note_forward(from, to, id);
            if self.has_bug(Bug::ForwardCalledUnsent) && self.random.one_in(20) {
                self.notice(from, to, 500, 0, vec![id]);
            }
        }
        let mut delay = self.link_delay();
        if frame.is_of_transfer() && self.trial.is_some_and(|trial| [from, to].contains(&trial.sick)) {
            delay += self.net.transfer_delay;
        }
        if matches!(frame, Frame::Forward { .. }) {
            delay += self.forward_delay();
        }
        if is_lost {
            // TCP sends it again.
            delay += 200_000;
        }
        if self.random.per_mille(spikes) {
            delay += self.random.about(self.profile.election_timeout / 2);
        }
        let at = if self.profile.fifo {
            let unqueued = self.net.in_order(from, to, self.now + delay);
            self.net
                .lanes
                .in_order(&self.profile, from, to, &frame, unqueued + queued)
        } else {
            self.now + delay + queued
        };
        let copies = frame.may_be_repeated()
            && !self.calm
            && !self.disaster
            && self.random.per_mille(self.profile.duplication);
        if copies {
            self.reach(Mark::MessageDuplicated);
            let again = queued + delay + self.random.about(self.profile.link * 20);
            self.schedule(
                again,
                Event::Arrival {
                    from,
                    to,
                    life: None,
                    frame: frame.clone(),
                },
            );
        }
        // What a member has forgotten, nobody reminds it of.
        let life = if frame.may_be_repeated() && !self.disaster {
            None
        } else {
            Some(self.net.life(to))
        };
        self.schedule(
            at - self.now,
            Event::Arrival {
                from,
                to,
                life,
                frame,
            },
        );
    }

    /// A frame is not sent. Of a forward the sender may hear just that, as if there was no connection; otherwise it
    /// is lost like one that was.
    fn not_sent(&mut self, from: MemberId, to: MemberId, frame: &Frame) {
        match frame {
            Frame::Forward { id, .. } if !self.random.one_in(3) => {
                self.reach(Mark::ForwardUnsent);
                let delay = self.random.between(10, 5_000);
                self.notice(from, to, delay, 0, vec![*id]);
            }
            _ => self.lost(from, to),
        }
    }

    /// A frame is lost; its sender's connection may break with it.
    pub(crate) fn lost(&mut self, from: HostId, to: HostId) {
        if self.random.one_in(4) && self.net.may_notice(from, to, self.now) {
            let delay = self.random.between(1_000, 50_000);
            self.disconnect(from, to, delay);
        }
    }

    /// The connection that this machine opened to that one breaks.
    pub(crate) fn disconnect(&mut self, from: HostId, host: HostId, delay: Micros) {
        let handed = self.net.last_forward(from, host);
        let (life, what) = (self.net.life(from), ProcessEvent::Disconnected { host, handed });
        let host = from;
        self.schedule(delay, Event::Process { host, life, what });
    }

    /// There is no connection to this peer: its sender hears that a forward will not be sent, and now and then that nothing
    /// else is.
    pub(crate) fn unsent(&mut self, from: HostId, peer: MemberId, frame: &Frame) {
        let delay = self.random.between(10, 5_000);
        match frame {
            Frame::Forward { id, .. } => {
                self.reach(Mark::ForwardUnsent);
                self.notice(from, peer, delay, 0, vec![*id]);
            }
            _ if self.net.may_notice(from, peer, self.now) => self.notice(from, peer, delay, 0, Vec::new()),
            _ => {}
        }
    }

    /// Calls at an address.
    pub(crate) fn call(&mut self, call: Call) {
        let delay = self.link_delay();
        self.schedule(delay, Event::Call(Box::new(call)));
    }

    /// Answers a call.
    pub(crate) fn reply(&mut self, from: HostId, call: &Call, reply: Response) {
        let delay = self.link_delay();
        let reply = Event::Response {
            from,
            to: call.from,
            life: call.life,
            id: call.id,
            until: call.until,
            reply: Box::new(reply),
        };
        self.schedule(delay, reply);
    }

    /// What cannot get through is sent again, as TCP does, until nobody waits for it.
    pub(crate) fn send_again(&mut self, until: Micros, event: Event) {
        if self.now < until {
            let delay = self.random.between(50_000, 100_000);
            self.schedule(delay, event);
        }
    }

    fn notice(&mut self, from: MemberId, peer: MemberId, delay: Micros, handed: Token, unsent: Vec<Token>) {
        let notice = Input::Unreachable { peer, handed, unsent };
        let (life, what) = (self.net.life(from), ProcessEvent::Notice(Box::new(notice)));
        self.schedule(
            delay,
            Event::Process {
                host: from,
                life,
                what,
            },
        );
    }

    /// How long a client waits for an answer: at least so many election timeouts.
    pub(crate) fn patience(&mut self, timeouts_min: u64) -> Micros {
        match self.incident {
            Some(_) => incidents::PATIENCE,
            // A write that begins a segment of the log needs several syncs, on the leader and on a follower.
            None => {
                self.profile.wait_unit() * self.random.between(timeouts_min, 6)
                    + 12 * self.profile.slowness.sync.time
            }
        }
    }

    /// Sends a client's request to one of these members, if there are any, and sets the time after which the client
    /// stops waiting: `patience`, the member's own deadline, is over before it, most of the time.
    pub(crate) fn ask(
        &mut self,
        client: usize,
        attempt: u64,
        members: &[MemberId],
        patience: Micros,
        request: Request,
    ) {
        let way = self.random.between(30, 300);
        if !members.is_empty() {
            let host = *self.random.pick(members);
            self.schedule(
                way,
                Event::Request {
                    host,
                    client,
                    attempt,
                    request,
                },
            );
        }
        let patience = patience + self.random.below(50_000);
        self.schedule(patience, Event::Timeout { client, attempt });
    }

    /// Answers a client after the way back.
    pub(crate) fn answer(&mut self, client: usize, attempt: u64, answer: Answer) {
        let mut delay = self.random.between(30, 300);
        if matches!(answer, Answer::NotApplied) {
            delay += self.profile.backoff;
        }
        self.schedule(
            delay,
            Event::Answer {
                client,
                attempt,
                answer,
            },
        );
    }

    /// A hash of bytes, for the record of what is committed.
    pub(crate) fn hash(bytes: &Bytes) -> u64 {
        xxhash_rust::xxh3::xxh3_64(bytes)
    }
}
