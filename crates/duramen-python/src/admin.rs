//! The administration of topics, groups and queues.

use std::collections::BTreeMap;

use duramen_client::{ClientError, ErrorCode, JobAction, JobOptions, MessageId, MessageState};
use duramen_client::{NewTopic, PeekOptions, QueueChange, QueueStart, ResetScope, ResetTo, Start};
use pyo3::prelude::*;

use crate::arguments::{Any, Argument, Keywords, Options, Setting, read, wrong_type};
use crate::call::{Call, NONE};
use crate::client::Client;
use crate::descriptions::{Cluster, Explanation, Group, PeekedMessage, Queue, Topic};
use crate::error::invalid;
use crate::record::Record;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Admin(pub(crate) Client);

impl Admin {
    fn peek(&self, queue: String, options: PeekOptions) -> PyResult<Call> {
        self.0.call(|client| async move {
            let page = client.queue(&queue).peek(options).await?;
            Ok(Vec::from_iter(page.messages.into_iter().map(PeekedMessage::from)))
        })
    }

    fn start_job(&self, queue: String, job: JobOptions) -> PyResult<Call> {
        self.0.call(|client| async move { Ok(client.queue(&queue).start_job(job).await?.total) })
    }
}

#[pymethods]
impl Admin {
    /// Returns the nodes and the feature level.
    fn describe_cluster(&self) -> PyResult<Call> {
        self.0.call(
            |client| async move { client.admin().describe_cluster().await.map(Cluster::from) },
        )
    }

    /// Creates a topic. With `exist_ok`, an existing topic stays as it is.
    #[pyo3(signature = (name, **options))]
    fn create_topic(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let (topic, exist_ok) = Options::parse(options, |options| {
            let mut topic = NewTopic::new(name)
                .partitions(count(options, "partitions")?)
                .replication_factor(count(options, "replication_factor")?);
            for (key, value) in settings(options)? {
                topic = topic.config(key, value);
            }
            Ok((topic, options.or("exist_ok", false)?))
        })?;
        self.0.call(|client| async move {
            let admin = client.admin();
            let topic = if exist_ok {
                admin.ensure_topic(topic).await
            } else {
                admin.create_topic(topic).await
            };
            topic.map(Topic::from)
        })
    }

    /// Returns the names of the topics.
    fn list_topics(&self) -> PyResult<Call> {
        self.0.call(|client| async move {
            Ok(Vec::from_iter(client.admin().list_topics().await?.into_iter().map(|it| it.name)))
        })
    }

    /// Returns a topic's settings, leaders and offsets.
    fn describe_topic(&self, name: String) -> PyResult<Call> {
        self.0.call(
            |client| async move { client.admin().describe_topic(&name).await.map(Topic::from) },
        )
    }

    /// Changes settings. `None` restores a default.
    fn alter_topic(&self, name: String, config: &Any<'_>) -> PyResult<Call> {
        let (set, unset) = changes(config)?;
        self.0.call(|client| async move {
            client.admin().alter_topic(&name, set, unset).await.map(Topic::from)
        })
    }

    /// Raises the number of partitions to `total`. This moves keys to other partitions.
    fn add_partitions(&self, name: String, total: &Any<'_>) -> PyResult<Call> {
        let total = read("total", total)?;
        self.0.call(|client| async move {
            client.admin().add_partitions(&name, total).await.map(Topic::from)
        })
    }

    /// Changes the number of replicas of each partition.
    fn set_replication_factor(&self, name: String, replication_factor: &Any<'_>) -> PyResult<Call> {
        let factor = read("replication_factor", replication_factor)?;
        self.0.call(|client| async move {
            client.admin().set_replication_factor(&name, factor).await.map(Topic::from)
        })
    }

    /// Asks the leaders for the offset of a position in each partition.
    fn list_offsets(&self, name: String, at: &Any<'_>) -> PyResult<Call> {
        let at: Start = read("at", at)?;
        self.0.call(|client| async move {
            let admin = client.admin();
            let partitions = admin.describe_topic(&name).await?.partitions;
            let asked = partitions.iter().map(|partition| (partition.id, at)).collect();
            let found = admin.list_offsets(&name, &asked).await?.into_iter();
            Ok(BTreeMap::from_iter(found.map(|(id, found)| (id.get(), found.offset.get()))))
        })
    }

    /// Deletes the records of a partition before an offset, and returns its first offset.
    fn delete_records(
        &self,
        name: String,
        partition: &Any<'_>,
        before: &Any<'_>,
    ) -> PyResult<Call> {
        let partition = read("partition", partition)?;
        let before = read("before", before)?;
        self.0.call(|client| async move {
            Ok(client.admin().delete_records(&name, partition, before).await?.get())
        })
    }

    /// Deletes a topic with its records.
    fn delete_topic(&self, name: String) -> PyResult<Call> {
        self.0.call(|client| async move { client.admin().delete_topic(&name).await.map(|()| NONE) })
    }

