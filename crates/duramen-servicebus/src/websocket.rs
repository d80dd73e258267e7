//! AMQP over WebSockets. The binary messages carry the bytes of an ordinary connection, which then
//! has the usual login and limits.

use std::io::{self, Cursor};
use std::pin::pin;
use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use duramen_env::Connection;
use duramen_net::Opened;
use duramen_net::limits::AUTHENTICATION_TIMEOUT;
use futures::future::{Either, select};
use futures::{SinkExt as _, StreamExt as _};
use http::HeaderValue;
use http::header::SEC_WEBSOCKET_PROTOCOL;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use tokio_websockets::{Limits, Message, ServerBuilder, WebSocketStream};

use crate::error::{Condition, Failure};
use crate::format::{AMQP_HEADER, SASL_HEADER};
use crate::node::Node;
use crate::{connection, limits};

const PATH: &str = "$servicebus/websocket";
/// Microsoft's name and the standard one.
const PROTOCOLS: [&str; 2] = ["AMQPWSB10", "amqp"];

/// What the first request of a connection asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FirstRequest {
    Http,
    /// A WebSocket with this subprotocol.
    WebSocket(&'static str),
    /// A WebSocket, which is refused with this status and reason.
    Refused(&'static str, &'static str),
}

/// Reads the head of the first request. The returned connection still has all its bytes.
pub(crate) async fn peek(opened: Opened) -> io::Result<(Opened, FirstRequest)> {
    let Opened { start, mut connection, remote } = opened;
    let mut head = start.to_vec();
    let wish = loop {
        if let Some(wish) = first_request(&head) {
            break wish;
        }
        let room = limits::UPGRADE_BYTES_MAX - head.len();
        if room == 0 || connection.read_buf(&mut (&mut head).limit(room)).await? == 0 {
            break FirstRequest::Http;
        }
    };
    let (input, output) = tokio::io::split(connection);
    let input = Cursor::new(head.split_off(start.len())).chain(input);
    Ok((Opened { start, connection: Box::new(tokio::io::join(input, output)), remote }, wish))
}

/// Returns `None` if the head is incomplete.
pub(crate) fn first_request(head: &[u8]) -> Option<FirstRequest> {
    let mut headers = [httparse::EMPTY_HEADER; limits::UPGRADE_HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(head) {
        Ok(httparse::Status::Complete(_)) => {}
        Ok(httparse::Status::Partial) => return None,
        Err(_) => return Some(FirstRequest::Http),
    }
    // Java's client sends a whole URL.
    let uri: http::Uri = request.path.and_then(|it| it.parse().ok()).unwrap_or_default();
    let path = percent_decode_str(uri.path()).decode_utf8_lossy();
    if request.method != Some("GET") || !path.trim_matches('/').eq_ignore_ascii_case(PATH) {
        return Some(FirstRequest::Http);
    }
    let values = |name: &'static str| {
        let named = request.headers.iter().filter(move |it| it.name.eq_ignore_ascii_case(name));
        named.map(|it| str::from_utf8(it.value).unwrap_or_default())
    };
    // A page could use the node through its visitor's browser. Python's client sends an origin too.
    let host = values("host").next();
    if values("origin").any(|it| it.split_once("://").map(|(_, authority)| authority) != host)
        || values("user-agent").any(|it| it.starts_with("Mozilla/"))
        || values("accept-language").next().is_some()
    {
        return Some(FirstRequest::Refused(
            "403 Forbidden",
            "requests from web browsers are not supported",
        ));
    }
    let mut offered = values("sec-websocket-protocol").flat_map(|it| it.split(','));
    Some(match offered.find_map(|name| PROTOCOLS.into_iter().find(|it| *it == name.trim())) {
        Some(protocol) => FirstRequest::WebSocket(protocol),
        None => FirstRequest::Refused(
            "400 Bad Request",
            "a WebSocket needs the subprotocol AMQPWSB10 or amqp",
        ),
    })
}

