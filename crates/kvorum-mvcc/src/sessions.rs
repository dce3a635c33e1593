//! Sessions: a retried request takes effect once (thesis §6.3).
//!
//! Per session the outcomes of the last [`limits::SESSION_WINDOW`] sequences are kept, in memory and in the store,
//! each with a hash of its request. Everything follows from applied entries: limits, times and removals are the
//! same on every replica, and after a restart.
//!
//! A full table makes room ([`crate::features::SESSIONS_MAKE_ROOM`]; before that level it refuses new sessions):
//! - Beyond [`limits::SESSIONS_MAX`] sessions, the one that was unused for the longest goes. While fewer than that many
//!   are opened within [`limits::SESSION_RETRY_MS`], no client that may still retry a request loses its session.
//! - Beyond [`limits::SESSIONS_BYTES_MAX`] bytes of outcomes, sessions go that were unused for that time. Those in use
//!   stay, and their outcomes are kept in the shortest form, which takes less than 100 bytes.
//!
//! A request under a session that is gone is refused, and never runs: its sender hears that the outcome is unknown.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kvorum_model::{DecodeError, Error, Reply, Revision, SessionRef, limits};
use kvorum_store::{StoreError, View};

use crate::layout::{SESSION, corrupt, session_key, session_reply_key};
use crate::records::{Fields, prefixed};

/// What a kept outcome takes beside its bytes.
const KEPT_BYTES: usize = 64;
/// Bytes before the outcome in its record: hash, index, revision, time.
const KEPT_HEADER_BYTES: usize = 32;

type Write = (Bytes, Option<Bytes>);

/// Most sessions that go for the bytes of one outcome: it is kept by the applier, on which all entries wait.
const FREED_PER_OUTCOME_MAX: usize = 4;

/// All sessions. Invariants: `bytes` is the sum over kept outcomes; `by_use` holds each session once.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    sessions: BTreeMap<u64, Session>,
    /// Time of the last use in ms, and ID: the one unused for the longest comes first.
    by_use: BTreeSet<(u64, u64)>,
    bytes: usize,
}

/// Invariants: `kept` ascends strictly by sequence; all are above `highest - SESSION_WINDOW`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Session {
    /// Whose it is; empty: of those whom nobody knows.
    user: Box<str>,
    used_ms: u64,
    highest: u64,
    kept: VecDeque<Kept>,
}

#[derive(Debug, PartialEq, Eq)]
struct Kept {
    seq: u64,
    request: u64,
    index: u64,
    revision: Revision,
    time_ms: u64,
    /// As [`crate::outcome`] writes it.
    outcome: Bytes,
}

/// What came of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ran {
    /// The index of the entry that ran it,
    pub index: u64,
    /// the revision after it,
    pub revision: Revision,
    /// and the outcome.
    pub result: Result<Reply, Error>,
    /// Whether the session has kept only the [outline](crate::outcome::outline) of the outcome.
    pub is_outline: bool,
}

/// What a session or an idempotency key says to a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Run it, then keep the outcome.
    Run,
    /// It ran before: this came of it.
    Again(Ran),
    /// Neither: never run it.
    Refused(Error),
}

impl Session {
    fn position(&self, seq: u64) -> Result<usize, usize> {
        self.kept.binary_search_by_key(&seq, |kept| kept.seq)
    }

    /// Whether a sequence is so old that its outcome may have been dropped.
    fn is_below_window(&self, seq: u64) -> bool {
        seq == 0 || seq.saturating_add(limits::SESSION_WINDOW) <= self.highest
    }
}

impl Kept {
    fn bytes(&self) -> usize {
        KEPT_BYTES + self.outcome.len()
    }

    fn record(&self) -> Bytes {
        let mut out = Vec::with_capacity(KEPT_HEADER_BYTES + self.outcome.len());
        out.extend_from_slice(&self.request.to_le_bytes());
        out.extend_from_slice(&self.index.to_le_bytes());
        out.extend_from_slice(&self.revision.to_le_bytes());
        out.extend_from_slice(&self.time_ms.to_le_bytes());
        out.extend_from_slice(&self.outcome);
        out.into()
    }
}

