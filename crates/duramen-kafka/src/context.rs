//! The context of a connection's calls.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use duramen_auth::{Mode, Operation, Resource};
use duramen_broker::{Broker, BrokerError, CallFaults, SelfMetered};
use duramen_env::{Env, Listener};
use duramen_net::{Account, Remote, Side};

use crate::election_wait::ElectionWait;
use crate::fetch_session::SessionSlot;
use crate::refusals::Refusals;
use crate::share::ShareState;

/// The configuration of the listener.
#[derive(Clone, Debug, Default)]
pub struct KafkaOptions {
    /// Whether missing topics are created when clients request their metadata.
    pub auto_create_topics: bool,
    /// The number of partitions of topics that clients create without specifying it; 0 means 1.
    pub default_partitions: u32,
    /// A second listener, whose clients receive the external addresses of the nodes.
    pub external: Option<Arc<dyn Listener>>,
    /// Faults to inject, for tests of clients.
    pub faults: Option<Arc<dyn CallFaults>>,
}

/// The node and the properties of one connection.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) options: KafkaOptions,
    pub(crate) share: Arc<ShareState>,
    pub(crate) election_wait: Arc<ElectionWait>,
    pub(crate) fetch_session: Arc<SessionSlot>,
    pub(crate) refusals: Arc<Refusals>,
    /// Whether the client has named itself as librdkafka or one of its wrappers.
    pub(crate) is_librdkafka: Arc<AtomicBool>,
    /// Whether the client has named itself as Kafka's own client for Java.
    pub(crate) is_java: Arc<AtomicBool>,
    /// Whether another node has passed the request on.
    pub(crate) is_relayed: bool,
    /// Identifies the connection on this node.
    pub(crate) connection: u64,
    /// The client's network address.
    pub(crate) host: Arc<str>,
    /// The memory of the connection's responses.
    pub(crate) account: Account,
    pub(crate) remote: Arc<Remote>,
    pub(crate) side: Side,
    /// The session of the current request. It is self-metered: see `throttle`.
    pub(crate) session: SelfMetered,
}

impl Context {
    pub(crate) fn session(&self) -> SelfMetered {
        self.session.clone()
    }

    pub(crate) fn is_secured(&self) -> bool {
        self.broker.gate().security_mode() != Mode::Off
    }

    /// See [`duramen_broker::Session::authorize`].
    pub(crate) fn authorize(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        self.session.authorize(operation, resource)
    }

    /// See [`duramen_broker::Session::allows`].
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.session.allows(operation, resource)
    }

    pub(crate) fn is_topic_visible(&self, name: &str) -> bool {
        self.allows(Operation::Describe, Resource::Topic(name))
    }
}

#[cfg(test)]
impl Context {
    /// Creates the context of a connection to a node that has not joined its cluster yet.
    pub(crate) fn starting() -> Self {
        Self::starting_in(Mode::Off)
    }

    pub(crate) fn starting_in(mode: Mode) -> Self {
        use std::time::Duration;

        use duramen_broker::{GroupOptions, NodeOptions, StartOptions};
        use duramen_env::{SimClock, SimDisk};
        use duramen_types::{FeatureLevel, NodeId, Timestamp};

        let env = Env::sim(1, &SimDisk::new(1), Arc::new(SimClock::new(Timestamp::EPOCH)));
        let options = StartOptions {
            node: NodeOptions {
                id: NodeId::new(1),
                dir: "/data".into(),
                seeds: Vec::new(),
                client_address: String::new(),
                peer_address: String::new(),
                http_address: String::new(),
                external: Default::default(),
                kafka_address: String::new(),
                rack: String::new(),
                version: "test".to_owned(),
                level: FeatureLevel::NEWEST,
                disk_reserve_bytes: 0,
                balance_bytes_per_second: 0,
                files_max: usize::MAX,
                security: duramen_broker::SecurityOptions { mode, ..Default::default() },
                scale: duramen_env::Scale::FULL,
                snapshot_entries: None,
                memory: duramen_broker::MemoryBudget::default(),
                journal_bytes: None,
            },
            groups: GroupOptions {
                initial_delay: Duration::ZERO,
                retention: Duration::MAX,
                shards: None,
                assignor: &duramen_group::UniformSticky,
            },
            formats: duramen_broker::Formats::default(),
            compaction_bytes_per_second: 0,
            tier: None,
        };
        let broker = Broker::open(&env, options).unwrap();
        let account = Account::open(broker.client_memory());
        let session = broker.gate().anonymous([127, 0, 0, 1].into()).self_metered();
        Self {
            env,
            broker,
            options: KafkaOptions::default(),
            share: Arc::default(),
            election_wait: Arc::default(),
            refusals: Arc::default(),
            is_librdkafka: Arc::default(),
            is_java: Arc::default(),
            is_relayed: false,
            fetch_session: Arc::new(SessionSlot::new(Arc::new(tokio::sync::Semaphore::new(0)), 0)),
            connection: 0,
            side: Side::Internal,
            host: "".into(),
            remote: Arc::new(Remote::encrypted([127, 0, 0, 1].into(), None)),
            session,
            account,
        }
    }
}
