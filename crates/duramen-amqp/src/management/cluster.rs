//! The overview and the virtual hosts.

use duramen_broker::{Operation, Resource};
use duramen_topology::Change;
use duramen_topology::names::{self, DEFAULT_HOST};
use serde_json::{Value, json};

use super::format::Object;
use super::health::node_name;
use super::objects::RATES;
use super::{Answer, Call, Reply};
use crate::error::{Code, Failure};
use crate::labels::QueueType;
use crate::node::with_retries;

const CLUSTER_NAME: &str = "duramen";

/// NServiceBus takes `stream_queue` as the sign that dead letters are safe.
const FEATURE_FLAGS: [&str; 3] = ["implicit_default_bindings", "quorum_queue", "stream_queue"];

impl Call {
    pub(super) async fn cluster(&self, method: &str, path: &[&str]) -> Answer {
        let session = &self.request.session;
        Ok(match (method, path) {
            ("GET", ["overview"]) => Reply::Json(self.overview().await?),
            ("GET", ["cluster-name"]) => Reply::Json(json!({"name": CLUSTER_NAME})),
            ("GET", ["nodes"]) => self.list(self.nodes().await?)?,
            ("GET", ["health", "checks", check @ ..] | ["healthchecks", check @ ..]) => {
                self.check_health(check).await?
            }
            ("GET", ["whoami"]) => {
                let tag = if session.allows(Operation::Alter, Resource::Cluster) {
                    "administrator"
                } else {
                    "management"
                };
                Reply::Json(json!({"name": session.name(), "tags": [tag]}))
            }
            ("GET", ["feature-flags"]) => self
                .list(FEATURE_FLAGS.map(|name| json!({"name": name, "state": "enabled"})).into())?,
            ("GET", ["aliveness-test", host]) => {
                self.scope(&[host]).await?;
                self.node.broker.metadata().refresh().await?;
                Reply::Json(json!({"status": "ok"}))
            }
            ("GET", ["vhosts"]) => self.list(self.hosts()?)?,
            ("GET", ["vhosts", host]) => {
                self.scope(&[host]).await?;
                Reply::Json(self.host(host)?)
            }
            ("PUT", ["vhosts", host]) => {
                let kind = self.default_type(&self.body::<Object>()?.named(host))?;
                let reply = self.create_host(host).await?;
                self.set_default_type(host, kind).await?;
                reply
            }
            ("DELETE", ["vhosts", host]) => self.delete_host(host).await?,
            _ => return Err(self.unknown()),
        })
    }

    /// The version whose behaviour this is. From 4, clients set policies against the delivery limit.
    pub(super) fn version(&self) -> &'static str {
        if self.node.has_level_fourteen() { "4.2.0" } else { "3.13.0" }
    }

    async fn overview(&self) -> Result<Value, Failure> {
        let queues = self.with_counts(self.visible_queues(None)?).await;
        let sum =
            |field: &str| queues.iter().filter_map(|queue| queue[field].as_u64()).sum::<u64>();
        let totals =
            ["messages", "messages_ready", "messages_unacknowledged"].map(|it| (it, sum(it)));
        let rates = RATES.map(|name| {
            let each = queues.iter().filter_map(|it| it["message_stats"][name]["rate"].as_f64());
            (name, json!({"rate": each.fold(0.0, |sum, rate| sum + rate)}))
        });
        Ok(json!({
            "product_name": "Duramen",
            "product_version": self.version(),
            "rabbitmq_version": self.version(),
            "management_version": self.version(),
            "duramen_version": env!("CARGO_PKG_VERSION"),
            "cluster_name": CLUSTER_NAME,
            "node": node_name(self.node.broker.peers().node_id()),
            "rates_mode": "basic",
            "disable_stats": false,
            "message_stats": Value::from_iter(rates),
            "queue_totals": Value::from_iter(totals),
            "object_totals": {
                "queues": queues.len(),
                "exchanges": self.visible_exchanges(None)?.len(),
                "consumers": sum("consumers"),
            },
        }))
    }

    pub(super) fn hosts(&self) -> Result<Vec<Value>, Failure> {
        let hosts = self.node.broker.exchanges().visible_hosts(&self.request.session)?;
        hosts.iter().map(|name| self.host(name)).collect()
    }

    fn host(&self, name: &str) -> Result<Value, Failure> {
        if self.node.broker.exchanges().read(|it| it.prefers_quorum(name))? {
            return Ok(json!({"name": name, "default_queue_type": "quorum"}));
        }
        Ok(json!({"name": name}))
    }

    /// Reads the type that a request gives to a host. Below feature level 14, all types behave alike.
    pub(super) fn default_type(&self, host: &Object) -> Result<Option<QueueType>, Failure> {
        if self.node.has_level_fourteen() { host.default_queue_type() } else { Ok(None) }
    }

    pub(super) async fn set_default_type(
        &self,
        host: &str,
        kind: Option<QueueType>,
    ) -> Result<(), Failure> {
        if kind.is_none() {
            return Ok(());
        }
        let is_preferred = kind == Some(QueueType::Quorum);
        let change = Change::PreferQuorum { host: host.to_owned(), is_preferred };
        self.client(DEFAULT_HOST).await?.change(change).await
    }

    pub(super) async fn create_host(&self, host: &str) -> Answer {
        if self.node.broker.exchanges().read(|it| it.has_host(host))? {
            return Ok(Reply::Done);
        }
        let client = self.client(DEFAULT_HOST).await?;
        client.change(Change::CreateHost(host.to_owned())).await.map(|()| Reply::Created)
    }

    /// Deletes the host after its queues, so that a failed request can be repeated.
    async fn delete_host(&self, host: &str) -> Answer {
        let (node, session) = (&self.node, &self.request.session);
        session.authorize(Operation::Alter, Resource::Cluster)?;
        if host == DEFAULT_HOST {
            return Err(Code::PreconditionFailed.because("the virtual host '/' cannot be deleted"));
        }
        let client = self.client(host).await?;
        tracing::info!(host, "deleting a virtual host");
        node.refresh().await?;
        let queues = node.broker.queues();
        for stream in queues.known_streams()?.iter().filter(|it| names::host(&it.name) == host) {
            with_retries(|| queues.delete_stream(session, stream)).await?;
        }
        let own = node.all_known()?.filter(|it| names::host(it.name()) == host);
        for queue in own.collect::<Vec<_>>() {
            with_retries(|| queues.delete_with_topics(session, &queue.0)).await?;
        }
        client.change(Change::DeleteHost(host.to_owned())).await.map(|()| Reply::Done)
    }
}
