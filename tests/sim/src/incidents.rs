//! Worlds with one incident and no other fault, which the clients of the other members must hardly notice.
//!
//! Each incident says whether a new leader must follow, and how soon. No request may fail, and no write may be applied
//! twice. The world then ends like any other: it is healed, and the checkers judge it.

use std::collections::BTreeMap;
use std::ops::Range;

use kvorum_raft::{MemberId, Micros, Term};
use kvorum_replica::{AdminRequest, Input, PeerBody, PeerMessage, TermBody};

use crate::env::{Env, Event};
use crate::host::Host;
use crate::marks::Mark;
use crate::nemesis;
use crate::world::{Plan, Report, Script, run_with};

const MS: Micros = 1000;
const T_MIN: Micros = 750 * MS;
const HEARTBEAT: Micros = 100 * MS;
/// How long clients wait for an answer.
pub(crate) const PATIENCE: Micros = 3 * T_MIN;
const STRIKE_AT: Micros = 6000 * MS;

/// What happens, and the rule in `docs/internals/raft.md` that it tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// The leader is killed, and is replaced within 250 ms (EL15).
    ///
    /// Planted bug: refused connections are not reported.
    Kill,
    /// The leader stops running, and is replaced right at the election timeout (EL16).
    ///
    /// Planted bug: every follower has the last rank.
    Freeze,
    /// A firewall refuses the connections of one follower, and the leader stays (EL15).
    ///
    /// Planted bug: the other followers believe that one.
    OneRefused,
    /// A firewall isolates a leader with a lease, which is not replaced before the lease ends (EL14).
    ///
    /// Planted bug: followers assume that the leader has no lease.
    LeaseHolderRefuses,
    /// Forwards arrive after their leader has handed over and was elected again (FW1).
    ///
    /// Planted bug: a forward is appended in any term.
    LateForwards,
    /// Connections to the leader break with forwards on them, and the leader stays (FW2, FW3).
    ///
    /// Planted bug: a forward is proposed again before the log has decided it.
    Resets,
    /// A follower gets its forwarded writes back in a snapshot. Their outcome is unknown (FW4).
    ///
    /// Planted bug: they are proposed again.
    Snapshot,
    /// The leader is partitioned and returns as a follower. The callers of the lost writes have disconnected by then (FW5).
    ///
    /// Planted bug: disconnects are not reported to the replica.
    CallersLeave,
}

impl Incident {
    /// All of them.
    pub const ALL: &[Incident] = &[
        Incident::Kill,
        Incident::Freeze,
        Incident::OneRefused,
        Incident::LeaseHolderRefuses,
        Incident::LateForwards,
        Incident::Resets,
        Incident::Snapshot,
        Incident::CallersLeave,
    ];

    /// Runs the world of this seed.
    pub fn run(self, seed: u64) -> Report {
        self.play(seed, false)
    }

    /// Runs the world of this seed with the planted bug.
    pub fn run_with_bug(self, seed: u64) -> Report {
        self.play(seed, true)
    }

    fn play(self, seed: u64, has_bug: bool) -> Report {
        run_with(&Incident::plan(seed), Some(self.script(has_bug)))
    }

    pub(crate) fn plan(seed: u64) -> Plan {
        Plan {
            duration: STRIKE_AT + PATIENCE + 2 * T_MIN,
            ..Plan::new(seed)
        }
    }

    pub(crate) fn script(self, has_bug: bool) -> Script {
        let course = Course {
            incident: self,
            has_bug,
            leader: 0,
            follower: 0,
            term: 0,
            struck_at: None,
            replaced_after: None,
            spared: 0,
        };
        Script::Incident(course)
    }

