//! Move tasks below feature level 14, which fail with their node.
//!
//! That node receives the messages, and settles each with an output for its destination. The progress is
//! a label of the dead-letter queue, so every node can show and cancel the task.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_broker::{OutputTopic, PlainRecord, ReceiveRequest, Received, random_id};
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_net::Account;
use duramen_queue::{Outcome, Output, Resend, Series, Settled, Take, headers};
use duramen_types::Timestamp;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Status, Task};
use crate::attributes::{Queue, label};
use crate::call::Call;
use crate::error::{Code, Failure, invalid};
use crate::limits;

/// The label with the latest task.
const TASK: &str = "move";
/// The label with the id of the last canceled task. A running task overwrites the other label.
const CANCELED: &str = "move.canceled";
/// How long a task waits for a message, a quota or room in the outbox.
const PAUSE: Duration = Duration::from_secs(1);

impl Task {
    /// Returns the latest task of a queue, with the status that clients see.
    pub(super) fn of(queue: &Queue, now_ms: i64) -> Option<Self> {
        let mut task: Self = serde_json::from_str(queue.label(TASK)?).ok()?;
        if task.status == Status::Running {
            let silence_ms = u128::try_from(now_ms.saturating_sub(task.saved_ms)).unwrap_or(0);
            if silence_ms > limits::MOVE_SILENCE_MAX.as_millis() {
                task.status = Status::Failed;
                task.failure =
                    Some("the node that ran the task has stopped: start another task".to_owned());
            } else if queue.label(CANCELED) == Some(&task.id) {
                task.status = Status::Cancelling;
            }
        }
        Some(task)
    }
}

/// Returns how many messages the task has moved, or `None` if it is not running.
pub(super) async fn cancel(call: &Call, queue: &Queue, id: &str) -> Result<Option<u64>, Failure> {
    let task = Task::of(queue, call.now_ms());
    let Some(task) = task.filter(|it| it.id == id && it.status == Status::Running) else {
        return Ok(None);
    };
    call.alter(&queue.name, [(label(CANCELED), task.id)].into(), Vec::new()).await?;
    Ok(Some(task.moved))
}

/// The tasks that this node runs. Dropping the value stops them.
pub(crate) struct MoveTasks {
    places: Arc<Semaphore>,
    handles: Mutex<Vec<TaskHandle<()>>>,
}

impl Default for MoveTasks {
    fn default() -> Self {
        Self { places: Arc::new(Semaphore::new(limits::MOVE_TASKS_MAX)), handles: Mutex::default() }
    }
}

impl MoveTasks {
    /// Returns the task's id.
    pub(super) async fn start(
        &self,
        call: &Call,
        name: &str,
        resend: Resend,
    ) -> Result<String, Failure> {
        let now = call.now_ms();
        let place = Arc::clone(&self.places).try_acquire_owned();
        let place = place.map_err(|_| Code::RequestThrottled.because("too many move tasks run"))?;
        let task = Task {
            id: random_id(&*call.env.random),
            status: Status::Running,
            destination: resend.to,
            rate: resend.rate.map(NonZeroU32::get),
            total: call.count(name).await?[0],
            moved: 0,
            started_ms: now,
            saved_ms: now,
            failure: None,
        };
        let id = task.id.clone();
        let call = Call { account: Account::open(call.broker.client_memory()), ..call.clone() };
        let mut mover = Mover { call, name: name.to_owned(), task };
        mover.save().await?;
        let handle = mover.call.env.tasks.clone().request("sqs-move", async move {
            Box::pin(mover.run()).await;
            drop(place);
        });
        let mut handles = lock(&self.handles);
        handles.retain(|handle| !handle.is_finished());
        handles.push(handle);
        Ok(id)
    }
}

/// Runs one task with the permissions of its caller.
struct Mover {
    call: Call,
    /// The dead-letter queue.
    name: String,
    task: Task,
}

impl Mover {
    async fn run(mut self) {
        match self.move_all().await {
            Ok(Some(status)) => self.task.status = status,
            Ok(None) => return,
            Err(failure) => {
                (self.task.status, self.task.failure) = (Status::Failed, Some(failure.message));
            }
        }
        // If this save fails, the task is reported as failed after `MOVE_SILENCE_MAX`.
        drop(self.save().await);
    }

    async fn save(&mut self) -> Result<(), Failure> {
        self.task.saved_ms = self.call.now_ms();
        let set = [(label(TASK), json!(self.task).to_string())];
        self.call.alter(&self.name, set.into(), Vec::new()).await
    }

