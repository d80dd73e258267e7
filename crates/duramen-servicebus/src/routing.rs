//! Decides which records a message becomes, when it is sent.
//!
//! A topic stores a message once. If rules keep it from some subscriptions, its headers name the others,
//! and their queues filter by these. So a changed rule does not affect the backlog.

mod routed;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::{Operation, Resource, Session};
use duramen_metadata::{Queue, Topic};
use duramen_queue::keys::SESSIONS;
use duramen_queue::limits::SESSION_NAME_BYTES_MAX;

pub(crate) use self::routed::Routed;
use crate::entity::{FORWARD, SUBSCRIPTIONS, TOPIC_TTL, Use, check_status, create, topic_of};
use crate::error::{Condition, Failure, persist};
use crate::format::as_text;
use crate::limits;
use crate::message::{Message, Payload};
use crate::node::Node;
use crate::rules::Rules;

/// Marks a record that is only for the subscriptions that have a header with [`TO`] and their name.
const ROUTED: &str = "servicebus-routed";
const TO: &str = "servicebus-to.";

/// Returns the filter of a subscription's queue.
pub(crate) fn filter_of(subscription: &str) -> String {
    format!("!exists header.{ROUTED} || exists header.{TO}{subscription}")
}

/// A queue or a topic as a destination.
struct Target {
    topic: Arc<Topic>,
    queue: Option<Arc<Queue>>,
    subscriptions: Vec<(Arc<Queue>, Arc<Rules>)>,
    /// Whether a queue that is no subscription reads the topic.
    has_other_readers: bool,
}

/// Routes the messages that are sent to one entity.
pub(crate) struct Router<'a> {
    node: &'a Node,
    path: &'a str,
    /// By their paths; `None` for those that do not exist.
    targets: BTreeMap<String, Option<Arc<Target>>>,
    /// The targets before the last refresh, whose rules need not be parsed again.
    earlier: BTreeMap<String, Option<Arc<Target>>>,
}

impl<'a> Router<'a> {
    pub(crate) const fn new(node: &'a Node, path: &'a str) -> Self {
        Self { node, path, targets: BTreeMap::new(), earlier: BTreeMap::new() }
    }

    /// Makes later messages follow the current metadata and permissions.
    pub(crate) fn refresh(&mut self) {
        self.earlier = std::mem::take(&mut self.targets);
    }

    /// Checks that the user can send to the entity.
    pub(crate) async fn check(&mut self, user: &Session) -> Result<(), Failure> {
        self.first(user).await.map(drop)
    }

    async fn first(&mut self, user: &Session) -> Result<Arc<Target>, Failure> {
        let Self { node, path, .. } = *self;
        if let Some(Some(known)) = self.targets.get(path) {
            return Ok(Arc::clone(known));
        }
        node.check_level()?;
        if path.is_empty() || path.contains("/$") || node.name_of(path).contains(SUBSCRIPTIONS) {
            return Err(
                Condition::NotAllowed.because("a sender needs the address of a queue or a topic")
            );
        }
        if self.target(user, path)?.is_none() {
            persist(|| node.broker.housekeeping().refresh_metadata()).await?;
            if node.creates_entities && self.look_up(user, path)?.is_none() {
                Box::pin(create::at_first_use(node, user, path, Use::Manage)).await?;
            }
            self.targets.remove(path);
        }
        self.target(user, path)?.ok_or_else(|| Failure::missing(path))
    }

    fn target(&mut self, user: &Session, path: &str) -> Result<Option<Arc<Target>>, Failure> {
        if !self.targets.contains_key(path) {
            self.targets.insert(path.to_owned(), self.look_up(user, path)?.map(Arc::new));
        }
        Ok(self.targets.get(path).cloned().flatten())
    }

    fn look_up(&self, user: &Session, path: &str) -> Result<Option<Target>, Failure> {
        let name = self.node.name_of(path);
        let topic = topic_of(&name);
        user.authorize(Operation::Write, Resource::Topic(&topic))?;
        let found = self.node.broker.housekeeping().with_metadata(|state| {
            let topic = Arc::clone(state.topic(&topic).filter(|it| !it.is_reserved())?);
            Some((
                state.queues().of_topic(topic.id).map(|(_, it)| Arc::clone(it)).collect::<Vec<_>>(),
                topic,
            ))
        })?;
        let Some((readers, topic)) = found else { return Ok(None) };
        let prefix = name.clone() + SUBSCRIPTIONS;
        let (subscriptions, others): (Vec<_>, Vec<_>) =
            readers.into_iter().partition(|it| it.name.starts_with(&prefix));
        let queue = others.iter().find(|it| it.name == name).cloned();
        // Its queue is being created or was deleted, so nobody would get the message.
        if others.is_empty()
            && subscriptions.is_empty()
            && duramen_broker::labels::is_topic_of(&topic, &name)
        {
            return Ok(None);
        }
        check_status(queue.as_ref().map_or(&topic.settings, |it| &it.settings), "Send")?;
        let earlier = self.earlier.get(path).and_then(Option::as_deref);
        let with_rules = |(place, queue): (usize, Arc<Queue>)| {
            let known = earlier
                .and_then(|it| it.subscriptions.get(place))
                .filter(|(old, _)| Arc::ptr_eq(old, &queue));
            known
                .cloned()
                .unwrap_or_else(|| (Arc::clone(&queue), Arc::new(Rules::of(&queue.settings))))
        };
        Ok(Some(Target {
            topic,
            queue,
            subscriptions: subscriptions.into_iter().enumerate().map(with_rules).collect(),
            has_other_readers: !others.is_empty(),
        }))
    }