    /// The time after which another member must lead; `None` if the leader must stay.
    fn replacement(self) -> Option<Range<Micros>> {
        match self {
            Incident::Kill | Incident::LateForwards => Some(0..250 * MS),
            Incident::Freeze | Incident::LeaseHolderRefuses | Incident::CallersLeave => {
                Some(T_MIN - HEARTBEAT..T_MIN + HEARTBEAT)
            }
            Incident::OneRefused | Incident::Resets | Incident::Snapshot => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Choose,
    Strike,
    /// The connections to the leader break, or are refused.
    Disturb,
    Judge,
}

/// An incident under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Course {
    incident: Incident,
    has_bug: bool,
    /// The leader before the incident, one of its followers, and its term.
    leader: MemberId,
    follower: MemberId,
    term: Term,
    struck_at: Option<Micros>,
    replaced_after: Option<Micros>,
    /// The member that clients do not use, or 0.
    pub spared: MemberId,
}

impl Course {
    pub(crate) fn begin(self, env: &mut Env) {
        let profile = &mut env.profile;
        profile.election_timeout = T_MIN;
        profile.heartbeat_interval = HEARTBEAT;
        profile.lease_reads = self.incident == Incident::LeaseHolderRefuses;
        profile.flush_one_in = 1;
        profile.retain_bytes_max = if self.incident == Incident::Snapshot {
            0
        } else {
            1 << 30
        };
        env.calm = true;
        env.incident = Some(self);
        let phase = env.random.below(HEARTBEAT);
        env.schedule(STRIKE_AT - HEARTBEAT, Event::Incident(Step::Choose));
        env.schedule(STRIKE_AT + phase, Event::Incident(Step::Strike));
        env.schedule(STRIKE_AT + PATIENCE + T_MIN, Event::Incident(Step::Judge));
    }

    fn strike(&self, env: &mut Env, hosts: &mut BTreeMap<MemberId, Host>) {
        let Course { leader, follower, .. } = *self;
        env.note(format_args!("incident: {:?}", self.incident));
        match self.incident {
            Incident::Kill => hosts.get_mut(&leader).expect("hosts stay").crash(env, false),
            Incident::Freeze => hosts.get_mut(&leader).expect("hosts stay").pause(env),
            Incident::LeaseHolderRefuses => {
                for &other in hosts.keys().filter(|id| **id != leader) {
                    env.net.block(&[(leader, other), (other, leader)]);
                    env.disconnect(other, leader, 0);
                }
            }
            Incident::OneRefused | Incident::Resets => {
                for round in 0..4 {
                    env.schedule((1 + round) * 170 * MS, Event::Incident(Step::Disturb));
                }
            }
            Incident::LateForwards => {
                for (delay, host, target) in
                    [(HEARTBEAT, leader, follower), (3 * HEARTBEAT, follower, leader)]
                {
                    let request = AdminRequest::Transfer(target);
                    env.schedule(
                        delay,
                        Event::Admin {
                            host,
                            id: u64::MAX,
                            request,
                        },
                    );
                }
            }
            Incident::CallersLeave => {
                let others = hosts.keys().filter(|id| **id != leader);
                let links: Vec<_> = others
                    .flat_map(|&other| [(leader, other), (other, leader)])
                    .collect();
                env.net.block(&links);
                env.schedule(3 * T_MIN / 2, Event::Unblock { links });
            }
            Incident::Snapshot => {
                let links = vec![(leader, follower)];
                env.net.block(&links);
                env.schedule(T_MIN / 2, Event::Unblock { links });
            }
        }
    }

    fn disturb(&self, env: &mut Env, hosts: &mut BTreeMap<MemberId, Host>) {
        for host in hosts.values_mut().filter(|host| host.id != self.leader) {
            if self.incident == Incident::Resets {
                env.disconnect(host.id, self.leader, 0);
            } else if host.id == self.follower || self.has_bug {
                let process = host.process_mut().expect("nothing has ended it");
                process.push(env, Input::PeerRefused(self.leader));
            }
        }
    }

