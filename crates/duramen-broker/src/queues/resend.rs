//! Starts, shows and stops the job that sends the ready messages of a queue to other queues.

use duramen_boxed::boxed;
use duramen_queue::{Call, Job, JobAction, JobState, QueueError, Resend, Selection, Summary};
use duramen_types::{FeatureLevel, Offset};

use super::Queues;
use super::sources::{OpenQueue, Source, authorize_definition};
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::parallel::in_parallel;

impl Queues {
    /// Starts to resend as many messages as are ready now. Returns the job's id.
    ///
    /// # Errors
    /// [`BrokerError`], also below feature level 14. Some messages may have been sent.
    #[boxed]
    pub async fn start_resend(
        &self,
        session: &Session,
        name: &str,
        resend: Resend,
    ) -> Result<u64, BrokerError> {
        let open = self.open_queue(session, Operation::AlterConfigs, name).await?;
        open.local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        session.authorize(Operation::Read, Resource::Queue(name))?;
        authorize_definition(open.local, session, &open.queue)?;
        if let Some(topic) = &resend.to {
            self.gate.open_topic(session, Operation::Write, topic).await?;
        }
        let sources = open.sources();
        let summaries = self.survey_queue(session, name).await?;
        if summaries.iter().flat_map(|it| &it.job).any(|it| it.state == JobState::Running) {
            return Err(QueueError::JobRunning.into());
        }
        let ready = |it: &Summary| it.backlog.saturating_add(it.ready);
        let total = summaries.iter().map(ready).fold(0, u64::saturating_add);
        let duration_us =
            resend.rate.map_or(0, |rate| total.saturating_mul(1_000_000) / u64::from(rate.get()));
        let id = self.or_random(0);
        let starts = sources.iter().zip(&summaries).map(|(source, summary)| {
            let job = Job {
                id,
                action: JobAction::Resend(resend.clone()),
                selection: Selection {
                    offsets: Offset::ZERO..Offset::ZERO,
                    filter: String::new(),
                    force: false,
                },
                interval_us: duration_us.div_ceil(ready(summary).max(1)),
                total: ready(summary),
                processed: 0,
                started_at: open.local.host.time().now(),
                state: JobState::Running,
            };
            open.call(source, Call::StartJob(Box::new(job)))
        });
        if let Some(error) = in_parallel(starts).await.into_iter().find_map(Result::err) {
            drop(self.stop_resend(session, name, id).await);
            return Err(error);
        }
        Ok(id)
    }

    /// Returns the latest job of a queue, with the sums and the state of all its partitions.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn latest_job(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Option<Job>, BrokerError> {
        let mut parts = Vec::new();
        for (_, summary) in self.describe_queue(session, name).await? {
            parts.extend(summary?.job);
        }
        parts.sort_by_key(|it| (it.state == JobState::Running, it.started_at));
        let Some(mut job) = parts.pop() else { return Ok(None) };
        for part in parts.into_iter().filter(|it| it.id == job.id) {
            job.total = job.total.saturating_add(part.total);
            job.processed = job.processed.saturating_add(part.processed);
            if job.state == JobState::Finished {
                job.state = part.state;
            }
        }
        Ok(Some(job))
    }

    /// Stops a job that [`Self::start_resend`] has started, in all reachable partitions. Returns how many
    /// messages it has sent, or `None` if it was not running.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn stop_resend(
        &self,
        session: &Session,
        name: &str,
        id: u64,
    ) -> Result<Option<u64>, BrokerError> {
        let local = self.gate.admit(session, Operation::AlterConfigs, Resource::Queue(name))?;
        // The node makes the calls, because a leader lets only a user with Alter stop any job.
        let open = &OpenQueue::find(self, local, None, name).await?;
        authorize_definition(local, session, &open.queue)?;
        let mut was_running = false;
        let mut sent: u64 = 0;
        for part in in_parallel(open.sources().iter().map(|it| stop_part(open, it, id))).await {
            let Some(job) = part? else { continue };
            was_running |= job.state == JobState::Running;
            sent = sent.saturating_add(job.processed);
        }
        Ok(was_running.then_some(sent))
    }
}

/// Returns the job as it was just before the stop.
async fn stop_part(
    open: &OpenQueue<'_>,
    source: &Source,
    id: u64,
) -> Result<Option<Job>, BrokerError> {
    let job = open.summary(source).await?.job;
    let job = job.filter(|it| it.id == id && matches!(it.action, JobAction::Resend(_)));
    if job.as_ref().is_some_and(|it| it.state == JobState::Running) {
        open.call(source, Call::StopJob).await?;
    }
    Ok(job)
}
