//! Lists the clients of all listeners of all nodes.

use std::sync::atomic::Ordering;

use duramen_broker::{Broker, Operation, Resource, Session};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Context;
use super::list::{ListQuery, Page, searcher};
use super::peers::Question;
use super::route::{Nothing, Reply};
use crate::limits;

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ConnectionList {
    connections: Vec<ConnectionRow>,
    #[serde(flatten)]
    page: Page,
    nodes_missing: Vec<u64>,
    /// False if a node is missing, or has more connections than it lists.
    is_complete: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct ConnectionRow {
    address: String,
    /// `grpc`, `kafka`, `amqp`, `sqs`, `pubsub`, `azure` or `http`.
    protocol: String,
    node: u64,
    age_seconds: u64,
    received_bytes: u64,
}

/// Asks for the connections whose address or protocol contains a text.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Connected(Option<String>);

pub(super) async fn list(context: Context, query: ListQuery, _: Nothing) -> Reply<ConnectionList> {
    context.session.authorize(Operation::Describe, Resource::Cluster)?;
    let _turn = context.shared.start_survey().await?;
    let mut survey = context.ask_all(&Connected(query.search.clone())).await?;
    survey.answers.sort_by_key(|(node, _)| *node);
    let nodes_missing = survey.nodes_missing();
    let is_complete = nodes_missing.is_empty()
        && survey.answers.iter().all(|it| it.1.len() < limits::LISTED_CONNECTIONS);
    let (connections, page) =
        query.in_order(survey.answers.into_iter().flat_map(|it| it.1).collect())?;
    Ok(ConnectionList { connections, page, nodes_missing, is_complete })
}

impl Question for Connected {
    const NAME: &str = "connections";
    type Answer = Vec<ConnectionRow>;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Self::Answer> {
        session.authorize(Operation::Describe, Resource::Cluster)?;
        let (node, is_match) = (broker.peers().node_id().get(), searcher(self.0.as_deref()));
        let rows = broker.places().occupants().into_iter().map(|it| ConnectionRow {
            address: it.peer.to_string(),
            protocol: it.protocol.to_owned(),
            node,
            age_seconds: it.since.elapsed().as_secs(),
            received_bytes: it.received_bytes.load(Ordering::Relaxed),
        });
        Ok(rows
            .filter(|it| is_match(&it.address) || is_match(&it.protocol))
            .take(limits::LISTED_CONNECTIONS)
            .collect())
    }
}