    /// Returns the final status, or `None` if another task has replaced this one.
    async fn move_all(&mut self) -> Result<Option<Status>, Failure> {
        let mut saved_at = Instant::now();
        while self.task.moved < self.task.total {
            let queue = self.call.open(&self.name).await?;
            if Task::of(&queue, self.call.now_ms()).is_none_or(|task| task.id != self.task.id) {
                return Ok(None);
            }
            if queue.label(CANCELED) == Some(&self.task.id) {
                return Ok(Some(Status::Cancelled));
            }
            if saved_at.elapsed() >= limits::MOVE_SAVE_INTERVAL {
                self.save().await?;
                saved_at = Instant::now();
            }
            let debt = self.call.session.writes().debt();
            if !debt.is_zero() {
                sleep(debt.min(PAUSE)).await;
                continue;
            }
            let started = Instant::now();
            let Some(received) = self.receive().await? else { break };
            let moved = self.move_batch(received).await?;
            self.task.moved += u64::from(moved);
            let pause = match self.task.rate {
                _ if moved == 0 => PAUSE,
                Some(rate) => Duration::from_secs(moved.into()) / rate,
                None => Duration::ZERO,
            };
            sleep_until(started + pause).await;
        }
        Ok(Some(Status::Completed))
    }

    async fn receive(&self) -> Result<Option<Received>, Failure> {
        let Call { broker, session, account, .. } = &self.call;
        let left = usize::try_from(self.task.total - self.task.moved).unwrap_or(usize::MAX);
        let most =
            self.task.rate.map_or(limits::MOVE_BATCH_MESSAGES, |it| it.div_ceil(10) as usize);
        let take = Take {
            worker: String::new(),
            messages_max: left.min(most),
            bytes_max: limits::MESSAGE_BYTES_MAX,
            wait: PAUSE,
            lease: Some(limits::MOVE_SILENCE_MAX),
        };
        let request = ReceiveRequest { extras: Series::ByAge.into(), ..take.into() };
        // A move counts as written, not as read.
        Ok(broker.queues().receive(&session.self_metered(), &self.name, &request, account).await?)
    }

    /// Returns the number of moved messages. The others are released.
    async fn move_batch(&self, received: Received) -> Result<u32, Failure> {
        let settled = self.settle(&received).await;
        let is_moved =
            |at| settled.as_ref().is_ok_and(|all| all.get(at) == Some(&Settled::Accepted));
        let (mut moved, mut releases) = (0, Vec::new());
        for (at, delivery) in received.taken.deliveries.iter().enumerate() {
            match is_moved(at) {
                true => moved += 1,
                false => releases.push((received.receipt(delivery.id), Outcome::Release)),
            }
        }
        if !releases.is_empty() {
            self.call.broker.queues().settle(&self.call.session, &self.name, releases).await?;
        }
        settled.map(|_| moved)
    }

    async fn settle(&self, received: &Received) -> Result<Vec<Settled>, Failure> {
        let (mut settlements, mut checked) = (Vec::new(), BTreeSet::new());
        for delivery in &received.taken.deliveries {
            let topic =
                self.task.destination.as_deref().or_else(|| headers::dead_source(&delivery.record));
            let unknown = || invalid("a message has no source queue: give a DestinationArn");
            let topic = topic.ok_or_else(unknown)?;
            if checked.insert(topic) {
                let target = self.call.open_for_sending(topic).await?.policy.dead_letter_topic;
                // Any producer can name any source in a header.
                if self.task.destination.is_none() && target.as_ref() != Some(&self.name) {
                    return Err(unknown());
                }
            }
            let mut record = PlainRecord { timestamp: Timestamp::EPOCH, ..delivery.record.clone() };
            headers::renew(&mut record, random_id(&*self.call.env.random));

            let destination = OutputTopic { topic: topic.to_owned(), partition: None };
            let done = Outcome::Done { outputs: vec![Output { destination, record }], reply: None };
            settlements.push((received.receipt(delivery.id), done));
        }

        Ok(self.call.broker.queues().settle(&self.call.session, &self.name, settlements).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_without_progress_is_shown_as_failed() {
        let task = json!({
            "id": "t", "status": "RUNNING", "total": 2, "moved": 1, "started_ms": 0, "saved_ms": 5
        });
        let status = |canceled: &str, now_ms| {
            let labels = [(label(TASK), task.to_string()), (label(CANCELED), canceled.to_owned())];
            let queue = Queue::new("q".to_owned(), labels.into(), Vec::new()).unwrap();
            Task::of(&queue, now_ms).unwrap().status
        };
        assert_eq!(status("older", 30_005), Status::Running);
        assert_eq!(status("t", 30_005), Status::Cancelling);
        assert_eq!(status("t", 30_006), Status::Failed);
    }
}