pub(crate) async fn refuse(mut opened: Opened, status: &str, reason: &str) -> io::Result<()> {
    let length = reason.len();
    let response = format!(
        "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-type: text/plain\r\n\
         content-length: {length}\r\n\r\n{reason}"
    );
    timeout(limits::WAIT_SLICE, async {
        opened.connection.write_all(response.as_bytes()).await?;
        opened.connection.shutdown().await
    })
    .await?
}

/// Answers the request, and serves the connection in the WebSocket.
pub(crate) async fn serve(
    node: Arc<Node>,
    opened: Opened,
    protocol: &'static str,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), Failure> {
    let remote = Arc::clone(&opened.remote);
    let builder = ServerBuilder::new()
        .limits(Limits::default().max_payload_len(Some(limits::WEBSOCKET_MESSAGE_BYTES_MAX)))
        .add_header(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol))
        .map_err(io::Error::other)?;
    let accepting = timeout(AUTHENTICATION_TIMEOUT, builder.accept(opened.rewound()));
    let (_, mut socket) = accepting.await.map_err(io::Error::from)?.map_err(io::Error::other)?;
    socket.flush().await.map_err(io::Error::other)?;

    let (mut inner, outer) = tokio::io::duplex(limits::WEBSOCKET_PIPE_BYTES);
    let serving = Box::pin(async move {
        let mut start = [0; 8];
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => return Ok(()),
            read = timeout(AUTHENTICATION_TIMEOUT, inner.read_exact(&mut start)) => {
                read.map_err(io::Error::from)??;
            }
        }
        if !matches!(start, AMQP_HEADER | SASL_HEADER) {
            return Err(Condition::Framing.because("expected the header of AMQP 1.0"));
        }
        connection::serve(node, Opened { start, connection: Box::new(inner), remote }, stopping)
            .await
    });
    match select(pin!(carry(socket, outer)), serving).await {
        // The links finish their work.
        Either::Left((carried, serving)) => serving.await.and(carried.map_err(Failure::from)),
        Either::Right((ended, carrying)) => {
            drop(timeout(limits::WAIT_SLICE, carrying).await);
            ended
        }
    }
}

/// Copies in both directions until one of them ends.
async fn carry(socket: WebSocketStream<Connection>, pipe: DuplexStream) -> io::Result<()> {
    let (sink, mut stream) = socket.split();
    let sink = Mutex::new(sink);
    let (mut from_node, mut to_node) = tokio::io::split(pipe);
    let inbound = async {
        while let Some(message) = stream.next().await {
            let message = message.map_err(io::Error::other)?;
            if message.is_binary() {
                to_node.write_all(message.as_payload()).await?;
            } else if message.is_text() {
                return Err(io::Error::other("AMQP needs binary messages"));
            } else if message.is_ping() {
                // The answers to a client that never reads would pile up.
                sink.lock().await.flush().await.map_err(io::Error::other)?;
            }
        }
        Ok(())
    };
    let outbound = async {
        let mut bytes = BytesMut::new();
        loop {
            bytes.reserve(limits::WEBSOCKET_PIPE_BYTES);
            if from_node.read_buf(&mut bytes).await? == 0 {
                let closing = Message::close(None, "");
                return sink.lock().await.send(closing).await.map_err(io::Error::other);
            }
            let message = Message::binary(bytes.split().freeze());
            sink.lock().await.send(message).await.map_err(io::Error::other)?;
        }
    };
    tokio::select! {
        biased;
        ended = outbound => ended,
        ended = inbound => ended,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_path_of_the_websocket_leaves_the_administration() {
        let wish = |target: &str| {
            let head = format!("GET {target} HTTP/1.1\r\nSec-WebSocket-Protocol: amqp\r\n\r\n");
            assert_eq!(first_request(&head.as_bytes()[..head.len() - 1]), None);
            first_request(head.as_bytes())
        };
        for target in ["/%24servicebus/websocket/", "https://h:443/$servicebus/websocket?a=1"] {
            assert_eq!(wish(target), Some(FirstRequest::WebSocket("amqp")));
        }
        for target in ["/$Resources/queues", "/orders/$servicebus/websocket"] {
            assert_eq!(wish(target), Some(FirstRequest::Http));
        }
    }
}
