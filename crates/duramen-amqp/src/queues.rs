//! Declares, purges and deletes queues.

use std::sync::atomic::Ordering;

use amq_protocol::protocol::queue::{Declare, DeclareOk, Delete};
use duramen_broker::{
    BrokerError, Confirmed, Operation, QueueEdit, Resource, Session, is_topic_of,
};
use duramen_metadata::{Refusal, Settings, Topic, TopicEdit};
use duramen_queue::{Outcome, Start};
use futures::future::try_join_all;

use crate::client::Client;
use crate::consumer::ready_messages;
use crate::error::{Code, Failure, ignore_missing};
use crate::format::short;
use crate::labels::{
    self, AUTO_DELETE, DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELETING, DELIVERY_LIMIT, DURABLE,
    Declared, EXCHANGE_PREFIX, EXPIRES, ID, MAX_PRIORITY, MESSAGE_TTL, OWNER, TEMPORARY, USED_AT,
    topic_name,
};
use crate::node::{Node, with_retries};
use crate::removal::Removal;
use crate::{arguments, limits};

/// The name under which a channel receives replies without declaring a queue.
pub(crate) const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// The labels that a repeated declaration must not change.
const COMPARED: [&str; 9] = [
    DURABLE,
    OWNER,
    AUTO_DELETE,
    MESSAGE_TTL,
    EXPIRES,
    MAX_PRIORITY,
    DELIVERY_LIMIT,
    DEAD_EXCHANGE,
    DEAD_ROUTING_KEY,
];

/// The settings that make a Duramen queue behave like one of RabbitMQ.
const QUEUE_SETTINGS: [(&str, &str); 4] = [
    ("retry", "none"),
    ("max.deliveries", "1000"),
    ("dead.letters", "drop"),
    ("max.in.flight", "100000"),
];

/// The numbers of a queue's messages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) ready: u32,
    pub(crate) has_leases: bool,
}

impl Client {
    /// Authorizes an operation, and finds a queue that this connection may use.
    pub(crate) async fn open_queue(
        &self,
        operation: Operation,
        name: &str,
    ) -> Result<Declared, Failure> {
        self.authorize(operation, name)?;
        let queue = self.node.find(|| self.node.known_queue(name)).await?;
        let queue = queue.ok_or_else(|| Failure::no_queue(name))?;
        self.check_owner(&queue)?;
        Ok(queue)
    }

    fn check_owner(&self, queue: &Declared) -> Result<(), Failure> {
        if queue.owner().is_none_or(|owner| owner == self.owner) {
            return Ok(());
        }
        let reason = format!("cannot obtain exclusive access to locked queue '{}'", queue.name());
        Err(Code::ResourceLocked.because(reason))
    }

    pub(crate) async fn declare_queue(&self, declare: &Declare) -> Result<DeclareOk, Failure> {
        let node = &self.node;
        let queue = match declare.queue.as_str() {
            DIRECT_REPLY_TO => {
                let queue = short(DIRECT_REPLY_TO);
                return Ok(DeclareOk { queue, message_count: 0, consumer_count: 1 });
            }
            name if declare.passive => self.open_queue(Operation::Describe, name).await?,
            "" => self.ensure_queue(&node.random_name("amq.gen-"), declare).await?,
            name if name.starts_with("amq.") || name.starts_with(EXCHANGE_PREFIX) => {
                let reason = format!("the queue name '{name}' has a reserved prefix");
                return Err(Code::AccessRefused.because(reason));
            }
            name => self.ensure_queue(name, declare).await?,
        };
        // This also waits until the queue has begun, so that it misses no later message.
        let counts = with_retries(|| node.count_messages(&self.session, &queue)).await?;
        node.note_use(&queue).await?;
        node.expire_messages(&self.session, &queue);
        let consumer_count = node.consumers(&queue).all;
        Ok(DeclareOk { queue: short(queue.name()), message_count: counts.ready, consumer_count })
    }

