//! A worker: the task that makes the calls and runs the handlers that `Held` decides on.

use std::sync::Arc;
use std::time::Duration;

use duramen_env::TaskHandle;
use duramen_proto::v1::{self, ErrorCode};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::call::Answer;
use super::held::{Held, Run};
use super::unsent::{Kind, LaneId};
use super::{Message, Queue, ReceiveOptions, SettleResult, Settled, WorkCounts, WorkOptions};
use crate::handler::{HandlerError, error_text, panic_text};
use crate::{ClientError, limits};

/// A running worker. Dropping it cancels its handlers and leaves its messages leased, as a crash
/// does. Call [`stop`](Self::stop) instead.
#[derive(Debug)]
#[must_use = "dropping the worker aborts it"]
pub struct Worker {
    status: watch::Receiver<Status>,
    /// The grace period. A change stops the worker.
    stop: watch::Sender<Duration>,
    _task: TaskHandle<()>,
}

impl Worker {
    /// Returns what has become of the worker's messages so far.
    #[must_use]
    pub fn counts(&self) -> WorkCounts {
        self.status.borrow().counts
    }

    /// Waits until [`WorkOptions::max_messages`] are handled and settled. Cancel safe.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the worker cannot continue, such as with `UNKNOWN_QUEUE`. A
    /// worker outlasts any outage of the cluster.
    pub async fn finished(&self) -> Result<WorkCounts, ClientError> {
        let mut status = self.status.clone();
        let status = status.wait_for(|status| status.end.is_some()).await;
        let end = status.ok().and_then(|status| status.end.clone());
        end.unwrap_or(Err(ClientError::Closed { what: "worker" })).map(|()| self.counts())
    }

    /// Releases prefetched messages, lets running handlers finish and sends their outcomes.
    /// Handlers that still run after `grace` are canceled, and their messages are retried. An idle
    /// worker waits up to a second for the end of its last request for messages.
    ///
    /// # Errors
    /// Those of [`finished`](Self::finished), or a timeout if outcomes could not be sent.
    pub async fn stop(self, grace: Duration) -> Result<WorkCounts, ClientError> {
        self.stop.send_replace(grace);
        self.finished().await
    }
}

impl Queue {
    /// Starts a worker that calls `handler` for each message, in a task of its own, and extends the
    /// lease meanwhile. After an error, a panic or an invalid output, the message is retried.
    ///
    /// # Errors
    /// [`ClientError::InvalidOption`]. [`Worker::finished`] reports an unknown queue.
    pub fn work<H, F>(&self, options: WorkOptions, handler: H) -> Result<Worker, ClientError>
    where
        H: Fn(Message) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Settled, HandlerError>> + Send + 'static,
    {
        self.work_batches(options.batch_messages(1), move |mut messages| {
            let message = messages.pop().expect("a batch is never empty");
            handler(message).map(|result| result.map(|settled| vec![settled]))
        })
    }

    /// Like [`work`](Self::work), with up to [`WorkOptions::batch_messages`] messages of one
    /// partition at once. The handler returns one outcome for each message, in the same order.
    ///
    /// # Errors
    /// The same as [`work`](Self::work).
    pub fn work_batches<H, F>(
        &self,
        mut options: WorkOptions,
        handler: H,
    ) -> Result<Worker, ClientError>
    where
        H: Fn(Vec<Message>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Vec<Settled>, HandlerError>> + Send + 'static,
    {
        options.validate()?;
        options.worker.get_or_insert_with(|| super::worker_name(&self.cluster));
        let (report, status) = watch::channel(Status::default());
        let (stop, stopped) = watch::channel(Duration::ZERO);
        let mut driver = Driver {
            queue: Self {
                key_series: self.key_series && options.batch_messages > 1,
                ..self.clone()
            },
            handler: Arc::new(move |messages| handler(messages).boxed()),
            held: Held::new(options),
            events: FuturesUnordered::new(),
            is_receiving: false,
            phase: Phase::Working,
            report,
        };
        let task = self.cluster.env.tasks.request("queue worker", async move {
            let end = Some(driver.run(stopped).await);
            driver.report.send_replace(Status { counts: driver.held.counts, end });
        });
        Ok(Worker { status, stop, _task: task })
    }
}

#[derive(Debug, Default)]
struct Status {
    counts: WorkCounts,
    end: Option<Result<(), ClientError>>,
}

type Handling = BoxFuture<'static, Result<Vec<Settled>, HandlerError>>;

struct Driver {
    queue: Queue,
    handler: Arc<dyn Fn(Vec<Message>) -> Handling + Send + Sync>,
    held: Held,
    events: FuturesUnordered<BoxFuture<'static, Event>>,
    is_receiving: bool,
    phase: Phase,
    report: watch::Sender<Status>,
}

#[derive(PartialEq, Eq)]
enum Phase {
    Working,
    /// Waits for the running handlers.
    Stopping,
    /// Waits for the last calls.
    Settling,
}

enum Event {
    Received(Result<Vec<Message>, ClientError>),
    Handled(u64, Result<Vec<Settled>, String>),
    Settled(LaneId, Result<Answer<Vec<SettleResult>>, ClientError>),
    Stop(Duration),
    /// A stopping worker has waited long enough for the response to its last `Receive`.
    ReceiveOverdue,
    /// A stopping worker has tried long enough to send its outcomes.
    SettleOverdue,
}

impl Driver {
    async fn run(&mut self, mut stopped: watch::Receiver<Duration>) -> Result<(), ClientError> {
        self.events.push(Box::pin(async move {
            Event::Stop(stopped.changed().await.map_or(Duration::ZERO, |()| *stopped.borrow()))
        }));
        let timer = sleep(limits::FOREVER);
        tokio::pin!(timer);
        loop {
            let now = Instant::now();
            self.start_work(now);
            if self.held.is_drained() && !self.is_receiving {
                if self.held.unsent.outcomes().next().is_none() {
                    return Ok(());
                }
                if self.phase == Phase::Stopping {
                    self.phase = Phase::Settling;
                    self.after(self.queue.cluster.options.request_timeout, Event::SettleOverdue);
                }
            }
            // The timer may fire early. That is cheaper than resetting it for each message.
            let due = self.held.due().unwrap_or(now + limits::FOREVER);
            if due < timer.deadline() || timer.deadline() <= now {
                timer.as_mut().reset(due);
            }
            tokio::select! {
                biased;
                Some(event) = self.events.next() => self.apply(event)?,
                () = &mut timer => {}
            }
            // Handlers that finish together share a call.
            while let Some(Some(event)) = self.events.next().now_or_never() {
                self.apply(event)?;
            }
        }
    }

