//! Fetches `/metrics` from a client port of the source.

use std::io;

use kvorum_client::TlsOptions;
use kvorum_tls::Connector;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::TIMEOUT;

const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// The response, with its head.
pub(crate) async fn fetch(url: &str, tls: &TlsOptions) -> io::Result<String> {
    tokio::time::timeout(TIMEOUT, connect_and_get(url, tls)).await?
}

async fn connect_and_get(url: &str, tls: &TlsOptions) -> io::Result<String> {
    if let Some(path) = url.strip_prefix("unix://").or(url.strip_prefix("unix:")) {
        return get(UnixStream::connect(path).await?, "localhost").await;
    }
    match tls.endpoint(url).ok_or(io::ErrorKind::InvalidInput)? {
        (false, address) => get(TcpStream::connect(address).await?, address).await,
        (true, address) => {
            let (host, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
            let connector = Connector {
                config: tls.config(kvorum_tls::HTTP_1).map_err(io::Error::other)?,
                host: host.trim_matches(['[', ']']).to_owned(),
                port: port.parse().map_err(io::Error::other)?,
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
