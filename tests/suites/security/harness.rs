//! A secured node in the process of the test.

use std::future::pending;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use duramen_auth::{Mode, Secret};
use duramen_broker::{
    Broker, Credential, GroupOptions, NodeOptions, SecurityOptions, Session, StartOptions,
};
use duramen_env::{Env, TokioClock};
use duramen_net::Remote;
use duramen_net::tls::{Authority, ClientTls, NodeTls, Plaintext, Subject, TlsNet};
use duramen_types::{FeatureLevel, NodeId, Timestamp};
use tempfile::TempDir;

pub(crate) const CONNECTIONS_PER_USER: usize = 1_000;
const ADMIN_PASSWORD: &str = "heartwood";

/// A cluster of one node. It runs until the test's runtime ends.
pub(crate) struct Node {
    pub(crate) broker: Arc<Broker>,
    /// The administrator `admin`.
    pub(crate) admin: Session,
    pub(crate) grpc_address: String,
    pub(crate) peer_address: String,
    pub(crate) kafka_address: String,
    pub(crate) clock: Arc<TokioClock>,
    authority: Authority,
    ca: String,
    _dir: TempDir,
}

impl Node {
    pub(crate) async fn start(mode: Mode) -> Self {
        Self::at_level(mode, FeatureLevel::NEWEST).await
    }

    pub(crate) async fn at_level(mode: Mode, level: FeatureLevel) -> Self {
        let node = Self::open(mode, level).await;
        let admin = tokio::time::timeout(Duration::from_secs(60), create_admin(&node.broker));
        Self { admin: admin.await.unwrap(), ..node }
    }

    /// Starts a node whose `admin` is anonymous. It may not be ready yet.
    pub(crate) async fn without_users(mode: Mode) -> Self {
        Self::open(mode, FeatureLevel::NEWEST).await
    }

