//! The client, which opens producers, consumers, pipelines and workers.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_client::{self as sdk, ClientError, ConsumerOptions, GroupOptions};
use duramen_client::{GroupSubscription, ProducerOptions, Start, TimeRange, WorkOptions};
use duramen_env::panics::lock;
use pyo3::prelude::*;

use crate::admin::Admin;
use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, NONE, Value, Work};
use crate::consumer::{Consumer, batch_size};
use crate::error::convert;
use crate::pipeline::Pipeline;
use crate::producer::Producer;
use crate::record::outgoing;
use crate::replay::Range;
use crate::runtime::Local;
use crate::worker::Worker;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Client(Arc<Local<Mutex<Option<sdk::Client>>>>);

impl Client {
    pub(crate) fn new(client: sdk::Client) -> Self {
        Self(Arc::new(Local::new(Mutex::new(Some(client)))))
    }

    pub(crate) fn call<T: Value, W: Work<T>>(
        &self,
        work: impl FnOnce(sdk::Client) -> W,
    ) -> PyResult<Call> {
        let client = lock(self.0.get()?).clone();
        Call::spawn(work(client.ok_or_else(|| convert(ClientError::Closed { what: "client" }))?))
    }
}

#[pymethods]
impl Client {
    fn admin(&self) -> Admin {
        Admin(Self(Arc::clone(&self.0)))
    }

    /// Opens a producer for one topic.
    #[pyo3(signature = (topic, **options))]
    fn producer(&self, topic: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let base = ProducerOptions::default();
        let options = Options::parse(options, |options| {
            Ok(ProducerOptions {
                linger: options.or("linger", base.linger)?,
                compression: options.or("compression", base.compression)?,
                batch_bytes: options.or("batch_bytes", base.batch_bytes)?,
                record_bytes_max: options.or("record_bytes_max", base.record_bytes_max)?,
                in_flight_bytes: options.or("in_flight_bytes", base.in_flight_bytes)?,
                delivery_timeout: options.or("delivery_timeout", base.delivery_timeout)?,
                ..base
            })
        })?;
        self.call(|client| async move { client.producer(&topic, options).await.map(Producer::new) })
    }

    /// Reads a topic without a group. `starts` overrides `start` for single partitions.
    #[pyo3(signature = (topic, **options))]
    fn consumer(&self, topic: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let base = ConsumerOptions::default();
        let options = Options::parse(options, |options| {
            Ok(ConsumerOptions {
                partitions: options.get("partitions")?,
                start: options.or("start", base.start)?,
                starts: options.get("starts")?.unwrap_or_default(),
                buffer_bytes: options.or("buffer_bytes", base.buffer_bytes)?,
                ..base
            })
        })?;
        self.call(
            |client| async move { client.consumer(&topic, options).await.map(Consumer::plain) },
        )
    }

    /// Reads the existing records from `since` up to, but not including, `until`.
    #[pyo3(signature = (topic, **options))]
    fn replay(&self, topic: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let range = Options::parse(options, Range::parse)?;
        self.call(|client| async move { range.open(&client, &topic).await.map(Consumer::plain) })
    }

    /// Joins a consumer group. `start` applies to partitions without a committed offset.
    #[pyo3(signature = (group, topics, **options))]
    fn group_consumer(
        &self,
        group: String,
        topics: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let topics = GroupSubscription::topics(read::<Vec<String>>("topics", topics)?);
        let options = Options::parse(options, |options| {
            let base = membership(options)?.explicit();
            Ok(GroupOptions {
                commit_interval: options.or("commit_interval", base.commit_interval)?,
                ..base
            })
        })?;
        self.call(|client| async move {
            client.group_consumer(&group, topics, options).await.map(Consumer::member)
        })
    }

    /// Joins a consumer group as a member that stores its outputs exactly once.
    #[pyo3(signature = (group, topics, **options))]
    fn pipeline(
        &self,
        group: String,
        topics: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let topics = GroupSubscription::topics(read::<Vec<String>>("topics", topics)?);
        let (options, max_records) = Options::parse(options, |options| {
            Ok((membership(options)?, batch_size(options.or("max_records", 500)?)?))
        })?;
        self.call(|client| async move {
            Ok(Pipeline::new(client.pipeline(&group, topics, options).await?, max_records))
        })
    }

    /// Opens a worker of a queue. When it stops, running handlers have the time `grace` to finish.
    #[pyo3(signature = (queue, **options))]
    fn worker(&self, queue: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let base = WorkOptions::default();
        let (options, grace) = Options::parse(options, |options| {
            let work = WorkOptions {
                concurrency: options.or("concurrency", base.concurrency)?,
                handler_timeout: options.or("handler_timeout", base.handler_timeout)?,
                prefetch: options.get("prefetch")?,
                max_messages: options.get("max_messages")?,
                lease: options.get("lease")?,
                worker: options.get("name")?,
                ..base
            };
            Ok((work, options.or("grace", Duration::from_secs(30))?))
        })?;
        self.call(|client| async move { Worker::open(&client.queue(&queue), options, grace) })
    }

    /// Stores a record, and returns the value with which a worker replies to it.
    #[pyo3(signature = (topic, value, **options))]
    fn request(
        &self,
        topic: String,
        value: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let (record, timeout) = Options::parse(options, |options| {
            Ok((outgoing(value, options)?, options.or("timeout", Duration::from_secs(30))?))
        })?;
        self.call(|client| async move {
            Ok(client.request(&topic, record, timeout).await?.value.map(Vec::from))
        })
    }

    /// Copies a time range exactly once, and returns the number of records. The same `id` resumes it.
    #[pyo3(signature = (id, source, target, **options))]
    fn copy(
        &self,
        id: String,
        source: String,
        target: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let range = Options::parse(options, |options| {
            Ok(TimeRange { since: options.get("since")?, until: options.get("until")? })
        })?;
        self.call(|client| async move { client.copy(&id, &source, &target, range).await })
    }

    fn close(&self) -> PyResult<Call> {
        lock(self.0.get()?).take();
        Ok(Call::inline(async { Ok(NONE) }))
    }
}

fn membership(options: &mut Options<'_>) -> PyResult<GroupOptions> {
    let base = GroupOptions::default();
    Ok(GroupOptions {
        start: options.or("start", Start::First)?,
        session: options.or("session", base.session)?,
        revocation: options.or("revocation", base.revocation)?,
        max_processing: options.or("max_processing", base.max_processing)?,
        buffer_bytes: options.or("buffer_bytes", base.buffer_bytes)?,
        ..base
    })
}
