//! Creates, purges and deletes queues.

use std::collections::BTreeMap;

use duramen_broker::{ErrorCode, Operation, QueueEdit, Resource};
use duramen_metadata::TopicRequest;
use duramen_queue::Start;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::v1::route::{Deleted, DryRun, Nothing, Reply};
use crate::v1::{ApiError, Context};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::v1) struct NewQueue {
    name: String,
    /// By default, the topic with the queue's name, which is created if necessary.
    #[serde(default)]
    topics: Vec<String>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct Created {
    created: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct Purged {
    removed: u64,
    dry_run: bool,
}

pub(in crate::v1) async fn create(context: Context, _: Nothing, body: NewQueue) -> Reply<Created> {
    let (Context { broker, session, .. }, NewQueue { name, mut topics, settings }) =
        (&context, body);
    let edit = QueueEdit { name: name.clone(), set: settings, ..QueueEdit::default() };
    if topics.is_empty() {
        // A request that is rejected must leave no topic behind.
        session.authorize(Operation::Read, Resource::Topic(&name))?;
        broker
            .queues()
            .create_queue(session, QueueEdit { dry_run: true, ..edit.clone() }, 0)
            .await?;
        if broker.queues().known_topic(session, &name)?.is_none() {
            let request =
                TopicRequest { name: name.clone(), partitions: 1, ..TopicRequest::default() };
            match broker
                .topics()
                .create_topic(session, request, false)
                .await
                .map_err(ApiError::from)
            {
                Err(error) if !error.is(ErrorCode::TopicExists) => return Err(error),
                _ => {}
            }
        }
        topics.push(name.clone());
    }
    let topics = topics.into_iter().map(|topic| (topic, 1)).collect();
    broker.queues().create_queue(session, QueueEdit { topics, ..edit }, 0).await?;
    Ok(Created { created: name })
}

pub(in crate::v1) async fn purge(context: Context, query: DryRun, _: Nothing) -> Reply<Purged> {
    let (name, dry_run): (String, _) = (context.path("queue")?, query.dry_run);
    let request_id = (!dry_run).then_some(0);
    let starts = context
        .broker
        .queues()
        .reset_queue(&context.session, &name, |_| Some(Start::Latest), request_id)
        .await?;
    Ok(Purged { removed: starts.iter().map(|it| it.1).fold(0, u64::saturating_add), dry_run })
}

pub(in crate::v1) async fn delete(context: Context, _: Nothing, _: Nothing) -> Reply<Deleted> {
    let deleted: String = context.path("queue")?;
    context.broker.queues().delete_queue(&context.session, &deleted).await?;
    Ok(Deleted { deleted })
}
