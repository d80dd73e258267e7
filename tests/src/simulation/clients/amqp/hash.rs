//! Checks that a consistent-hash exchange loses no message and gives each key one queue, at all nodes
//! and in both versions of AMQP.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use amq_protocol::protocol::exchange;
use amq_protocol::protocol::queue::{AMQPMethod as Queue, Bind};
use tokio::time::sleep;

use super::channel::{Channel, Ended, Outcome};
use super::{Clients, RETRY, declaration};
use crate::servicebus::{self, Peer};
use crate::simulation::plan::Plan;

const EXCHANGE: &str = "shards";
const QUEUES: [&str; 2] = ["shard-1", "shard-2"];
const KEYS: u64 = 8;

#[derive(Default)]
struct Book {
    /// The confirmed messages that have not arrived.
    missing: BTreeSet<u64>,
    queue_of_key: BTreeMap<u64, &'static str>,
}

pub(super) async fn declare(channel: &mut Channel) -> Outcome {
    let kind = "x-consistent-hash".into();
    let declare = exchange::Declare { exchange: EXCHANGE.into(), kind, ..Default::default() };
    channel.declare_exchange(declare).await?;
    for queue in QUEUES {
        channel.queue(Queue::Declare(declaration(queue, &[]))).await?;
        let binding = Bind {
            queue: queue.into(),
            exchange: EXCHANGE.into(),
            routing_key: "1".into(),
            ..Bind::default()
        };
        channel.queue(Queue::Bind(binding)).await?;
    }
    Ok(())
}

impl Clients<'_> {
    pub(super) async fn check_hash(&self) {
        let book = &RefCell::new(Book::default());
        let passing = async {
            futures::join!(
                self.repeat(async |channel| self.publish_hashed(channel, book).await),
                self.send_to_addresses(book),
            );
            // A queue can be silent during a change of its leader.
            while !book.borrow().missing.is_empty() && !self.world.is_violated() {
                for queue in QUEUES {
                    self.repeat(async |channel| self.read_shard(channel, queue, book).await).await;
                }
            }
        };
        if !self.ends_in_time(Box::pin(passing)).await {
            let lost = &book.borrow().missing;
            self.world.violated(format!("the hashed messages {lost:?} did not arrive"));
        }
    }

    async fn publish_hashed(&self, channel: &mut Channel, book: &RefCell<Book>) -> Outcome {
        while !self.world.is_load_over() {
            let number = self.next_number();
            let is_routed = channel.publish(EXCHANGE, &(number % KEYS).to_string(), number).await?;
            self.check(is_routed, number, "had no shard");
            book.borrow_mut().missing.insert(number);
            sleep(3 * RETRY).await;
        }
        Ok(())
    }

    async fn send_to_addresses(&self, book: &RefCell<Book>) {
        while !self.world.is_load_over() {
            let number = self.next_number();
            let sent = Box::pin(self.send_to_address(number)).await;
            self.world.note(format_args!("send of {number} over AMQP 1.0: {sent:?}"));
            if sent.is_ok() {
                book.borrow_mut().missing.insert(number);
            }
            sleep(5 * RETRY).await;
        }
    }

    async fn send_to_address(&self, number: u64) -> servicebus::Outcome {
        let node = Plan::node_name(1 + self.env.random.below(self.world.plan.nodes));
        let mut peer = Peer::open(&self.env, &format!("{node}:5672")).await?;
        let link = peer.sender(&format!("/exchanges/{EXCHANGE}/{}", number % KEYS)).await?;
        peer.send(link, "", &number.to_be_bytes(), None).await
    }

    async fn read_shard(
        &self,
        channel: &mut Channel,
        queue: &'static str,
        book: &RefCell<Book>,
    ) -> Outcome {
        channel.consume(queue).await?;
        while !book.borrow().missing.is_empty() {
            let received = channel.receive().await;
            if received == Err(Ended::Silent) {
                break;
            }
            let (number, _) = received?;
            let mut book = book.borrow_mut();
            book.missing.remove(&number);
            let first = *book.queue_of_key.entry(number % KEYS).or_insert(queue);
            self.check(first == queue, number, "is in another shard than the others of its key");
        }
        Ok(())
    }
}
