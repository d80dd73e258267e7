//! A small AMQP 1.0 client with one channel, which waits for each answer.

mod calls;
mod format;
mod websocket;

use std::time::Duration;

use duramen_env::{Connection, Env};
use fe2o3_amqp_types::definitions::{Error, Handle, Role};
use fe2o3_amqp_types::messaging::DeliveryState;
use fe2o3_amqp_types::performatives::{Attach, Close, Detach, Flow, Performative, Transfer};
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

pub(crate) use self::calls::Management;
pub(crate) use self::format::Delivery;

/// How long the client waits for a frame.
const PATIENCE: Duration = Duration::from_secs(5);

/// Why a call has failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failed {
    Lost,
    Silent,
    /// The condition and the description of the node's error.
    Refused(String, String),
}

impl Failed {
    fn of(error: Option<Error>) -> Self {
        let error = error.expect("a refusal has an error");
        Self::Refused(format::condition(&error), error.description.unwrap_or_default())
    }

    pub(crate) fn is(&self, condition: &str) -> bool {
        matches!(self, Self::Refused(own, _) if own == condition)
    }
}

pub(crate) type Outcome<T = ()> = Result<T, Failed>;

/// A connection. It panics if the node violates the protocol.
pub(crate) struct Peer {
    stream: Connection,
    /// Of a WebSocket: the bytes of its incomplete frame.
    wrapped: Option<Vec<u8>>,
    unread: Vec<u8>,
    frame_bytes: u32,
    /// The transfer frames that each `flow` allows, and how many of them remain.
    window: u32,
    window_left: u32,
    next_incoming: u32,
    next_outgoing: u32,
    next_delivery: u32,
    /// The delivery count of each link, by its handle.
    counts: Vec<u32>,
    partial: Vec<u8>,
    /// Only one link has credit at a time, so these belong to it.
    arrived: Vec<Delivery>,
}

impl Peer {
    pub(crate) async fn open(env: &Env, address: &str) -> Outcome<Self> {
        Self::open_with(env, address, 64 << 10, 1_000).await
    }