    /// Returns the names of the consumer groups.
    fn list_groups(&self) -> PyResult<Call> {
        self.0.call(|client| async move {
            let list = client.groups().list().await?;
            if !list.shards_missing.is_empty() {
                let message = "the coordinators of some groups did not respond".into();
                return Err(ClientError::Refused { code: ErrorCode::Unavailable, message });
            }
            Ok(Vec::from_iter(list.groups.into_iter().map(|it| it.group)))
        })
    }

    /// Returns a group's members, offsets and lag.
    fn describe_group(&self, name: String) -> PyResult<Call> {
        self.0.call(|client| async move { client.groups().describe(&name).await.map(Group::from) })
    }

    /// Moves a group's offsets in a topic. Returns the new offset of each moved partition.
    fn reset_group(&self, name: String, topic: String, to: &Any<'_>) -> PyResult<Call> {
        let to = match read("to", to)? {
            Start::First => ResetTo::Earliest,
            Start::Last(_) => ResetTo::Latest,
            Start::Offset(offset) => ResetTo::Offset(offset),
            Start::Timestamp(time) => ResetTo::Timestamp(time),
        };
        self.0.call(|client| async move {
            let (groups, scope) = (client.groups(), ResetScope::Only(vec![(topic, None)]));
            let plan = groups.plan_reset(&name, &scope, &to).await?;
            groups.apply(&plan, false).await?;
            if plan.fence.is_none() {
                tracing::warn!("group {name:?} did not exist; the reset has created it");
            }
            let moved = plan.steps.into_iter().map(|step| step.to);
            Ok(BTreeMap::from_iter(moved.map(|to| (to.partition.partition.get(), to.offset.get()))))
        })
    }

    /// Removes a member, such as a static one that will not return.
    fn remove_member(&self, name: String, member: String) -> PyResult<Call> {
        self.0.call(|client| async move {
            client.groups().remove_member(&name, &member).await.map(|()| NONE)
        })
    }

    /// Deletes a group that has no members.
    fn delete_group(&self, name: String) -> PyResult<Call> {
        self.0
            .call(|client| async move { client.groups().delete_group(&name).await.map(|()| NONE) })
    }

    /// Creates a queue of existing topics. With `exist_ok`, an existing queue stays as it is.
    #[pyo3(signature = (name, topics, **options))]
    fn create_queue(
        &self,
        name: String,
        topics: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let (set, exist_ok) = Options::parse(options, |options| {
            Ok((settings(options)?, options.or("exist_ok", false)?))
        })?;
        let change = QueueChange { set, ..QueueChange::default() };
        let change =
            read::<Vec<String>>("topics", topics)?.into_iter().fold(change, QueueChange::topic);
        self.0.call(|client| async move {
            match client.queue(&name).create(change).await {
                Err(error) if exist_ok && error.code() == Some(ErrorCode::QueueExists) => Ok(NONE),
                result => result.map(|_| NONE),
            }
        })
    }

    /// Returns the names of the queues.
    fn list_queues(&self) -> PyResult<Call> {
        self.0.call(|client| async move {
            Ok(Vec::from_iter(client.list_queues().await?.into_iter().map(|it| it.name)))
        })
    }

    /// Returns a queue's settings, and counts its messages.
    fn describe_queue(&self, name: String) -> PyResult<Call> {
        self.0.call(|client| async move { client.queue(&name).describe().await.map(Queue::from) })
    }

    /// Changes settings. `None` restores a default.
    fn alter_queue(&self, name: String, config: &Any<'_>) -> PyResult<Call> {
        let (set, unset) = changes(config)?;
        let change = QueueChange { set, unset, ..QueueChange::default() };
        self.0.call(|client| async move { client.queue(&name).alter(change).await.map(|_| NONE) })
    }

    /// Returns the keys of the sessions with messages, or else of those with a state.
    #[pyo3(signature = (name, *, with_state = false))]
    fn list_sessions(&self, name: String, with_state: bool) -> PyResult<Call> {
        self.0.call(|client| async move {
            let queue = client.queue(&name);
            let keys =
                if with_state { queue.sessions_with_state().await } else { queue.sessions().await };
            Ok(Vec::from_iter(keys?.into_iter().map(Vec::from)))
        })
    }

    /// Returns the state of a session without locking it.
    fn session_state(&self, name: String, key: &Any<'_>) -> PyResult<Call> {
        let key: duramen_client::Bytes = read("key", key)?;
        self.0.call(|client| async move {
            Ok(client.queue(&name).session_state(key).await?.map(Vec::from))
        })
    }

    /// Returns messages without leasing them. To continue, pass the last record as `after`.
    #[pyo3(signature = (name, **options))]
    fn peek_queue(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        self.peek(name, Options::parse(options, |options| peeking(options.get("state")?, options))?)
    }

    /// Like `peek_queue`, for the dead letters.
    #[pyo3(signature = (name, **options))]
    fn list_dead_letters(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        self.peek(
            name,
            Options::parse(options, |options| peeking(Some(MessageState::Dead), options))?,
        )
    }

