//! The state machine against a model, against crashes, and rule by rule.

#![allow(clippy::unwrap_used)]

mod api_tokens;
mod auth;
mod authors;
mod counted;
mod counts;
mod deletion_size;
mod differential;
mod expiry;
mod follow;
mod full_disk;
mod gaps;
mod idempotency;
mod join_tokens;
mod limited;
pub(crate) mod model;
pub(crate) mod random;
mod readers;
mod released;
mod rules;
mod sessions;
mod site;
mod store_reads;
mod upgrade;

use bytes::Bytes;
use kvorum_model::{Command, LogEntry, Once, Origin, PutRequest, SessionRef};
use kvorum_store::MemStore;

use super::{Applied, ApplyEntry, Options, Payload, StateMachine};

/// An entry of a member for which nobody waits.
pub(crate) fn entry(index: u64, command: Command) -> ApplyEntry {
    timed(index, index * 1000, None, command)
}

fn timed(index: u64, time_ms: u64, session: Option<SessionRef>, command: Command) -> ApplyEntry {
    let origin = Origin {
        member: 7,
        boot: 8,
        seq: 1000 + index,
    };
    let envelope = LogEntry {
        time_ms,
        origin,
        once: session.map(Once::Session),
        caller: None,
        command,
    };
    ApplyEntry {
        index,
        term: 1 + index / 50,
        payload: Payload::Command(envelope.encode()),
    }
}

pub(crate) fn put(key: &str, value: &str) -> Command {
    let (key, value) = (
        Bytes::copy_from_slice(key.as_bytes()),
        Bytes::copy_from_slice(value.as_bytes()),
    );
    Command::Put(PutRequest {
        key,
        value,
        ..PutRequest::default()
    })
}

pub(crate) fn open(store: MemStore) -> StateMachine<MemStore> {
    open_with(store, 16 * 3000)
}

/// With so much memory for records; with none, every look-up goes by filter, index or search.
fn open_with(store: MemStore, cache_bytes: usize) -> StateMachine<MemStore> {
    let options = Options {
        cache_bytes,
        ..Options::default()
    };
    StateMachine::resume(store, options).unwrap()
}

/// Applies one command as the next entry.
fn apply(machine: &mut StateMachine<MemStore>, command: Command) -> Applied {
    let index = machine.applied().1 + 1;
    machine
        .apply(&[entry(index, command)])
        .unwrap()
        .replies
        .pop()
        .unwrap()
}
