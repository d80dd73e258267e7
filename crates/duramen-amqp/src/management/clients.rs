//! The connections, channels and consumers of the cluster. Each node knows its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_broker::{Operation, Resource, Session};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::health::node_name;
use super::{Answer, Call, Reply};
use crate::error::{Code, Failure};
use crate::limits;
use crate::node::Node;
use crate::node::client::Client;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Subject {
    Connections,
    Channels,
    Consumers,
    /// Closes the connections, and lists them.
    Closing,
}

/// What one node asks of all.
#[derive(Serialize, Deserialize)]
struct Question {
    subject: Subject,
    host: Option<String>,
    connection: Option<String>,
}

impl Call {
    pub(super) async fn clients(&self, method: &str, path: &[&str]) -> Answer {
        let (subject, host, connection) = match (method, path) {
            ("GET", ["connections"]) => (Subject::Connections, None, None),
            ("GET", ["vhosts", host, "connections"]) => (Subject::Connections, Some(*host), None),
            ("GET", ["connections", name]) => (Subject::Connections, None, Some(*name)),
            ("DELETE", ["connections", name]) => (Subject::Closing, None, Some(*name)),
            ("GET", ["channels"]) => (Subject::Channels, None, None),
            ("GET", ["vhosts", host, "channels"]) => (Subject::Channels, Some(*host), None),
            ("GET", ["connections", name, "channels"]) => (Subject::Channels, None, Some(*name)),
            ("GET", ["consumers"]) => (Subject::Consumers, None, None),
            ("GET", ["consumers", host]) => (Subject::Consumers, Some(*host), None),
            _ => return Err(self.unknown()),
        };
        authorize(&self.request.session, subject)?;
        self.scope(host.as_slice()).await?;
        // The items need many times the memory of their text, so the node builds one list at a time.
        let turn = tokio::time::timeout(limits::COUNT_WAIT, self.node.client_list.lock()).await;
        let _turn =
            turn.map_err(|_| Code::InternalError.because("too many requests for clients"))?;
        let question = Question {
            subject,
            host: host.map(String::from),
            connection: connection.map(String::from),
        };
        let mut items = self.ask_all(&question).await?;
        let missing = || Code::NotFound.because("there is no such connection");
        match (subject, connection) {
            (Subject::Closing, _) => items.pop().map(|_| Reply::Done).ok_or_else(missing),
            (Subject::Connections, Some(_)) => items.pop().map(Reply::Json).ok_or_else(missing),
            _ => Ok(Reply::Text(self.selection()?.apply(items).to_string())),
        }
    }

    async fn ask_all(&self, question: &Question) -> Result<Vec<Value>, Failure> {
        let session = &self.request.session;
        let encoded = Bytes::from(json!(question).to_string());
        let mut items = decode(&answer(&self.node, session, &encoded))?;
        if question.connection.is_some() && !items.is_empty() {
            return Ok(items);
        }
        let others = self.node.broker.peers().ask_amqp_listeners(session, encoded).await;
        let others = others.map_err(|error| {
            Code::InternalError.because(format!("a node has not listed its clients: {error}"))
        })?;
        for answer in others {
            items.extend(decode(&answer)?);
        }
        Ok(items)
    }
}

/// Returns a JSON list of this node's items, or the reason of a refusal as a JSON string.
pub(crate) fn answer(node: &Node, session: &Session, question: &[u8]) -> Bytes {
    let answer = match serde_json::from_slice(question) {
        Ok(question) => list(node, session, &question).map_err(|failure| failure.to_string()),
        Err(error) => Err(error.to_string()),
    };
    answer.unwrap_or_else(|reason| json!(reason).to_string()).into()
}

fn decode(answer: &[u8]) -> Result<Vec<Value>, Failure> {
    match serde_json::from_slice(answer) {
        Ok(Value::Array(items)) => Ok(items),
        Ok(Value::String(reason)) => Err(Code::InternalError.because(reason)),
        _ => Err(Code::InternalError.because("a node has sent an invalid list")),
    }
}

fn authorize(session: &Session, subject: Subject) -> Result<(), Failure> {
    let operation = match subject {
        Subject::Closing => Operation::Alter,
        Subject::Connections | Subject::Channels | Subject::Consumers => Operation::Describe,
    };
    Ok(session.authorize(operation, Resource::Cluster)?)
}

fn list(node: &Node, session: &Session, question: &Question) -> Result<String, Failure> {
    authorize(session, question.subject)?;
    let mut texts = Vec::new();
    let mut bytes = 0;
    for client in node.connections.clients() {
        let is_selected = client.failure().is_none()
            && question.host.as_ref().is_none_or(|it| *it == client.host)
            && question.connection.as_ref().is_none_or(|it| *it == connection_name(&client));
        if !is_selected {
            continue;
        }
        let items = match question.subject {
            Subject::Connections => vec![connection(&client)],
            Subject::Channels => channels(&client),
            Subject::Consumers => consumers(&client),
            Subject::Closing => {
                client.fail(Code::ConnectionForced.because("closed through the management API"));
                vec![connection(&client)]
            }
        };
        for text in items.iter().map(Value::to_string) {
            bytes += text.len();
            texts.push(text);
        }
        if bytes > limits::CLIENT_LIST_BYTES_MAX {
            let rule =
                "a node has too many clients for one list: name a virtual host or a connection";
            return Err(Code::PreconditionFailed.because(rule));
        }
    }
    Ok(format!("[{}]", texts.join(",")))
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
        let state = channel.state.borrow();
        all.push(json!({
            "name": channel_name(client, channel.channel),
            "number": channel.channel,
            "node": node_name(client.owner.node),
            "vhost": client.host,
            "user": client.session().name(),
            "connection_details": {
                "name": connection_name(client),
                "peer_host": client.peer.address.map(|it| it.ip()),
                "peer_port": client.peer.address.map(|it| it.port()),
            },
            "consumer_count": consumers.get(&channel.channel).unwrap_or(&0),
            "messages_unacknowledged": state.unanswered(),
            "prefetch_count": state.consumer_prefetch,
            "global_prefetch_count": state.channel_prefetch,
        }));
    }
    all
}

fn consumers(client: &Client) -> Vec<Value> {
    let mut prefetch = BTreeMap::new();
    for channel in client.listed_channels.items() {
        prefetch.insert(channel.channel, channel.state.borrow().consumer_prefetch);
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