    /// Says why a message is not delivered, or else the next one of each partition.
    #[pyo3(signature = (name, message = None))]
    fn explain_queue(&self, name: String, message: Option<&Any<'_>>) -> PyResult<Call> {
        let message = message.map(|message| read("message", message)).transpose()?;
        self.0.call(|client| async move {
            let explanations = client.queue(&name).explain(message).await?;
            Ok(Vec::from_iter(explanations.into_iter().map(Explanation::from)))
        })
    }

    /// Removes a message from a queue. Returns `False` if it was not open.
    fn cancel_message(&self, name: String, message: &Any<'_>) -> PyResult<Call> {
        let message = read("message", message)?;
        self.0.call(|client| async move { client.queue(&name).cancel(message).await })
    }

    /// Forgets all open messages and dead letters, starts again at `to`, and returns how many
    /// messages it has removed.
    fn reset_queue(&self, name: String, to: &Any<'_>) -> PyResult<Call> {
        let start = match read("to", to)? {
            Start::First => QueueStart::Earliest,
            Start::Last(_) => QueueStart::Latest,
            Start::Timestamp(time) => QueueStart::Time(time),
            Start::Offset(_) => return Err(invalid("to", "be 'earliest', 'latest' or a datetime")),
        };
        self.0.call(
            |client| async move { Ok(client.queue(&name).reset(start, false).await?.removed) },
        )
    }

    /// Starts to deliver dead letters again, and returns their number.
    #[pyo3(signature = (name, **options))]
    fn redrive_queue(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let job = Options::parse(options, |options| {
            let to_topic = options.get("to_topic")?;
            let force = options.or("force", false)?;
            Ok(JobOptions { to_topic, force, ..job(JobAction::Redrive, options)? })
        })?;
        self.start_job(name, job)
    }

    /// Starts to remove dead letters, and returns their number.
    #[pyo3(signature = (name, **options))]
    fn drop_dead_letters(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        self.start_job(name, Options::parse(options, |options| job(JobAction::Drop, options))?)
    }

    /// Stops a running redrive or drop.
    fn stop_queue_job(&self, name: String) -> PyResult<Call> {
        self.0.call(|client| async move { client.queue(&name).stop_job().await.map(|()| NONE) })
    }

    /// Deletes a queue with the state of its messages.
    fn delete_queue(&self, name: String) -> PyResult<Call> {
        self.0.call(|client| async move { client.queue(&name).delete().await.map(|()| NONE) })
    }
}

/// Returns a positive number, or 0 for the server's default.
fn count(options: &mut Options<'_>, name: &str) -> PyResult<u32> {
    match options.get(name)? {
        Some(0) => Err(invalid(name, "be at least 1")),
        count => Ok(count.unwrap_or(0)),
    }
}

fn settings(options: &mut Options<'_>) -> PyResult<BTreeMap<String, String>> {
    let pairs = options.or("config", Vec::<(String, Setting)>::new())?;
    Ok(pairs.into_iter().map(|(key, Setting(value))| (key, value)).collect())
}

/// Returns the settings to set and to unset.
fn changes(config: &Any<'_>) -> PyResult<(BTreeMap<String, String>, Vec<String>)> {
    let (mut set, mut unset) = (BTreeMap::new(), Vec::new());
    for (key, value) in read::<Vec<(String, Option<Setting>)>>("config", config)? {
        match value {
            Some(Setting(value)) => drop(set.insert(key, value)),
            None => unset.push(key),
        }
    }
    Ok((set, unset))
}

fn peeking(state: Option<MessageState>, options: &mut Options<'_>) -> PyResult<PeekOptions> {
    let base = PeekOptions::default();
    let after: Option<MessageId> = options.get("after")?;
    Ok(PeekOptions {
        state,
        filter: options.or("filter", base.filter)?,
        start: after.map(|last| MessageId { offset: last.offset.saturating_add(1), ..last }),
        max_messages: options.or("max_messages", base.max_messages)?,
    })
}

fn job(action: JobAction, options: &mut Options<'_>) -> PyResult<JobOptions> {
    Ok(JobOptions {
        action,
        filter: options.or("filter", String::new())?,
        message: options.get("message")?,
        rate: options.get("rate")?,
        max_messages: options.get("max_messages")?,
        dry_run: options.or("dry_run", false)?,
        ..JobOptions::default()
    })
}

impl Argument for MessageId {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        let record = value.cast::<Record>().map_err(|_| wrong_type(name, "a Record", value))?;
        let record = &record.get().0;
        let topic = record.topic.to_string();
        Ok(Self { topic, partition: record.partition.get(), offset: record.offset.get() })
    }
}

impl Argument for MessageState {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        let word = String::read(name, value)?.to_uppercase();
        let state = Self::from_str_name(&format!("MESSAGE_STATE_{word}"));
        state.ok_or_else(|| invalid(name, "be 'ready', 'leased', 'waiting', 'dead' or 'parked'"))
    }
}
