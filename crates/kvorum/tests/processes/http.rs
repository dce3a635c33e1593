//! As much HTTP as curl needs here: one request a connection.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::program::PATIENCE;

/// Sends a request; gives the status and the body.
pub async fn request(method: &str, address: &str, path: &str, body: &[u8]) -> std::io::Result<(u16, String)> {
    let (status, _, body) = request_with(method, address, path, "", body).await?;
    Ok((status, body))
}

/// Sends a request with more headers, each of which ends with CRLF; gives the status, the head and the body.
pub async fn request_with(
    method: &str,
    address: &str,
    path: &str,
    headers: &str,
    body: &[u8],
) -> std::io::Result<(u16, String, String)> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        let length = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n"
        );
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(body).await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        std::io::Result::Ok(String::from_utf8_lossy(&answer).into_owned())
    };
    let answer = timeout(PATIENCE, exchange).await??;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.ok_or_else(|| std::io::Error::other(format!("not an answer: {answer:?}")))?;
    let body = match head.contains("transfer-encoding: chunked") {
        // JSON has no raw line breaks, so every second line is a chunk.
        true if head.contains("application/json") => body.split("\r\n").skip(1).step_by(2).collect(),
        _ => body.to_owned(),
    };
    Ok((status, head.to_owned(), body))
}
