//! Finds out whether a peer port belongs to etcd. kvorum does not speak etcd's peer protocol, but the port tells its version.

use std::io;
use std::sync::Arc;

use kvorum_options::Address;
use kvorum_tls::{Connector, tcp};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::{Calls, ROUND_TRIP_TIMEOUT};

const ANSWER_BYTES_MAX: u64 = 4096;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl Calls {
    /// Whether etcd answers at the address. Call this after a call to kvorum has failed there: a port that kvorum shares with its
    /// clients answers in the same way.
    pub async fn is_etcd_at(&self, address: &str) -> bool {
        let Ok(Ok(stream)) = timeout(ROUND_TRIP_TIMEOUT, self.open_for_http1(address)).await else {
            return false;
        };
        let asked = timeout(ROUND_TRIP_TIMEOUT, Self::tells_etcds_version(stream, address)).await;
        matches!(asked, Ok(Ok(true)))
    }

    async fn open_for_http1(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let Address { host, port } = address.parse().map_err(io::Error::other)?;
        Ok(match &self.tls {
            Some(tls) if !self.plaintext_peers.permits(address) => {
                let mut config = ClientConfig::clone(&tls.calls());
                config.alpn_protocols.clear();
                let config = Arc::new(config);
                Box::new(Connector { config, host, port }.stream().await?)
            }
            _ => Box::new(tcp::connect(address).await?),
        })
    }

    async fn tells_etcds_version(mut stream: Box<dyn Stream>, address: &str) -> io::Result<bool> {
        let request = format!("GET /version HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        // etcd 3.4 does not always close the connection after its answer.
        let (mut stream, mut answer) = (stream.take(ANSWER_BYTES_MAX), Vec::new());
        while stream.read_buf(&mut answer).await? > 0 {
            if String::from_utf8_lossy(&answer).contains(r#"{"etcdserver":"#) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn etcd_is_recognized_although_it_keeps_the_connection_open() {
        for (body, is_etcd) in [(r#"{"etcdserver":"3.4.23"}"#, true), ("another server", false)] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let (address, calls) = (listener.local_addr().unwrap().to_string(), Calls::default());
            let answer = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream
                    .write_all(format!("HTTP/1.1 200 OK\r\n\r\n{body}").as_bytes())
                    .await
                    .unwrap();
                is_etcd.then_some(stream)
            };
            assert_eq!(tokio::join!(calls.is_etcd_at(&address), answer).0, is_etcd);
        }
    }
}
