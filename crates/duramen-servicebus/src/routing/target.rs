//! Finds the queues and topics to which messages are sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_broker::labels::is_topic_of;
use duramen_broker::labels::servicebus::CONVERTED;
use duramen_broker::{Operation, Resource, Session};
use duramen_metadata::{Queue, Topic};
use duramen_queue::keys::{self, SESSIONS};
use duramen_queue::limits::SESSION_NAME_BYTES_MAX;
use duramen_types::FeatureLevel;

use crate::entity::settings::has_keyed_ids;
use crate::entity::{
    FORWARD, NAME, SUBSCRIPTIONS, Use, check_status, create, topic_of, topic_ttl_ms,
};
use crate::error::{Condition, Failure, persist};
use crate::limits;
use crate::message::Message;
use crate::node::Node;

/// A queue or a topic as a destination.
pub(super) struct Target {
    pub(super) topic: Arc<Topic>,
    pub(super) queue: Option<Arc<Queue>>,
    pub(super) subscriptions: Vec<Arc<Queue>>,
    /// Whether the topic has readers besides its subscriptions, or belongs to another protocol.
    pub(super) has_other_readers: bool,
    pub(super) requires_sessions: bool,
    pub(super) is_compacted: bool,
    /// Whether duplicates have the same partition key, besides the same id.
    pub(super) has_keyed_ids: bool,
}

impl Target {
    pub(super) fn check_session(&self, message: &Message) -> Result<(), Failure> {
        let session = message.properties.group_id.as_ref();
        if !self.requires_sessions || session.is_some_and(|it| it.len() <= SESSION_NAME_BYTES_MAX) {
            return Ok(());
        }
        Err(Condition::NotAllowed.because(format!("the entity requires sessions, so a message needs a SessionId of at most {SESSION_NAME_BYTES_MAX} bytes")))
    }

    pub(super) fn forwards(&self) -> bool {
        self.queue.as_ref().is_some_and(|it| keys::forward_topic(&it.settings).is_some())
    }

    pub(super) fn is_converted(&self) -> bool {
        self.queue.as_ref().is_some_and(|it| it.settings.contains_key(CONVERTED))
    }
}

/// The destinations of one call, as its user and the current metadata allow them.
pub(crate) struct Targets<'a> {
    node: &'a Node,
    user: &'a Session,
    /// Whether the queues apply the rules and the forwarding, as they do from feature level 14.
    pub(super) is_direct: bool,
    /// By their names; `None` for those that do not exist.
    known: BTreeMap<String, Option<Arc<Target>>>,
}

impl<'a> Targets<'a> {
    pub(crate) fn new(node: &'a Node, user: &'a Session) -> Self {
        let is_direct = node.broker.metadata().level() >= FeatureLevel::FOURTEEN;
        Self { node, user, is_direct, known: BTreeMap::new() }
    }

    /// Checks that the user can send to an entity.
    pub(crate) async fn check(mut self, path: &str) -> Result<(), Failure> {
        self.first(path).await.map(drop)
    }

    /// Returns the topic of a scheduled message. Its number may say that it is in the entity itself.
    pub(crate) async fn scheduled_in(
        &mut self,
        path: &str,
        is_in_entity: bool,
    ) -> Result<Arc<Topic>, Failure> {
        let first = self.first(path).await?;
        if is_in_entity {
            return Ok(Arc::clone(&first.topic));
        }
        let topic = self.final_topic(Arc::clone(&first))?;
        // A newer message of the queue may have the same offset.
        if self.is_direct && first.is_converted() && topic.id == first.topic.id {
            return Err(Condition::MessageNotFound.because(
                "the number is from before an upgrade, and the destination of that time is unavailable: a peek shows the current numbers",
            ));
        }
        Ok(topic)
    }

    /// Returns the topic to which a send has forwarded below feature level 14, or the entity's own.
    pub(super) fn final_topic(&mut self, mut target: Arc<Target>) -> Result<Arc<Topic>, Failure> {
        let mut hops = 0;
        while let Some(next) = self.next_hop(target.queue.as_deref(), hops)? {
            target = next;
            hops += 1;
        }
        Ok(Arc::clone(&target.topic))
    }

