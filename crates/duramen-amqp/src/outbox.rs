//! Collects the frames of a connection and writes them.
//!
//! Adding frames never waits, so a channel can number a delivery and send it in one step. Instead,
//! a producer of output waits for [`Outbox::room`] before it starts its work.

use std::any::Any;
use std::io;
use std::time::Duration;

use amq_protocol::protocol::{AMQPClass, basic};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::format::{Content, Kind, put_content, put_frame, put_method};
use crate::limits;

#[derive(Debug)]
pub(crate) struct Outbox {
    frame_bytes: u32,
    unsent: watch::Sender<Unsent>,
}

#[derive(Debug, Default)]
struct Unsent {
    bytes: Vec<u8>,
    /// The charges for the memory of the bytes.
    charges: Vec<Box<dyn Any + Send + Sync>>,
    is_closed: bool,
}

impl Outbox {
    pub(crate) fn new(frame_bytes: u32) -> Self {
        Self { frame_bytes, unsent: watch::Sender::default() }
    }

    pub(crate) fn send(&self, channel: u16, method: &AMQPClass) {
        self.add(|unsent| put_method(&mut unsent.bytes, channel, method));
    }

    pub(crate) fn send_message(&self, channel: u16, method: basic::AMQPMethod, it: Content<'_>) {
        self.add(|unsent| {
            put_method(&mut unsent.bytes, channel, &AMQPClass::Basic(method));
            put_content(&mut unsent.bytes, channel, it, self.frame_bytes);
        });
    }

    /// Keeps a charge until the frames so far are written.
    pub(crate) fn keep(&self, charge: impl Any + Send + Sync) {
        self.add(|unsent| unsent.charges.push(Box::new(charge)));
    }

    fn add(&self, add: impl FnOnce(&mut Unsent)) {
        self.unsent.send_if_modified(|unsent| (!unsent.is_closed).then(|| add(unsent)).is_some());
    }

    /// Waits until the client has read enough of its output.
    pub(crate) async fn room(&self) {
        drop(self.unsent.subscribe().wait_for(|it| it.bytes.len() < limits::OUTPUT_BYTES).await);
    }

    /// Discards all further frames. The earlier ones are still written.
    pub(crate) fn close(&self) {
        self.unsent.send_modify(|unsent| unsent.is_closed = true);
    }

    /// Writes frames and heartbeats until the outbox is closed and empty, or the stream fails.
    pub(crate) async fn write(
        &self,
        mut stream: impl AsyncWrite + Unpin,
        heartbeat: Option<Duration>,
    ) -> io::Result<()> {
        let written = self.write_until_closed(&mut stream, heartbeat).await;
        self.unsent.send_replace(Unsent { is_closed: true, ..Unsent::default() });
        written
    }

    async fn write_until_closed(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        heartbeat: Option<Duration>,
    ) -> io::Result<()> {
        let mut changes = self.unsent.subscribe();
        let silence_max = heartbeat.map_or(Duration::MAX, |interval| interval / 2);
        loop {
            let has_work =
                |it: &Unsent| it.is_closed || !it.bytes.is_empty() || !it.charges.is_empty();
            let is_silent = timeout(silence_max, changes.wait_for(has_work)).await.is_err();
            let mut taken = Unsent::default();
            self.unsent.send_modify(|unsent| {
                taken = std::mem::take(unsent);
                unsent.is_closed = taken.is_closed;
            });
            if is_silent {
                put_frame(&mut taken.bytes, Kind::Heartbeat, 0, &[]);
            }
            for part in taken.bytes.chunks(limits::OUTPUT_BYTES) {
                timeout(limits::TRANSFER_TIMEOUT, stream.write_all(part)).await??;
            }
            timeout(limits::TRANSFER_TIMEOUT, stream.flush()).await??;
            if taken.is_closed {
                return timeout(limits::CLOSE_LINGER, stream.shutdown()).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn client_that_reads_nothing_stops_its_output_and_is_disconnected() {
        let outbox = Outbox::new(limits::FRAME_BYTES_MAX);
        let content = Content { properties: &[0, 0], body: &vec![0; limits::OUTPUT_BYTES] };
        outbox.send_message(1, basic::AMQPMethod::Deliver(basic::Deliver::default()), content);
        assert!(outbox.room().now_or_never().is_none());
        let (_client, stream) = tokio::io::duplex(1_024);
        let error = outbox.write(stream, None).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        outbox.send_message(1, basic::AMQPMethod::Deliver(basic::Deliver::default()), content);
        assert!(outbox.room().now_or_never().is_some());
    }
}