    fn start_work(&mut self, now: Instant) {
        self.held.tick(now);
        while let Some(run) = self.held.next_run(now) {
            self.start_handler(run);
        }
        while let Some((lane, settlements)) = self.held.unsent.next_call() {
            self.events.push(settle(self.queue.clone(), lane, settlements).boxed());
        }
        if !self.is_receiving
            && let Some(mut options) = self.held.next_receive()
        {
            self.is_receiving = true;
            let least = self.held.options.batch_messages;
            if self.queue.key_series {
                // A series must not be divided among handlers that run at the same time.
                options.max_messages = options.max_messages.min(least);
            }
            self.events.push(receive(self.queue.clone(), options, least).boxed());
        }
    }

    fn start_handler(&mut self, Run { id, messages, canceled }: Run) {
        let handler = Arc::clone(&self.handler);
        let task = self.queue.cluster.env.tasks.request("queue handler", async move {
            tokio::select! {
                biased;
                _ = canceled => None,
                result = async { handler(messages).await } => {
                    Some(result.map_err(|error| error_text(&*error)))
                }
            }
        });
        self.events.push(Box::pin(async move {
            let result = match task.finished().await {
                Ok(Some(Some(result))) => result,
                Ok(_) => Err("the handler was canceled".to_owned()),
                Err(panic) => Err(panic_text(&*panic)),
            };
            Event::Handled(id, result)
        }));
    }

    fn after(&mut self, delay: Duration, event: Event) {
        self.events.push(sleep(delay).map(|()| event).boxed());
    }

    fn apply(&mut self, event: Event) -> Result<(), ClientError> {
        match event {
            Event::Received(messages) => {
                self.is_receiving = false;
                self.held.received(messages?);
            }
            Event::Handled(id, result) => self.held.handled(id, result, Instant::now()),
            Event::Settled(lane, result) => {
                match result {
                    Ok(answer) => self.held.settled(&lane, answer),
                    Err(error) if error.code() == Some(ErrorCode::UnknownQueue) => {
                        return Err(error);
                    }
                    Err(
                        error @ (ClientError::Unauthenticated { .. } | ClientError::Tls { .. }),
                    ) => return Err(error),
                    Err(error) => self.held.refused(&lane, &error),
                }
                // `Worker::finished` waits only for the end, so it is not woken.
                self.report.send_if_modified(|status| {
                    status.counts = self.held.counts;
                    false
                });
            }
            Event::Stop(grace) => {
                self.phase = Phase::Stopping;
                self.held.stop(Instant::now() + grace.min(limits::FOREVER));
                self.after(limits::WORKER_WAIT + limits::SETTLE_ATTEMPT, Event::ReceiveOverdue);
            }
            Event::ReceiveOverdue => self.is_receiving = false,
            Event::SettleOverdue => {
                let (what, after) = ("settle messages", self.queue.cluster.options.request_timeout);
                return Err(ClientError::Timeout { what, after, maybe_done: true, last: None });
            }
        }
        Ok(())
    }
}

/// Receives messages. Fails only if the worker cannot continue.
async fn receive(queue: Queue, options: ReceiveOptions, least: usize) -> Event {
    let fatal = [ErrorCode::UnknownQueue, ErrorCode::InvalidRequest];
    match queue.receive_next(&options, least).await {
        Err(error) if error.is_about_access() => Event::Received(Err(error)),
        Err(error) if error.code().is_none_or(|code| !fatal.contains(&code)) => {
            tracing::warn!(queue = queue.name(), %error, "could not receive messages, retrying");
            sleep(limits::BACKOFF_MAX).await;
            Event::Received(Ok(Vec::new()))
        }
        result => Event::Received(result),
    }
}

/// Sends settlements until a node answers or rejects them.
async fn settle(queue: Queue, lane: LaneId, settlements: Vec<v1::Settlement>) -> Event {
    let mut is_repeat = false;
    loop {
        if is_repeat || lane.0 == Kind::Deferred {
            sleep(limits::BACKOFF_MAX).await;
        }
        match queue.settle_at(&lane.1, &settlements).await {
            Err(error @ ClientError::Timeout { .. }) => {
                tracing::warn!(queue = queue.name(), %error, "could not settle messages, retrying");
                is_repeat = true;
            }
            result => {
                let result = result.map(|it| Answer { is_repeat: is_repeat || it.is_repeat, ..it });
                return Event::Settled(lane, result);
            }
        }
    }
}
