//! Creates, changes and inspects queues. These calls go to any node.

use duramen_proto::v1::queue_service_client::QueueServiceClient;
use duramen_proto::v1::reset_queue_request::To;
use duramen_proto::v1::{self, ErrorCode};
use duramen_types::Timestamp;
use prost::Message as _;
use tonic::{Response, Status};

use super::call::saturate;
use super::message::{Place, id_of};
use super::options::check;
use super::{JobOptions, PeekOptions, Queue, QueueChange, QueueStart};
use crate::cluster::{Cluster, Named, lock};
use crate::retry::Attempts;
use crate::{
    ClientError, ConfigEntry, ConsumerRecord, Explanation, MessageId, MessageState, QueuePartition,
    QueueReset, QueueTopic, StartedJob, limits,
};

/// The topics and settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueDefinition {
    /// The name.
    pub name: String,
    /// The topics with their weights.
    pub topics: Vec<QueueTopic>,
    /// All settings. A list of queues has only the explicit ones.
    pub settings: Vec<ConfigEntry>,
}

/// A queue with the state of its partitions.
#[derive(Clone, Debug, PartialEq)]
pub struct QueueDescription {
    /// The topics and settings.
    pub definition: QueueDefinition,
    /// The partitions of all topics.
    pub partitions: Vec<QueuePartition>,
}

/// The result of [`Queue::peek`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeekPage {
    /// The messages, partition by partition.
    pub messages: Vec<PeekedMessage>,
    /// The [`PeekOptions::start`] of the next page; `None` at the end.
    pub next: Option<MessageId>,
}

/// A message with its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeekedMessage {
    /// The record with its topic, partition and offset.
    pub record: ConsumerRecord,
    /// The state.
    pub state: MessageState,
    /// How often the message was leased.
    pub deliveries: u32,
    /// Failures since the last redrive.
    pub failures: u32,
    /// How often the message was redriven.
    pub redrives: u32,
    /// When the lease ends, when the message is due, or when it died.
    pub time: Option<Timestamp>,
    /// The worker that holds the message, if known.
    pub worker: String,
    /// Why the message is dead: rejected, failed, lease-expired, expired or too-large.
    pub cause: String,
    /// The last error that a worker reported.
    pub error: String,
}

impl PeekedMessage {
    /// Returns the message's topic, partition and offset.
    #[must_use]
    pub fn id(&self) -> MessageId {
        id_of(&self.record)
    }
}

/// Each of these calls fails with [`ClientError::Refused`] if the queue is unknown or the request
/// is invalid, or with a timeout.
impl Queue {
    /// Creates the queue. It misses no record that is produced afterwards.
    ///
    /// # Errors
    /// `QUEUE_EXISTS` if another call has created the queue.
    pub async fn create(&self, change: QueueChange) -> Result<QueueDefinition, ClientError> {
        let send = |mut node: Service, request| async move { node.create_queue(request).await };
        call(&self.cluster, "create the queue", self.change(change), send).await.map(definition)
    }

    /// Changes the queue's topics and settings.
    pub async fn alter(&self, change: QueueChange) -> Result<QueueDefinition, ClientError> {
        let send = |mut node: Service, request| async move { node.alter_queue(request).await };
        let queue = call(&self.cluster, "alter the queue", self.change(change), send).await?;
        lock(&self.routes).refresh_at = None;
        Ok(definition(queue))
    }

    /// Deletes the queue and its dead letters. Its topics remain.
    pub async fn delete(&self) -> Result<(), ClientError> {
        let mut attempts = Attempts::new("delete the queue", self.cluster.options.request_timeout);
        let call = self.cluster.call_any_counted(&mut attempts, |node| async move {
            node.queue().delete_queue(v1::DeleteQueueRequest { queue: self.name.to_string() }).await
        });
        match call.await {
            Err(it) if it.code() == Some(ErrorCode::UnknownQueue) && attempts.maybe_done() => {
                Ok(())
            }
            result => result.map(|_| ()),
        }
    }

    /// Returns the queue's topics and settings.
    pub async fn definition(&self) -> Result<QueueDefinition, ClientError> {
        Ok(self.description(true).await?.definition)
    }

    /// Returns the queue's definition, and asks the leaders for the state of its partitions.
    pub async fn describe(&self) -> Result<QueueDescription, ClientError> {
        self.description(false).await
    }

    async fn description(&self, definition_only: bool) -> Result<QueueDescription, ClientError> {
        let request = v1::DescribeQueueRequest { queue: self.name.to_string(), definition_only };
        let send = |mut node: Service, request| async move { node.describe_queue(request).await };
        let response = call(&self.cluster, "describe the queue", request, send).await?;
        let queue = response.queue.ok_or(ClientError::Protocol { what: "no queue" })?;
        Ok(QueueDescription { definition: definition(queue), partitions: response.partitions })
    }

    /// Returns a page of messages without leasing them. A page ends early at about 32 MiB.
    pub async fn peek(&self, options: PeekOptions) -> Result<PeekPage, ClientError> {
        check(options.max_messages > 0, "max_messages", "must be greater than zero")?;
        let (mut messages, mut next, mut bytes) = (Vec::new(), options.start, 0);
        loop {
            let wanted = options.max_messages - messages.len();
            let request = v1::PeekRequest {
                queue: self.name.to_string(),
                state: options.state.unwrap_or_default().into(),
                filter: options.filter.clone(),
                start: next,
                max_messages: saturate(wanted.min(limits::CALL_MESSAGES)),
            };
            let send = |mut node: Service, request| async move { node.peek(request).await };
            let response = call(&self.cluster, "peek at the queue", request, send).await?;
            bytes += response.encoded_len();
            let place = Place::new(&response.topic, response.partition);
            for message in response.messages {
                messages.push(peeked(&place, message)?);
            }
            next = response.next;
            let is_full = messages.len() >= options.max_messages || bytes >= limits::BUFFER_BYTES;
            if is_full || next.is_none() {
                return Ok(PeekPage { messages, next });
            }
        }
    }

