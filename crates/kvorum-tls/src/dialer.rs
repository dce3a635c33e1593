//! Connections of long-lived clients. Each one uses the present certificates, and begins with a chosen address of its host.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use tonic::transport::Endpoint;
use tower_service::Service;

use crate::client::ClientTls;
use crate::connector::{Opening, Socket, secure};
use crate::dns::{self, Resolved};
use crate::greeting::AwaitsGreeting;
use crate::tcp;

/// Opens gRPC connections to one host and port.
#[derive(Debug)]
pub struct Dialer {
    host: String,
    port: u16,
    tls: Option<ClientTls>,
    has_credentials: Arc<AtomicBool>,
    /// The result of the last lookup. Addresses keep their order, even if DNS rotates them.
    addresses: Mutex<Vec<SocketAddr>>,
}

impl Dialer {
    /// `host` is a name or an IP address without brackets. Connections without `tls` use plaintext.
    pub fn new(host: &str, port: u16, tls: Option<ClientTls>) -> Arc<Dialer> {
        Arc::new(Dialer {
            host: host.to_owned(),
            port,
            tls,
            has_credentials: Arc::default(),
            addresses: Mutex::default(),
        })
    }

    /// From now on, no plaintext connection sends a request before its server has accepted plaintext. That costs a new
    /// connection one round trip. Call it before a request with credentials is made.
    pub fn protect_credentials(&self) {
        self.has_credentials.store(true, Ordering::Release);
    }

    /// The number of the host's addresses at the last successful lookup; 0 before the first.
    pub fn address_count(&self) -> usize {
        self.addresses().len()
    }

    /// Looks up the host.
    ///
    /// # Errors
    /// As [`dns::resolve`].
    pub async fn resolve(&self) -> io::Result<Resolved> {
        let mut resolved = dns::resolve(&self.host).await?;
        self.keep_order(&mut resolved.addresses);
        Ok(resolved)
    }

    /// Opens a channel to the address with this `rank`, or to a later one if that accepts no connection.
    pub fn open(self: Arc<Self>, endpoint: Endpoint, rank: usize) -> Opening {
        let connector = RankedConnector { dialer: self, rank };
        Box::pin(async move { endpoint.connect_with_connector(connector).await })
    }

    fn addresses(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn keep_order(&self, found: &mut [SocketAddr]) {
        let mut known = self.addresses();
        found.sort_by_key(|address| known.iter().position(|old| old == address).unwrap_or(usize::MAX));
        *known = found.to_vec();
    }

    async fn connect(&self, rank: usize) -> io::Result<Box<dyn Socket>> {
        let mut resolved = self.resolve().await?;
        let first = rank % resolved.addresses.len().max(1);
        resolved.addresses.rotate_left(first);

        let stream = tcp::connect_resolved(resolved, self.port).await?;
        match &self.tls {
            Some(tls) => Ok(Box::new(secure(stream, tls.config(), self.host.clone()).await?)),
            None => Ok(Box::new(AwaitsGreeting::new(
                stream,
                self.has_credentials.clone(),
            ))),
        }
    }
}

/// A channel calls this for its first connection, and whenever it reconnects by itself.
struct RankedConnector {
    dialer: Arc<Dialer>,
    rank: usize,
}

impl Service<Uri> for RankedConnector {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let dialer = self.dialer.clone();
        let rank = self.rank;
        Box::pin(async move { dialer.connect(rank).await.map(TokioIo::new) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_keep_their_ranks_when_dns_rotates_them() {
        let dialer = Dialer::new("store.test", 1, None);
        let addresses = |hosts: [u8; 3]| hosts.map(|host| SocketAddr::from(([127, 0, 0, host], 0)));
        for (found, expected) in [
            ([2, 3, 1], [2, 3, 1]),
            ([3, 1, 2], [2, 3, 1]),
            ([4, 1, 2], [2, 1, 4]),
        ] {
            let mut found = addresses(found);
            dialer.keep_order(&mut found);
            assert_eq!(found, addresses(expected));
        }
    }
}
