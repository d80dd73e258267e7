//! Hides the message types of unary calls from tonic.
//!
//! tonic's code is generic over the messages, so the compiler would generate it again for each
//! call, in each crate. The generated clients and servers go through this module instead, and all
//! calls share one copy.

use bytes::{Buf as _, Bytes};
use prost::Message;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body as HttpBody, StdError};
use tonic::{Request, Response, Status};

#[cfg(feature = "server")]
pub(crate) use server::handler;

/// Makes a unary call.
pub(crate) async fn call<T, M, R>(
    client: &mut Grpc<T>,
    request: Request<M>,
    path: PathAndQuery,
    codec: AnyCodec,
) -> Result<Response<R>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
    M: Message + 'static,
    R: Message + Default,
{
    let response = client.unary(request.map(AnyMessage::new), path, codec).await?;
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// A message of any type, to be sent.
pub(crate) struct AnyMessage(Box<dyn Encode>);

impl AnyMessage {
    fn new(message: impl Message + 'static) -> Self {
        Self(Box::new(message))
    }
}

trait Encode: Send + Sync {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), prost::EncodeError>;
}

impl<M: Message> Encode for M {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), prost::EncodeError> {
        self.encode(buffer)
    }
}

/// Encodes any message, and leaves received ones encoded.
pub(crate) struct AnyCodec;

impl Codec for AnyCodec {
    type Encode = AnyMessage;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for AnyCodec {
    type Item = AnyMessage;
    type Error = Status;

    fn encode(&mut self, message: AnyMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.encode_to(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(feature = "server")]
mod server {
    use bytes::Bytes;
    use prost::Message;
    use tonic::codegen::BoxFuture;
    use tonic::server::UnaryService;
    use tonic::{Request, Response, Status};

    use super::{AnyMessage, decode};

    type Answer = BoxFuture<Response<AnyMessage>, Status>;

    /// A unary method with any messages.
    pub(crate) struct Handler(Box<dyn FnMut(Request<Bytes>) -> Answer + Send>);

    /// Hides the message types of a method.
    pub(crate) fn handler<S, M, R>(mut method: S) -> Handler
    where
        S: UnaryService<M, Response = R, Future = BoxFuture<Response<R>, Status>> + Send + 'static,
        M: Message + Default,
        R: Message + 'static,
    {
        Handler(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            match decode(bytes) {
                Ok(message) => {
                    let answer = method.call(Request::from_parts(metadata, extensions, message));
                    Box::pin(async { Ok(answer.await?.map(AnyMessage::new)) })
                }
                Err(status) => Box::pin(std::future::ready(Err(status))),
            }
        }))
    }

    impl UnaryService<Bytes> for Handler {
        type Response = AnyMessage;
        type Future = Answer;

        fn call(&mut self, request: Request<Bytes>) -> Answer {
            (self.0)(request)
        }
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::task::{Context, Poll, Waker};

    use tonic::Code;
    use tonic::codegen::BoxFuture;
    use tonic::server::UnaryService;

    use super::*;

    /// Returns the request with its metadata.
    struct Echo;

    impl UnaryService<String> for Echo {
        type Response = String;
        type Future = BoxFuture<Response<String>, Status>;

        fn call(&mut self, request: Request<String>) -> Self::Future {
            let (metadata, extensions, text) = request.into_parts();
            Box::pin(std::future::ready(Ok(Response::from_parts(metadata, text, extensions))))
        }
    }

    fn echo(request: Request<Bytes>) -> Result<Response<AnyMessage>, Status> {
        let mut answer = handler(Echo).call(request);
        match answer.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(answer) => answer,
            Poll::Pending => unreachable!("`Echo` answers at once"),
        }
    }

    #[test]
    fn method_gets_the_metadata_and_extensions_of_its_request() {
        let mut request = Request::new("text".to_owned().encode_to_vec().into());
        request.metadata_mut().insert("name", "value".parse().unwrap());
        request.extensions_mut().insert(7_u8);
        let response = echo(request).unwrap();
        assert_eq!(response.metadata().get("name").unwrap(), "value");
        assert_eq!(response.extensions().get::<u8>(), Some(&7));
    }

    #[test]
    fn malformed_request_gets_the_status_that_tonic_gives() {
        let status = echo(Request::new(Bytes::from_static(b"\x0a\x05ab"))).err().unwrap();
        assert_eq!(status.code(), Code::Internal);
        assert!(status.message().starts_with("failed to decode Protobuf message"), "{status}");
    }
}
