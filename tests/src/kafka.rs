//! A Kafka client that uses the messages of another implementation.

use std::io;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// A connection to a Kafka listener.
#[derive(Debug)]
pub struct KafkaWire<S> {
    /// The byte stream.
    pub stream: S,
    sent: i32,
}

fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

impl<S: AsyncRead + AsyncWrite + Unpin> KafkaWire<S> {
    /// Uses a byte stream.
    pub const fn new(stream: S) -> Self {
        Self { stream, sent: 0 }
    }

    /// Sends a request. Returns its number.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn send<R: Request>(&mut self, request: &R, version: i16) -> io::Result<i32> {
        self.sent += 1;
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.sent);
        let mut frame = BytesMut::new();
        header.encode(&mut frame, R::header_version(version)).map_err(invalid)?;
        request.encode(&mut frame, version).map_err(invalid)?;
        self.stream.write_i32(i32::try_from(frame.len()).map_err(invalid)?).await?;
        self.stream.write_all(&frame).await?;
        self.stream.flush().await?;
        Ok(self.sent)
    }

    /// Reads a frame.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn frame(&mut self) -> io::Result<Bytes> {
        let length = self.stream.read_i32().await?;
        let mut frame = vec![0; usize::try_from(length).map_err(invalid)?];
        self.stream.read_exact(&mut frame).await?;
        Ok(frame.into())
    }

    /// Reads the response to the request with this number.
    ///
    /// # Errors
    /// The connection is broken, or the response belongs to another request.
    pub async fn receive<R: Request>(
        &mut self,
        sent: i32,
        version: i16,
    ) -> io::Result<R::Response> {
        let mut frame = self.frame().await?;
        let header_version = <R::Response as HeaderVersion>::header_version(version);
        let header = ResponseHeader::decode(&mut frame, header_version).map_err(invalid)?;
        if header.correlation_id != sent {
            return Err(invalid("responses have the order of the requests"));
        }
        R::Response::decode(&mut frame, version).map_err(invalid)
    }

    /// Sends a request and reads its response.
    ///
    /// # Errors
    /// See [`receive`](Self::receive).
    pub async fn call<R: Request>(&mut self, request: &R, version: i16) -> io::Result<R::Response> {
        let sent = self.send(request, version).await?;
        self.receive::<R>(sent, version).await
    }
}
