//! A server whose client sends arbitrary bytes. The services only decode the messages and reject
//! them, because handling messages is tested elsewhere. As in the product, streams are not handled
//! by generated code.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use duramen_env::fuzz::Verdict;
use duramen_env::{Connection, Listener, Tasks};
use duramen_net::ServerOptions;
use duramen_net::grpc::{Beside, Direct, Messages, respond};
use duramen_net::limits::MESSAGE_BYTES_MAX;
use duramen_proto::v1;
use duramen_proto::v1::log_service_server::{LogService, LogServiceServer};
use futures::stream;
use prost::Message;
use tokio::sync::Notify;
use tonic::body::Body;
use tonic::codegen::async_trait;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::{Scripted, block_on};

/// Maximum time for a closed connection to end, in virtual time.
const ENDS_IN: Duration = Duration::from_secs(60);

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Accepts one connection, then none.
#[derive(Debug)]
struct OneConnection(Mutex<Option<Scripted>>);

impl Listener for OneConnection {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Connection, SocketAddr)>> {
        let taken = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        Box::pin(async {
            match taken {
                Some(scripted) => Ok((Box::new(scripted) as Connection, address())),
                None => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(address())
    }
}

fn address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 1).into()
}

/// Serves one connection until it ends.
pub(super) fn serve(bytes: &[u8]) -> Verdict {
    let read = Arc::new(AtomicU64::new(0));
    let reader = Arc::new(Reader { read: Arc::clone(&read) });
    let generated = LogServiceServer::from_arc(Arc::clone(&reader));
    let service = Beside::new(generated, move |request| reader.direct(request));
    let served = block_on(async {
        let gone = Arc::new(Notify::new());
        let listener = OneConnection(Mutex::new(Some(Scripted::new(bytes, &gone))));
        let ended = async move { gone.notified().await };
        let routes = Routes::new(service);
        let (tasks, options) = (Tasks::real(), ServerOptions::default());
        let serving = duramen_net::serve(tasks, Arc::new(listener), routes, options, ended);
        tokio::time::timeout(ENDS_IN, serving).await
    });
    match served {
        Some(Ok(())) if read.load(Ordering::Relaxed) > 0 => Verdict::Accepted,
        Some(Ok(())) => Verdict::Refused,
        Some(Err(_)) => Verdict::Broken("a connection did not end after its client had closed it"),
        None => Verdict::Broken("no runtime"),
    }
}

/// Counts the completely received messages.
struct Reader {
    read: Arc<AtomicU64>,
}

impl Reader {
    fn took<A>(&self) -> Result<Response<A>, Status> {
        self.read.fetch_add(1, Ordering::Relaxed);
        Err(Status::unimplemented("not implemented in this test"))
    }

    fn direct(
        self: &Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<Direct, Box<http::Request<Body>>> {
        let answer = match request.uri().path() {
            "/duramen.v1.LogService/ProduceStream" => {
                Arc::clone(self).answer::<v1::ProduceRequest, v1::ProduceResponse>(request)
            }
            "/duramen.v1.LogService/FetchStream" => {
                Arc::clone(self).answer::<v1::FetchStreamRequest, v1::FetchResponse>(request)
            }
            _ => return Err(Box::new(request)),
        };
        Ok(Box::pin(std::future::ready(answer)))
    }

    /// Returns an empty response to each message.
    fn answer<Q, A>(self: Arc<Self>, request: http::Request<Body>) -> http::Response<Body>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        let messages = Messages::<Q>::of_request(request.into_body(), MESSAGE_BYTES_MAX);
        let answers = stream::try_unfold((self, messages), |(reader, mut messages)| async {
            let message = messages.message().await?;
            Ok(message.map(|_| {
                reader.read.fetch_add(1, Ordering::Relaxed);
                (A::default(), (reader, messages))
            }))
        });
        respond(Ok(Box::pin(answers)))
    }
}

fn served_directly() -> Status {
    Status::internal("generated code must not receive this stream")
}

type Answers<T> = stream::Empty<Result<T, Status>>;

#[async_trait]
impl LogService for Reader {
    type ProduceStreamStream = Answers<v1::ProduceResponse>;
    type FetchStreamStream = Answers<v1::FetchResponse>;
    type SharedFetchStream = Answers<v1::SharedFetchResponse>;

    async fn produce(
        &self,
        _: Request<v1::ProduceRequest>,
    ) -> Result<Response<v1::ProduceResponse>, Status> {
        self.took()
    }

    async fn produce_stream(
        &self,
        _: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStreamStream>, Status> {
        Err(served_directly())
    }

    async fn append(
        &self,
        _: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        self.took()
    }

    async fn fetch(
        &self,
        _: Request<v1::FetchRequest>,
    ) -> Result<Response<v1::FetchResponse>, Status> {
        self.took()
    }

    async fn fetch_stream(
        &self,
        _: Request<Streaming<v1::FetchStreamRequest>>,
    ) -> Result<Response<Self::FetchStreamStream>, Status> {
        Err(served_directly())
    }

    async fn shared_fetch(
        &self,
        _request: Request<Streaming<v1::SharedFetchRequest>>,
    ) -> Result<Response<Self::SharedFetchStream>, Status> {
        Err(Status::unimplemented("this server has only single fetches"))
    }

    async fn list_offsets(
        &self,
        _: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        self.took()
    }

    async fn publish(
        &self,
        _: Request<v1::PublishRequest>,
    ) -> Result<Response<v1::PublishResponse>, Status> {
        Err(Status::unimplemented("the SDK chooses partitions itself"))
    }

    async fn init_producer(
        &self,
        _: Request<v1::InitProducerRequest>,
    ) -> Result<Response<v1::InitProducerResponse>, Status> {
        self.took()
    }
}