    /// Returns the entity that the sender has named.
    pub(super) async fn first(&mut self, path: &str) -> Result<Arc<Target>, Failure> {
        let node = self.node;
        node.check_level()?;
        if self.is_direct && !self.has_time_to_live(path)? {
            // The subscriptions choose their messages themselves.
            node.broker.metadata().check_is_current()?;
        } else {
            node.broker.metadata().await_routes().await?;
        }
        let name = node.name_of(path);
        if path.is_empty() || path.contains("/$") || name.contains(SUBSCRIPTIONS) {
            return Err(
                Condition::NotAllowed.because("a sender needs the address of a queue or a topic")
            );
        }
        if let Some(target) = self.look_up(&name)? {
            if let Some(queue) = target
                .queue
                .as_ref()
                .filter(|it| it.settings.contains_key(keys::IDLE_TIMEOUT.name()))
            {
                node.broker.queues().note_send(queue).await?;
            }
            return Ok(target);
        }
        persist(|| node.broker.metadata().refresh()).await?;
        let name = node.name_of(path);
        if node.creates_entities && self.look_up(&name)?.is_none() {
            Box::pin(create::at_first_use(node, self.user, path, Use::Manage)).await?;
        }
        self.look_up(&name)?.ok_or_else(|| Failure::missing(path))
    }

    /// Whether messages get their topic's time to live, which may have been extended meanwhile.
    fn has_time_to_live(&self, path: &str) -> Result<bool, Failure> {
        let topic = topic_of(&self.node.name_of(path));
        let ttl_ms =
            self.node.broker.metadata().read(|state| topic_ttl_ms(state.topic(&topic)?))?;
        Ok(ttl_ms.is_some())
    }

    /// Returns where a queue forwards to below feature level 14, or did so until then. It keeps its
    /// messages if it cannot or may not forward them.
    pub(super) fn next_hop(
        &mut self,
        queue: Option<&Queue>,
        hops: usize,
    ) -> Result<Option<Arc<Target>>, Failure> {
        let Some(queue) = queue.filter(|_| hops < limits::HOPS_MAX) else { return Ok(None) };
        let key = if self.is_direct { CONVERTED } else { FORWARD };
        let path = queue.settings.get(key).filter(|it| it.len() <= limits::ADDRESS_BYTES_MAX);
        let Some(path) = path else { return Ok(None) };
        let name = self.node.name_of(path);
        // Only the permission for the current destination is recorded.
        let is_current = queue.settings.get(FORWARD) == Some(path);
        if is_current && !self.node.broker.queues().labels_may_write(queue, &topic_of(&name))? {
            return Ok(None);
        }
        if let Some(known) = self.known.get(&name) {
            return Ok(known.clone());
        }
        let target = match self.look_up(&name) {
            Err(failure) if failure.condition == Condition::Disabled => None,
            target => target?,
        };
        self.known.insert(name, target.clone());
        Ok(target)
    }

    fn look_up(&self, name: &str) -> Result<Option<Arc<Target>>, Failure> {
        let topic = topic_of(name);
        self.user.authorize(Operation::Write, Resource::Topic(&topic))?;
        let found = self.node.broker.metadata().read(|state| {
            let topic = Arc::clone(state.topic(&topic).filter(|it| !it.is_reserved())?);
            let readers = state.queues().of_topic(topic.id).map(|(_, it)| Arc::clone(it));
            Some((readers.collect::<Vec<_>>(), topic))
        })?;
        let Some((readers, topic)) = found else { return Ok(None) };
        // Its queue is being created or was deleted, so nobody would get the message.
        if readers.is_empty() && is_topic_of(&topic, name) {
            return Ok(None);
        }
        let prefix = format!("{name}{SUBSCRIPTIONS}");
        let (subscriptions, others): (Vec<_>, Vec<_>) =
            readers.into_iter().partition(|it| it.name.starts_with(&prefix));
        let queue = others.iter().find(|it| it.name == name).cloned();
        let settings = queue.as_ref().map_or(&topic.settings, |it| &it.settings);
        check_status(settings, "Send")?;
        // Any reader of a topic can create a queue with its name, which must not override the topic.
        check_status(&topic.settings, "Send")?;
        let is_topic = topic.settings.contains_key(NAME);
        Ok(Some(Arc::new(Target {
            has_keyed_ids: has_keyed_ids(if is_topic { &topic.settings } else { settings }),
            requires_sessions: is_topic_of(&topic, name) && SESSIONS.is(settings, &"on"),
            has_other_readers: !others.is_empty() || !is_topic,
            is_compacted: topic.compaction().is_some(),
            topic,
            queue,
            subscriptions,
        })))
    }
}
