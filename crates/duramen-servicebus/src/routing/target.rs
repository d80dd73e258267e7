//! Finds the queues and topics to which messages are sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_broker::labels::is_topic_of;
use duramen_broker::{Operation, Resource, Session};
use duramen_metadata::{Queue, Topic};
use duramen_queue::keys::SESSIONS;

use crate::entity::{FORWARD, NAME, SUBSCRIPTIONS, Use, check_status, create, topic_of};
use crate::error::{Condition, Failure, persist};
use crate::node::Node;
use crate::{admin, limits};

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

/// The destinations of one call, as its user and the current metadata allow them.
pub(crate) struct Targets<'a> {
    node: &'a Node,
    user: &'a Session,
    /// By their names; `None` for those that do not exist.
    known: BTreeMap<String, Option<Arc<Target>>>,
}

impl<'a> Targets<'a> {
    pub(crate) const fn new(node: &'a Node, user: &'a Session) -> Self {
        Self { node, user, known: BTreeMap::new() }
    }

    /// Checks that the user can send to an entity.
    pub(crate) async fn check(mut self, path: &str) -> Result<(), Failure> {
        self.first(path).await.map(drop)
    }

    /// Returns the topic that an entity's queues forward to, or its own.
    pub(crate) async fn final_topic(mut self, path: &str) -> Result<Arc<Topic>, Failure> {
        let mut target = self.first(path).await?;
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
        node.broker.housekeeping().check_routes_are_current()?;
        let name = node.name_of(path);
        if path.is_empty() || path.contains("/$") || name.contains(SUBSCRIPTIONS) {
            return Err(
                Condition::NotAllowed.because("a sender needs the address of a queue or a topic")
            );
        }
        if let Some(target) = self.look_up(&name)? {
            return Ok(target);
        }
        persist(|| node.broker.housekeeping().refresh_metadata()).await?;
        let name = node.name_of(path);
        if node.creates_entities && self.look_up(&name)?.is_none() {
            Box::pin(create::at_first_use(node, self.user, path, Use::Manage)).await?;
        }
        self.look_up(&name)?.ok_or_else(|| Failure::missing(path))
    }

    /// Returns where a queue forwards to. It keeps its messages if it cannot or may not forward them.
    pub(super) fn next_hop(
        &mut self,
        queue: Option<&Queue>,
        hops: usize,
    ) -> Result<Option<Arc<Target>>, Failure> {
        let Some(queue) = queue.filter(|_| hops < limits::HOPS_MAX) else { return Ok(None) };
        let path = queue.settings.get(FORWARD).filter(|it| it.len() <= limits::ADDRESS_BYTES_MAX);
        let Some(path) = path else { return Ok(None) };
        let name = self.node.name_of(path);
        if !self.node.broker.queues().labels_may_write(queue, &topic_of(&name))? {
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
        let found = self.node.broker.housekeeping().with_metadata(|state| {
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
            has_keyed_ids: admin::has_keyed_ids(if is_topic { &topic.settings } else { settings }),
            requires_sessions: is_topic_of(&topic, name) && SESSIONS.is(settings, &"on"),
            has_other_readers: !others.is_empty() || !is_topic,
            is_compacted: topic.compaction().is_some(),
            topic,
            queue,
            subscriptions,
        })))
    }
}
