//! A small AMQP client with one channel, which waits for each answer.

use std::time::Duration;

use amq_protocol::frame::{AMQPContentHeader, AMQPFrame, WriteContext, gen_frame, parse_frame};
use amq_protocol::protocol::basic::{self, AMQPMethod as Basic};
use amq_protocol::protocol::connection::{self, AMQPMethod as Handshake};
use amq_protocol::protocol::{AMQPClass as Method, channel, confirm, exchange, queue};
use amq_protocol::types::{AMQPValue, FieldTable};
use duramen_env::{Connection, Env};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

/// The heartbeat interval, and how long the client waits for a frame.
const PATIENCE_SECONDS: u16 = 5;

const STREAM_OFFSET: &str = "x-stream-offset";

/// Why a channel is of no further use.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ended {
    Lost,
    Silent,
    Closed(u16),
}

pub(super) type Outcome<T = ()> = Result<T, Ended>;

pub(super) struct Channel {
    stream: Connection,
    unread: Vec<u8>,
}

impl Channel {
    /// Opens a connection, and a channel with confirms.
    pub(super) async fn open(env: &Env, address: &str) -> Outcome<Self> {
        let connecting = timeout(Duration::from_secs(1), env.net.connect(address));
        let stream = connecting.await.ok().and_then(Result::ok).ok_or(Ended::Lost)?;
        let mut this = Self { stream, unread: Vec::new() };
        this.stream.write_all(b"AMQP\0\0\x09\x01").await.map_err(|_| Ended::Lost)?;
        let login = connection::StartOk { mechanism: "EXTERNAL".into(), ..Default::default() };
        let tuned = connection::TuneOk { heartbeat: PATIENCE_SECONDS, ..Default::default() };
        for method in [
            Handshake::StartOk(login),
            Handshake::TuneOk(tuned),
            Handshake::Open(Default::default()),
        ] {
            this.send(&[AMQPFrame::Method(0, Method::Connection(method))]).await?;
        }
        while !matches!(this.method().await?, Method::Connection(Handshake::OpenOk(_))) {}
        this.call(Method::Channel(channel::AMQPMethod::Open(Default::default()))).await?;
        this.call(Method::Confirm(confirm::AMQPMethod::Select(Default::default()))).await?;
        Ok(this)
    }

    async fn send(&mut self, frames: &[AMQPFrame]) -> Outcome {
        let encode = |frame| {
            gen_frame(frame)(WriteContext::from(Vec::new())).expect("the frame is valid").write
        };
        let bytes: Vec<_> = frames.iter().flat_map(encode).collect();
        self.stream.write_all(&bytes).await.map_err(|_| Ended::Lost)
    }

    /// Returns the next frame that is no heartbeat.
    async fn frame(&mut self) -> Outcome<AMQPFrame> {
        let reading = async {
            loop {
                if let Ok((rest, frame)) = parse_frame(&self.unread[..]) {
                    self.unread = rest.to_vec();
                    if !matches!(frame, AMQPFrame::Heartbeat) {
                        return Ok(frame);
                    }
                    self.send(&[frame]).await?;
                } else if self.stream.read_buf(&mut self.unread).await.unwrap_or(0) == 0 {
                    return Err(Ended::Lost);
                }
            }
        };
        timeout(Duration::from_secs(PATIENCE_SECONDS.into()), reading)
            .await
            .map_err(|_| Ended::Silent)?
    }

    async fn method(&mut self) -> Outcome<Method> {
        loop {
            match self.frame().await? {
                AMQPFrame::Method(_, Method::Channel(channel::AMQPMethod::Close(it))) => {
                    return Err(Ended::Closed(it.reply_code));
                }
                AMQPFrame::Method(_, Method::Connection(Handshake::Close(it))) => {
                    return Err(Ended::Closed(it.reply_code));
                }
                AMQPFrame::Method(_, method) => return Ok(method),
                _ => {}
            }
        }
    }

    async fn call(&mut self, method: Method) -> Outcome {
        self.send(&[AMQPFrame::Method(1, method)]).await?;
        self.method().await.map(drop)
    }

    pub(super) async fn queue(&mut self, method: queue::AMQPMethod) -> Outcome {
        self.call(Method::Queue(method)).await
    }

    pub(super) async fn declare_exchange(&mut self, declare: exchange::Declare) -> Outcome {
        self.call(Method::Exchange(exchange::AMQPMethod::Declare(declare))).await
    }