    pub(crate) async fn open_websocket(env: &Env, address: &str) -> Outcome<Self> {
        let mut this = Self::connect(env, address, 64 << 10, 1_000).await?;
        this.write(websocket::UPGRADE).await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.extend(this.read(1).await?);
        }
        assert!(head.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&head));
        this.wrapped = Some(std::mem::take(&mut this.unread));
        this.begin().await
    }

    async fn open_with(env: &Env, address: &str, frame_bytes: u32, window: u32) -> Outcome<Self> {
        Self::connect(env, address, frame_bytes, window).await?.begin().await
    }

    async fn connect(env: &Env, address: &str, frame_bytes: u32, window: u32) -> Outcome<Self> {
        let connecting = timeout(Duration::from_secs(1), env.net.connect(address));
        Ok(Self {
            stream: connecting.await.ok().and_then(Result::ok).ok_or(Failed::Lost)?,
            wrapped: None,
            unread: Vec::new(),
            frame_bytes,
            window,
            window_left: window,
            next_incoming: 0,
            next_outgoing: 0,
            next_delivery: 0,
            counts: Vec::new(),
            partial: Vec::new(),
            arrived: Vec::new(),
        })
    }

    async fn begin(mut self) -> Outcome<Self> {
        self.write(&format::opening(self.frame_bytes, self.window)).await?;
        assert_eq!(self.read(8).await?, format::HEADER);
        while !matches!(self.next().await?, Performative::Begin(_)) {}
        Ok(self)
    }

    pub(crate) async fn close(&mut self) -> Outcome {
        self.put(&Close { error: None }).await?;
        while !matches!(self.next().await?, Performative::Close(_)) {}
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> Outcome {
        let frames = self.wrapped.is_some().then(|| websocket::wrap(bytes));
        self.stream.write_all(frames.as_deref().unwrap_or(bytes)).await.map_err(|_| Failed::Lost)
    }

    async fn put(&mut self, performative: &impl Serialize) -> Outcome {
        self.write(&format::frame(&format::encode(performative))).await
    }

    async fn read(&mut self, count: usize) -> Outcome<Vec<u8>> {
        while self.unread.len() < count {
            let buffer = self.wrapped.as_mut().unwrap_or(&mut self.unread);
            buffer.reserve(4 << 10);
            match timeout(PATIENCE, self.stream.read_buf(buffer)).await {
                Err(_) => return Err(Failed::Silent),
                Ok(Ok(0) | Err(_)) => return Err(Failed::Lost),
                Ok(Ok(_)) => {}
            }
            if let Some(frames) = &mut self.wrapped {
                self.unread.extend(websocket::unwrap(frames));
            }
        }
        Ok(self.unread.drain(..count).collect())
    }

    /// Returns the next performative, and collects messages. An error of any link fails the call.
    async fn next(&mut self) -> Outcome<Performative> {
        if self.window_left == 0 {
            self.flow(None, false).await?;
        }
        let mut body = Vec::new();
        while body.is_empty() {
            let size = format::number(&self.read(8).await?[..4]);
            assert!(size <= self.frame_bytes as usize, "a frame has {size} bytes");
            body = self.read(size - 8).await?;
        }
        let (head, payload) = body.split_at(format::length(&body));
        match format::decode(head) {
            Performative::Close(Close { error, .. })
            | Performative::Detach(Detach { error, .. })
                if error.is_some() =>
            {
                Err(Failed::of(error))
            }
            Performative::Transfer(transfer) => {
                self.next_incoming += 1;
                self.window_left -= 1;
                self.partial.extend_from_slice(payload);
                if !transfer.more {
                    let id = transfer.delivery_id.expect("the node numbers every frame");
                    self.arrived.push(Delivery::parse(id, &std::mem::take(&mut self.partial)));
                }
                Ok(Performative::Transfer(transfer))
            }
            other => Ok(other),
        }
    }

    /// Opens the window again, and optionally gives a link credit.
    async fn flow(&mut self, credit: Option<(u32, u32)>, drain: bool) -> Outcome {
        let flow = Flow {
            next_incoming_id: Some(self.next_incoming),
            incoming_window: self.window,
            next_outgoing_id: self.next_outgoing,
            outgoing_window: u32::MAX,
            handle: credit.map(|it| Handle(it.0)),
            delivery_count: credit.map(|it| self.counts[it.0 as usize]),
            link_credit: credit.map(|it| it.1),
            available: None,
            drain,
            echo: false,
            properties: None,
        };
        // Callers wait until all credit is used or drained.
        if let Some((link, count)) = credit {
            self.counts[link as usize] += count;
        }
        self.window_left = self.window;
        self.put(&flow).await
    }

    /// Returns the link's handle without waiting for the answer.
    async fn start_attach(&mut self, attach: Attach) -> Outcome<u32> {
        let link = u32::try_from(self.counts.len()).expect("there are few links");
        self.counts.push(0);
        self.put(&Attach { name: link.to_string(), handle: Handle(link), ..attach }).await?;
        Ok(link)
    }

    async fn attach(&mut self, attach: Attach) -> Outcome<u32> {
        let link = self.start_attach(attach).await?;
        // A refusal has no source, and its error follows.
        while !matches!(self.next().await?, Performative::Attach(it) if it.source.is_some()) {}
        Ok(link)
    }

    fn start_delivery(&mut self, link: u32) -> Transfer {
        self.next_delivery += 1;
        format::transfer(link, self.next_delivery - 1)
    }

    async fn put_part(&mut self, transfer: Transfer, part: &[u8]) -> Outcome {
        self.next_outgoing += 1;
        self.write(&format::frame(&[format::encode(&transfer).as_slice(), part].concat())).await
    }

    /// Sends an encoded message, and returns its outcome.
    async fn transfer(
        &mut self,
        link: u32,
        message: &[u8],
        state: Option<DeliveryState>,
    ) -> Outcome<DeliveryState> {
        let id = self.next_delivery;
        let transfer = Transfer { state, ..self.start_delivery(link) };
        let parts = message.chunks(self.frame_bytes as usize - 128);
        let count = parts.len();
        for (place, part) in parts.enumerate() {
            self.put_part(Transfer { more: place + 1 < count, ..transfer.clone() }, part).await?;
        }
        self.outcome(Role::Receiver, id).await
    }

    async fn outcome(&mut self, role: Role, id: u32) -> Outcome<DeliveryState> {
        loop {
            let Performative::Disposition(it) = self.next().await? else { continue };
            // A commit settles its deliveries before it is answered.
            if role == Role::Receiver && it.role == Role::Sender {
                assert!(it.settled && it.state.is_some_and(|state| state.is_accepted()));
                continue;
            }
            assert_eq!((&it.role, it.first), (&role, id), "the node has settled another delivery");
            return match it.state.expect("a disposition has a state") {
                DeliveryState::Rejected(rejected) => Err(Failed::of(rejected.error)),
                state => Ok(state),
            };
        }
    }
}

#[cfg(test)]
mod tests;