    /// Returns where a queue forwards to. Without such an entity, it keeps its messages.
    fn next_hop(
        &mut self,
        user: &Session,
        queue: Option<&Queue>,
        hops: usize,
    ) -> Result<Option<Arc<Target>>, Failure> {
        let Some(path) =
            queue.and_then(|it| it.settings.get(FORWARD)).filter(|_| hops < limits::HOPS_MAX)
        else {
            return Ok(None);
        };
        match self.target(user, path) {
            Err(failure) if failure.condition == Condition::Disabled => Ok(None),
            target => target,
        }
    }

    /// Returns the topic that the entity's queues forward to, or its own.
    pub(crate) async fn final_topic(&mut self, user: &Session) -> Result<Arc<Topic>, Failure> {
        let (mut target, mut hops) = (self.first(user).await?, 0);
        while let Some(next) = self.next_hop(user, target.queue.as_deref(), hops)? {
            (target, hops) = (next, hops + 1);
        }
        Ok(Arc::clone(&target.topic))
    }

    /// Adds the records of all messages of a transfer, or of none. Returns their places.
    pub(crate) async fn route(
        &mut self,
        user: &Session,
        payload: &Payload,
        routed: &mut Routed,
    ) -> Result<Range<usize>, Failure> {
        let (target, mut own) = (self.first(user).await?, Routed::default());
        for bytes in payload.messages()? {
            self.add(user, &target, &Message::parse(bytes)?, 0, &mut own)?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(routed.append(own))
    }

    fn add(
        &mut self,
        user: &Session,
        target: &Target,
        message: &Message,
        hops: usize,
        routed: &mut Routed,
    ) -> Result<(), Failure> {
        if let Some(next) = self.next_hop(user, target.queue.as_deref(), hops)? {
            return self.add(user, &next, message, hops + 1, routed);
        }
        let is_named = message
            .properties
            .group_id
            .as_ref()
            .is_some_and(|it| it.len() <= SESSION_NAME_BYTES_MAX);
        if hops == 0
            && !is_named
            && target.queue.as_ref().is_some_and(|it| SESSIONS.is(&it.settings, &"on"))
        {
            return Err(Condition::NotAllowed.because(format!("the entity requires sessions, so a message needs a SessionId of at most {SESSION_NAME_BYTES_MAX} bytes")));
        }
        let (before, mut recipients) = (routed.len(), Vec::new());
        for (queue, rules) in &target.subscriptions {
            let mut matches = rules.apply(message, &self.node.env);
            for copy in &mut matches.changed {
                copy.copy_of.extend([
                    "/",
                    copy.application.get("RuleName").and_then(as_text).unwrap_or_default(),
                ]);
            }
            if !matches.is_unchanged && matches.changed.is_empty() {
                continue;
            }
            if let Some(next) = self.next_hop(user, Some(queue), hops)? {
                for copy in
                    matches.is_unchanged.then_some(message).into_iter().chain(&matches.changed)
                {
                    self.add(user, &next, copy, hops + 1, routed)?;
                }
            } else {
                recipients.extend(matches.is_unchanged.then_some(&**queue));
                matches
                    .changed
                    .iter()
                    .try_for_each(|copy| self.store(target, copy, Some(&[queue]), routed))?;
            }
        }
        if recipients.is_empty() && routed.len() > before && !target.has_other_readers {
            return Ok(());
        }
        self.store(
            target,
            message,
            Some(&*recipients).filter(|it| it.len() < target.subscriptions.len()),
            routed,
        )
    }

    fn store(
        &self,
        target: &Target,
        message: &Message,
        only: Option<&[&Queue]>,
        routed: &mut Routed,
    ) -> Result<(), Failure> {
        let ttl_ms = target.topic.settings.get(TOPIC_TTL).and_then(|it| it.parse().ok());
        let mut record = message.to_record(self.node.env.clock.now(), ttl_ms);
        if let Some(queues) = only {
            let names = queues
                .iter()
                .filter_map(|it| Some(format!("{TO}{}", it.name.split_once(SUBSCRIPTIONS)?.1)));
            record.headers.extend(
                names.chain([ROUTED.to_owned()]).map(|name| (name, Some(Bytes::from_static(b"1")))),
            );
        }
        routed.push(&target.topic, record)
    }
}
