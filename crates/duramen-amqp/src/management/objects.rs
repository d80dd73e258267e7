//! The routes of queues and exchanges.

use amq_protocol::protocol::{exchange, queue};
use duramen_broker::{Operation, Rates, Resource};
use duramen_topology::names::{self, exchange_queue};
use duramen_topology::{Declaration, Destination};
use futures::StreamExt as _;
use futures::future::join;
use serde_json::{Value, json};

use super::format::{self, Object};
use super::{Answer, Call, Reply};
use crate::error::Failure;
use crate::labels::Declared;
use crate::limits;

/// The fields of `message_stats` for the received, the delivered and the acknowledged messages.
pub(super) const RATES: [&str; 3] = ["publish_details", "deliver_get_details", "ack_details"];

impl Call {
    /// Whether a list for a virtual host shows a queue, or the exchange with its permissions.
    pub(super) fn shows(&self, host: Option<&str>, it: &Destination) -> bool {
        host.is_none_or(|host| names::host(it.name()) == host)
            && self.request.session.allows(Operation::Describe, Resource::Queue(&it.queue()))
    }

    pub(super) fn visible_queues(&self, host: Option<&str>) -> Result<Vec<Declared>, Failure> {
        let all = self.node.all_known()?.filter(Declared::is_visible);
        Ok(all.filter(|it| self.shows(host, &Destination::Queue(it.name().to_owned()))).collect())
    }

    pub(super) fn visible_exchanges(
        &self,
        host: Option<&str>,
    ) -> Result<Vec<Declaration>, Failure> {
        let mut all = self.node.broker.exchanges().read(|topology| {
            let mut all: Vec<_> = topology.exchanges().map(|it| it.declaration.clone()).collect();
            for host in topology.hosts() {
                all.push(Declaration {
                    name: names::full(host, "").into(),
                    is_durable: true,
                    ..Declaration::default()
                });
                all.extend(
                    Declaration::PREDEFINED
                        .iter()
                        .filter_map(|it| Declaration::predefined(&names::full(host, it.0))),
                );
            }
            all
        })?;
        all.sort();
        all.dedup();
        all.retain(|it| self.shows(host, &Destination::Exchange(it.name.clone())));
        Ok(all)
    }

    /// Describes queues with their counts. A queue that does not answer in time is `down`, and has none.
    pub(super) async fn with_counts(&self, queues: Vec<Declared>) -> Vec<Value> {
        self.request.session.requests().pay(queues.len() / limits::TOPICS_IN_PARALLEL).await;
        let deadline = tokio::time::Instant::now() + limits::COUNT_WAIT;
        let mut calls = Vec::new();
        let stored: Vec<_> = queues.iter().map(|it| it.0.clone()).collect();
        let names: Vec<String> = queues.iter().map(|it| it.name().to_owned()).collect();
        let all = self.node.broker.queues();
        let (consumers, rates) = join(all.known_consumers(&stored), all.known_rates(&names)).await;
        for ((queue, consumers), rates) in queues.into_iter().zip(consumers).zip(rates) {
            calls.push(async move {
                let mut value = format::of_queue(&queue);
                value["exclusive"] = queue.owner().is_some().into();
                value["consumers"] = consumers.into();
                self.add_policies(&queue, &mut value);
                value["state"] = "down".into();
                let counting = self.node.count_messages(&self.request.session, &queue);
                if let Ok(Ok(counts)) = tokio::time::timeout_at(deadline, counting).await {
                    value["state"] = "running".into();
                    value["messages"] = (u64::from(counts.ready) + counts.leased).into();
                    value["message_stats"] = json!({"ack": counts.done});
                    value["messages_ready"] = counts.ready.into();
                    value["messages_unacknowledged"] = counts.leased.into();
                }
                if let Some(Rates { received, done }) = rates {
                    for (name, rate) in RATES.into_iter().zip([received, done, done]) {
                        value["message_stats"][name] = json!({"rate": rate});
                    }
                }
                value
            });
        }
        futures::stream::iter(calls).buffered(limits::TOPICS_IN_PARALLEL).collect().await
    }

