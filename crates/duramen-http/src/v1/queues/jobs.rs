//! Redrives and drops dead letters.

use std::num::NonZeroU64;

use duramen_broker::JobRequest;
use duramen_queue::{JobAction, JobState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Summaries;
use super::messages::message_id;
use crate::v1::route::{DryRun, Nothing, Reply};
use crate::v1::{ApiError, Context};

/// Selects dead letters. By default, all are selected.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::v1) struct NewJob {
    /// One message, as `TOPIC/PARTITION/OFFSET`.
    message: Option<String>,
    filter: Option<String>,
    /// Only for a redrive: moves the messages to this topic.
    to_topic: Option<String>,
    /// Messages per second.
    rate: Option<NonZeroU64>,
    max_messages: Option<NonZeroU64>,
    /// Also redrives the messages that were redriven three times before.
    #[serde(default)]
    force: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct StartedJob {
    queue: String,
    total: u64,
    /// The dead letters that are skipped without `force`.
    need_force: u64,
    dry_run: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct StoppedJob {
    queue: String,
}

/// The progress of a job in all partitions.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct JobJson {
    id: String,
    /// `redrive` or `drop`.
    action: &'static str,
    to_topic: Option<String>,
    filter: Option<String>,
    started_at: i64,
    /// `running`, `finished`, `stopped`, or `unknown` if a partition did not answer.
    state: &'static str,
    processed: u64,
    total: u64,
}

impl JobJson {
    pub(super) fn latest(summaries: &Summaries) -> Option<Self> {
        let jobs =
            || summaries.iter().filter_map(|(_, summary)| summary.as_ref().ok()?.job.as_ref());
        let latest = jobs().max_by_key(|job| (job.state == JobState::Running, job.started_at))?;
        let parts = || jobs().filter(|job| job.id == latest.id);
        let state = match latest.state {
            JobState::Running => "running",
            _ if summaries.iter().any(|(_, summary)| summary.is_err()) => "unknown",
            _ if parts().any(|job| matches!(job.state, JobState::Stopped | JobState::Failed)) => {
                "stopped"
            }
            _ => "finished",
        };
        let (action, to_topic) = match &latest.action {
            JobAction::Redrive => ("redrive", None),
            JobAction::MoveTo(topic) => ("redrive", Some(topic.clone())),
            JobAction::Resend(it) => ("redrive", it.to.clone()),
            JobAction::Drop => ("drop", None),
        };
        Some(Self {
            id: format!("{:016x}", latest.id),
            action,
            to_topic,
            filter: Some(latest.selection.filter.clone()).filter(|it| !it.is_empty()),
            started_at: latest.started_at.as_millis(),
            state,
            processed: parts().map(|job| job.processed).fold(0, u64::saturating_add),
            total: parts().map(|job| job.total).fold(0, u64::saturating_add),
        })
    }
}

pub(in crate::v1) async fn redrive(
    context: Context,
    query: DryRun,
    body: NewJob,
) -> Reply<StartedJob> {
    let action = body.to_topic.clone().map_or(JobAction::Redrive, JobAction::MoveTo);
    start(&context, action, query, body).await
}

pub(in crate::v1) async fn drop(
    context: Context,
    query: DryRun,
    body: NewJob,
) -> Reply<StartedJob> {
    if body.to_topic.is_some() {
        return Err(ApiError::invalid("a drop has no to_topic"));
    }
    start(&context, JobAction::Drop, query, body).await
}

async fn start(
    context: &Context,
    action: JobAction,
    DryRun { dry_run }: DryRun,
    body: NewJob,
) -> Reply<StartedJob> {
    let queue: String = context.path("queue")?;
    let request = JobRequest {
        request_id: 0,
        action,
        filter: body.filter.unwrap_or_default(),
        message: body.message.as_deref().map(message_id).transpose()?,
        rate: body.rate,
        messages_max: body.max_messages,
        force: body.force,
        dry_run,
    };
    let job = context.broker.queues().start_job(&context.session, &queue, request).await?;
    Ok(StartedJob { queue, total: job.total, need_force: job.need_force, dry_run })
}

pub(in crate::v1) async fn stop(context: Context, _: Nothing, _: Nothing) -> Reply<StoppedJob> {
    let queue: String = context.path("queue")?;
    context.broker.queues().stop_job(&context.session, &queue).await?;
    Ok(StoppedJob { queue })
}
