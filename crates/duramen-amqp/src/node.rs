//! What all connections of a node share, and how they read and change the metadata.

pub(crate) mod client;
pub(crate) mod running;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_broker::{Broker, Session};
use duramen_env::Env;
use duramen_env::panics::lock;
use duramen_metadata::Topic;
use duramen_types::FeatureLevel;
use tokio::time::{Instant, sleep};

use self::running::{Connections, Expirers};
use crate::error::Failure;
use crate::labels::{Declared, topic_name};
use crate::limits;

/// Options of the listener.
#[derive(Clone, Copy, Debug)]
pub struct AmqpOptions {
    /// The memory for the messages of exclusive queues. With 0, they are replicated like all others.
    pub exclusive_bytes: usize,
}

impl Default for AmqpOptions {
    fn default() -> Self {
        Self { exclusive_bytes: limits::EXCLUSIVE_BYTES }
    }
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) options: AmqpOptions,
    /// The node's identity. It reads definitions and requeues, and never stores a client's message
    /// while permissions are enforced.
    pub(crate) own: Session,
    pub(crate) connections: Connections,
    pub(crate) expirers: Expirers,
    /// Held while a large file of definitions is decoded and imported.
    pub(crate) large_import: tokio::sync::Mutex<()>,
    /// Held while the management API lists the clients of the cluster.
    pub(crate) client_list: tokio::sync::Mutex<()>,
    refreshed_at: Mutex<Option<Instant>>,
}

impl Node {
    pub(crate) fn new(env: &Env, broker: Arc<Broker>, options: AmqpOptions) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            own: broker.gate().own_session().self_metered().into(),
            broker,
            options,
            connections: Connections::default(),
            expirers: Expirers::default(),
            large_import: tokio::sync::Mutex::default(),
            client_list: tokio::sync::Mutex::default(),
            refreshed_at: Mutex::default(),
        })
    }

    /// Whether the cluster has the feature level with the topology, and with queues in memory.
    pub(crate) fn has_level_nine(&self) -> bool {
        self.broker.metadata().level() >= FeatureLevel::NINE
    }

    /// Whether the broker makes all dead letters, and routes delayed messages when they are due.
    pub(crate) fn has_level_fourteen(&self) -> bool {
        self.broker.metadata().level() >= FeatureLevel::FOURTEEN
    }

    pub(crate) fn body_bytes_max(&self) -> usize {
        if self.has_level_nine() { limits::BODY_BYTES_MAX } else { limits::EARLIER_BODY_BYTES }
    }

    pub(crate) fn known_topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.broker.queues().known_topic(&self.own, name).ok()?
    }

    pub(crate) fn own_topics(&self, queue: &Declared) -> impl Iterator<Item = Arc<Topic>> {
        (0..queue.levels())
            .filter_map(move |level| self.known_topic(&topic_name(queue.name(), level)))
    }

    /// Whether a virtual host exists.
    pub(crate) async fn has_host(&self, host: &str) -> Result<bool, Failure> {
        let look = || Ok(self.broker.exchanges().read(|it| it.has_host(host))?.then_some(()));
        Ok(self.find(look).await?.is_some())
    }

    /// Looks for a Duramen queue, or else a stream, in this node's copy of the metadata.
    pub(crate) fn known(&self, name: &str) -> Result<Option<Declared>, Failure> {
        if let Some(queue) = self.broker.queues().known_queue(&self.own, name)? {
            return Ok(Some(Declared(queue)));
        }
        Ok(self.broker.queues().known_stream(name)?.map(Declared).filter(Declared::is_stream))
    }

    /// Like [`Self::known`], for all. They are ordered by name.
    pub(crate) fn all_known(&self) -> Result<impl Iterator<Item = Declared> + use<>, Failure> {
        let queues = self.broker.queues().known_queues(&self.own)?;
        let mut all: BTreeMap<String, Declared> =
            queues.into_iter().map(|it| (it.name.clone(), Declared(it))).collect();
        for stream in self.broker.queues().known_streams()? {
            all.extend(self.known(&stream.name)?.map(|it| (stream.name.clone(), it)));
        }
        Ok(all.into_values())
    }

    /// Looks for an AMQP queue.
    pub(crate) fn known_queue(&self, name: &str) -> Result<Option<Declared>, Failure> {
        Ok(self.known(name)?.filter(Declared::is_visible))
    }

    /// Returns the newest state of a queue, unless it was deleted.
    pub(crate) fn current(&self, queue: &Declared) -> Result<Option<Declared>, Failure> {
        Ok(self.known(queue.name())?.filter(|it| it.id() == queue.id()))
    }

    /// Looks something up. If it is missing, brings the metadata up to date and looks again.
    pub(crate) async fn find<T>(
        &self,
        look: impl Fn() -> Result<Option<T>, Failure>,
    ) -> Result<Option<T>, Failure> {
        if let Some(found) = look()? {
            return Ok(Some(found));
        }
        self.refresh().await?;
        look()
    }

    pub(crate) async fn refresh(&self) -> Result<(), Failure> {
        let started = Instant::now();
        with_retries(|| self.broker.metadata().refresh()).await?;
        *lock(&self.refreshed_at) = Some(started);
        Ok(())
    }

    /// Like [`Self::refresh`], before a change that is authorized.
    pub(crate) async fn catch_up(&self) -> Result<(), Failure> {
        with_retries(|| self.broker.metadata().catch_up()).await
    }

    /// Whether this node has been part of a majority a moment ago.
    pub(crate) fn is_fresh(&self) -> bool {
        lock(&self.refreshed_at).is_some_and(|time| time.elapsed() < limits::FRESH_FOR)
    }

    /// Returns a name that cannot be guessed.
    pub(crate) fn random_name(&self, prefix: &str) -> String {
        let random = &self.env.random;
        format!("{prefix}{:016x}{:016x}", random.next_u64(), random.next_u64())
    }

    /// Returns the id of a new queue or exchange.
    pub(crate) fn random_id(&self) -> u32 {
        u32::try_from(self.env.random.next_u64() >> 32).unwrap_or(0)
    }
}

/// Repeats an idempotent call for a limited time while it fails for a temporary reason.
pub(crate) async fn with_retries<T, E: Into<Failure>, F: Future<Output = Result<T, E>>>(
    call: impl Fn() -> F,
) -> Result<T, Failure> {
    let deadline = Instant::now() + limits::RETRY_TIME;
    loop {
        match Box::pin(call()).await.map_err(Into::into) {
            Err(failure) if failure.is_node_sick => return Err(failure),
            Err(failure) if failure.is_temporary && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(limits::RETRY_PAUSE).await;
    }
}
