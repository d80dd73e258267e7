//! Serves one connection: reads requests and writes the responses in the same order.
//!
//! Requests are handled one after the other, as clients expect. Only produce requests overlap:
//! their records are queued in order, and further requests are read before these records are
//! stored.
//!
//! Requests, and responses that the client has not read, count as memory of the connection. Small
//! ones do not, and neither do fetched records, which the broker has already counted.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, BufMut as _, Bytes};
use duramen_broker::BrokerError;
use duramen_env::{Connection, Rope};
use duramen_net::limits::UNCOUNTED_BYTES;
use duramen_net::{Account, Charge};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::Api;
use crate::calls::{self, Answer};
use crate::context::Context;
use crate::error::Rejected;
use crate::format::{Reader, RequestHeader, Wire as _, response};
use crate::frames::{Frame, FrameError, Frames, Parts, Received};
use crate::login::{self, Login};
use crate::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use crate::{limits, throttle};

/// Why the node closes a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Ended {
    /// The TLS handshake failed, or the address has too many connections.
    #[error("the connection was not accepted: {0}")]
    Accept(io::Error),
    /// The client has no identity, or has lost it or a permission.
    #[error(transparent)]
    Refused(#[from] BrokerError),
    /// The client was told that its login failed.
    #[error("the login failed")]
    LoginFailed,
    /// The client closed the connection while its request was throttled.
    #[error("the client did not wait for its quota")]
    Abandoned,
    /// The client sent an invalid frame, or the connection failed.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A request cannot be answered.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The response could not be sent.
    #[error("could not send a response")]
    Write(#[from] io::Error),
    /// The node does not support the API in this version.
    #[error("API {api} is not supported in version {version}")]
    Unsupported {
        /// The number of the API.
        api: i16,
        /// The version.
        version: i16,
    },
    /// The client sent no request for a long time.
    #[error("no request for {} s", limits::IDLE_TIMEOUT.as_secs())]
    Idle,
    /// The memory for clients is scarce, and this client has used its share for a long time.
    #[error("the client uses memory that others need")]
    Stalled,
    /// There is no memory for a response.
    #[error("there is no memory for a response of {bytes} bytes")]
    NoMemory {
        /// The size of the response.
        bytes: usize,
    },
}

pub(crate) struct Server {
    context: Context,
    /// The memory of requests. It is separate from the memory of responses, because a response can
    /// be larger than the usual share of a connection only if the account holds nothing else.
    requests: Account,
    frames: Frames<ReadHalf<Connection>>,
    out: WriteHalf<Connection>,
    produces: FuturesOrdered<BoxFuture<'static, Answer>>,
    /// Whether a response has been sent partially, so that no other can follow.
    is_writing: bool,
    login: Login,
    /// The end of the pause of a client that has exceeded a quota.
    muted_until: Option<Instant>,
    /// Whether the quota was applied to the frame that is being read.
    is_counted: bool,
}

impl Server {
    pub(crate) fn new(connection: Connection, context: Context) -> Self {
        let (stream, out) = tokio::io::split(connection);
        let requests = Account::open(context.broker.client_memory());
        let frames = Frames::new(stream, requests.clone());
        let produces = FuturesOrdered::new();
        let login = Login::new(context.session());
        Self {
            context,
            requests,
            frames,
            out,
            produces,
            is_writing: false,
            login,
            muted_until: None,
            is_counted: false,
        }
    }

    /// Closes the connection. Returns the context of its last request.
    pub(crate) fn close(self) -> Context {
        self.context
    }

    /// Serves the connection until the client closes it, an error occurs, or the node stops.
    pub(crate) async fn run(&mut self, stopping: &mut watch::Receiver<bool>) -> Result<(), Ended> {
        let (requests, responses) = (self.requests.clone(), self.context.account.clone());
        tokio::select! {
            biased;
            () = requests.must_close() => return Err(Ended::Stalled),
            () = responses.must_close() => return Err(Ended::Stalled),
            served = self.serve() => return served.inspect_err(|error| self.audit(error)),
            _ = stopping.wait_for(|stop| *stop) => {}
        }
        if self.is_writing {
            return Ok(());
        }
        // Acknowledge records that are already stored.
        drop(tokio::time::timeout(limits::STOP_WAIT, self.finish_produces()).await);
        Ok(())
    }

    /// Audits an invalid frame of a client that has not logged in.
    fn audit(&self, error: &Ended) {
        let is_invalid = matches!(
            error,
            Ended::Frame(FrameError::Length { .. })
                | Ended::Rejected(_)
                | Ended::Unsupported { .. }
        );
        if is_invalid && self.login.is_pending(&self.context) {
            login::reject(&self.context, "a request before the login is invalid or too large");
        }
    }

    async fn serve(&mut self) -> Result<(), Ended> {
        loop {
            let may_read = self.produces.len() < limits::PRODUCES_IN_FLIGHT;
            self.frames.is_login = self.login.is_pending(&self.context);
            let next = async {
                if let Some(end) = self.muted_until {
                    tokio::time::sleep_until(end).await;
                }
                tokio::time::timeout(limits::IDLE_TIMEOUT, self.frames.next()).await
            };
            tokio::select! {
                biased;
                Some(answer) = self.produces.next() => self.write_counted(answer?).await?,
                frame = next, if may_read => match frame.map_err(|_| Ended::Idle)?? {
                    Received::Start(start, length) => self.admit_start(start, length).await?,
                    Received::Frame(frame) => self.handle(frame).await?,
                    Received::Streamed(length) => Box::pin(self.handle_streamed(length)).await?,
                    Received::End => return Ok(()),
                },
                error = self.login.session().ended() => {
                    self.finish_produces().await?;
                    return Err(error.into());
                }
            }
        }
    }

    async fn handle(&mut self, frame: Frame) -> Result<(), Ended> {
        if self.login.expects_raw_token() {
            return Box::pin(self.answer_raw_token(&frame.bytes)).await;
        }
        let bytes = frame.bytes.len();
        let (header, message) = RequestHeader::read(frame.bytes).map_err(Rejected::Decode)?;
        let RequestHeader { api: key, version, .. } = header;
        let api = Api::from_key(key)
            .filter(|api| api.versions().contains(&version) || *api == Api::ApiVersions);
        let api = api.ok_or(Ended::Unsupported { api: key, version })?;
        if self.context.is_secured() {
            self.admit(api, &header, &message, bytes).await?;
        }
        self.answer(api, header, message, frame.charge).await?;
        self.end_request(api);
        Ok(())
    }

    /// Reads and queues a produce request that is too large to be buffered.
    async fn handle_streamed(&mut self, length: usize) -> Result<(), Ended> {
        self.finish_produces().await?;
        let (header, parts) = Parts::open(&mut self.frames, length).await?;
        if !Api::Produce.versions().contains(&header.version) {
            return Err(Ended::Unsupported { api: header.api, version: header.version });
        }
        if self.context.is_secured() {
            self.login.admit(&self.context, Api::Produce)?;
            self.context.session =
                self.login.session().for_call(header.client_id.as_deref().unwrap_or_default());
        }
        let context = &self.context;
        let queued = async {
            throttle::wait_for_turn(context, Api::Produce, 0).await;
            calls::start_streamed_produce(context, header, parts).await.inspect_err(|error| {
                tracing::warn!(client = %context.host, length, %error, "a large request broke off");
            })
        };
        tokio::select! {
            biased;
            error = context.session.ended() => return Err(error.into()),
            stored = queued => self.produces.push_back(stored?),
        }
        self.end_request(Api::Produce);
        Ok(())
    }

    fn end_request(&mut self, api: Api) {
        let delay = throttle::delay(&self.context, api);
        self.muted_until = (!delay.is_zero()).then(|| Instant::now() + delay);
        // The permissions that a request remembers take memory that other calls need.
        self.context.session = self.login.session().clone();
    }

    /// Applies the quota to a large produce request before its records are read, so that throttled
    /// clients cannot fill the memory. While there is room, a request is read before it waits,
    /// because only then does the node notice that its client has given up.
    async fn admit_start(&mut self, start: Bytes, length: usize) -> Result<(), Ended> {
        if !self.context.is_secured() || self.frames.is_login {
            return Ok(());
        }
        let header = RequestHeader::read(start).ok().map(|(header, _)| header);
        let Some(header) = header.filter(|it| it.api == Api::Produce.key()) else { return Ok(()) };
        self.context.session =
            self.login.session().for_call(header.client_id.as_deref().unwrap_or_default());
        if throttle::debt(&self.context, Api::Produce).is_zero() {
            throttle::count_request(&self.context, Api::Produce, length);
        } else if self.context.broker.client_memory().has_room_to_wait(length)
            && self.frames.reserve()
        {
            return Ok(());
        } else {
            self.finish_produces().await?;
            tokio::select! {
                biased;
                () = throttle::wait_for_turn(&self.context, Api::Produce, length) => {}
                error = self.context.session.ended() => {
                    return Err(error.into());
                }
            }
        }
        self.is_counted = true;
        Ok(())
    }

    /// Checks the identity, sets the caller of a request, and waits for the caller's quota.
    async fn admit(
        &mut self,
        api: Api,
        header: &RequestHeader,
        message: &Reader,
        bytes: usize,
    ) -> Result<(), Ended> {
        if let Err(error) = self.login.admit(&self.context, api) {
            self.finish_produces().await?;
            return Err(error.into());
        }
        self.context.session =
            self.login.session().for_call(header.client_id.as_deref().unwrap_or_default());
        if std::mem::take(&mut self.is_counted) {
            return Ok(());
        }
        if throttle::debt(&self.context, api).is_zero() {
            throttle::count_request(&self.context, api, bytes);
            return Ok(());
        }
        self.finish_produces().await?;
        // With `acks=0`, a client may close its connection and expect the records to be stored.
        let is_awaited = api != Api::Produce || calls::is_acknowledged(message.clone());
        tokio::select! {
            biased;
            () = throttle::wait_for_turn(&self.context, api, bytes) => Ok(()),
            () = self.frames.closed(), if is_awaited => Err(Ended::Abandoned),
            error = self.context.session.ended() => Err(error.into()),
        }
    }

    async fn answer_raw_token(&mut self, token: &[u8]) -> Result<(), Ended> {
        let answer = self.login.exchange(&self.context, token).await?;
        let mut frame = Rope::default();
        frame.put_i32(i32::try_from(answer.len()).unwrap_or(i32::MAX));
        frame.put_slice(&answer);
        self.write(Some(frame)).await
    }

    async fn answer_sasl(
        &mut self,
        api: Api,
        header: &RequestHeader,
        mut message: Reader,
    ) -> Result<(), Ended> {
        let Self { login, context, .. } = self;
        let answer = if api == Api::SaslHandshake {
            let request = SaslHandshakeRequest::read(&mut message).map_err(Rejected::Decode)?;
            response(header, api, &login.handshake(context, header.version, &request.mechanism))
        } else {
            let request = SaslAuthenticateRequest::read(&mut message).map_err(Rejected::Decode)?;
            response(header, api, &login.authenticate(context, &request.auth_bytes).await?)
        };
        self.write(Some(answer)).await?;
        if self.login.has_failed() { Err(Ended::LoginFailed) } else { Ok(()) }
    }

    async fn answer(
        &mut self,
        api: Api,
        header: RequestHeader,
        message: Reader,
        frame_charge: Option<Charge>,
    ) -> Result<(), Ended> {
        if api == Api::Produce {
            let stored = calls::start_produce(&self.context, header, message).await?;
            self.produces.push_back(stored);
            return Ok(());
        }
        self.finish_produces().await?;
        if !api.versions().contains(&header.version) {
            return self.write(Some(calls::unsupported_version(&header))).await;
        }
        if matches!(api, Api::SaslHandshake | Api::SaslAuthenticate) {
            return Box::pin(self.answer_sasl(api, &header, message)).await;
        }
        // The decoded request replaces the frame.
        let unlisted = if api == Api::Fetch { self.context.fetch_session.fetch_bytes() } else { 0 };
        let charge = match message.memory() + unlisted {
            // These requests can wait for a long time, and the coordinator counts their memory.
            _ if matches!(api, Api::JoinGroup | Api::SyncGroup) => None,
            bytes if bytes <= UNCOUNTED_BYTES => None,
            bytes => {
                let charge = frame_charge.unwrap_or_else(|| self.requests.empty());
                Some(extend_charge(charge, bytes).await?)
            }
        };
        let answer = tokio::select! {
            answer = calls::answer(&self.context, api, &header, message) => answer?,
            () = self.frames.closed() => return Ok(()),
            error = self.context.session.ended() => return Err(error.into()),
        };
        if matches!(api, Api::Fetch | Api::ShareFetch) {
            // The charge of the request covers the part of the response that is not records.
            return self.write(answer).await;
        }
        drop(charge);
        self.write_counted(answer).await
    }

    /// Sends a response whose memory is not counted yet.
    async fn write_counted(&mut self, response: Option<Rope>) -> Result<(), Ended> {
        let bytes = response.as_ref().map_or(0, Rope::len);
        let charge = self.context.account.take_now(bytes).ok_or(Ended::NoMemory { bytes })?;
        self.write(response).await?;
        drop(charge);
        Ok(())
    }

    /// Answers all produce requests that were read.
    async fn finish_produces(&mut self) -> Result<(), Ended> {
        while let Some(answer) = self.produces.next().await {
            self.write_counted(answer?).await?;
        }
        Ok(())
    }

    async fn write(&mut self, response: Option<Rope>) -> Result<(), Ended> {
        let Some(mut response) = response else { return Ok(()) };
        self.is_writing = true;
        let mut pieces = Pieces::default();
        while let Some(piece) = response.pop() {
            pieces.0.push_back(piece);
        }
        while pieces.has_remaining() {
            let written = self.out.write_buf(&mut pieces);
            let written = tokio::time::timeout(limits::WRITE_TIMEOUT, written).await;
            if written.map_err(io::Error::from)?? == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero).into());
            }
        }
        let flushed = tokio::time::timeout(limits::WRITE_TIMEOUT, self.out.flush()).await;
        flushed.map_err(io::Error::from)??;
        self.is_writing = false;
        Ok(())
    }
}