impl Sessions {
    /// Whether there is room for a new session, before the feature level at which the table makes some.
    pub fn check_room(&self) -> Result<(), Error> {
        if self.sessions.len() >= limits::SESSIONS_MAX || self.bytes >= limits::SESSIONS_BYTES_MAX {
            return Err(Error::TooManySessions);
        }
        Ok(())
    }

    /// Makes room for a new session: the one unused for the longest goes.
    pub fn make_room(&mut self, writes: &mut Vec<Write>) {
        while self.sessions.len() >= limits::SESSIONS_MAX
            && let Some(&(_, id)) = self.by_use.first()
        {
            self.remove(id, writes);
        }
    }

    /// Makes room for an outcome of session `id`, which is in use: sessions that nobody is expected to ask again go.
    pub fn free_bytes(&mut self, id: u64, time_ms: u64, writes: &mut Vec<Write>) {
        self.use_at(id, time_ms);
        for _ in 0..FREED_PER_OUTCOME_MAX {
            let idle_since = time_ms.saturating_sub(limits::SESSION_RETRY_MS);
            match self.by_use.first() {
                Some(&(used_ms, id)) if self.bytes >= limits::SESSIONS_BYTES_MAX && used_ms < idle_since => {
                    self.remove(id, writes);
                }
                _ => return,
            }
        }
    }

    /// Opens a session under the index of its entry.
    pub fn register(&mut self, id: u64, user: &str, time_ms: u64, writes: &mut Vec<Write>) -> Reply {
        self.by_use.insert((time_ms, id));
        self.sessions.insert(
            id,
            Session {
                user: user.into(),
                used_ms: time_ms,
                ..Session::default()
            },
        );
        writes.push((
            session_key(id),
            Some([&time_ms.to_le_bytes(), user.as_bytes()].concat().into()),
        ));
        Reply::Registered(id)
    }

    /// Notes the use of a session.
    fn use_at(&mut self, id: u64, time_ms: u64) {
        if let Some(session) = self.sessions.get_mut(&id)
            && session.used_ms != time_ms
        {
            self.by_use.remove(&(session.used_ms, id));
            self.by_use.insert((time_ms, id));
            session.used_ms = time_ms;
        }
    }

    /// Removes a session and the outcomes that it keeps.
    fn remove(&mut self, id: u64, writes: &mut Vec<Write>) {
        let session = self.sessions.remove(&id).expect("the caller has just found it");
        self.by_use.remove(&(session.used_ms, id));
        writes.push((session_key(id), None));
        for kept in session.kept {
            self.bytes -= kept.bytes();
            writes.push((session_reply_key(id, kept.seq), None));
        }
    }

    /// Decides about a request, of which `request` is a hash. A retry counts as a use of the session. Another user's
    /// session is as good as none: the outcomes that it keeps are not everybody's to see.
    pub fn admit(
        &mut self,
        session: SessionRef,
        user: &str,
        request: u64,
        time_ms: u64,
        writes: &mut Vec<Write>,
    ) -> Result<Admission, DecodeError> {
        let known = self.sessions.get_mut(&session.id);
        let Some(known) = known.filter(|known| *known.user == *user) else {
            return Ok(Admission::Refused(Error::SessionExpired));
        };
        match known.position(session.seq) {
            Ok(at) if known.kept[at].request != request => Ok(Admission::Refused(Error::SessionMismatch)),
            Ok(at) => {
                let kept = &mut known.kept[at];
                kept.time_ms = time_ms;
                writes.push((session_reply_key(session.id, session.seq), Some(kept.record())));
                let (result, is_outline) = crate::outcome::decode(&kept.outcome)?;
                let ran = Ran {
                    index: kept.index,
                    revision: kept.revision,
                    result,
                    is_outline,
                };
                self.use_at(session.id, time_ms);
                Ok(Admission::Again(ran))
            }
            Err(_) if known.is_below_window(session.seq) => Ok(Admission::Refused(Error::SessionExpired)),
            Err(_) => Ok(Admission::Run),
        }
    }