    /// Creates a queue, or checks that the existing one is what the client expects.
    async fn ensure_queue(&self, name: &str, declare: &Declare) -> Result<Declared, Failure> {
        self.authorize(Operation::Describe, name)?;
        let mut wanted = arguments::of_queue(&declare.arguments)?;
        // An exclusive queue is never durable.
        let is_durable = declare.durable && !declare.exclusive;
        wanted.extend(labels::flags([(DURABLE, is_durable), (AUTO_DELETE, declare.auto_delete)]));
        if declare.exclusive {
            self.may_own_queues.store(true, Ordering::Relaxed);
            wanted.insert(OWNER.to_owned(), self.owner.to_string());
        }
        let queue = with_retries(|| self.find_or_create(name, &wanted)).await?;
        self.check_owner(&queue)?;
        if declare.exclusive && queue.owner().is_none() {
            return Err(Code::ResourceLocked.because(format!("queue '{name}' is not exclusive")));
        }
        // Every queue from another protocol is durable, and accepts a plain declaration.
        let compared = if queue.is_from_amqp() { &COMPARED[..] } else { &COMPARED[1..] };
        check_equivalent(&queue, &wanted, compared)?;
        Ok(queue)
    }

    async fn find_or_create(&self, name: &str, wanted: &Settings) -> Result<Declared, Failure> {
        let node = &self.node;
        let is_abandoned = |it: &Declared| {
            it.is_half_deleted()
                || it.owner().is_some_and(|it| !node.broker.housekeeping().is_reachable(it.node))
        };
        let found = node.known(name)?;
        if let Some(queue) = found.as_ref().filter(|it| !is_abandoned(it)) {
            return Ok(queue.clone());
        }
        self.authorize(Operation::Create, name)?;
        // A client whose node has died declares its exclusive queues again at another node.
        if let Some(left) = found
            && let Some(left) = node.confirm(Removal::abandoned(&left)).await?
            && is_abandoned(&left.queue)
        {
            node.delete_abandoned(&left).await?;
        }
        match node.create_queue(&self.session, name, wanted).await {
            Ok(()) | Err(BrokerError::Refused(Refusal::QueueExists)) => {}
            Err(error) => ignore_missing(Err::<(), _>(error))?,
        }
        node.broker.housekeeping().spread_metadata().await;
        let deleted = || Code::ConnectionForced.because("the queue was deleted meanwhile");
        node.known_queue(name)?.ok_or_else(deleted)
    }

    /// Removes the ready messages of a queue, and returns their number.
    pub(crate) async fn purge_queue(&self, name: &str) -> Result<u32, Failure> {
        let (node, session) = (&self.node, &self.session);
        let queue = self.open_queue(Operation::Alter, name).await?;
        let counts = with_retries(|| node.count_messages(session, &queue)).await?;
        if !counts.has_leases {
            let request = Some(node.env.random.next_u64());
            let reset = || {
                node.broker.queues().reset_queue(session, name, |_| Some(Start::Latest), request)
            };
            return with_retries(reset).await.map(|_| counts.ready);
        }
        // A reset would also remove the unacknowledged messages, which may still be requeued.
        let mut left = counts.ready as usize;
        while left > 0 {
            let request = ready_messages(session, self.owner.connection, left, None);
            let receive = || node.broker.queues().receive(session, name, &request, &self.account);
            let Some(received) = with_retries(receive).await? else { break };
            let ids = received.taken.deliveries.iter().map(|it| received.receipt(it.id));
            let ends: Vec<_> = ids.map(|receipt| (receipt, Outcome::DONE)).collect();
            with_retries(|| node.broker.queues().settle(session, name, ends.clone())).await?;
            left = left.saturating_sub(ends.len());
        }
        Ok(counts.ready - u32::try_from(left).unwrap_or(0))
    }

    /// Deletes a queue if it exists, and returns the number of its ready messages.
    pub(crate) async fn delete_queue(&self, delete: &Delete) -> Result<u32, Failure> {
        let (node, name) = (&self.node, delete.queue.as_str());
        let queue = match self.open_queue(Operation::Delete, name).await {
            Ok(queue) => queue,
            missing => return ignore_missing(missing).map(|()| 0),
        };
        let counts = match with_retries(|| node.count_messages(&self.session, &queue)).await {
            Ok(counts) => counts,
            missing => return ignore_missing(missing).map(|()| 0),
        };
        let confirmed = with_retries(|| node.confirm(Removal::requested(&queue))).await?;
        let Some(removal) = confirmed else { return Ok(0) };
        let queue = node.current(&queue)?.unwrap_or(queue);
        if delete.if_unused && node.consumers(&queue).all > 0 {
            return Err(Code::PreconditionFailed.because(format!("queue '{name}' in use")));
        }
        if delete.if_empty && counts.ready > 0 {
            return Err(Code::PreconditionFailed.because(format!("queue '{name}' not empty")));
        }
        with_retries(|| node.delete_queue(&self.session, &removal, |_| true))
            .await
            .map(|()| counts.ready)
    }