    /// Sends a number, and waits for its confirm. Returns whether it had a queue.
    pub(super) async fn publish(
        &mut self,
        exchange: &str,
        key: &str,
        number: u64,
    ) -> Outcome<bool> {
        self.publish_with(exchange, key, number, Default::default()).await
    }

    pub(super) async fn publish_delayed(
        &mut self,
        exchange: &str,
        number: u64,
        millis: i32,
    ) -> Outcome<bool> {
        let mut headers = FieldTable::default();
        headers.insert("x-delay".into(), AMQPValue::LongInt(millis));
        let properties = basic::AMQPProperties::default().with_headers(headers);
        self.publish_with(exchange, "", number, properties).await
    }

    async fn publish_with(
        &mut self,
        exchange: &str,
        key: &str,
        number: u64,
        properties: basic::AMQPProperties,
    ) -> Outcome<bool> {
        let publish = basic::Publish {
            exchange: exchange.into(),
            routing_key: key.into(),
            mandatory: true,
            immediate: false,
        };
        let header = AMQPContentHeader { class_id: 60, body_size: 8, properties };
        self.send(&[
            AMQPFrame::Method(1, Method::Basic(Basic::Publish(publish))),
            AMQPFrame::Header(1, header),
            AMQPFrame::Body(1, number.to_be_bytes().into()),
        ])
        .await?;
        let mut is_routed = true;
        loop {
            match self.method().await? {
                Method::Basic(Basic::Return(_)) => is_routed = false,
                Method::Basic(Basic::Ack(_)) => return Ok(is_routed),
                _ => return Err(Ended::Lost),
            }
        }
    }

    pub(super) async fn consume(&mut self, queue: &str) -> Outcome {
        self.call(Method::Basic(Basic::Consume(basic::Consume {
            queue: queue.into(),
            ..Default::default()
        })))
        .await
    }

    pub(super) async fn consume_from(&mut self, stream: &str, offset: i64) -> Outcome {
        let qos = basic::Qos { prefetch_count: 3, global: false };
        self.call(Method::Basic(Basic::Qos(qos))).await?;
        let mut consume = basic::Consume { queue: stream.into(), ..Default::default() };
        consume.arguments.insert(STREAM_OFFSET.into(), AMQPValue::LongLongInt(offset));
        self.call(Method::Basic(Basic::Consume(consume))).await
    }

    /// Rejects the next message. The following call skips its content.
    pub(super) async fn reject(&mut self, requeue: bool) -> Outcome {
        let Method::Basic(Basic::Deliver(it)) = self.method().await? else {
            return Err(Ended::Lost);
        };
        let reject = basic::Reject { delivery_tag: it.delivery_tag, requeue };
        self.send(&[AMQPFrame::Method(1, Method::Basic(Basic::Reject(reject)))]).await
    }

    /// Acknowledges the next message. Returns its number, and whether it was delivered before.
    pub(super) async fn receive(&mut self) -> Outcome<(u64, bool)> {
        self.acknowledge_next().await.map(|(number, it, _)| (number, it.redelivered))
    }

    /// Like [`Self::receive`], but returns the offset in a stream.
    pub(super) async fn receive_with_offset(&mut self) -> Outcome<(u64, Option<i64>)> {
        let (number, _, headers) = self.acknowledge_next().await?;
        Ok((number, headers.inner().get(STREAM_OFFSET).and_then(AMQPValue::as_long_long_int)))
    }

    async fn acknowledge_next(&mut self) -> Outcome<(u64, basic::Deliver, FieldTable)> {
        let Method::Basic(Basic::Deliver(it)) = self.method().await? else {
            return Err(Ended::Lost);
        };
        let (Ok(AMQPFrame::Header(_, header)), Ok(AMQPFrame::Body(_, body))) =
            (self.frame().await, self.frame().await)
        else {
            return Err(Ended::Lost);
        };
        let ack = basic::Ack { delivery_tag: it.delivery_tag, multiple: false };
        self.send(&[AMQPFrame::Method(1, Method::Basic(Basic::Ack(ack)))]).await?;
        let headers = header.properties.headers().clone().unwrap_or_default();
        Ok((body.try_into().map_or(u64::MAX, u64::from_be_bytes), it, headers))
    }
}