    /// Counts only the queues of the page, unless their order needs the counts.
    async fn list_queues(&self, host: Option<&str>) -> Answer {
        let selection = self.selection()?;
        let mut queues = self.visible_queues(host)?;
        let total = queues.len();
        queues.retain(|it| selection.selects(it.local_name()));
        if selection.sorts_by_field() {
            let mut items = self.with_counts(queues).await;
            selection.sort(&mut items);
            let filtered = selection.cut(&mut items);
            return Ok(Reply::Json(selection.answer(items, filtered, total)));
        }
        queues.sort_by(|one, other| one.local_name().cmp(other.local_name()));
        let filtered = selection.cut(&mut queues);
        Ok(Reply::Json(selection.answer(self.with_counts(queues).await, filtered, total)))
    }

    pub(super) async fn queues(&self, method: &str, path: &[&str]) -> Answer {
        if path == ["detailed"]
            && !self.node.broker.exchanges().read(|it| it.has_host("detailed"))?
        {
            return self.list_queues(self.listed(method, &[]).await?).await;
        }
        let [host, name, ref rest @ ..] = *path else {
            return self.list_queues(self.listed(method, path).await?).await;
        };
        let client = self.client(host).await?;
        if method == "PUT" && rest.is_empty() {
            let is_new = self.node.known_queue(&client.full(name))?.is_none();
            client.declare_queue(&self.body::<Object>()?.named(name).to_queue()?).await?;
            return Ok(if is_new { Reply::Created } else { Reply::Done });
        }
        let queue = client.find_queue(Operation::Describe, name).await?;
        match (method, rest) {
            ("GET", []) => Ok(Reply::Json(self.with_counts(vec![queue]).await.remove(0))),
            ("GET", ["bindings"]) => {
                let to = Destination::Queue(queue.name().to_owned());
                self.list_bindings(Some(host), |it| it.destination == to)
            }
            ("DELETE", []) => {
                let delete = queue::Delete {
                    queue: format::name(name)?,
                    if_unused: self.flag("if-unused")?,
                    if_empty: self.flag("if-empty")?,
                    nowait: false,
                };
                client.delete_queue(&delete).await.map(|_| Reply::Done)
            }
            ("DELETE", ["contents"]) => client.purge_queue(name).await.map(|_| Reply::Done),
            _ => Err(self.unknown()),
        }
    }

    pub(super) async fn exchanges(&self, method: &str, path: &[&str]) -> Answer {
        let [host, name, ref rest @ ..] = *path else {
            let all = self.visible_exchanges(self.listed(method, path).await?)?;
            return self.list(all.iter().map(format::of_exchange).collect());
        };
        let client = self.client(host).await?;
        if method == "PUT" && rest.is_empty() {
            let is_new = self.node.known_exchange(&client.full(name))?.is_none();
            client.declare_exchange(&self.body::<Object>()?.named(name).to_exchange()?).await?;
            return Ok(if is_new { Reply::Created } else { Reply::Done });
        }
        let exchange = client.open_exchange(Operation::Describe, name).await?;
        match (method, rest) {
            ("GET", []) => Ok(Reply::Json(format::of_exchange(&exchange))),
            ("GET", ["bindings", "source"]) => {
                self.list_bindings(Some(host), |it| it.source == exchange.name)
            }
            ("GET", ["bindings", "destination"]) => self.list_bindings(Some(host), |it| {
                it.destination.queue() == exchange_queue(&exchange.name)
            }),
            ("DELETE", []) => {
                let delete = exchange::Delete {
                    exchange: format::name(name)?,
                    if_unused: self.flag("if-unused")?,
                    nowait: false,
                };
                client.delete_exchange(&delete).await.map(|()| Reply::Done)
            }
            _ => Err(self.unknown()),
        }
    }

    /// Returns the virtual host of a request for a list.
    pub(super) async fn listed<'a>(
        &self,
        method: &str,
        path: &[&'a str],
    ) -> Result<Option<&'a str>, Failure> {
        if method == "GET" { self.scope(path).await } else { Err(self.unknown()) }
    }
}