    /// Deletes the queues of a closed connection. After an error, the sweeper deletes them.
    pub(crate) async fn delete_exclusive_queues(&self) {
        if !self.may_own_queues.load(Ordering::Relaxed) {
            return;
        }
        let all = self.node.all_known().into_iter().flatten();
        let owned = all.filter(|it| it.owner() == Some(self.owner));
        let planned: Vec<_> = owned.map(|it| Removal::abandoned(&it)).collect();
        for removal in self.node.broker.housekeeping().confirm(planned).await.unwrap_or_default() {
            if Box::pin(self.node.delete_abandoned(&removal)).await.is_err() {
                return;
            }
        }
    }
}

impl Node {
    async fn create_queue(
        &self,
        session: &Session,
        name: &str,
        labels: &Settings,
    ) -> Result<(), BrokerError> {
        let number = |key| labels.get(key).and_then(|it| it.parse::<u64>().ok());
        let levels =
            labels::levels(number(MAX_PRIORITY).map_or(0, |it| it.try_into().unwrap_or(0)));
        let topics: Vec<_> = (0..levels).map(|level| topic_name(name, level)).collect();
        let mut set = labels.clone();
        set.extend(QUEUE_SETTINGS.map(|(key, value)| (key.to_owned(), value.to_owned())));
        set.insert(ID.to_owned(), self.random_id());
        if labels.contains_key(EXPIRES) {
            set.insert(USED_AT.to_owned(), self.env.clock.now().as_millis().to_string());
        }
        // Published messages have a header for this. The setting covers those of other protocols.
        if let Some(millis) = number(MESSAGE_TTL).filter(|_| !labels.contains_key(DEAD_EXCHANGE)) {
            set.insert("ttl".to_owned(), millis.max(1_000).to_string());
        }
        // No topic may be left behind by a queue that cannot be created.
        let mut edit =
            QueueEdit { name: name.to_owned(), set, dry_run: true, ..QueueEdit::default() };
        self.broker.queues().create_queue(&self.own, edit.clone(), 0).await?;
        for topic in &topics {
            session.authorize(Operation::Read, Resource::Topic(topic))?;
        }
        let is_temporary = [OWNER, AUTO_DELETE, EXPIRES].iter().any(|it| labels.contains_key(*it));
        let mut further = labels::flags([(TEMPORARY, is_temporary)]);
        further.insert("max.message.bytes".to_owned(), limits::TOPIC_MESSAGE_BYTES.to_string());
        let create =
            |topic| self.broker.queues().create_own_topic(session, topic, name, further.clone());
        let created = try_join_all(topics.iter().map(String::as_str).map(create)).await?;
        let existing = topics.iter().zip(created).filter(|(_, is_new)| !is_new);
        let existing: Vec<_> = existing.map(|(topic, _)| topic.as_str()).collect();
        for topic in &existing {
            match self.broker.queues().known_topic(&self.own, topic)? {
                Some(found) if !is_topic_of(&found, name) => {}
                // The node may delete the topic with the queue, in its own name.
                _ if is_temporary => {
                    session.authorize(Operation::Delete, Resource::Topic(topic))?;
                }
                Some(found) => self.set_temporary(&found, false).await?,
                None => {}
            }
        }
        let start = self.broker.queues().start_of_queue(name, existing)?;
        edit.set.insert("start".to_owned(), start);
        edit.topics = topics.into_iter().zip(limits::PRIORITY_WEIGHTS).collect();
        let edit = QueueEdit { dry_run: false, owns_topics: true, ..edit };
        self.broker.queues().create_queue(session, edit, 0).await.map(drop)
    }

