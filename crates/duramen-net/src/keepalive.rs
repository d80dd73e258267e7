//! Keeps the pings of HTTP/2 from ending a connection that is slow but carries bytes.
//!
//! A ping waits behind the data of its connection, and hyper sees only whole frames. On a slow link,
//! a large message would therefore end its connection each time that it is sent.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use duramen_env::Connection;
use duramen_env::panics::lock;
use hyper::rt::{Sleep, Timer};
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::time::Instant;

use crate::filtered::Filter;
use crate::limits;

/// The timer for the pings of one connection. Its sleeps last until the connection is silent.
#[derive(Clone, Debug)]
pub(crate) struct PingTimer {
    /// When the other side has last sent or taken bytes.
    active_at: Arc<Mutex<Instant>>,
}

impl PingTimer {
    /// Returns the timer of a connection, and the connection that must be used with it.
    pub(crate) fn watch(connection: Connection) -> (Self, Connection) {
        let timer = Self { active_at: Arc::new(Mutex::new(Instant::now())) };
        let watcher = Watcher { timer: timer.clone(), is_full: false };
        (timer, watcher.wrap(connection))
    }

    fn note_activity(&self) {
        *lock(&self.active_at) = Instant::now();
    }
}

impl Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        let sleep = Box::pin(tokio::time::sleep_until(deadline.into()));
        Box::pin(Silence { sleep, timer: self.clone() })
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into()
    }
}

/// Ends after its deadline, once the connection has been silent for the interval of pings.
struct Silence {
    sleep: Pin<Box<tokio::time::Sleep>>,
    timer: PingTimer,
}

impl Future for Silence {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(context));
            let end = *lock(&self.timer.active_at) + limits::KEEPALIVE_INTERVAL;
            if end <= Instant::now() {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(end);
        }
    }
}

impl Sleep for Silence {}

struct Watcher {
    timer: PingTimer,
    /// Whether the last write had to wait.
    is_full: bool,
}

impl Filter for Watcher {
    fn poll_read(
        &mut self,
        inner: Pin<&mut Connection>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(inner.poll_read(context, buffer))?;
        self.timer.note_activity();
        Poll::Ready(Ok(()))
    }

    /// A socket with room accepts bytes for a dead host too. A full one gets room only from a live one.
    fn note_write(&mut self, written: &Poll<io::Result<usize>>) {
        if self.is_full && written.is_ready() {
            self.timer.note_activity();
        }
        self.is_full = written.is_pending();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds until a ping times out, while `traffic` uses both ends of a connection.
    async fn timeout_during(traffic: impl AsyncFnOnce(Connection, Connection)) -> u64 {
        let (near, far) = tokio::io::duplex(4);
        let (timer, near) = PingTimer::watch(Box::new(near));
        let start = Instant::now();
        let waiting = async {
            timer.sleep(limits::KEEPALIVE_TIMEOUT).await;
            start.elapsed().as_secs()
        };
        tokio::join!(waiting, traffic(near, Box::new(far))).0
    }

    #[tokio::test(start_paused = true)]
    async fn ping_waits_while_bytes_arrive() {
        let traffic = async |mut near: Connection, mut far: Connection| {
            for _ in 0..10 {
                tokio::time::sleep(SECOND).await;
                far.write_u8(0).await.unwrap();
                near.read_u8().await.unwrap();
            }
        };
        assert_eq!(timeout_during(traffic).await, 12);
    }

    #[tokio::test(start_paused = true)]
    async fn ping_waits_while_a_full_socket_drains() {
        let traffic = async |mut near: Connection, mut far: Connection| {
            let reading = async {
                for _ in 0..10 {
                    tokio::time::sleep(SECOND).await;
                    far.read_u8().await.unwrap();
                }
            };
            tokio::join!(near.write_all(&[0; 14]), reading).0.unwrap();
        };
        assert_eq!(timeout_during(traffic).await, 12);
    }

    #[tokio::test(start_paused = true)]
    async fn writes_that_only_fill_the_socket_do_not_count() {
        let traffic = async |mut near: Connection, far: Connection| {
            for _ in 0..4 {
                near.write_u8(0).await.unwrap();
                tokio::time::sleep(SECOND).await;
            }
            drop(far);
        };
        assert_eq!(timeout_during(traffic).await, 3);
    }
}
