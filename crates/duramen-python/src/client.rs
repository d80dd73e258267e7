//! The client, which opens producers, consumers, pipelines and workers.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_client::{self as sdk, ClientError, ConsumerOptions, GroupOptions};
use duramen_client::{CommitMode, GroupSubscription, ProducerOptions, Start, WorkOptions};
use duramen_env::panics::lock;
use pyo3::prelude::*;

use crate::admin::Admin;
use crate::appender::Appender;
use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, Effect, NONE, Value, Work, within};
use crate::consumer::{Consumer, Leaving, batch_size};
use crate::descriptions::{Metrics, Reply};
use crate::error::convert;
use crate::pipeline::Pipeline;
use crate::producer::Producer;
use crate::record::outgoing;
use crate::replay::Range;
use crate::runtime::Local;
use crate::security::Security;
use crate::session::Session;
use crate::target::Target;
use crate::time_headers::TimeHeaderCheck;
use crate::transaction::TransactionalProducer;
use crate::worker::{Stopping, Worker};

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
        Call::spawn(work(self.get()?))
    }

    fn get(&self) -> PyResult<sdk::Client> {
        let client = lock(self.0.get()?).clone();
        client.ok_or_else(|| convert(ClientError::Closed { what: "client" }))
    }

    fn ask<T: Value>(
        &self,
        topic: String,
        value: &Any<'_>,
        options: Option<&Keywords<'_>>,
        answer: fn(sdk::Reply) -> T,
    ) -> PyResult<Call> {
        let (record, timeout) = Options::parse(options, |options| {
            Ok((outgoing(value, options)?, options.or("timeout", Duration::from_secs(30))?))
        })?;
        self.call(|client| async move {
            TimeHeaderCheck::new(&client).check(&topic, &record).await?;
            client.request(&topic, record, timeout).await.map(answer)
        })
    }
}

#[pymethods]
impl Client {
    fn admin(&self) -> Admin {
        Admin(Self(Arc::clone(&self.0)))
    }

    fn security(&self) -> Security {
        Security(Self(Arc::clone(&self.0)))
    }

    fn metrics(&self) -> PyResult<Metrics> {
        Ok(self.get()?.metrics().into())
    }

    /// Opens a producer for one topic.
    #[pyo3(signature = (topic, **options))]
    fn producer(&self, topic: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let options = Options::parse(options, producing)?;
        self.call(|client| async move {
            let producer = client.producer(&topic, options).await?;
            Ok(Producer::new(Target::One(producer), topic, TimeHeaderCheck::new(&client)))
        })
    }

    /// Opens a producer that takes a topic with each record. All topics share its buffer.
    #[pyo3(signature = (**options))]
    fn multi_producer(&self, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let options = Options::parse(options, producing)?;
        self.call(|client| async move {
            let producer = Target::Many(client.multi_producer(options)?);
            Ok(Producer::new(producer, String::new(), TimeHeaderCheck::new(&client)))
        })
    }

    /// Opens the interface for conditional appends to a topic.
    fn appender(&self, topic: String) -> PyResult<Call> {
        self.call(|client| Appender::open(client, topic))
    }

