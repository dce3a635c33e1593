//! Fetches `/metrics` from a client port of the source.

use std::io;

use kvorum_client::TlsOptions;
use kvorum_tls::{Connector, tcp};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;

use super::TIMEOUT;

const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// The response, with its head.
pub(crate) async fn fetch(url: &str, tls: &TlsOptions) -> io::Result<String> {
    tokio::time::timeout(TIMEOUT, connect_and_get(url, tls)).await?
}

/// Where a client URL leads. The source's list of members supplies these URLs.
pub(crate) enum ClientPort<'a> {
    Unix(&'a str),
    Tcp(&'a str),
    Tls {
        address: &'a str,
        host: &'a str,
        port: u16,
    },
}

impl<'a> ClientPort<'a> {
    pub(crate) fn parse(url: &'a str, tls: &TlsOptions) -> Option<ClientPort<'a>> {
        if let Some(path) = url.strip_prefix("unix://").or(url.strip_prefix("unix:")) {
            return Some(ClientPort::Unix(path));
        }
        match tls.endpoint(url)? {
            (false, address) => Some(ClientPort::Tcp(address)),
            (true, address) => {
                let (host, port) = address.rsplit_once(':')?;
                Some(ClientPort::Tls {
                    address,
                    host: host.trim_matches(['[', ']']),
                    port: port.parse().ok()?,
                })
            }
        }
    }
}

async fn connect_and_get(url: &str, tls: &TlsOptions) -> io::Result<String> {
    match ClientPort::parse(url, tls).ok_or(io::ErrorKind::InvalidInput)? {
        ClientPort::Unix(path) => get(UnixStream::connect(path).await?, "localhost").await,
        ClientPort::Tcp(address) => get(tcp::connect(address).await?, address).await,
        ClientPort::Tls { address, host, port } => {
            let connector = Connector {
                config: tls.config(kvorum_tls::HTTP_1).map_err(io::Error::other)?,
                host: host.to_owned(),
                port,
            };
            get(connector.stream().await?, address).await
        }
    }
}

async fn get(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> io::Result<String> {
    // A response of HTTP/1.0 has no chunks, and ends with the connection.
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {host}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = String::new();
    stream
        .take(RESPONSE_BYTES_MAX)
        .read_to_string(&mut response)
        .await?;
    Ok(response)
}
