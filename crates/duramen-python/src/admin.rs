//! The administration of topics, groups and queues.

use std::collections::BTreeMap;

use duramen_client::{ClientError, ErrorCode, JobOptions, NewTopic, QueueChange};
use duramen_client::{ResetScope, ResetTo, Start};
use pyo3::prelude::*;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, NONE};
use crate::client::Client;
use crate::descriptions::{Group, Queue, Topic};
use crate::error::invalid;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Admin(pub(crate) Client);

#[pymethods]
impl Admin {
    /// Creates a topic. With `exist_ok`, an existing topic stays as it is.
    #[pyo3(signature = (name, **options))]
    fn create_topic(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let (topic, exist_ok) = Options::parse(options, |options| {
            let mut topic = NewTopic::new(name)
                .partitions(count(options, "partitions")?)
                .replication_factor(count(options, "replication_factor")?);
            for (key, value) in options.or("config", Vec::<(String, String)>::new())? {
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
            let moved = plan.steps.into_iter().map(|step| step.to);
            Ok(BTreeMap::from_iter(moved.map(|to| (to.partition.partition.get(), to.offset.get()))))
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
            Ok((options.or("config", BTreeMap::new())?, options.or("exist_ok", false)?))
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

    /// Starts to deliver the dead letters again, and returns their number.
    fn redrive_queue(&self, name: String) -> PyResult<Call> {
        self.0.call(|client| async move {
            Ok(client.queue(&name).start_job(JobOptions::default()).await?.total)
        })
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

/// Returns the settings to set and to unset.
fn changes(config: &Any<'_>) -> PyResult<(BTreeMap<String, String>, Vec<String>)> {
    let (mut set, mut unset) = (BTreeMap::new(), Vec::new());
    for (key, value) in read::<Vec<(String, Option<String>)>>("config", config)? {
        match value {
            Some(value) => drop(set.insert(key, value)),
            None => unset.push(key),
        }
    }
    Ok((set, unset))
}