    /// Whether outcomes must be kept in their shortest form.
    pub fn is_scarce(&self) -> bool {
        self.bytes >= limits::SESSIONS_BYTES_MAX
    }

    /// Keeps the encoded outcome of a request that [`Sessions::admit`] let run.
    pub fn keep(
        &mut self,
        session: SessionRef,
        request: u64,
        time_ms: u64,
        ran: &Ran,
        outcome: Bytes,
        writes: &mut Vec<Write>,
    ) {
        let kept = Kept {
            seq: session.seq,
            request,
            index: ran.index,
            revision: ran.revision,
            time_ms,
            outcome,
        };
        self.use_at(session.id, time_ms);
        // The request itself may have removed the session.
        let Some(known) = self.sessions.get_mut(&session.id) else {
            return;
        };
        let at = known
            .position(session.seq)
            .expect_err("an admitted request has no outcome yet");
        writes.push((session_reply_key(session.id, session.seq), Some(kept.record())));
        self.bytes += kept.bytes();
        known.kept.insert(at, kept);
        known.highest = known.highest.max(session.seq);
        while let Some(oldest) = known.kept.front()
            && known.is_below_window(oldest.seq)
        {
            writes.push((session_reply_key(session.id, oldest.seq), None));
            self.bytes -= oldest.bytes();
            known.kept.pop_front();
        }
    }

    /// Removes those of `ids` that are unused for long enough at `time_ms`.
    pub fn expire(&mut self, ids: &[u64], time_ms: u64, writes: &mut Vec<Write>) {
        for id in ids {
            let session = self.sessions.get(id);
            if session.is_some_and(|session| is_idle(session.used_ms, time_ms)) {
                self.remove(*id, writes);
            }
        }
    }

    /// Up to `count` sessions that [`Sessions::expire`] would remove at `time_ms`; those unused for the longest.
    pub fn idle(&self, time_ms: u64, count: usize) -> Vec<u64> {
        let idle = self
            .by_use
            .iter()
            .take_while(|(used_ms, _)| is_idle(*used_ms, time_ms));
        idle.map(|(_, id)| *id).take(count).collect()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Bytes of kept outcomes.
    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reads what the store holds.
    pub fn load(view: &impl View) -> Result<Sessions, StoreError> {
        let mut sessions = Sessions::default();
        for item in prefixed(view, &[SESSION]) {
            let (key, record) = item?;
            sessions.load_record(&key, record)?;
        }
        let by_use = sessions
            .sessions
            .iter()
            .map(|(id, session)| (session.used_ms, *id));
        sessions.by_use = by_use.collect();
        Ok(sessions)
    }

    fn load_record(&mut self, key: &[u8], record: Bytes) -> Result<(), StoreError> {
        let number = |at: usize| u64::from_be_bytes(key[at..at + 8].try_into().expect("eight bytes"));
        let mut fields = Fields(&record);
        match key.len() {
            9 => {
                let used_ms = fields.u64()?;
                let user = String::from_utf8(fields.0.to_vec());
                let user = user.map_err(|_| corrupt("a session's user is not UTF-8"))?.into();
                self.sessions.insert(
                    number(1),
                    Session {
                        user,
                        used_ms,
                        ..Session::default()
                    },
                );
            }
            17 => {
                let (id, seq) = (number(1), number(9));
                let session = self
                    .sessions
                    .get_mut(&id)
                    .ok_or_else(|| corrupt("an outcome without its session"))?;
                let kept = Kept {
                    seq,
                    request: fields.u64()?,
                    index: fields.u64()?,
                    revision: fields.u64()? as Revision,
                    time_ms: fields.u64()?,
                    outcome: record.slice(KEPT_HEADER_BYTES..),
                };
                session.highest = seq;
                session.used_ms = session.used_ms.max(kept.time_ms);
                self.bytes += kept.bytes();
                session.kept.push_back(kept);
            }
            _ => return Err(corrupt("a session's key has another length")),
        }
        Ok(())
    }
}

fn is_idle(used_ms: u64, time_ms: u64) -> bool {
    time_ms >= used_ms.saturating_add(limits::SESSION_IDLE_MS)
}
