//! Sessions: they make a retried write take effect once (Raft thesis, section 6.3).
//!
//! A session is registered through the log and numbers its writes. The cluster keeps the replies of the last [`WINDOW`]
//! numbers, so a number that may be retried must stay inside: **newest minus oldest pending is below [`WINDOW`] in
//! every session**. More writes in flight use more sessions.
//!
//! A write is not retried after its caller has given up, so its number may leave the window and the session stays
//! usable. If such a write arrives late, the cluster applies it once or refuses it.
//!
//! Writes go out without a session, and therefore once, if the cluster has no sessions or no room for another one.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::error::Error;
use crate::shared::Shared;

/// Sequences of one session whose replies the cluster keeps.
pub(crate) const WINDOW: u64 = 64;
/// Most sessions that one client opens; beyond `SESSIONS_MAX * WINDOW` writes in flight, writes wait.
const SESSIONS_MAX: usize = 256;
/// How long no session is registered after the cluster had no room for one.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Session {
    id: u64,
    /// The next sequence to give out, from 1 on.
    next: u64,
    /// Sequences that may be sent again.
    pending: BTreeSet<u64>,
}

impl Session {
    fn has_room(&self) -> bool {
        let oldest = self.pending.first();
        oldest.is_none_or(|oldest| self.next - oldest < WINDOW)
    }
}

#[derive(Debug, Default)]
struct State {
    sessions: Vec<Session>,
    unsupported: bool,
    refused_until: Option<Instant>,
}

/// The sessions of one client.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    state: Mutex<State>,
    /// The registration in progress. It outlives the write that needed it: the next write takes the session.
    pub(crate) registration: Shared<(), Error>,
    /// Notified whenever a session may have room.
    pub(crate) changed: Notify,
}

/// The right to send one write under one number, as often as necessary. Dropping it ends that right.
#[derive(Debug)]
pub(crate) struct Permit {
    sessions: Arc<Sessions>,
    id: u64,
    seq: u64,
}

/// How a write can be sent now.
#[derive(Debug)]
pub(crate) enum Admission {
    /// Under this number.
    Permit(Permit),
    /// Without a session.
    Without,
    /// After a session was registered.
    Register,
    /// After another write has ended.
    Wait,
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while the lock is held")
    }

    /// Takes a number, if a session has room.
    pub(crate) fn admit(self: &Arc<Self>) -> Admission {
        let mut state = self.lock();
        if state.unsupported {
            return Admission::Without;
        }
        if let Some(session) = state.sessions.iter_mut().find(|session| session.has_room()) {
            let seq = session.next;
            session.next += 1;
            session.pending.insert(seq);
            return Admission::Permit(Permit {
                sessions: self.clone(),
                id: session.id,
                seq,
            });
        }
        if state.refused_until.is_some_and(|until| Instant::now() < until) {
            return Admission::Without;
        }
        match state.sessions.len() < SESSIONS_MAX {
            true => Admission::Register,
            false => Admission::Wait,
        }
    }

    /// The cluster opened this session.
    pub(crate) fn registered(&self, id: u64) {
        self.lock().sessions.push(Session {
            id,
            next: 1,
            pending: BTreeSet::new(),
        });
        self.changed.notify_waiters();
    }

    /// Another site is the primary, and sites do not share sessions. Pending writes keep their numbers, which that site refuses.
    pub(crate) fn forget_all(&self) {
        *self.lock() = State::default();
        self.changed.notify_waiters();
    }

    /// The cluster does not know sessions.
    pub(crate) fn unsupported(&self) {
        self.lock().unsupported = true;
    }

    /// The cluster has no room for another session at the moment.
    pub(crate) fn refused(&self) {
        self.lock().refused_until = Some(Instant::now() + REFUSAL_TIME);
    }
}

impl Permit {
    /// The value of the `kvorum-session` metadata.
    pub(crate) fn metadata(&self) -> String {
        format!("{}-{}", self.id, self.seq)
    }

    /// The cluster no longer knows the session, so no further write uses it.
    pub(crate) fn expired(self) {
        self.sessions
            .lock()
            .sessions
            .retain(|session| session.id != self.id);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.sessions.lock();
        if let Some(session) = state.sessions.iter_mut().find(|session| session.id == self.id) {
            session.pending.remove(&self.seq);
        }
        drop(state);
        self.sessions.changed.notify_waiters();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn permit(sessions: &Arc<Sessions>) -> Permit {
        match sessions.admit() {
            Admission::Permit(permit) => permit,
            other => panic!("expected a permit, got {other:?}"),
        }
    }

    #[test]
    fn the_window_counts_from_the_oldest_pending_number() {
        let sessions = Arc::new(Sessions::default());
        sessions.registered(7);
        let oldest = permit(&sessions);
        assert_eq!(oldest.metadata(), "7-1");
        for seq in 2..=WINDOW {
            assert_eq!(permit(&sessions).metadata(), format!("7-{seq}"));
        }
        // 65 - 1 = 64: the oldest reply would leave the window.
        assert!(matches!(sessions.admit(), Admission::Register));
        sessions.registered(8);
        assert_eq!(permit(&sessions).metadata(), "8-1");
        drop(oldest);
        assert_eq!(permit(&sessions).metadata(), "7-65");
    }

    #[test]
    fn writes_wait_when_all_sessions_are_full() {
        let sessions = Arc::new(Sessions::default());
        let mut permits = Vec::new();
        for id in 1..=SESSIONS_MAX as u64 {
            sessions.registered(id);
            permits.extend((0..WINDOW).map(|_| permit(&sessions)));
        }
        assert!(matches!(sessions.admit(), Admission::Wait));
        permits.remove(0);
        assert_eq!(permit(&sessions).metadata(), "1-65");
    }

    #[test]
    fn an_expired_session_is_not_used_again() {
        let sessions = Arc::new(Sessions::default());
        sessions.registered(7);
        let (expired, other) = (permit(&sessions), permit(&sessions));
        expired.expired();
        assert!(matches!(sessions.admit(), Admission::Register));
        sessions.registered(9);
        drop(other);
        assert_eq!(permit(&sessions).metadata(), "9-1");
    }

    #[test]
    fn a_refusal_counts_for_a_while_and_not_where_a_session_has_room() {
        let sessions = Arc::new(Sessions::default());
        sessions.refused();
        assert!(matches!(sessions.admit(), Admission::Without));
        sessions.lock().refused_until = Some(Instant::now());
        assert!(matches!(sessions.admit(), Admission::Register));
        sessions.registered(7);
        sessions.refused();
        assert_eq!(permit(&sessions).metadata(), "7-1");
        sessions.unsupported();
        assert!(matches!(sessions.admit(), Admission::Without));
    }
}
