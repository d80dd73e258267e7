//! Keeps an auto-delete reply queue for a moment after its last consumer.
//!
//! Some clients declare such a queue again at every reconnect. Deleting and creating a replicated
//! topic takes long enough to lose many of their replies. So an empty queue without bindings only
//! becomes invisible, and an equal declaration revives it with the messages that came meanwhile.

use duramen_broker::Session;
use duramen_metadata::Settings;
use duramen_queue::Summary;
use duramen_topology::Destination;
use duramen_types::FeatureLevel;

use crate::creation::authorize_own_topic;
use crate::error::{Code, Failure};
use crate::labels::{CONSUMED, DEAD_EXCHANGE, Declared, ENDED_AT};
use crate::limits;
use crate::node::Node;

/// How the last consumer of a queue took its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taking {
    Acknowledged,
    /// Without a limit, so recent messages that it has left were on their way to it.
    Unacknowledged,
}

impl Node {
    /// Lets an unused queue linger, if it is as good as a new one. Returns whether it lingers.
    pub(crate) async fn linger(&self, queue: &Declared, taking: Taking) -> Result<bool, Failure> {
        let destination = Destination::Queue(queue.name().to_owned());
        if self.broker.housekeeping().level() < FeatureLevel::THIRTEEN
            || queue.owner().is_some()
            || queue.has(DEAD_EXCHANGE)
            || self.broker.exchanges().read(|it| it.bindings_to(&destination).is_some())?
            || !self.is_drained(queue, taking).await
        {
            return Ok(false);
        }
        let ended = [(ENDED_AT.to_owned(), self.env.clock.now().as_millis().to_string())];
        match self.relabel(&self.own, queue, ended.into(), Vec::new()).await {
            Err(failure) if failure.is_temporary => Err(failure),
            labelled => Ok(labelled.is_ok()),
        }
    }

    async fn is_drained(&self, queue: &Declared, taking: Taking) -> bool {
        let now = self.env.clock.now();
        let is_in_flight =
            |at| taking == Taking::Unacknowledged && now.millis_since(at) < limits::IN_FLIGHT_MS;
        let is_drained = |it: Summary| {
            [it.leased, it.waiting, it.parked, it.dead] == [0; 4]
                && ([it.backlog, it.ready] == [0; 2] || it.oldest.is_some_and(is_in_flight))
        };
        let described = self.broker.queues().describe_queue(&self.own, queue.name()).await;
        described.is_ok_and(|all| all.into_iter().all(|(_, it)| it.is_ok_and(is_drained)))
    }

    /// Makes a lingering queue visible for a declaration. Returns `false` if it must be deleted instead.
    pub(crate) async fn revive(
        &self,
        session: &Session,
        queue: &Declared,
    ) -> Result<bool, Failure> {
        let Some(ended_at) = queue.number(ENDED_AT).filter(|_| queue.is_lingering()) else {
            return Ok(false);
        };
        authorize_own_topic(session, queue.name())?;
        match self.env.clock.now().as_millis().abs_diff(ended_at) {
            ..limits::REVIVAL_MS => {
                let unset = [ENDED_AT, CONSUMED].map(str::to_owned).into();
                self.relabel(&self.own, queue, Settings::new(), unset).await.map(|()| true)
            }
            limits::REPLACEMENT_MS.. => Ok(false),
            _ => Err(Code::ConnectionForced.because("another client may be reviving the queue")),
        }
    }

    /// Makes a queue visible again if one of this node's consumers has started while it ended.
    pub(crate) async fn revive_if_used(&self, queue: &Declared) -> Result<(), Failure> {
        if !queue.is_lingering() || self.usage.local(queue.id()).all == 0 {
            return Ok(());
        }
        self.relabel(&self.own, queue, Settings::new(), vec![ENDED_AT.to_owned()]).await
    }
}
