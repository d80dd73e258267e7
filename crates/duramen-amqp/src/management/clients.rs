//! The connections, channels and consumers of the cluster. Each node knows its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_broker::{Operation, Peers, Resource, Session};
use duramen_types::NodeId;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::health::node_name;
use super::{Answer, Call, Reply};
use crate::error::{Code, Failure};
use crate::limits;
use crate::node::Node;
use crate::node::client::Client;

/// What a node does for each of the selected connections. It answers with a list.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Action {
    Describe,
    ListChannels,
    ListConsumers,
    Close,
}

#[derive(Clone, Serialize, Deserialize)]
enum Scope {
    All,
    Host(String),
    Connection(String),
}

impl Scope {
    fn has(&self, client: &Client) -> bool {
        match self {
            Self::All => true,
            Self::Host(host) => *host == client.host,
            Self::Connection(name) => *name == connection_name(client),
        }
    }

    /// A node that counts as down may only be frozen, so a connection that it has is not called gone.
    fn reaches(&self, peers: &Peers, node: NodeId) -> bool {
        match self {
            Self::All | Self::Host(_) => peers.is_node_up(node),
            Self::Connection(name) => name.starts_with(&format!("{node}-")),
        }
    }
}

impl Call {
    pub(super) async fn clients(&self, method: &str, path: &[&str]) -> Answer {
        match (method, path) {
            ("GET", ["connections"]) => self.list_clients(Action::Describe, &[]).await,
            ("GET", ["channels"]) => self.list_clients(Action::ListChannels, &[]).await,
            ("GET", ["consumers", host @ ..]) => {
                self.list_clients(Action::ListConsumers, host).await
            }
            ("GET", ["vhosts", host, "connections"]) => {
                self.list_clients(Action::Describe, &[host]).await
            }
            ("GET", ["vhosts", host, "channels"]) => {
                self.list_clients(Action::ListChannels, &[host]).await
            }
            ("GET", ["connections", name]) => {
                self.find_connection(Action::Describe, name).await.map(Reply::Json)
            }
            ("DELETE", ["connections", name]) => {
                self.find_connection(Action::Close, name).await.map(|_| Reply::Done)
            }
            ("GET", ["connections", name, "channels"]) => {
                self.find_connection(Action::Describe, name).await?;
                self.list(
                    self.ask(Action::ListChannels, Scope::Connection((*name).to_owned())).await?,
                )
            }
            ("GET", ["channels", name]) => {
                let connection = name.split(' ').next().unwrap_or_default().to_owned();
                let all = self.ask(Action::ListChannels, Scope::Connection(connection)).await?;
                let found = all.into_iter().find(|it| it["name"] == *name);
                found
                    .map(Reply::Json)
                    .ok_or_else(|| Code::NotFound.because("there is no such channel"))
            }
            _ => Err(self.unknown()),
        }
    }

    async fn find_connection(&self, action: Action, name: &str) -> Result<Value, Failure> {
        let found = self.ask(action, Scope::Connection(name.to_owned())).await?.pop();
        found.ok_or_else(|| Code::NotFound.because("there is no such connection"))
    }

    async fn list_clients(&self, action: Action, host: &[&str]) -> Answer {
        authorize(&self.request.session, action)?;
        let scope = self.scope(host).await?.map_or(Scope::All, |it| Scope::Host(it.to_owned()));
        // The items need many times the memory of their text, so the node builds one list at a time.
        let turn = tokio::time::timeout(limits::COUNT_WAIT, self.node.client_list.lock()).await;
        let _turn =
            turn.map_err(|_| Code::InternalError.because("too many requests for clients"))?;
        let items = self.ask(action, scope).await?;
        Ok(Reply::Text(self.selection()?.apply(items).to_string()))
    }

    async fn ask(&self, action: Action, scope: Scope) -> Result<Vec<Value>, Failure> {
        let session = &self.request.session;
        let mut items = execute(&self.node, session, action, &scope)?;
        let peers = self.node.broker.peers();
        let (own, mut others) = peers.node_ids(session)?;
        others.retain(|node| *node != own && scope.reaches(peers, *node));
        let question = Bytes::from(json!([action, scope]).to_string());
        let asking = others.into_iter().map(|node| self.ask_node(node, question.clone()));
        items.extend(try_join_all(asking).await?.into_iter().flatten());
        Ok(items)
    }

    async fn ask_node(&self, node: NodeId, question: Bytes) -> Result<Vec<Value>, Failure> {
        let failed = |reason: &str| Code::InternalError.because(format!("node {node}: {reason}"));
        let asking =
            self.node.broker.peers().ask_amqp_listener(&self.request.session, node, question);
        let Some(answer) = asking.await.map_err(|_| failed("it has not answered"))? else {
            return Ok(Vec::new());
        };
        let answer: PeerAnswer =
            serde_json::from_slice(&answer).map_err(|_| failed("its answer is invalid"))?;
        answer.map_err(|reason| failed(&reason))
    }
}

