//! Declares, purges and deletes queues.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use amq_protocol::protocol::queue::{Declare, DeclareOk, Delete};
use amq_protocol::types::FieldTable;
use duramen_broker::{Operation, Session};
use duramen_metadata::Settings;
use duramen_queue::{End, Outcome, Start};
use duramen_topology::names;

use crate::arguments;
use crate::creation::authorize_own_topic;
use crate::deliveries::ready_messages;
use crate::error::{Code, Failure, ignore_missing};
use crate::format::{short, text_value};
use crate::labels::{
    self, ARGUMENTS, AUTO_DELETE, DELIVERY_LIMIT, DURABLE, Declared, EXCHANGE_PREFIX,
    HAS_DEFAULT_LIMIT, MAX_LENGTH, MAX_LENGTH_BYTES, OVERFLOW, QUEUE_TYPE, QueueType,
    SINGLE_CONSUMER,
};
use crate::node::client::Client;
use crate::node::{Node, with_retries};

/// The name under which a channel receives replies without declaring a queue.
pub(crate) const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// The numbers of a queue's messages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) ready: u32,
    pub(crate) leased: u64,
    pub(crate) done: u64,
}

impl Client {
    /// Authorizes an operation, and finds a queue that this connection may use.
    pub(crate) async fn open_queue(
        &self,
        operation: Operation,
        name: &str,
    ) -> Result<Declared, Failure> {
        let queue = self.find_queue(operation, name).await?;
        self.check_owner(&queue)?;
        Ok(queue)
    }

    /// Also finds the exclusive queues of other connections.
    pub(crate) async fn find_queue(
        &self,
        operation: Operation,
        name: &str,
    ) -> Result<Declared, Failure> {
        let full = self.full(name);
        self.authorize(operation, &full)?;
        let queue = self.node.find(|| self.node.known_queue(&full)).await?;
        queue.ok_or_else(|| Failure::no_queue(name))
    }

    /// Whether the name that a consumer has given is that of a stream.
    pub(crate) async fn names_stream(&self, name: &str) -> Result<bool, Failure> {
        Ok(name != DIRECT_REPLY_TO && self.find_queue(Operation::Read, name).await?.is_stream())
    }

    pub(crate) fn check_owner(&self, queue: &Declared) -> Result<(), Failure> {
        if queue.owner().is_none_or(|owner| owner == self.owner) {
            return Ok(());
        }
        let reason =
            format!("cannot obtain exclusive access to locked queue '{}'", queue.local_name());
        Err(Code::ResourceLocked.because(reason))
    }

    pub(crate) async fn declare_queue(&self, declare: &Declare) -> Result<DeclareOk, Failure> {
        let node = &self.node;
        let (queue, is_new) = match declare.queue.as_str() {
            DIRECT_REPLY_TO => {
                let queue = short(DIRECT_REPLY_TO);
                return Ok(DeclareOk { queue, message_count: 0, consumer_count: 1 });
            }
            name if declare.passive => (self.open_queue(Operation::Describe, name).await?, false),
            "" => self.ensure_queue(&node.random_name("amq.gen-"), declare).await?,
            name if name.starts_with("amq.") || name.starts_with(EXCHANGE_PREFIX) => {
                let reason = format!("the queue name '{name}' has a reserved prefix");
                return Err(Code::AccessRefused.because(reason));
            }
            name => self.ensure_queue(name, declare).await?,
        };
        let session = self.session();
        node.expire_messages(&session, &queue);
        let mut declared = DeclareOk { queue: short(queue.local_name()), ..DeclareOk::default() };
        if queue.is_stream() {
            declared.message_count = with_retries(|| node.count_stream(&queue)).await?.ready;
        } else if !is_new {
            let queues = node.broker.queues();
            with_retries(|| queues.note_use(&queue.0)).await?;
            // This also waits until the queue has begun, so that it misses no later message.
            let counting = with_retries(|| node.count_messages(&session, &queue));
            let consumers = queues.known_consumers(std::slice::from_ref(&queue.0));
            let (counts, consumers) = futures::future::join(counting, consumers).await;
            declared.message_count = counts?.ready;
            declared.consumer_count = consumers[0];
            // The deletion after the last consumer is overdue. It must not take the client's next messages.
            if !declare.passive && declared.consumer_count == 0 {
                with_retries(|| queues.renew(&queue.0)).await?;
            }
        }
        // Another client may have created it a moment ago.
        node.broker.metadata().spread_queue(queue.name()).await;
        Ok(declared)
    }

