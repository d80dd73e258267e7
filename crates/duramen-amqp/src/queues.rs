//! Declares, purges and deletes queues.

use std::sync::atomic::Ordering;

use amq_protocol::protocol::queue::{Declare, DeclareOk, Delete};
use duramen_broker::{BrokerError, Confirmed, Operation, OwnedQueue, Session};
use duramen_metadata::Settings;
use duramen_queue::keys::{self, DeadLetters, Span};
use duramen_queue::{Outcome, Start};

use crate::client::Client;
use crate::consumer::ready_messages;
use crate::error::{Code, Failure, ignore_missing};
use crate::format::short;
use crate::labels::{
    self, AUTO_DELETE, DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELIVERY_LIMIT, DURABLE, Declared,
    EXCHANGE_PREFIX, EXPIRES, ID, MAX_PRIORITY, MESSAGE_TTL, OWNER, USED_AT, topic_name,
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
        ignore_missing(node.create_queue(&self.session, name, wanted).await)?;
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
        with_retries(|| node.delete_queue(&self.session, &removal, false))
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
        let topics = (0..levels).map(|level| topic_name(name, level));
        let mut set = labels.clone();
        set.extend([keys::DEAD_LETTERS.with(DeadLetters::Drop)]);
        set.insert(ID.to_owned(), self.random_id());
        if labels.contains_key(EXPIRES) {
            set.insert(USED_AT.to_owned(), self.env.clock.now().as_millis().to_string());
        }
        // Published messages have a header for this. The setting covers those of other protocols.
        if let Some(millis) = number(MESSAGE_TTL).filter(|_| !labels.contains_key(DEAD_EXCHANGE)) {
            set.extend([keys::TTL.with(Span::Number(millis.max(1_000)))]);
        }
        let mut queue = OwnedQueue {
            topics: topics.zip(limits::PRIORITY_WEIGHTS).collect(),
            is_temporary: Some(
                [OWNER, AUTO_DELETE, EXPIRES].iter().any(|it| labels.contains_key(*it)),
            ),
            ..OwnedQueue::new(name, set)
        };
        let largest = limits::TOPIC_MESSAGE_BYTES.to_string();
        queue.topic_settings.insert("max.message.bytes".to_owned(), largest);
        self.broker.queues().create_owned_queue(session, queue).await.map(drop)
    }

    /// Deletes a queue in the node's own name. The labels of the queue prove no permission on its
    /// topics, so only those that are labelled as temporary are deleted with it.
    pub(crate) async fn delete_abandoned(&self, it: &Confirmed<Removal>) -> Result<(), Failure> {
        self.delete_queue(&self.own, it, true).await
    }

    /// Deletes a queue, its bindings, and its own topics.
    async fn delete_queue(
        &self,
        session: &Session,
        removal: &Confirmed<Removal>,
        only_temporary: bool,
    ) -> Result<(), Failure> {
        let queue = &removal.queue;
        let topics: Vec<_> =
            (0..queue.levels()).map(|level| topic_name(queue.name(), level)).collect();
        self.broker.queues().delete_own_topics(session, &queue.0, &topics, only_temporary).await?;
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
