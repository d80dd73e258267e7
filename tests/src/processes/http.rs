//! Requests the HTTP pages of a node for health, metrics and schemas.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Outcome;

/// Timeout for a page.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for a request that may wait for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

/// Returns the status and the body of a page.
///
/// # Errors
/// No connection, a timeout, or an invalid response.
pub async fn get(address: &str, path: &str) -> Outcome<(u16, String)> {
    tokio::time::timeout(TIMEOUT, request(address, &format!("GET {path}"), "", "")).await?
}

/// Sends a request such as `PUT /config`. Each line of `headers` must end with CR and LF.
///
/// # Errors
/// As [`get`].
pub async fn request(
    address: &str,
    line: &str,
    headers: &str,
    body: &str,
) -> Outcome<(u16, String)> {
    let asked = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!(
            "{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await?;
        Ok::<_, std::io::Error>(bytes)
    };
    let bytes = tokio::time::timeout(REQUEST_TIMEOUT, asked).await??;
    let text = String::from_utf8(bytes)?;
    let (head, body) = text.split_once("\r\n\r\n").ok_or("a response without a header")?;
    let status = head.split(' ').nth(1).ok_or("a response without a status")?;
    Ok((status.parse()?, body.to_owned()))
}