    /// Creates a queue, or checks that the existing one is what the client expects. Returns whether
    /// it is new.
    async fn ensure_queue(
        &self,
        name: &str,
        declare: &Declare,
    ) -> Result<(Declared, bool), Failure> {
        let name = &*self.full(name);
        self.authorize(Operation::Describe, name)?;
        let mut wanted = arguments::of_queue(&self.with_default_type(name, declare)?)?;
        // An exclusive queue is never durable.
        let is_durable = declare.durable && !declare.exclusive;
        wanted.extend(labels::flags([(DURABLE, is_durable), (AUTO_DELETE, declare.auto_delete)]));
        if QueueType::of(&wanted) == QueueType::Stream && (!is_durable || declare.auto_delete) {
            let reason = "a stream is durable, and neither exclusive nor auto-delete";
            return Err(Code::PreconditionFailed.because(reason));
        }
        if declare.exclusive {
            self.may_own_queues.store(true, Ordering::Relaxed);
        }
        let (queue, is_new) =
            with_retries(|| self.find_or_create(name, &wanted, declare.exclusive)).await?;
        self.check_owner(&queue)?;
        if declare.exclusive != queue.owner().is_some() {
            let reason = format!(
                "queue '{}' was declared with another value of exclusive",
                queue.local_name()
            );
            return Err(Code::ResourceLocked.because(reason));
        }
        check_equivalent(&queue, &wanted)?;
        if declare.exclusive {
            self.node.broker.queues().hold(&queue.0);
        }
        match with_retries(|| self.node.broker.queues().apply_policies(&queue.0)).await {
            // A policy that does not fit an operator's settings must not stop the application.
            Err(failure) if failure.code == Code::PreconditionFailed => {}
            applied => applied?,
        }
        Ok((queue, is_new))
    }

    /// Returns the arguments of a declaration. A new, lasting queue gets the type of its virtual host.
    fn with_default_type(&self, name: &str, declare: &Declare) -> Result<FieldTable, Failure> {
        const TYPE: &str = "x-queue-type";
        let mut arguments = declare.arguments.clone();
        let is_lasting = declare.durable && !declare.exclusive && !declare.auto_delete;
        if is_lasting
            && !arguments.contains_key(TYPE)
            && self.node.broker.exchanges().read(|it| it.prefers_quorum(&self.host))?
            && self.node.known(name)?.is_none()
        {
            arguments.insert(TYPE.into(), text_value("quorum"));
        }
        Ok(arguments)
    }

    async fn find_or_create(
        &self,
        name: &str,
        wanted: &Settings,
        is_exclusive: bool,
    ) -> Result<(Declared, bool), Failure> {
        let node = &self.node;
        let queues = node.broker.queues();
        let is_stream = QueueType::of(wanted) == QueueType::Stream;
        let found = node.known(name)?;
        if let Some(queue) = found.as_ref().filter(|it| !queues.is_abandoned(&it.0)) {
            return Ok((queue.clone(), false));
        }
        self.authorize(Operation::Create, name)?;
        if let Some(queue) = &found
            && queue.is_lingering()
            && !is_exclusive
            && check_equivalent(queue, wanted).is_ok()
        {
            authorize_own_topic(&self.session(), name)?;
            if queues.revive(&queue.0).await?
                && let Some(revived) = node.known_queue(name)?
            {
                return Ok((revived, false));
            }
        }
        // A client whose node has died declares its exclusive queues again at another node.
        if let Some(left) = found {
            queues.delete_abandoned(&left.0).await?;
        }
        if !node.has_host(&self.host).await? {
            return Err(Code::NotAllowed.because("the virtual host was deleted"));
        }
        let created = if is_stream {
            node.create_stream(&self.session(), name, wanted).await.map(|()| true)
        } else {
            node.create_queue(&self.session(), name, wanted, is_exclusive.then_some(self.owner))
                .await
        };
        let is_new = matches!(created, Ok(true));
        ignore_missing(created)?;
        let deleted = || Code::ConnectionForced.because("the queue was deleted meanwhile");
        Ok((node.known_queue(name)?.ok_or_else(deleted)?, is_new))
    }

