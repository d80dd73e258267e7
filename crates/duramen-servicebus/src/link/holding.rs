//! Opens a queue of RabbitMQ for a receiver, and keeps its messages until the client settles them.

use duramen_broker::{Counted, Operation, Receipt, Resource, Session};
use duramen_env::panics::lock;
use duramen_queue::Outcome;
use duramen_topology::names;
use tokio::time::{sleep, timeout};

use crate::client::Verdict;
use crate::client::link::Link;
use crate::entity::Entity;
use crate::error::{Condition, Failure, persist};
use crate::rabbit::Address;
use crate::{limits, settle};

pub(super) const FAILURE: Verdict = Outcome::Retry { delay: None, error: String::new() };

pub(super) async fn open(
    link: &Link,
    user: &Session,
    address: &Address,
) -> Result<Entity, Failure> {
    let node = &link.client().node;
    let queue = address.queue();
    let queue = queue.ok_or_else(|| Condition::NotAllowed.because("a receiver needs /queues/…"))?;
    let name = names::full(&link.client().host, queue);
    user.authorize(Operation::Read, Resource::Queue(&name))?;
    let queues = node.broker.queues();
    if queues.known_queue(user, &name)?.is_none() && queues.known_stream(&name)?.is_some() {
        return Err(Condition::NotImplemented.because("a stream can be read only with AMQP 0-9-1"));
    }
    let entity = Entity::find(node, user, &name).await?;
    if entity.is_exclusive() || entity.policy.has_sessions {
        let rule = format!("the queue '{queue}' is exclusive, or has sessions");
        return Err(Condition::NotAllowed.because(rule));
    }
    Ok(entity)
}

/// Counts a receiver among the consumers of its queue.
pub(super) async fn count(link: &Link, entity: &Entity) -> Result<Counted, Failure> {
    let queues = link.client().node.broker.queues();
    let counted = persist(|| queues.add_consumer(entity.queue(), false)).await?;
    counted.ok_or_else(|| Condition::NotAllowed.because("the queue has an exclusive consumer"))
}

/// Returns the messages of a receiver that has left, as failures. One of them may have crashed it.
pub(super) async fn fail(link: &Link, user: &Session, entity: &Entity, receipts: &[Receipt]) {
    for part in receipts.chunks(limits::CALL_MESSAGES) {
        let outcomes = part.iter().map(|receipt| (*receipt, FAILURE)).collect();
        settle::all(link.client(), user, entity, outcomes).await;
    }
}

/// Extends the leases of the unsettled deliveries. Never returns.
pub(super) async fn renew(link: &Link, entity: &Entity) {
    let client = link.client();
    let channel = link.channel.number;
    let interval = (entity.policy.lease / 4).min(limits::RENEWAL_MAX);
    loop {
        sleep(interval).await;
        let Ok(user) = client.session(&link.path) else { continue };
        let extensions: Vec<_> = lock(&client.unsettled)
            .range((channel, 0)..=(channel, u32::MAX))
            .filter(|(_, (handle, _))| *handle == link.their_handle)
            .map(|(_, (_, receipt))| (*receipt, Outcome::Extend(None)))
            .collect();
        for part in extensions.chunks(limits::CALL_MESSAGES) {
            let extending = client.node.broker.queues().settle(&user, entity.name(), part.to_vec());
            drop(timeout(interval, extending).await);
        }
    }
}
