//! The names of entities, and the queues behind them.
//!
//! A queue, a subscription and the dead letters of each are queues whose names are their paths in
//! lower case. A subscription reads the topic of its parent, and the others read their own.

mod authorization;
pub(crate) mod create;
pub(crate) mod properties;
pub(crate) mod settings;

use std::sync::Arc;

use duramen_broker::labels::servicebus::name_of;
pub(crate) use duramen_broker::labels::servicebus::{
    DEAD_LETTERS, FORWARD, STATUS, SUBSCRIPTIONS, topic_of,
};
use duramen_broker::{BrokerError, Operation, Resource, Session, Source};
use duramen_metadata::{Queue, Settings};
use duramen_queue::Policy;
use percent_encoding::percent_decode_str;

use crate::error::{Condition, Failure, persist};
use crate::node::Node;

/// Of a queue or a topic: its path as it was given.
pub(crate) const NAME: &str = duramen_queue::keys::SERVICE_BUS_NAME;
/// Of a topic: the longest time to live of its messages, in milliseconds.
pub(crate) const TOPIC_TTL: &str = "label.servicebus.ttl";

pub(crate) fn topic_ttl_ms(topic: &duramen_metadata::Topic) -> Option<i64> {
    topic.settings.get(TOPIC_TTL)?.parse().ok()
}

/// Returns the path in an address, which may be a URL.
pub(crate) fn path_of(address: &str) -> String {
    let Some((_, rest)) = address.split_once("://") else {
        return address.trim_matches('/').to_owned();
    };
    let path = rest.split('?').next().and_then(|it| it.split_once('/')).unwrap_or_default().1;
    percent_decode_str(path).decode_utf8_lossy().trim_matches('/').to_owned()
}

const MANAGEMENT: &str = "/$management";

/// Returns a path without `/$management`.
pub(crate) fn entity_of(path: &str) -> &str {
    let parts = path.split_at_checked(path.len().saturating_sub(MANAGEMENT.len()));
    parts.filter(|(_, end)| end.eq_ignore_ascii_case(MANAGEMENT)).map_or(path, |(entity, _)| entity)
}

/// Fails if the status forbids `Send` or `Receive`.
pub(crate) fn check_status(settings: &Settings, act: &str) -> Result<(), Failure> {
    match settings.get(STATUS) {
        Some(status) if duramen_broker::labels::servicebus::forbids(status, act) => {
            Err(Condition::Disabled.because(format!("the entity has the status {status}")))
        }
        _ => Ok(()),
    }
}

impl Node {
    /// Returns a path in lower case. A queue or topic that another protocol has created keeps its case.
    pub(crate) fn name_of(&self, path: &str) -> String {
        let name = self.broker.metadata().read(|state| name_of(state, path));
        name.unwrap_or_else(|_| path.to_ascii_lowercase())
    }
}

/// Why a client opens a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    Receive { sessions: bool },
    Manage,
}

/// A queue that the client may read.
#[derive(Clone, Debug)]
pub(crate) struct Entity {
    queue: Arc<Queue>,
    pub(crate) policy: Arc<Policy>,
    pub(crate) sources: Vec<Source>,
}

impl Entity {
    pub(crate) async fn open(
        node: &Node,
        user: &Session,
        path: &str,
        purpose: Use,
    ) -> Result<Self, Failure> {
        node.check_level()?;
        let name = node.name_of(path);
        if name.contains("/$transfer") {
            return Err(Condition::NotImplemented.because("there is no transfer queue: a message that cannot be forwarded stays in its entity"));
        }
        user.authorize(Operation::Read, Resource::Queue(&name))?;
        if node.creates_entities {
            Box::pin(create::at_first_use(node, user, path, purpose)).await?;
        }
        let entity = Self::find(node, user, &name).await?;
        if let Use::Receive { sessions } = purpose {
            check_status(&entity.queue.settings, "Receive")?;
            if sessions != entity.policy.has_sessions {
                let rule = if sessions {
                    "does not require sessions, so a receiver cannot accept one"
                } else {
                    "requires sessions, so a receiver must accept one"
                };
                return Err(Condition::NotAllowed.because(format!("the entity '{path}' {rule}")));
            }
        }
        Ok(entity)
    }

    pub(crate) async fn find(node: &Node, user: &Session, name: &str) -> Result<Self, Failure> {
        let (_, sources) = persist(|| node.broker.queues().find_queue(user, name)).await?;
        let queue =
            node.broker.queues().known_queue(user, name)?.ok_or_else(|| Failure::missing(name))?;
        Ok(Self {
            policy: Arc::new(Policy::parse(name, &queue.settings).map_err(BrokerError::from)?),
            queue,
            sources,
        })
    }

    /// Follows a change of the settings, for a receiver.
    pub(crate) async fn refresh(&mut self, node: &Node, user: &Session) -> Result<(), Failure> {
        if node
            .broker
            .queues()
            .known_queue(user, self.name())?
            .is_none_or(|it| !Arc::ptr_eq(&it, &self.queue))
        {
            *self = Self::find(node, user, self.name()).await?;
        }
        check_status(&self.queue.settings, "Receive")
    }

    /// Learns of a partition that was added.
    pub(crate) async fn learn(
        &mut self,
        node: &Node,
        user: &Session,
        source: &Source,
    ) -> Result<(), Failure> {
        if !self.sources.contains(source) {
            *self = Self::find(node, user, self.name()).await?;
        }
        Ok(())
    }

    pub(crate) fn name(&self) -> &str {
        &self.queue.name
    }

    pub(crate) const fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.queue.lifetime().holder.is_some()
    }

    /// Whether it also forwarded below feature level 14.
    pub(crate) fn is_converted(&self) -> bool {
        self.queue.settings.contains_key(duramen_metadata::aliases::CONVERTED)
    }

    /// Whether this is the dead-letter queue of another entity.
    pub(crate) fn has_dead_letters(&self) -> bool {
        self.name().ends_with(DEAD_LETTERS)
    }

    /// Returns the place of a partition, for sequence numbers.
    pub(crate) fn place(&self, source: &Source) -> usize {
        self.sources.iter().position(|it| it.id == source.id).unwrap_or(0)
    }
}