    fn judge(&self, env: &Env) -> Result<(), String> {
        if self.incident == Incident::Snapshot && env.marks.count(Mark::SnapshotInstalled) == 0 {
            return Err("no snapshot was installed".into());
        }
        match (self.replaced_after, self.incident.replacement()) {
            (None, None) => Ok(()),
            (Some(after), Some(expected)) if expected.contains(&after) => Ok(()),
            (after, expected) => Err(format!(
                "the leader was replaced after {after:?} µs, expected {expected:?}"
            )),
        }
    }
}

pub(crate) fn go_on(env: &mut Env, hosts: &mut BTreeMap<MemberId, Host>, step: Step) {
    let mut course = env.incident.expect("steps belong to an incident");
    match step {
        Step::Choose => {
            let Some(leader) = nemesis::leader(hosts) else {
                return env.fail("a healthy cluster has no leader".into());
            };
            course.leader = leader;
            if course.incident != Incident::CallersLeave {
                course.spared = leader;
            }
            course.follower = *hosts.keys().find(|id| **id != leader).expect("there are three");
            course.term = hosts[&leader]
                .process()
                .expect("a leader runs")
                .replica()
                .raft()
                .term();
        }
        Step::Strike => {
            course.struck_at = Some(env.now);
            course.strike(env, hosts);
        }
        Step::Disturb => course.disturb(env, hosts),
        Step::Judge => {
            let verdict = course.judge(env);
            env.must(verdict);
            course.struck_at = None;
            course.spared = 0;
        }
    }
    env.incident = Some(course);
}

impl Env {
    /// Whether this world has the planted bug of `incident`.
    pub(crate) fn has_bug_in(&self, incident: Incident) -> bool {
        self.incident
            .is_some_and(|course| course.incident == incident && course.has_bug)
    }

    /// Whether `incident` has begun, and is not judged yet.
    pub(crate) fn is_during(&self, incident: Incident) -> bool {
        self.incident
            .is_some_and(|course| course.incident == incident && course.struck_at.is_some())
    }

    /// Whether a connection across a partition is refused, instead of getting no answer.
    pub(crate) fn firewall_refuses(&mut self) -> bool {
        match self.incident {
            // Refused followers elect a new leader at once (EL15), which would be before the callers leave.
            Some(course) => course.incident != Incident::CallersLeave,
            None => self.random.one_in(8),
        }
    }

    /// A member leads `term`.
    pub(crate) fn note_leader(&mut self, term: Term) {
        if let Some(course) = &mut self.incident
            && let Some(struck_at) = course.struck_at
            && term > course.term
        {
            course.replaced_after.get_or_insert(self.now - struck_at);
        }
    }

    /// A request of a client has failed at `member`.
    pub(crate) fn note_failed_request(&mut self, member: MemberId) {
        if let Some(course) = self.incident
            && course.struck_at.is_some()
            && course.incident != Incident::Snapshot
            && member != course.leader
        {
            self.fail(format!("a request to member {member} fails"));
        }
    }

    /// What an incident adds to the time of a forward that is sent now.
    pub(crate) fn forward_delay(&mut self) -> Micros {
        let Some(Course {
            incident,
            struck_at: Some(struck_at),
            ..
        }) = self.incident
        else {
            return 0;
        };
        match incident {
            Incident::LateForwards if self.now < struck_at + HEARTBEAT => 5 * HEARTBEAT,
            // Some arrive before their recall, and some after it.
            Incident::Resets if self.now < struck_at + T_MIN => self.random.below(3 * HEARTBEAT),
            _ => 0,
        }
    }

    /// Changes a received message as a planted bug would read it. `own_term` is the receiver's.
    pub(crate) fn misread(&self, message: &mut PeerMessage, own_term: Term) {
        let PeerBody::InTerm { term, body } = &mut message.body else {
            return;
        };
        match body {
            TermBody::Announcement(announcement) if self.has_bug_in(Incident::Freeze) => {
                announcement.rank = u8::MAX
            }
            TermBody::Announcement(announcement) if self.has_bug_in(Incident::LeaseHolderRefuses) => {
                announcement.uses_lease = false;
            }
            TermBody::Forward { .. } if self.has_bug_in(Incident::LateForwards) => *term = own_term,
            _ => {}
        }
    }
}