    /// Says why a message is not delivered. `None` explains the next message of each partition.
    pub async fn explain(
        &self,
        message: Option<MessageId>,
    ) -> Result<Vec<Explanation>, ClientError> {
        let request = v1::ExplainRequest { queue: self.name.to_string(), message };
        let send = |mut node: Service, request| async move { node.explain(request).await };
        Ok(call(&self.cluster, "explain the queue", request, send).await?.explanations)
    }

    /// Removes a message from the queue. Returns `false` if the message was not open, perhaps
    /// because an earlier attempt of this call removed it.
    pub async fn cancel(&self, message: MessageId) -> Result<bool, ClientError> {
        let request = v1::CancelRequest { queue: self.name.to_string(), message: Some(message) };
        let send = |mut node: Service, request| async move { node.cancel(request).await };
        Ok(call(&self.cluster, "cancel the message", request, send).await?.canceled)
    }

    /// Forgets all open messages and dead letters, and starts again at `start`.
    pub async fn reset(&self, start: QueueStart, dry_run: bool) -> Result<QueueReset, ClientError> {
        let to = Some(match start {
            QueueStart::Earliest => To::Earliest(true),
            QueueStart::Latest => To::Latest(true),
            QueueStart::Time(time) => To::Time(time.as_millis()),
        });
        let (queue, request_id) = (self.name.to_string(), self.request_id());
        let request = v1::ResetQueueRequest { queue, to, dry_run, request_id };
        let send = |mut node: Service, request| async move { node.reset_queue(request).await };
        call(&self.cluster, "reset the queue", request, send).await
    }

    /// Removes all messages from the queue, including dead letters. The topics keep their records.
    pub async fn purge(&self, dry_run: bool) -> Result<QueueReset, ClientError> {
        self.reset(QueueStart::Latest, dry_run).await
    }

    /// Starts to redrive, move or drop dead letters. [`describe`](Self::describe) shows the
    /// progress.
    ///
    /// # Errors
    /// `JOB_RUNNING` if the queue has an unfinished job.
    pub async fn start_job(&self, job: JobOptions) -> Result<StartedJob, ClientError> {
        check(job.rate != Some(0), "rate", "must be greater than zero")?;
        check(job.max_messages != Some(0), "max_messages", "must be greater than zero")?;
        let request = v1::StartJobRequest {
            queue: self.name.to_string(),
            action: job.action.into(),
            to_topic: job.to_topic.unwrap_or_default(),
            filter: job.filter,
            message: job.message,
            rate: job.rate.unwrap_or(0),
            max_messages: job.max_messages.unwrap_or(0),
            force: job.force,
            dry_run: job.dry_run,
            request_id: self.request_id(),
        };
        let send = |mut node: Service, request| async move { node.start_job(request).await };
        call(&self.cluster, "start the job", request, send).await
    }

    /// Stops the running job.
    pub async fn stop_job(&self) -> Result<(), ClientError> {
        let request = v1::StopJobRequest { queue: self.name.to_string() };
        let send = |mut node: Service, request| async move { node.stop_job(request).await };
        call(&self.cluster, "stop the job", request, send).await.map(|_| ())
    }

    /// Returns the number by which nodes recognize the retries of a call.
    pub(super) fn request_id(&self) -> u64 {
        self.cluster.random().next_u64().max(1)
    }

    fn change(&self, change: QueueChange) -> v1::ChangeQueueRequest {
        v1::ChangeQueueRequest {
            queue: self.name.to_string(),
            topics: change.topics,
            set: change.set.into_iter().collect(),
            remove_topics: change.remove_topics,
            unset: change.unset,
            dry_run: change.dry_run,
            request_id: self.request_id(),
        }
    }
}

pub(crate) async fn list(cluster: &Cluster) -> Result<Vec<QueueDefinition>, ClientError> {
    let (mut queues, mut after) = (Vec::new(), String::new());
    loop {
        let request = v1::ListQueuesRequest { after: after.clone() };
        let send = |mut node: Service, request| async move { node.list_queues(request).await };
        let page = call(cluster, "list the queues", request, send).await?;
        queues.extend(page.queues.into_iter().map(definition));
        match queues.last() {
            _ if !page.has_more => return Ok(queues),
            Some(last) if last.name > after => after.clone_from(&last.name),
            _ => return Err(ClientError::Protocol { what: "list of queues does not advance" }),
        }
    }
}

type Service = QueueServiceClient<Named>;

/// Sends the same request until a node answers it.
async fn call<R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
    cluster: &Cluster,
    what: &'static str,
    request: R,
    send: impl Fn(Service, R) -> F,
) -> Result<T, ClientError> {
    cluster.call_any(what, |node| Box::pin(send(node.queue(), request.clone()))).await
}

fn definition(queue: v1::Queue) -> QueueDefinition {
    let settings = queue.settings.into_iter().map(ConfigEntry::from).collect();
    QueueDefinition { name: queue.name, topics: queue.topics, settings }
}

fn peeked(place: &Place, message: v1::PeekedMessage) -> Result<PeekedMessage, ClientError> {
    Ok(PeekedMessage {
        state: message.state(),
        record: place.record(message.record)?,
        deliveries: message.deliveries,
        failures: message.failures,
        redrives: message.redrives,
        time: message.time.map(Timestamp::from_millis),
        worker: message.worker,
        cause: message.cause,
        error: message.error,
    })
}