/// The items, or the reason of a refusal.
type PeerAnswer = Result<Vec<Value>, String>;

/// Answers the question of another node.
pub(crate) fn answer(node: &Node, session: &Session, question: &[u8]) -> Bytes {
    let answer: PeerAnswer = match serde_json::from_slice(question) {
        Ok((action, scope)) => execute(node, session, action, &scope).map_err(|it| it.to_string()),
        Err(error) => Err(error.to_string()),
    };
    serde_json::to_vec(&answer).unwrap_or_default().into()
}

fn authorize(session: &Session, action: Action) -> Result<(), Failure> {
    let operation = match action {
        Action::Close => Operation::Alter,
        Action::Describe | Action::ListChannels | Action::ListConsumers => Operation::Describe,
    };
    Ok(session.authorize(operation, Resource::Cluster)?)
}

fn execute(
    node: &Node,
    session: &Session,
    action: Action,
    scope: &Scope,
) -> Result<Vec<Value>, Failure> {
    authorize(session, action)?;
    let mut all = Vec::new();
    let mut bytes = 0;
    for client in node.connections.clients() {
        if client.failure().is_some() || !scope.has(&client) {
            continue;
        }
        let items = match action {
            Action::Describe => vec![connection(&client)],
            Action::ListChannels => channels(&client),
            Action::ListConsumers => consumers(&client),
            Action::Close => {
                client.fail(Code::ConnectionForced.because("closed through the management API"));
                vec![connection(&client)]
            }
        };
        bytes += items.iter().map(|it| it.to_string().len()).sum::<usize>();
        if bytes > limits::CLIENT_LIST_BYTES_MAX {
            let rule = "too many clients for one list: name a virtual host or a connection";
            return Err(Code::InternalError.because(rule));
        }
        all.extend(items);
    }
    Ok(all)
}

fn connection_name(client: &Client) -> String {
    format!("{}-{:016x}", client.owner.node, client.owner.connection)
}

fn channel_name(client: &Client, number: u16) -> String {
    format!("{} ({number})", connection_name(client))
}

fn connection(client: &Client) -> Value {
    json!({
        "name": connection_name(client),
        "node": node_name(client.owner.node),
        "vhost": client.host,
        "user": client.session().name(),
        "channels": client.listed_channels.items().len(),
        "peer_host": client.peer.address.map(|it| it.ip()),
        "peer_port": client.peer.address.map(|it| it.port()),
        "user_provided_name": client.peer.name,
        "client_properties": {"connection_name": client.peer.name},
    })
}

fn channels(client: &Client) -> Vec<Value> {
    let mut consumers: BTreeMap<u16, usize> = BTreeMap::new();
    for consumer in client.listed_consumers.items() {
        *consumers.entry(consumer.channel).or_default() += 1;
    }
    let mut all = Vec::new();
    for channel in client.listed_channels.items() {
        let channel = channel.details();
        all.push(json!({
            "name": channel_name(client, channel.number),
            "number": channel.number,
            "node": node_name(client.owner.node),
            "vhost": client.host,
            "user": client.session().name(),
            "connection_details": {
                "name": connection_name(client),
                "peer_host": client.peer.address.map(|it| it.ip()),
                "peer_port": client.peer.address.map(|it| it.port()),
            },
            "consumer_count": consumers.get(&channel.number).unwrap_or(&0),
            "messages_unacknowledged": channel.unanswered,
            "prefetch_count": channel.consumer_prefetch,
            "global_prefetch_count": channel.channel_prefetch,
        }));
    }
    all
}

fn consumers(client: &Client) -> Vec<Value> {
    let mut prefetch = BTreeMap::new();
    for channel in client.listed_channels.items() {
        let channel = channel.details();
        prefetch.insert(channel.number, channel.consumer_prefetch);
    }
    let mut all = Vec::new();
    for consumer in client.listed_consumers.items() {
        all.push(json!({
            "consumer_tag": consumer.tag,
            "queue": {"name": consumer.queue, "vhost": client.host},
            "ack_required": consumer.needs_ack,
            "exclusive": consumer.is_exclusive,
            "prefetch_count": prefetch.get(&consumer.channel).unwrap_or(&0),
            "channel_details": {
                "name": channel_name(client, consumer.channel),
                "number": consumer.channel,
                "connection_name": connection_name(client),
                "node": node_name(client.owner.node),
                "user": client.session().name(),
                "peer_host": client.peer.address.map(|it| it.ip()),
                "peer_port": client.peer.address.map(|it| it.port()),
            },
        }));
    }
    all
}
