//! The invariant that repetition is bounded: a leader does not fill a link with copies of one append.

use std::collections::BTreeMap;

use kvorum_raft::{Index, MemberId, Message, MessageBody, Micros, Term};

use crate::env::Env;

/// Copies within one election timeout. A retry at each heartbeat stays below this, and one for each read does not.
const COPIES_MAX: u32 = 16;

#[derive(Debug, Default)]
struct Copies {
    /// The term, the stream's epoch, and the index before the entries.
    append: (Term, u64, Index),
    count: u32,
    since: Micros,
}

/// The last append with data that a process has sent to each peer.
#[derive(Debug, Default)]
pub(crate) struct Repeats(BTreeMap<MemberId, Copies>);

impl Repeats {
    pub(crate) fn check(&mut self, env: &mut Env, message: &Message) {
        // A repeated probe may carry a leader's empty entry, which is no larger than a heartbeat (RP2).
        let append = match &message.body {
            MessageBody::Append {
                epoch, prev, entries, ..
            } if entries.iter().any(|entry| !entry.data.is_empty()) => (message.term, *epoch, prev.index),
            _ => return,
        };
        let copies = self.0.entry(message.to).or_default();
        if copies.append != append || env.now > copies.since + env.profile.election_timeout {
            *copies = Copies {
                append,
                count: 0,
                since: env.now,
            };
        }
        copies.count += 1;
        if copies.count > COPIES_MAX {
            env.fail(format!(
                "member {} sends the same entries to member {} {} times in one election timeout",
                message.from, message.to, copies.count
            ));
        }
    }
}
