//! Move tasks: they move the messages of a dead-letter queue to other queues. A task is a job of that queue.

mod before_finalize;

use std::num::NonZeroU32;

use duramen_broker::BrokerError;
use duramen_queue::{Job, JobAction, JobState, QueueError, Resend};
use duramen_types::FeatureLevel;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) use self::before_finalize::MoveTasks;
use crate::attributes::Queue;
use crate::call::Call;
use crate::error::{Code, Failure, invalid};
use crate::format::{self, Parameters, required, within};

const FAILURE: &str = "a message has no source queue and needs a DestinationArn, or its destination \
                       is gone, forbidden or too small: see the log of the queue's leader";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Status {
    Running,
    Completed,
    Cancelling,
    Cancelled,
    Failed,
}

/// The state of a task. Below feature level 14, it is stored as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Task {
    id: String,
    status: Status,
    /// `None` returns each message to the queue from which it came.
    destination: Option<String>,
    /// Messages per second.
    rate: Option<u32>,
    total: u64,
    moved: u64,
    started_ms: i64,
    saved_ms: i64,
    failure: Option<String>,
}

impl Task {
    fn of_job(job: Job) -> Option<Self> {
        let JobAction::Resend(resend) = job.action else { return None };
        Some(Self {
            id: job.id.to_string(),
            status: match job.state {
                JobState::Running => Status::Running,
                JobState::Stopped => Status::Cancelled,
                JobState::Finished => Status::Completed,
                JobState::Failed => Status::Failed,
            },
            destination: resend.to,
            rate: resend.rate.map(NonZeroU32::get),
            total: job.total,
            moved: job.processed,
            started_ms: job.started_at.as_millis(),
            saved_ms: 0,
            failure: (job.state == JobState::Failed).then(|| FAILURE.to_owned()),
        })
    }
}

fn handle(id: &str, queue: &str) -> String {
    format!("{id}:{queue}")
}

fn not_found(failure: Failure) -> Failure {
    match failure.code {
        Code::QueueDoesNotExist => Failure { code: Code::ResourceNotFoundException, ..failure },
        _ => failure,
    }
}

impl Call {
    async fn open_source(&self, request: &Parameters) -> Result<Queue, Failure> {
        let name = format::queue_of_arn(required("SourceArn", &request.source_arn)?)?;
        self.open(name).await.map_err(not_found)
    }

    async fn latest_task(&self, queue: &Queue) -> Result<Option<Task>, Failure> {
        let labelled = Task::of(queue, self.now_ms());
        if !self.has_jobs() || labelled.as_ref().is_some_and(|it| it.status == Status::Running) {
            return Ok(labelled);
        }
        let job = self.broker.queues().latest_job(&self.session, &queue.name).await?;
        Ok(job.map_or(labelled, Task::of_job))
    }

    fn has_jobs(&self) -> bool {
        self.broker.metadata().level() >= FeatureLevel::FOURTEEN
    }

    pub(crate) async fn start_move(
        &self,
        labelled: &MoveTasks,
        request: &Parameters,
    ) -> Result<Value, Failure> {
        let rate = request.max_number_of_messages_per_second;
        let rate = within("MaxNumberOfMessagesPerSecond", rate, 1..=500)?;
        let queue = self.open_source(request).await?;
        let destination = request.destination_arn.as_deref().filter(|arn| !arn.is_empty());
        let destination = destination.map(format::queue_of_arn).transpose()?;
        if let Some(name) = destination {
            let target = self.open_for_sending(name).await.map_err(not_found)?;
            if name == queue.name || target.is_fifo() != queue.is_fifo() {
                return Err(invalid("the destination must be another queue of the same type"));
            }
        }
        let running = || invalid("the queue already has a running move task, redrive or drop");
        let status = self.latest_task(&queue).await?.map(|task| task.status);
        if matches!(status, Some(Status::Running | Status::Cancelling)) {
            return Err(running());
        }
        let resend =
            Resend { to: destination.map(str::to_owned), rate: rate.and_then(NonZeroU32::new) };
        let id = if self.has_jobs() {
            match self.broker.queues().start_resend(&self.session, &queue.name, resend).await {
                Err(BrokerError::Queue(QueueError::JobRunning)) => return Err(running()),
                started => started?.to_string(),
            }
        } else {
            labelled.start(self, &queue.name, resend).await?
        };
        Ok(json!({ "TaskHandle": handle(&id, &queue.name) }))
    }

    pub(crate) async fn list_moves(&self, request: &Parameters) -> Result<Value, Failure> {
        let queue = self.open_source(request).await?;
        let results = self.latest_task(&queue).await?.map(|task| {
            let mut result = json!({
                "TaskHandle": (task.status == Status::Running).then(|| handle(&task.id, &queue.name)),
                "Status": task.status,
                "SourceArn": format::arn(&self.region, &queue.name),
                "DestinationArn": task.destination.map(|name| format::arn(&self.region, &name)),
                "MaxNumberOfMessagesPerSecond": task.rate,
                "ApproximateNumberOfMessagesMoved": task.moved,
                "ApproximateNumberOfMessagesToMove": task.total,
                "FailureReason": task.failure,
                "StartedTimestamp": task.started_ms,
            });
            result.as_object_mut().into_iter().for_each(|it| it.retain(|_, it| !it.is_null()));
            result
        });
        Ok(json!({ "Results": Vec::from_iter(results) }))
    }

    pub(crate) async fn cancel_move(&self, request: &Parameters) -> Result<Value, Failure> {
        let unknown = || Code::ResourceNotFoundException.because("no such task is running");
        let (id, name) = request.task_handle.split_once(':').ok_or_else(unknown)?;
        let queue = self.open(name).await.map_err(not_found)?;
        // A labelled task has a UUID.
        let moved = match id.parse() {
            Ok(job) => self.broker.queues().stop_resend(&self.session, name, job).await?,
            Err(_) => before_finalize::cancel(self, &queue, id).await?,
        };
        let moved = moved.ok_or_else(unknown)?;
        Ok(json!({ "ApproximateNumberOfMessagesMoved": moved }))
    }
}
