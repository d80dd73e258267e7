//! Checks that a consumer of a stream gets every confirmed message, and no offset twice, although it
//! continues at other nodes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use amq_protocol::protocol::queue::{AMQPMethod as Queue, Declare};

use super::channel::{Channel, Outcome};
use super::{Clients, bind, declaration, text};

const STREAM: &str = "history";

pub(super) async fn declare(channel: &mut Channel) -> Outcome {
    let declare = declaration(STREAM, &[("x-queue-type", text("stream"))]);
    channel.queue(Queue::Declare(Declare { durable: true, ..declare })).await?;
    channel.queue(bind(STREAM, "job.*")).await
}

impl Clients<'_> {
    pub(super) async fn check_stream(&self) {
        let next = Cell::new(0);
        let seen = RefCell::new(BTreeSet::new());
        let missing = || -> Vec<u64> {
            self.confirmed.borrow().difference(&seen.borrow()).copied().collect()
        };
        let reading = self.repeat(async |channel| {
            if self.world.is_load_over() && missing().is_empty() {
                return Ok(());
            }
            channel.consume_from(STREAM, next.get()).await?;
            while !self.world.is_load_over() || !missing().is_empty() {
                let (number, offset) = channel.receive_with_offset().await?;
                self.check(offset == Some(next.get()), number, "has another offset in the stream");
                next.update(|offset| offset + 1);
                seen.borrow_mut().insert(number);
            }
            Ok(())
        });
        if !self.ends_in_time(Box::pin(reading)).await {
            self.world.violated(format!("the stream lacks the confirmed messages {:?}", missing()));
        }
    }
}
