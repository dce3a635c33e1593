//! Callers that disconnect while their writes wait, and the invariant that protects later writes from them (FW5): a member
//! neither appends nor forwards a write after its caller has left, or after its deadline.
//!
//! The checkers of histories cannot find a violation, because they let a write with an unknown outcome take effect at any
//! later time. So the invariant is checked on the replica's effects.

use bytes::Bytes;
use kvorum_model::LogEntry;
use kvorum_raft::{Entry, EntryKind};
use kvorum_replica::Proposal;

use crate::clients::Answer;
use crate::env::{Env, ProcessEvent};
use crate::incidents::Incident;
use crate::process::Process;

impl Process {
    /// Records the deadline of a new write, and decides whether its caller disconnects before that.
    pub(crate) fn caller_arrives(&mut self, env: &mut Env, write: &Proposal) {
        self.wanted_until.insert(write.seq, write.deadline);
        let timeout = env.profile.election_timeout;
        let stay = if env.is_during(Incident::CallersLeave) {
            timeout / 2
        } else if !env.calm && env.random.one_in(8) {
            // Short stays end while the write waits for the log, and long ones during an election.
            let stay_max = *env
                .random
                .pick(&[env.profile.disk, timeout, timeout, 2 * timeout]);
            env.random.between(0, stay_max)
        } else {
            return;
        };
        self.after(env, stay, ProcessEvent::CallerLeaves(write.seq));
    }

    /// The connection of the caller of write `seq` closes, unless the write is answered.
    pub(crate) fn caller_leaves(&mut self, env: &mut Env, seq: u64) {
        let Some(caller) = self.writes.remove(&seq) else {
            return;
        };
        env.note(format_args!("{} « the caller of write {seq} leaves", self.id));
        env.answer(caller.client, caller.attempt, Answer::Unknown);
        let deadline = self.wanted_until.insert(seq, self.clock.local(env.now));
        if !env.has_bug_in(Incident::CallersLeave) {
            self.assembly
                .replica
                .cancel_write(seq, deadline.expect("the caller has arrived"));
        }
    }

    /// Checks the entries of a log write that this member has appended as the leader.
    pub(crate) fn check_appended(&self, env: &mut Env, entries: &[Entry]) {
        let raft = self.replica().raft();
        for entry in entries {
            if raft.is_leader() && entry.term == raft.term() && entry.kind == EntryKind::Command {
                self.check_wanted(env, "appends", &entry.data);
            }
        }
    }

    pub(crate) fn check_forwarded(&self, env: &mut Env, commands: &[Bytes]) {
        for command in commands {
            self.check_wanted(env, "forwards", command);
        }
    }

    fn check_wanted(&self, env: &mut Env, verb: &str, command: &Bytes) {
        if let Ok(origin) = LogEntry::peek_origin(command)
            && (origin.member, origin.boot) == (self.id, self.boot)
            && let Some(&until) = self.wanted_until.get(&origin.seq)
            && let Some(late) = self.clock.local(env.now).checked_sub(until)
        {
            env.fail(format!(
                "member {} {verb} write {}, whose caller has been gone for {late} µs",
                self.id, origin.seq
            ));
        }
    }
}