    /// Removes the ready messages of a queue, and returns their number.
    pub(crate) async fn purge_queue(&self, name: &str) -> Result<u32, Failure> {
        let (node, session) = (&self.node, &self.session());
        let queue = self.open_queue(Operation::Alter, name).await?;
        if queue.is_stream() {
            return Err(Failure::unsupported("purging a stream"));
        }
        let name = queue.name();
        if node.has_level_nine() {
            let removed = with_retries(|| node.broker.queues().purge_ready(session, name)).await?;
            return Ok(u32::try_from(removed).unwrap_or(u32::MAX));
        }
        let counts = with_retries(|| node.count_messages(session, &queue)).await?;
        if counts.leased == 0 {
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
        let session = self.session();
        let mut opened = self.open_queue(Operation::Delete, name).await;
        if opened.is_ok() {
            // Another queue may have taken the name.
            self.node.catch_up().await?;
            opened = self.open_queue(Operation::Delete, name).await;
        }
        let queue = match opened {
            Ok(queue) => queue,
            missing => {
                ignore_missing(missing)?;
                return with_retries(|| self.delete_lingering(name)).await.map(|()| 0);
            }
        };
        if queue.is_stream() {
            if delete.if_unused || delete.if_empty {
                return Err(Failure::unsupported("if-unused and if-empty for a stream"));
            }
            let delete = || node.broker.queues().delete_stream(&session, &queue.0);
            return with_retries(delete).await.map(|()| 0);
        }
        node.broker.queues().await_dead_letters(&queue.0).await;
        let counts = match with_retries(|| node.count_messages(&session, &queue)).await {
            Ok(counts) => counts,
            missing => return ignore_missing(missing).map(|()| 0),
        };
        let queues = node.broker.queues();
        if delete.if_unused {
            match with_retries(|| queues.count_consumers(&queue.0)).await {
                Ok(found) if found.all > 0 => {
                    return Err(Code::PreconditionFailed.because(format!("queue '{name}' in use")));
                }
                counted => ignore_missing(counted)?,
            }
        }
        if delete.if_empty && counts.ready > 0 {
            return Err(Code::PreconditionFailed.because(format!("queue '{name}' not empty")));
        }
        with_retries(|| queues.delete_with_topics(&session, &queue.0)).await.map(|()| counts.ready)
    }

    async fn delete_lingering(&self, name: &str) -> Result<(), Failure> {
        if let Some(queue) = self.node.known(&self.full(name))?.filter(Declared::is_lingering) {
            self.node.broker.queues().delete_abandoned(&queue.0).await?;
        }
        Ok(())
    }

    /// Deletes the queues of a closed connection. After an error, the broker deletes them.
    pub(crate) async fn delete_exclusive_queues(&self) {
        if self.may_own_queues.load(Ordering::Relaxed) {
            drop(self.node.broker.queues().delete_held(self.owner).await);
        }
    }
}

impl Node {
    /// Lends a client's permissions to a dead-letter exchange without an owner, and starts the expirer of a
    /// polled queue.
    pub(crate) fn expire_messages(self: &Arc<Self>, client: &Session, queue: &Declared) {
        self.broker.queues().lend_permissions(client, &queue.0);
        self.start_expirer(Some(client), queue);
    }

    pub(crate) async fn count_messages(
        &self,
        session: &Session,
        queue: &Declared,
    ) -> Result<Counts, Failure> {
        if queue.is_stream() {
            return self.count_stream(queue).await;
        }
        let mut counts = Counts::default();
        for (_, summary) in self.broker.queues().describe_queue(session, queue.name()).await? {
            let summary = summary?;
            let ready = u32::try_from(summary.backlog.saturating_add(summary.ready));
            counts.ready = counts.ready.saturating_add(ready.unwrap_or(u32::MAX));
            counts.leased += summary.leased;
            counts.done = counts.done.saturating_add(summary.ended.get(End::Done));
        }
        Ok(counts)
    }
}

/// Checks that a repeated declaration has the labels of the first one.
fn check_equivalent(found: &Declared, wanted: &Settings) -> Result<(), Failure> {
    let wanted = |key: &str| wanted.get(key).map(String::as_str);
    let differs = |key: &str| match key {
        // Every queue from another protocol is durable, and accepts a plain declaration.
        DURABLE if !found.is_from_amqp() => false,
        DURABLE | AUTO_DELETE | SINGLE_CONSUMER => found.is_set(key) != wanted(key).is_some(),
        // Classic and quorum queues are stored in the same way.
        QUEUE_TYPE => found.is_stream() != (wanted(key) == Some("stream")),
        // Earlier versions have not stored it without a length.
        OVERFLOW if wanted(MAX_LENGTH).or(wanted(MAX_LENGTH_BYTES)).is_none() => false,
        _ => found.declared(key) != wanted(key),
    };
    let lifts_limit = wanted(QUEUE_TYPE) == Some("quorum") && wanted(HAS_DEFAULT_LIMIT).is_none();
    if lifts_limit && found.is_set(HAS_DEFAULT_LIMIT) {
        let limit = wanted(DELIVERY_LIMIT).or(Some("unlimited"));
        return Err(inequivalent(found.name(), "x-delivery-limit", limit, None));
    }
    let mut keys = [QUEUE_TYPE, DURABLE, AUTO_DELETE].into_iter().chain(ARGUMENTS);
    let Some(key) = keys.find(|key| differs(key)) else { return Ok(()) };
    Err(inequivalent(
        found.name(),
        key.trim_start_matches(labels::PREFIX),
        wanted(key),
        found.declared(key),
    ))
}

/// The error for a repeated declaration with another value.
pub(crate) fn inequivalent(
    name: &str,
    field: &str,
    new: Option<&str>,
    old: Option<&str>,
) -> Failure {
    let [new, old] = [new, old].map(|value| value.unwrap_or("none"));
    let name = names::local(name);
    Code::PreconditionFailed.because(format!(
        "inequivalent arg '{field}' for '{name}': received '{new}' but current is '{old}'"
    ))
}