/// Extends the charge for a frame to the memory of the decoded request. Waits for free memory.
async fn extend_charge(mut charge: Charge, bytes: usize) -> Result<Charge, Ended> {
    let deadline = Instant::now() + limits::FRAME_TIMEOUT;
    while !charge.resize(bytes) {
        if Instant::now() >= deadline {
            return Err(Ended::Stalled);
        }
        tokio::time::sleep(limits::MEMORY_RETRY).await;
    }
    Ok(charge)
}

/// The pieces of a response. Each one is dropped after it was sent, which releases its memory.
#[derive(Debug, Default)]
struct Pieces(VecDeque<Bytes>);

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        self.0.front().map(Bytes::as_ref).unwrap_or_default()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let pieces = self.0.iter().zip(&mut *slices);
        pieces.map(|(piece, slice)| *slice = IoSlice::new(piece)).count()
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(front) = self.0.front_mut() {
            if count < front.len() {
                return front.advance(count);
            }
            count -= front.len();
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_net::limits::CLIENT_BYTES_MAX;
    use futures::FutureExt as _;
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::format::request;
    use crate::messages::{FetchPartition, FetchRequest, FetchTopic};

    #[tokio::test]
    async fn responses_to_produce_requests_need_free_memory() {
        let context = Context::starting();
        // Other clients hold all memory for responses.
        let others = Account::open(context.broker.client_memory());
        let _held = others.take_now(CLIENT_BYTES_MAX / 4 * 3).unwrap();
        let (mut client, connection) = tokio::io::duplex(1 << 20);
        client.shutdown().await.unwrap();
        let mut server = Server::new(Box::new(connection), context);
        let stored = || {
            let mut response = Rope::default();
            response.put_bytes(0, 100_000);
            std::future::ready(Ok(Some(response))).boxed()
        };
        server.produces.push_back(stored());
        let served = server.serve().await;
        assert!(matches!(served, Err(Ended::NoMemory { bytes: 100_000 })), "{served:?}");
        server.produces.push_back(stored());
        let finished = server.finish_produces().await;
        assert!(matches!(finished, Err(Ended::NoMemory { bytes: 100_000 })), "{finished:?}");
    }

    #[tokio::test]
    async fn idle_connection_keeps_nothing_of_its_last_call() {
        let context = Context::starting_in(duramen_auth::Mode::Enforce);
        let (_client, connection) = tokio::io::duplex(1 << 20);
        let mut server = Server::new(Box::new(connection), context);
        let before = format!("{:?}", server.context.session);
        // `ApiVersions` from the client id `app`, which is stored with the permissions of the call.
        let bytes = Bytes::from_static(b"\0\x12\0\0\0\0\0\x01\0\x03app");
        Box::pin(server.handle(Frame { bytes, charge: None })).await.unwrap();
        assert_eq!(format!("{:?}", server.context.session), before);
    }

    #[test]
    fn pieces_are_one_buffer() {
        let mut pieces = Pieces(["ab", "c", "def"].map(Bytes::from).into());
        assert_eq!((pieces.remaining(), pieces.chunk()), (6, &b"ab"[..]));
        pieces.advance(1);
        assert_eq!(pieces.chunk(), b"b");
        pieces.advance(2);
        let mut slices = [IoSlice::new(&[]); 4];
        assert_eq!(pieces.chunks_vectored(&mut slices), 1);
        assert_eq!(&pieces.copy_to_bytes(3)[..], b"def");
        assert!(!pieces.has_remaining());
    }

    #[tokio::test]
    async fn fetch_is_charged_until_its_response_is_sent() {
        let context = Context::starting();
        let others = Account::open(context.broker.client_memory());
        let (mut client, connection) = tokio::io::duplex(1 << 10);
        let mut server = Server::new(Box::new(connection), context);
        let partitions =
            (0..5_000).map(|partition| FetchPartition { partition, ..Default::default() });
        let topic = FetchTopic { partitions: partitions.collect(), ..Default::default() };
        let fetch = FetchRequest { topics: vec![topic], ..Default::default() };
        let header =
            RequestHeader { api: Api::Fetch.key(), version: 4, correlation_id: 1, client_id: None };
        let mut frame = request(&header, Api::Fetch, &fetch);
        let read_length_only = async {
            while let Some(piece) = frame.pop() {
                client.write_all(&piece).await.unwrap();
            }
            let unread = usize::try_from(client.read_u32().await.unwrap()).unwrap();
            assert!(others.charge(CLIENT_BYTES_MAX - unread).is_none());
        };
        tokio::select! {
            served = server.serve() => panic!("{served:?}"),
            () = read_length_only => {}
        }
    }
}
