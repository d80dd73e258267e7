//! Keeps an auto-delete reply queue for a moment after its last consumer.
//!
//! Some clients declare such a queue again at every reconnect. Deleting and creating a replicated
//! topic takes long enough to lose many of their replies. So an empty queue without bindings only
//! becomes invisible, and an equal declaration revives it with the messages that came meanwhile.

use duramen_metadata::Settings;
use duramen_topology::Destination;
use duramen_types::FeatureLevel;

use crate::error::Failure;
use crate::labels::{CONSUMED, DEAD_EXCHANGE, Declared, ENDED_AT};
use crate::limits;
use crate::node::Node;

impl Node {
    /// Lets an unused queue linger, if it is as good as a new one. Returns whether it lingers.
    pub(crate) async fn linger(&self, queue: &Declared) -> Result<bool, Failure> {
        let destination = Destination::Queue(queue.name().to_owned());
        if self.broker.housekeeping().level() < FeatureLevel::THIRTEEN
            || queue.owner().is_some()
            || queue.has(DEAD_EXCHANGE)
            || queue.is_lingering()
            || self.broker.exchanges().read(|it| it.bindings_to(&destination).is_some())?
            || !self.is_empty(queue).await
        {
            return Ok(false);
        }
        let ended = [(ENDED_AT.to_owned(), self.env.clock.now().as_millis().to_string())];
        self.relabel(&self.own, queue, ended.into(), Vec::new()).await.map(|()| true)
    }

    async fn is_empty(&self, queue: &Declared) -> bool {
        let described = self.broker.queues().describe_queue(&self.own, queue.name()).await;
        described.is_ok_and(|all| {
            all.into_iter().all(|(_, it)| {
                it.is_ok_and(|it| {
                    [it.backlog, it.ready, it.leased, it.waiting, it.parked, it.dead] == [0; 6]
                })
            })
        })
    }

    /// Makes a lingering queue visible again, unless the sweepers may be about to delete it.
    pub(crate) async fn revive(&self, queue: &Declared) -> Result<bool, Failure> {
        let is_recent = |at| self.env.clock.now().as_millis().abs_diff(at) < limits::REVIVAL_MS;
        if !queue.is_lingering() || !queue.number(ENDED_AT).is_some_and(is_recent) {
            return Ok(false);
        }
        let unset = [ENDED_AT, CONSUMED].map(str::to_owned).into();
        self.relabel(&self.own, queue, Settings::new(), unset).await.map(|()| true)
    }
}
