//! Shows the virtual hosts, exchanges and bindings of AMQP.

use std::sync::Arc;

use duramen_broker::{Operation, Resource};
use duramen_topology::{Binding, Destination, Exchange, names};
use schemars::JsonSchema;
use serde::Serialize;

use super::list::{ListQuery, Page, searcher};
use super::route::{Nothing, Reply};
use super::{ApiError, Context};

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ExchangeList {
    exchanges: Vec<ExchangeRow>,
    virtual_hosts: Vec<String>,
    #[serde(flatten)]
    page: Page,
}

/// A queue or an exchange.
#[derive(Debug, Serialize, JsonSchema)]
struct AmqpName {
    /// Its name in this API, which includes its virtual host.
    name: String,
    virtual_host: String,
    /// Its name for AMQP clients.
    local_name: String,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ExchangeRow {
    #[serde(flatten)]
    name: AmqpName,
    /// `direct`, `fanout`, `topic` or `headers`.
    kind: &'static str,
    /// Some of `durable`, `auto-delete`, `internal` and `delayed`.
    features: Vec<&'static str>,
    alternate: Option<AmqpName>,
    bindings: usize,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct BindingList {
    bindings: Vec<BindingRow>,
    #[serde(flatten)]
    page: Page,
}

#[derive(Debug, Serialize, JsonSchema)]
struct BindingRow {
    source: AmqpName,
    routing_key: String,
    destination: AmqpName,
    is_to_queue: bool,
    /// JSON text; null if this node has no AMQP listener.
    arguments: Option<String>,
}

pub(super) async fn list(context: Context, query: ListQuery, _: Nothing) -> Reply<ExchangeList> {
    let virtual_hosts = context.broker.exchanges().visible_hosts(&context.session)?;
    let mut all: Vec<_> =
        context.broker.exchanges().read(|it| it.exchanges().cloned().collect())?;
    let is_match = searcher(query.search.as_deref());
    all.retain(|it| {
        let name = &it.declaration.name;
        (is_match(names::local(name)) || is_match(&names::host(name)))
            && is_visible(&context, &names::exchange_queue(name))
    });
    let (listed, page) = query.ordered_candidates(all)?;
    let (exchanges, page) = query.sorted(listed.iter().map(|it| row(it)).collect(), page)?;
    Ok(ExchangeList { exchanges, virtual_hosts, page })
}

pub(super) async fn of_exchange(
    context: Context,
    query: ListQuery,
    _: Nothing,
) -> Reply<BindingList> {
    let end = Destination::Exchange(context.path("exchange")?);
    context.session.authorize(Operation::Describe, Resource::Queue(&end.queue()))?;
    // This comes first, because the node may catch up just after the look-up.
    let is_recent = context.broker.metadata().check_is_recent();
    if context.broker.exchanges().read(|it| it.exchange(end.name()).is_none())? {
        is_recent?;
        return Err(ApiError::not_found("the exchange does not exist"));
    }
    bindings(&context, &query, &end)
}

pub(super) async fn of_queue(context: Context, query: ListQuery, _: Nothing) -> Reply<BindingList> {
    let name: String = context.path("queue")?;
    context.broker.queues().find_queue(&context.session, &name).await?;
    bindings(&context, &query, &Destination::Queue(name))
}

/// Returns the bindings from and to an authorized end, if the caller may describe their other ends too.
fn bindings(context: &Context, query: &ListQuery, end: &Destination) -> Reply<BindingList> {
    query.reject_sort()?;
    let mut all: Vec<Arc<Binding>> = context.broker.exchanges().read(|topology| {
        let source =
            topology.exchange(end.name()).filter(|_| matches!(end, Destination::Exchange(_)));
        let outgoing =
            source.iter().flat_map(|it| it.bindings()).filter(|it| it.destination != *end);
        outgoing.chain(topology.bindings_to(end).into_iter().flatten()).cloned().collect()
    })?;
    let is_match = searcher(query.search.as_deref());
    all.retain(|it| {
        [&it.key, names::local(&it.source), names::local(it.destination.name())]
            .into_iter()
            .any(&is_match)
            && is_visible(context, &names::exchange_queue(&it.source))
            && is_visible(context, &it.destination.queue())
    });
    let ((listed, page), listener) =
        (query.by_position(all)?, context.broker.peers().amqp_listener());
    let rows = listed.iter().map(|it| BindingRow {
        source: named(&it.source),
        routing_key: it.key.clone(),
        destination: named(it.destination.name()),
        is_to_queue: matches!(it.destination, Destination::Queue(_)),
        arguments: listener.as_ref().map(|listener| listener.arguments(it)),
    });
    Ok(BindingList { bindings: rows.collect(), page })
}

fn is_visible(context: &Context, queue: &str) -> bool {
    context.session.allows(Operation::Describe, Resource::Queue(queue))
}

fn named(name: &str) -> AmqpName {
    AmqpName {
        name: name.to_owned(),
        virtual_host: names::host(name).into(),
        local_name: names::local(name).to_owned(),
    }
}

fn row(exchange: &Exchange) -> ExchangeRow {
    let it = &exchange.declaration;
    let features = [
        ("durable", it.is_durable),
        ("auto-delete", it.is_auto_delete),
        ("internal", it.is_internal),
        ("delayed", it.is_delaying),
    ];
    ExchangeRow {
        name: named(&it.name),
        kind: it.kind.name(),
        features: features.into_iter().filter_map(|(name, has)| has.then_some(name)).collect(),
        alternate: it.alternate.as_deref().map(named),
        bindings: exchange.bindings().count(),
    }
}
