//! Passes messages to the exchanges of the broker.

pub(crate) mod addressed;
pub(crate) mod batch;
pub(crate) mod letters;

use duramen_broker::{
    BrokerError, DeadLetter, Operation, Resource, Routable, Route, Routed, Session, Work,
};
use duramen_topology::hashing::Hashed;
use duramen_topology::names::{self, exchange_queue};

use self::batch::Batch;
use crate::error::{Code, Failure};
use crate::labels::{Declared, topic_name};
use crate::message::Message;
use crate::node::client::Client;
use crate::node::{Node, with_retries};
use crate::{hashing, headers, limits};

const NEEDED: &str =
    "the permissions of this client, and of the user who has set its dead-letter exchange";

impl Routable for Message {
    fn keys(&self) -> Vec<&str> {
        self.routing_keys().unwrap_or_default()
    }

    fn matches(&self, arguments: &[u8]) -> bool {
        headers::matches(arguments, self)
    }

    fn hashed(&self, part: &Hashed) -> Vec<u8> {
        hashing::value(part, self)
    }
}

/// What a publisher learns about its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answering {
    Nothing,
    /// Whether it has failed.
    Outcome,
    /// Also whether it has a queue.
    Routes,
}

impl Client {
    /// Authorizes and routes a message, and adds it to a batch. Returns whether it has a queue.
    pub(crate) async fn route(
        &self,
        session: &Session,
        batch: &mut Batch,
        message: Message,
        answering: Answering,
        work: &mut Work<'_>,
    ) -> Result<bool, Failure> {
        let (node, host) = (&self.node, &self.host);
        if message.exchange.is_empty() {
            for key in message.routing_keys()? {
                let topic = topic_name(&self.full(key), 0);
                session.authorize(Operation::Write, Resource::Topic(&topic))?;
            }
        } else {
            let name = self.full(&message.exchange);
            session.authorize(Operation::Describe, Resource::Queue(&exchange_queue(&name)))?;
            if node.known_exchange(&name)?.is_some_and(|it| it.declaration.is_internal) {
                return Err(Code::AccessRefused.because("cannot publish to an internal exchange"));
            }
        }
        let needs_fresh_metadata = answering != Answering::Nothing;
        let mut queues = node.find_queues(host, &message, needs_fresh_metadata, work).await?;
        if queues.is_none() {
            node.refresh().await?;
            queues = node.find_queues(host, &message, needs_fresh_metadata, work).await?;
        }
        let mut queues = queues.ok_or_else(|| Failure::no_exchange(&message.exchange))?;
        if queues.routes.is_empty() && answering != Answering::Routes {
            queues.routes.extend(node.find_lingering(host, &message)?);
        }
        node.prepare_priorities(session, &message, &mut queues.routes).await?;
        let is_routed = !queues.routes.is_empty();
        batch.add(node, session, message, queues)?;
        Ok(is_routed)
    }
}

impl Node {
    /// Returns `None` if the exchange of a message does not exist. With `needs_fresh_metadata`, a node that
    /// may be disconnected does not report "no queue".
    async fn find_queues(
        &self,
        host: &str,
        message: &Message,
        needs_fresh_metadata: bool,
        work: &mut Work<'_>,
    ) -> Result<Option<Routed>, Failure> {
        if message.headers.is_some() {
            message.routing_keys()?;
        }
        let first = std::slice::from_ref(&message.exchange);
        let found = self.broker.exchanges().route(host, first, message, work).await?;
        if needs_fresh_metadata
            && found.as_ref().is_none_or(|it| it.routes.is_empty())
            && !self.is_fresh()
        {
            self.refresh().await?;
            return Ok(self.broker.exchanges().route(host, first, message, work).await?);
        }
        Ok(found)
    }

    /// Gives priorities to the quorum queues that an urgent message is the first to reach.
    async fn prepare_priorities(
        &self,
        session: &Session,
        message: &Message,
        routes: &mut [Route],
    ) -> Result<(), Failure> {
        let priority = message.properties.priority().unwrap_or(0);
        if priority <= limits::HIGHEST_NORMAL_PRIORITY || !self.has_level_fourteen() {
            return Ok(());
        }
        for route in routes {
            let queue = Declared(route.queue.clone());
            if queue.lacks_priorities() {
                session
                    .authorize(Operation::Write, Resource::Topic(&topic_name(queue.name(), 0)))?;
                // Without them, the message is still delivered.
                drop(with_retries(|| self.broker.queues().enable_priorities(&queue.0)).await);
                route.queue = self.current(&queue)?.unwrap_or(queue).0;
            }
        }
        Ok(())
    }

    /// Returns the lingering queue that an unroutable message is addressed to, also if it was just revived.
    fn find_lingering(&self, host: &str, message: &Message) -> Result<Option<Route>, Failure> {
        let queue = self.known(&names::full(host, &message.routing_key))?;
        let queue = queue
            .filter(|it| message.exchange.is_empty() && (it.is_lingering() || it.is_visible()));
        Ok(queue.map(|it| Route { queue: it.0, is_delayed: false }))
    }

    /// Sends messages that are not dead letters of their queue to its dead-letter exchange.
    pub(crate) async fn store_dead_letters(
        &self,
        session: &Session,
        queue: &Declared,
        letters: Vec<DeadLetter>,
    ) -> Result<(), Failure> {
        match self.broker.queues().publish_dead_letters(session, &queue.0, letters).await {
            Err(error @ BrokerError::Denied { .. }) => Err(Code::AccessRefused.because(format!(
                "the dead letters of queue '{}' need {NEEDED}: {error}",
                queue.name()
            ))),
            stored => Ok(stored?),
        }
    }
}
