//! The queue workload: one producer sends messages while one consumer takes and acknowledges them.
//!
//! Each value starts with the time at which it was sent, in microseconds since the start.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::sleep_until;

use crate::payload::{Payloads, number_of};
use crate::report::{Tally, Window};
use crate::{Error, Load};

/// Runs until the end of the window. `receive` returns the next value, and acknowledges it and all
/// earlier ones if its argument is `true`.
pub(crate) async fn run(
    load: &Load,
    window: Window,
    mut send: impl AsyncFnMut(Bytes) -> Result<(), Error>,
    mut receive: impl AsyncFnMut(bool) -> Result<Bytes, Error>,
) -> Result<Tally, Error> {
    let start = Instant::now();
    let room = Semaphore::new(usize::try_from(load.backlog)?);
    let (mut payloads, mut tally) = (Payloads::new(load.size()), Tally::new());
    let producing = async {
        loop {
            room.acquire().await?.forget();
            send(payloads.next_numbered(u64::try_from(start.elapsed().as_micros())?)).await?;
        }
    };
    let consuming = async {
        loop {
            for number in 1..=load.batch {
                let value = receive(number == load.batch).await?;
                let sent = Duration::from_micros(number_of(&value).ok_or("a value is too short")?);
                let now = Instant::now();
                if window.contains(now) {
                    tally.count((now - start).saturating_sub(sent));
                }
                room.add_permits(1);
            }
        }
    };
    tokio::select! {
        Err::<Infallible, Error>(error) = producing => Err(error),
        Err::<Infallible, Error>(error) = consuming => Err(error),
        () = sleep_until(window.end.into()) => Ok(tally),
    }
}
