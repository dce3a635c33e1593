//! Opens a TCP connection to a host. Its addresses are tried side by side (RFC 8305), so a silent one hides no other.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::dns::{self, Resolved};

/// The head start of an address before the next one.
const HEAD_START: Duration = Duration::from_millis(250);
/// All head starts together. The last of many addresses must have its turn before the caller gives up.
const HEAD_STARTS_MAX: Duration = Duration::from_millis(750);

/// Connects to `host:port`, with `TCP_NODELAY`. The caller limits the time; see [`dns::unanswered`].
///
/// # Errors
/// The kind is `ConnectionRefused` only if each current address of the host has refused.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let malformed = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("`{address}` is not host:port"),
        )
    };
    let (host, port) = address.rsplit_once(':').ok_or_else(malformed)?;
    connect_to(host, port.parse().map_err(|_| malformed())?).await
}

pub(crate) async fn connect_to(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_resolved(dns::resolve(host.trim_matches(['[', ']'])).await?, port).await
}

pub(crate) async fn connect_resolved(mut resolved: Resolved, port: u16) -> io::Result<TcpStream> {
    for address in &mut resolved.addresses {
        address.set_port(port);
    }
    let stream = race(resolved, TcpStream::connect::<SocketAddr>).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

struct FailedAttempt {
    address: SocketAddr,
    error: io::Error,
}

/// Returns the first connection that opens, and ends the other attempts.
async fn race<T, F>(resolved: Resolved, attempt: fn(SocketAddr) -> F) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let head_start = HEAD_START.min(HEAD_STARTS_MAX / resolved.addresses.len().max(1) as u32);
    let mut waiting = resolved.addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut failures = Vec::new();
    loop {
        if let Some(address) = waiting.next() {
            let opening = attempt(address);
            attempts.spawn(async move { opening.await.map_err(|error| FailedAttempt { address, error }) });
        }
        let Ok(ended) = tokio::time::timeout(head_start, attempts.join_next()).await else {
            continue;
        };
        match ended.transpose()? {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(failure)) => failures.push(failure),
            None => return Err(summary(failures, resolved.is_previous)),
        }
    }
}

/// One error for all addresses.
fn summary(mut failures: Vec<FailedAttempt>, is_previous: bool) -> io::Error {
    let are_alike = failures
        .windows(2)
        .all(|pair| pair[0].error.kind() == pair[1].error.kind());
    if are_alike && !is_previous {
        return match failures.pop() {
            Some(failure) => failure.error,
            None => io::Error::other("DNS has no address for the host"),
        };
    }
    let each: Vec<String> = failures
        .iter()
        .map(|failure| format!("{} at {}", failure.error.kind(), failure.address))
        .collect();
    let caveat = if is_previous {
        " (DNS is slow, so its previous answer was used)"
    } else {
        ""
    };
    io::Error::other(each.join(", ") + caveat)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const OPEN: u16 = 1;
    const SLOW: u16 = 2;
    const SILENT: u16 = 3;
    const REFUSING: u16 = 4;
    const UNREACHABLE: u16 = 5;

    /// The port says how the address behaves.
    async fn attempt(address: SocketAddr) -> io::Result<u16> {
        match address.port() {
            SLOW => tokio::time::sleep(Duration::from_secs(1)).await,
            SILENT => std::future::pending().await,
            REFUSING => return Err(io::ErrorKind::ConnectionRefused.into()),
            UNREACHABLE => return Err(io::ErrorKind::HostUnreachable.into()),
            _ => {}
        }
        Ok(address.port())
    }

    async fn dial(ports: &[u16], is_previous: bool) -> io::Result<u16> {
        let addresses = ports
            .iter()
            .map(|port| SocketAddr::from(([127, 0, 0, 1], *port)))
            .collect();
        let resolved = Resolved {
            addresses,
            is_previous,
        };
        tokio::time::timeout(Duration::from_secs(2), race(resolved, attempt)).await?
    }

    #[tokio::test(start_paused = true)]
    async fn silent_addresses_hide_no_other() {
        assert_eq!(dial(&[SILENT, OPEN], false).await.unwrap(), OPEN);
        assert_eq!(dial(&[SLOW, REFUSING, SILENT], false).await.unwrap(), SLOW);
        let many = [&[SILENT; 30][..], &[OPEN]].concat();
        assert_eq!(dial(&many, false).await.unwrap(), OPEN);
    }

    #[tokio::test(start_paused = true)]
    async fn host_has_refused_only_if_each_current_address_has() {
        let has_refused = async |ports: &[u16], is_previous: bool| {
            dial(ports, is_previous).await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused
        };
        assert!(has_refused(&[REFUSING, REFUSING], false).await);
        assert!(!has_refused(&[REFUSING], true).await);
        assert!(!has_refused(&[], false).await);
        for other in [SILENT, UNREACHABLE] {
            assert!(!has_refused(&[REFUSING, other], false).await);
            assert!(!has_refused(&[other, REFUSING], false).await);
        }
    }
}