    async fn open(mode: Mode, level: FeatureLevel) -> Self {
        let (mut env, dir) = (Env::real(), TempDir::new().unwrap());
        let ca = Authority::generate(valid_for(2)).unwrap();
        let authority = Authority::open(&ca.certificate, &ca.key).unwrap();
        let own = authority
            .issue(&Subject::Node { id: 1, hosts: vec!["127.0.0.1".into()] }, valid_for(1))
            .unwrap();
        for (name, text) in
            [("ca.pem", &ca.certificate), ("node.pem", &own.certificate), ("node.key", &own.key)]
        {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let plaintext =
            if mode == Mode::Enforce { Plaintext::Rejected } else { Plaintext::Allowed };
        let tls = NodeTls::open(&env, dir.path(), 1, plaintext).unwrap();
        let security = SecurityOptions {
            mode,
            clients: tls.clients(),
            peers: tls.peers(),
            connections_per_user: CONNECTIONS_PER_USER,
            ..Default::default()
        };
        env.net = Arc::new(tls);
        let clock = Arc::new(TokioClock::new(env.clock.now()));
        env.clock = clock.clone();
        let (broker, kafka_address) = serve(&env, dir.path(), security, level).await;
        let mut identity = broker.identify();
        Self {
            admin: broker.gate().anonymous([0; 4].into()),
            broker,
            grpc_address: identity.seeds.remove(0),
            peer_address: identity.peer_address,
            clock,
            kafka_address,
            authority,
            ca: ca.certificate,
            _dir: dir,
        }
    }

    /// Returns the network of a client, with a certificate for `user` or without one.
    pub(crate) fn client(&self, user: Option<&str>) -> TlsNet {
        self.net(user.map(|user| Subject::Client(user.into())))
    }

    pub(crate) fn net(&self, subject: Option<Subject>) -> TlsNet {
        self.net_certified_by(&self.authority, subject)
    }

    /// Returns a network with a certificate from an authority that the node does not know.
    pub(crate) fn foreign_net(&self, subject: Subject) -> TlsNet {
        let ca = Authority::generate(valid_for(2)).unwrap();
        self.net_certified_by(&Authority::open(&ca.certificate, &ca.key).unwrap(), Some(subject))
    }

    fn net_certified_by(&self, authority: &Authority, subject: Option<Subject>) -> TlsNet {
        let own = subject.map(|subject| authority.issue(&subject, valid_for(1)).unwrap());
        let identity = own.as_ref().map(|own| (own.certificate.as_bytes(), own.key.as_bytes()));
        TlsNet::new(Env::real().net, ClientTls { ca: Some(self.ca.as_bytes()), identity }).unwrap()
    }

    /// Creates a user, and returns its API key.
    pub(crate) async fn create_user(&self, name: &str) -> String {
        self.broker.users().create_user(&self.admin, name, None, false).await.unwrap();
        self.broker
            .users()
            .create_key(&self.admin, name, false)
            .await
            .unwrap()
            .1
            .expose()
            .to_owned()
    }
}

fn valid_for(days: i64) -> Range<Timestamp> {
    let (now, millis) = (Env::real().clock.now(), days * 86_400_000);
    now.saturating_add_millis(-millis)..now.saturating_add_millis(millis)
}

/// Starts a node and its listeners. Also returns the address for Kafka clients.
async fn serve(
    env: &Env,
    dir: &Path,
    security: SecurityOptions,
    level: FeatureLevel,
) -> (Arc<Broker>, String) {
    let clients = env.net.listen("127.0.0.1:0").await.unwrap();
    let peers = env.net.listen("127.0.0.1:0").await.unwrap();
    let kafka = env.net.listen("127.0.0.1:0").await.unwrap();
    let [address, kafka_address] =
        [&clients, &kafka].map(|it| it.local_addr().unwrap().to_string());
    let options = StartOptions {
        node: NodeOptions {
            id: NodeId::new(1),
            dir: dir.join("data"),
            seeds: vec![address.clone()],
            client_address: address,
            peer_address: peers.local_addr().unwrap().to_string(),
            http_address: String::new(),
            external: Default::default(),
            kafka_address: kafka_address.clone(),
            rack: String::new(),
            version: String::new(),
            level,
            files_max: usize::MAX,
            disk_reserve_bytes: 0,
            balance_bytes_per_second: 0,
            security,
            scale: duramen_env::Scale::FULL,
            snapshot_entries: None,
            memory: duramen_broker::MemoryBudget::default(),
            journal_bytes: None,
        },
        groups: GroupOptions {
            initial_delay: Duration::ZERO,
            retention: Duration::MAX,
            shards: Some(1),
            assignor: &duramen_group::UniformSticky,
        },
        formats: duramen_broker::Formats::default(),
        compaction_bytes_per_second: 0,
        tier: None,
    };
    let broker = Broker::open(env, options).unwrap();
    let (own, node) = (env.clone(), Arc::clone(&broker));
    let serving = async move {
        let grpc = duramen_grpc::serve(&own, clients.into(), Arc::clone(&node), pending());
        let kafka = duramen_kafka::serve(
            &own,
            kafka.into(),
            Arc::clone(&node),
            Default::default(),
            Box::pin(pending()),
        );
        let running = async { node.run(peers.into()).await.unwrap() };
        tokio::join!(grpc, kafka, running);
    };
    env.tasks.critical("node", serving).detach();
    (broker, kafka_address)
}

async fn create_admin(broker: &Broker) -> Session {
    let (remote, token) = (
        Remote::encrypted([127, 0, 0, 1].into(), None),
        broker.users().setup_token().await.unwrap(),
    );
    let setup = broker.gate().login(&remote, Credential::Bearer(token.expose())).await.unwrap();
    broker
        .users()
        .create_user(&setup, "admin", Some(Secret::new(ADMIN_PASSWORD)), true)
        .await
        .unwrap();
    broker.gate().login(&remote, Credential::Password("admin", ADMIN_PASSWORD)).await.unwrap()
}