    /// Opens the producer of a transactional id, and fences the previous one.
    #[pyo3(signature = (transactional_id, **options))]
    fn transactional_producer(
        &self,
        transactional_id: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let options = Options::parse(options, |options| {
            let mut parsed = sdk::TransactionOptions::default();
            parsed.timeout = options.or("timeout", parsed.timeout)?;
            parsed.compression = options.or("compression", parsed.compression)?;
            Ok(parsed)
        })?;
        self.call(|client| TransactionalProducer::open(client, transactional_id, options))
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
                out_of_range: options.or("out_of_range", base.out_of_range)?,
                ..base
            })
        })?;
        self.call(|client| async move {
            Ok(Consumer::plain(client.consumer(&topic, options).await?, &topic))
        })
    }

    /// Reads the existing records from `since` up to, but not including, `until`.
    #[pyo3(signature = (topic, **options))]
    fn replay(&self, topic: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let range = Options::parse(options, Range::parse)?;
        self.call(|client| async move {
            Ok(Consumer::plain(range.open(&client, &topic).await?, &topic))
        })
    }

    /// Joins a consumer group. `start` applies to partitions without a committed offset.
    #[pyo3(signature = (group, topics, **options))]
    fn group_consumer(
        &self,
        group: String,
        topics: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let topics: GroupSubscription = read("topics", topics)?;
        let options = Options::parse(options, |options| {
            let base = membership(options)?.explicit();
            let is_auto = options.or("auto_commit", true)?;
            Ok(GroupOptions {
                commit_mode: if is_auto { CommitMode::Auto } else { CommitMode::Manual },
                commit_interval: options.or("commit_interval", base.commit_interval)?,
                ..base
            })
        })?;
        let only_topic = match topics.topics.as_slice() {
            [only] => Some(only.as_str().into()),
            _ => None,
        };
        let leaving = leaving(&options);
        self.call(|client| async move {
            let member = client.group_consumer(&group, topics, options).await?;
            Ok(Consumer::member(member, only_topic, leaving))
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
        let topics = read("topics", topics)?;
        let (options, max_records) = Options::parse(options, |options| {
            Ok((membership(options)?, batch_size(options.or("max_records", 500)?)?))
        })?;
        let leaving = leaving(&options);
        self.call(|client| async move {
            let pipeline = client.pipeline(&group, topics, options).await?;
            Ok(Pipeline::new(pipeline, max_records, leaving, TimeHeaderCheck::new(&client)))
        })
    }

    /// Opens a worker of a queue. When it stops, running handlers have the time `grace` to finish.
    #[pyo3(signature = (queue, **options))]
    fn worker(&self, queue: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let base = WorkOptions::default();
        let (options, stopping, with_state) = Options::parse(options, |options| {
            let work = WorkOptions {
                concurrency: options.or("concurrency", base.concurrency)?,
                handler_timeout: options.or("handler_timeout", base.handler_timeout)?,
                prefetch: options.get("prefetch")?,
                max_messages: options.get("max_messages")?,
                lease: options.get("lease")?,
                worker: options.get("name")?,
                ..base
            };
            let grace = options.or("grace", Duration::from_secs(30))?;
            let stopping = Stopping { after: options.get("max_time")?, grace };
            Ok((work, stopping, options.or("with_state", false)?))
        })?;
        self.call(|client| async move {
            let mut queue = client.queue(&queue);
            if with_state {
                queue = queue.with_state();
            }
            Worker::open(&client, &queue, options, stopping)
        })
    }

    /// Locks the session of a key, or else waits for `timeout` for a free session with messages.
    #[pyo3(signature = (queue, **options))]
    fn session(&self, queue: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let (key, wait) = Options::parse(options, |options| {
            Ok((options.get("key")?, options.or("timeout", Duration::from_secs(30))?))
        })?;
        self.call(|client| Session::accept(client, queue, key, wait))
    }

    /// Stores a record, and returns the value with which a worker replies to it.
    #[pyo3(signature = (topic, value, **options))]
    fn request(
        &self,
        topic: String,
        value: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        self.ask(topic, value, options, |reply| reply.value.map(Vec::from))
    }

    /// Like `request`, but also returns the key and the headers of the reply.
    #[pyo3(signature = (topic, value, **options))]
    fn request_reply(
        &self,
        topic: String,
        value: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        self.ask(topic, value, options, Reply::from)
    }

    /// Copies a range exactly once, and returns the number of records. The same `id` resumes it.
    #[pyo3(signature = (id, source, target, **options))]
    fn copy(
        &self,
        id: String,
        source: String,
        target: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let (range, timeout) = Options::parse(options, |options| {
            Ok((Range::parse(options)?, options.get("timeout")?))
        })?;
        self.call(|client| async move {
            let copy = Box::pin(range.copy(&client, &id, &source, &target));
            within(timeout, "finish the copy", Effect::Possible, copy).await
        })
    }

    fn close(&self) -> PyResult<Call> {
        lock(self.0.get()?).take();
        Ok(Call::inline(async { Ok(NONE) }))
    }
}

fn producing(options: &mut Options<'_>) -> PyResult<ProducerOptions> {
    let base = ProducerOptions::default();
    Ok(ProducerOptions {
        linger: options.or("linger", base.linger)?,
        compression: options.or("compression", base.compression)?,
        batch_bytes: options.or("batch_bytes", base.batch_bytes)?,
        record_bytes_max: options.or("record_bytes_max", base.record_bytes_max)?,
        in_flight_bytes: options.or("in_flight_bytes", base.in_flight_bytes)?,
        delivery_timeout: options.or("delivery_timeout", base.delivery_timeout)?,
        ..base
    })
}

const fn leaving(options: &GroupOptions) -> Leaving {
    if options.instance_id.is_some() { Leaving::ForRestart } else { Leaving::ForGood }
}

fn membership(options: &mut Options<'_>) -> PyResult<GroupOptions> {
    let base = GroupOptions::default();
    Ok(GroupOptions {
        start: options.or("start", Start::First)?,
        out_of_range: options.or("out_of_range", base.out_of_range)?,
        instance_id: options.get("instance_id")?,
        session: options.or("session", base.session)?,
        revocation: options.or("revocation", base.revocation)?,
        max_processing: options.or("max_processing", base.max_processing)?,
        buffer_bytes: options.or("buffer_bytes", base.buffer_bytes)?,
        ..base
    })
}
