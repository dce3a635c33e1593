//! Resumption of TLS sessions. A resumed handshake has no certificates, so a session must end when the first certificate
//! that it relies on expires. Changed files end all sessions, because each configuration has its own cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use rustls::NamedGroup;
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, Tls12ClientSessionValue, Tls13ClientSessionValue,
};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::StoresServerSessions;

use crate::certificate::seconds;

/// Size of a cache of sessions. It is the default of rustls.
pub(crate) const SESSIONS_MAX: usize = 256;

/// The earliest expiry of the certificates that were accepted, in seconds since 1970.
#[derive(Debug)]
pub(crate) struct Deadline(AtomicI64);

impl Deadline {
    pub(crate) fn new() -> Arc<Deadline> {
        Arc::new(Deadline(AtomicI64::new(i64::MAX)))
    }

    pub(crate) fn limit(&self, end: i64) {
        self.0.fetch_min(end, Ordering::SeqCst);
    }

    fn get(&self) -> i64 {
        self.0.load(Ordering::SeqCst)
    }
}

fn has_passed(end: i64) -> bool {
    seconds(UnixTime::now()) > end
}

/// A port's cache as one connection uses it. Each session is stored with the connection's deadline, and passes it on to the
/// connection that resumes it.
#[derive(Debug)]
pub(crate) struct ServerSessions {
    pub(crate) cache: Arc<dyn StoresServerSessions>,
    pub(crate) deadline: Arc<Deadline>,
}

impl ServerSessions {
    fn resume(&self, mut stored: Vec<u8>) -> Option<Vec<u8>> {
        let (session, end) = stored.split_last_chunk()?;
        let end = i64::from_le_bytes(*end);
        if has_passed(end) {
            return None;
        }
        self.deadline.limit(end);
        stored.truncate(session.len());
        Some(stored)
    }
}

impl StoresServerSessions for ServerSessions {
    fn put(&self, key: Vec<u8>, mut session: Vec<u8>) -> bool {
        session.extend(self.deadline.get().to_le_bytes());
        self.cache.put(key, session)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.resume(self.cache.get(key)?)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.resume(self.cache.take(key)?)
    }

    fn can_cache(&self) -> bool {
        true
    }
}

/// A client's cache. rustls does not tell which certificate a session has, so the client resumes no session after the first
/// of its servers' certificates has expired.
#[derive(Debug)]
pub(crate) struct ClientSessions {
    cache: ClientSessionMemoryCache,
    deadline: Arc<Deadline>,
}

impl ClientSessions {
    pub(crate) fn new(deadline: Arc<Deadline>) -> ClientSessions {
        let cache = ClientSessionMemoryCache::new(SESSIONS_MAX);
        ClientSessions { cache, deadline }
    }
}

impl ClientSessionStore for ClientSessions {
    fn set_kx_hint(&self, server: ServerName<'static>, group: NamedGroup) {
        self.cache.set_kx_hint(server, group);
    }

    fn kx_hint(&self, server: &ServerName<'_>) -> Option<NamedGroup> {
        self.cache.kx_hint(server)
    }

    fn set_tls12_session(&self, server: ServerName<'static>, session: Tls12ClientSessionValue) {
        self.cache.set_tls12_session(server, session);
    }

    fn tls12_session(&self, server: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.cache
            .tls12_session(server)
            .filter(|_| !has_passed(self.deadline.get()))
    }

    fn remove_tls12_session(&self, server: &ServerName<'static>) {
        self.cache.remove_tls12_session(server);
    }

    fn insert_tls13_ticket(&self, server: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.cache.insert_tls13_ticket(server, ticket);
    }

    fn take_tls13_ticket(&self, server: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.cache
            .take_tls13_ticket(server)
            .filter(|_| !has_passed(self.deadline.get()))
    }
}
