//! Follows a conversation through all topics and queues.

mod fates;
mod findings;
mod kept;
mod matching;
mod partitions;
mod search;
mod unsent;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use duramen_broker::{Operation, Resource};
use duramen_metadata::Topic;
use duramen_net::charged;
use duramen_report::objects::ErrorJson;
use duramen_report::trace::{TraceJson, TraceLine};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use http::Response;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use self::findings::Findings;
use self::matching::Wanted;
use self::search::Search;
use super::list::within;
use super::route::{Nothing, Output, Reply, streamed};
use super::{ApiError, Context};
use crate::limits;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TraceQuery {
    /// A conversation, the id of a W3C trace, or a key.
    id: String,
    /// Names, separated by commas. By default, all topics that the caller may describe.
    topics: Option<String>,
    /// Finds only records with this time or a later one: RFC 3339, milliseconds, or an age.
    since: Option<String>,
    /// Finds only records before this time.
    until: Option<String>,
    /// Stops the search after this time: 10 by default, at most 60.
    seconds: Option<u64>,
    /// Stops the search after about this many stored bytes: 4 GiB by default.
    max_bytes: Option<u64>,
}

/// A trace that is under way. Dropping it ends the work.
pub(super) struct Tracing {
    context: Context,
    findings: Arc<Findings>,
    result: BoxFuture<'static, Option<TraceJson>>,
    _slot: Arc<()>,
}

/// The last line of a trace that has failed.
#[derive(Serialize, JsonSchema)]
struct TraceFailure {
    error: ErrorJson,
}

pub(super) async fn get(context: Context, query: TraceQuery, _: Nothing) -> Reply<Tracing> {
    within("the length of id", Some(query.id.len()), limits::TRACE_TEXT_BYTES)?;
    let seconds = within("seconds", query.seconds, limits::SEARCH_SECONDS_MAX)?;
    let bytes_max = within("max_bytes", query.max_bytes, u64::MAX)?;
    let since = context.optional_time(query.since.as_deref()).await?;
    let until = context.optional_time(query.until.as_deref()).await?;
    if until.is_some() && since > until {
        return Err(ApiError::invalid("the end time (until) is before the start (since)"));
    }
    let slot = context.shared.start_read(context.session.name())?;

    let findings = Arc::new(Findings::default());
    let topics = match &query.topics {
        Some(names) => named_topics(&context, names)?,
        None => readable_topics(&context, &findings)?,
    };
    let search = Search {
        context: context.clone(),
        wanted: Arc::new(Wanted::new(&query.id, since, until)),
        time_max: Duration::from_secs(seconds.unwrap_or(limits::SEARCH_SECONDS)),
        bytes_max: bytes_max.unwrap_or(limits::TRACE_BYTES),
        findings: Arc::clone(&findings),
    };
    // In a task of its own, the search frees its memory and threads even if the client stalls.
    let task = context.shared.env.tasks.request("http-trace", trace(search, topics).boxed());
    let result = task.finished().map(|result| result.ok().flatten()).boxed();
    Ok(Tracing { context, findings, result, _slot: slot })
}

async fn trace(search: Search, topics: Vec<Arc<Topic>>) -> TraceJson {
    search.run(&topics).await;
    let Search { context, findings, .. } = search;
    let messages = fates::ask(&context, findings.take_matches(), &findings).await;
    unsent::check(&context, &messages, &findings).boxed().await;
    TraceJson::new(messages, findings.gaps(), findings.progress())
}

fn named_topics(context: &Context, names: &str) -> Reply<Vec<Arc<Topic>>> {
    let mut names: Vec<&str> = names.split(',').map(str::trim).collect();
    names.sort_unstable();
    names.dedup();
    let mut topics = Vec::new();
    for name in names {
        context.session.authorize(Operation::Read, Resource::Topic(name))?;
        topics.push(context.topic(name)?);
    }
    Ok(topics)
}

fn readable_topics(context: &Context, findings: &Findings) -> Reply<Vec<Arc<Topic>>> {
    let mut topics = Vec::new();
    for topic in context.broker.topics().known_topics(&context.session)? {
        if context.session.allows(Operation::Read, Resource::Topic(&topic.name)) {
            topics.push(topic);
        } else {
            findings.add_gap(format!("you may not read the topic {}", topic.name));
        }
    }
    Ok(topics)
}

impl Tracing {
    /// Returns the next line, and the trace unless that line is the last.
    async fn step(mut self) -> (Bytes, Option<Self>) {
        let Ok(result) = timeout(limits::BURST_INTERVAL, &mut self.result).await else {
            return (line(&TraceLine::Progress(self.findings.progress())), Some(self));
        };
        let failure = |error: ApiError| (line(&TraceFailure { error: error.body }), None);
        let Some(trace) = result else {
            return failure(http::StatusCode::INTERNAL_SERVER_ERROR.into());
        };
        let text = line(&TraceLine::Trace(trace));
        match self.context.account.take_now(text.len()) {
            Some(charge) => (charged(text, charge), None),
            None => failure(ApiError::no_memory()),
        }
    }
}

fn line(value: &impl Serialize) -> Bytes {
    let text = serde_json::to_string(value).expect("strings and numbers are JSON");
    (text + "\n").into()
}

impl Output for Tracing {
    fn respond(self, _: &Context) -> Reply<Response<Body>> {
        let lines = stream::unfold(Some(self), async |it: Option<Self>| Some(it?.step().await));
        Ok(streamed("application/x-ndjson", Body::from_stream(lines.map(Ok::<_, Infallible>))))
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        let kinds =
            [generator.subschema_for::<TraceLine>(), generator.subschema_for::<TraceFailure>()];
        json!({"application/x-ndjson": {"schema": {"description": "Each line", "oneOf": kinds}}})
    }
}
