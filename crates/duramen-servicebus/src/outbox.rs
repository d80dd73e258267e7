//! Collects the frames of all links of a connection, and writes them together.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use duramen_env::panics::lock;
use fe2o3_amqp_types::performatives::Close;
use serde::Serialize;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::error::{Condition, Failure};
use crate::format::{HEARTBEAT, Layer, put_frame};
use crate::limits;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    state: Mutex<State>,
    filled: Notify,
    emptied: Notify,
    /// The client's limit on the size of frames.
    frame_bytes: usize,
    overflowed: Notify,
}

#[derive(Debug, Default)]
struct State {
    bytes: Vec<u8>,
    is_closed: bool,
}

fn overflow() -> Failure {
    Condition::FrameTooSmall.because("an answer does not fit the client's max-frame-size")
}

impl Outbox {
    pub(crate) fn new(frame_bytes: usize) -> Self {
        Self { frame_bytes, ..Self::default() }
    }

    /// Completes when the outbox has closed because a frame was too large for the client.
    pub(crate) async fn overflowed(&self) -> Failure {
        self.overflowed.notified().await;
        overflow()
    }

    pub(crate) fn send(&self, channel: u16, performative: &impl Serialize, payload: &[u8]) {
        let mut state = lock(&self.state);
        if state.is_closed {
            return;
        }
        if state.bytes.is_empty() {
            self.filled.notify_one();
        }
        let start = state.bytes.len();
        put_frame(&mut state.bytes, Layer::Amqp, channel, performative, payload);
        if state.bytes.len() - start > self.frame_bytes {
            state.bytes.truncate(start);
            let close = Close { error: Some(overflow().to_wire()) };
            put_frame(&mut state.bytes, Layer::Amqp, 0, &close, &[]);
            state.is_closed = true;
            self.overflowed.notify_one();
        }
    }

    /// Waits until fewer bytes are unwritten.
    pub(crate) async fn below(&self, bytes: usize) {
        loop {
            let emptied = self.emptied.notified();
            if lock(&self.state).bytes.len() < bytes {
                return;
            }
            emptied.await;
        }
    }

    /// Discards all later frames.
    pub(crate) fn close(&self) {
        lock(&self.state).is_closed = true;
        self.filled.notify_one();
    }

    /// Writes until the outbox is closed and empty, or the client is gone.
    pub(crate) async fn write(&self, output: impl AsyncWrite + Unpin, heartbeat: Duration) {
        drop(self.write_all(output, heartbeat).await);
        *lock(&self.state) = State { bytes: Vec::new(), is_closed: true };
        self.emptied.notify_waiters();
    }

    async fn write_all(
        &self,
        mut output: impl AsyncWrite + Unpin,
        heartbeat: Duration,
    ) -> io::Result<()> {
        loop {
            let is_idle = timeout(heartbeat, self.filled.notified()).await.is_err();
            let (bytes, is_last) = {
                let mut state = lock(&self.state);
                (std::mem::take(&mut state.bytes), state.is_closed)
            };
            self.emptied.notify_waiters();
            let writing = async {
                output
                    .write_all(if is_idle && bytes.is_empty() { &HEARTBEAT } else { &bytes })
                    .await?;
                output.flush().await
            };
            timeout(limits::IDLE_TIME, writing).await??;
            if is_last {
                return Ok(());
            }
        }
    }
}