    /// Sets whether a node may delete a topic in its own name.
    async fn set_temporary(&self, topic: &Topic, is_temporary: bool) -> Result<(), BrokerError> {
        if topic.settings.contains_key(TEMPORARY) == is_temporary {
            return Ok(());
        }
        let set = labels::flags([(TEMPORARY, is_temporary)]);
        let unset = if is_temporary { Vec::new() } else { vec![TEMPORARY.to_owned()] };
        let edit = TopicEdit { name: topic.name.clone(), set, unset, ..TopicEdit::default() };
        self.broker.topics().alter_topic(&self.own, &edit, false).await.map(drop)
    }

    /// Deletes a queue in the node's own name. The labels of the queue prove no permission on its
    /// topics, so only those with the label [`TEMPORARY`] are deleted with it.
    pub(crate) async fn delete_abandoned(&self, it: &Confirmed<Removal>) -> Result<(), Failure> {
        self.delete_queue(&self.own, it, |topic| topic.settings.contains_key(TEMPORARY)).await
    }

    /// Deletes a queue, its bindings, and the topics that were created for it and that no other
    /// queue reads. The topics come first, so that the queue names them if this is interrupted.
    async fn delete_queue(
        &self,
        session: &Session,
        removal: &Confirmed<Removal>,
        may_delete: fn(&Topic) -> bool,
    ) -> Result<(), Failure> {
        let queue = &removal.queue;
        let mut topics = Vec::new();
        for name in (0..queue.levels()).map(|level| topic_name(queue.name(), level)) {
            let Some(topic) = self.broker.queues().known_topic(&self.own, &name)? else { continue };
            let is_own = is_topic_of(&topic, queue.name());
            let readers = self.all_known()?.filter(|it| it.0.topics.contains_key(&topic.id));
            if is_own && may_delete(&topic) && readers.map(|it| it.id()).eq([queue.id()]) {
                session.authorize(Operation::Delete, Resource::Topic(&name))?;
                topics.push(topic);
            }
        }
        if topics.len() > 1 {
            // With this label, publishers treat the queue as deleted and get no error for a missing
            // topic. Deleting must also work if the cluster has no room for a label.
            // A client that declares the queue again must be able to finish the deletion. Otherwise
            // its new queue would read the topics that are about to be deleted.
            let marks = topics.iter().map(|it| self.set_temporary(it, true));
            if try_join_all(marks).await.is_ok() {
                let mark = labels::flags([(DELETING, true)]);
                drop(Box::pin(self.relabel(&self.own, queue, mark, Vec::new())).await);
            }
        }
        for it in topics {
            ignore_missing(self.broker.topics().delete_topic(session, &it.name, it.id).await)?;
        }
        self.delete_declared(session, removal).await?;
        Box::pin(self.remove_bindings_to(queue.name())).await
    }

    /// Deletes a Duramen queue, unless another one has taken its name.
    pub(crate) async fn delete_declared(
        &self,
        session: &Session,
        removal: &Confirmed<Removal>,
    ) -> Result<(), Failure> {
        let it = &removal.queue;
        if self.current(it)?.is_some() {
            ignore_missing(self.broker.queues().delete_queue(session, it.name()).await)?;
            self.broker.housekeeping().spread_metadata().await;
        }
        Ok(())
    }

    pub(crate) async fn count_messages(
        &self,
        session: &Session,
        queue: &Declared,
    ) -> Result<Counts, Failure> {
        let mut counts = Counts::default();
        for (_, summary) in self.broker.queues().describe_queue(session, queue.name()).await? {
            let summary = summary?;
            let ready = u32::try_from(summary.backlog.saturating_add(summary.ready));
            counts.ready = counts.ready.saturating_add(ready.unwrap_or(u32::MAX));
            counts.has_leases |= summary.leased > 0;
        }
        Ok(counts)
    }
}

/// Checks that a repeated declaration has the labels of the first one.
pub(crate) fn check_equivalent(
    found: &Declared,
    wanted: &Settings,
    keys: &[&str],
) -> Result<(), Failure> {
    let wanted = |key: &str| wanted.get(key).map(String::as_str);
    let Some(key) = keys.iter().find(|key| found.label(key) != wanted(key)) else { return Ok(()) };
    Err(Code::PreconditionFailed.because(format!(
        "inequivalent arg '{}' for '{}': received '{}' but current is '{}'",
        key.trim_start_matches("label.amqp."),
        found.name().trim_start_matches(EXCHANGE_PREFIX),
        wanted(key).unwrap_or("none"),
        found.label(key).unwrap_or("none"),
    )))
}
