//! Changes the messages of a queue at a user's request: cancel, reset, redrive and drop.

use std::num::NonZeroU64;

use duramen_boxed::boxed;
use duramen_queue::{
    Call, Counted, Filter, Job, JobAction, JobState, QueueError, Reply, Selection, Start,
};
use duramen_types::{FeatureLevel, Offset, Timestamp};

use super::Queues;
use super::sources::{MessageId, OpenQueue, Source, authorize_definition};
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::parallel::in_parallel;

/// Asks for a redrive or drop.
#[derive(Clone, Debug)]
pub struct JobRequest {
    /// Becomes the job's id, so that a retry starts nothing twice; 0 stands for a random one.
    pub request_id: u64,
    /// What happens to each dead letter.
    pub action: JobAction,
    /// A filter for their records; empty for all.
    pub filter: String,
    /// Limits the job to one dead letter.
    pub message: Option<MessageId>,
    /// Messages per second, for the whole queue.
    pub rate: Option<NonZeroU64>,
    /// The largest number of messages.
    pub messages_max: Option<NonZeroU64>,
    /// Whether to redrive messages that reached the limit of redrives.
    pub force: bool,
    /// Whether to only count the messages.
    pub dry_run: bool,
}

/// A job that was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartedJob {
    /// Its id.
    pub id: u64,
    /// Dead letters that it processes.
    pub total: u64,
    /// Dead letters that it would process only by force.
    pub need_force: u64,
}

impl Queues {
    /// Removes a message from a queue. Returns whether it was open.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn cancel_message(
        &self,
        session: &Session,
        name: &str,
        message: &MessageId,
    ) -> Result<bool, BrokerError> {
        let open = self.open_queue(session, Operation::Alter, name).await?;
        match open.call_examined(&open.source_of(message)?, Call::Cancel(message.offset)).await? {
            Reply::Removed(was_open) => Ok(was_open),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Resets the partitions for which `to` returns a start. Returns each new start, and the number
    /// of messages that were skipped before it. A retry with the same `request_id` resets nothing
    /// twice; 0 stands for a random one, and `None` only returns the result.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn reset_queue(
        &self,
        session: &Session,
        name: &str,
        to: impl Fn(&Source) -> Option<Start>,
        request_id: Option<u64>,
    ) -> Result<Vec<(MessageId, u64)>, BrokerError> {
        let open = &self.open_queue(session, Operation::Alter, name).await?;
        authorize_definition(open.local, session, &open.queue)?;
        let sources = open.sources();
        if sources.iter().any(|source| to(source).is_some_and(|it| it != Start::Latest)) {
            super::owners::authorize_forwarding(open.local, session, &open.queue)?;
        }
        let request = request_id.map(|id| self.or_random(id));
        let starts = sources.into_iter().filter_map(|source| Some((to(&source)?, source)));
        let resets = in_parallel(starts.map(|(to, source)| async move {
            match open.call_examined(&source, Call::Reset { to, request }).await? {
                Reply::Reset { offset, removed } => Ok((source.message(offset), removed)),
                _ => Err(BrokerError::UnexpectedAnswer),
            }
        }));
        resets.await.into_iter().collect()
    }

    /// Removes the messages before the first one [since a time](Self::find_since). Unlike a reset, this
    /// replays nothing that has ended. From feature level 14 on, later messages that are with a worker
    /// are delivered again.
    ///
    /// # Errors
    /// [`BrokerError`], also below feature level 10.
    #[boxed]
    pub async fn skip_messages(
        &self,
        session: &Session,
        name: &str,
        time: Timestamp,
    ) -> Result<(), BrokerError> {
        let open = &self.open_queue(session, Operation::Alter, name).await?;
        open.local.metadata().state().require(FeatureLevel::TEN)?;
        authorize_definition(open.local, session, &open.queue)?;
        let can_revoke = open.local.metadata().state().require(FeatureLevel::FOURTEEN).is_ok();
        let skips = open.sources().into_iter().map(|source| async move {
            let mut to = Start::Offset(open.first_since(session, &source, time).await?);
            while let Reply::Purged { next: Some(offset), .. } =
                open.call_examined(&source, Call::Skip(to)).await?
            {
                to = Start::Offset(offset);
            }
            if !can_revoke {
                return Ok(());
            }
            let mut first = Some(Offset::ZERO);
            while let Some(offset) = first {
                match open.call(&source, Call::Revoke(offset)).await? {
                    Reply::Purged { next, .. } => first = next,
                    _ => return Err(BrokerError::UnexpectedAnswer),
                }
            }
            Ok(())
        });
        in_parallel(skips).await.into_iter().collect()
    }

    /// Starts a redrive or drop. The dead letters are counted first, so that each partition gets
    /// its share of the rate and of the limit.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn start_job(
        &self,
        session: &Session,
        name: &str,
        request: JobRequest,
    ) -> Result<StartedJob, BrokerError> {
        Filter::parse(&request.filter)?;
        let open = self.open_queue(session, Operation::Alter, name).await?;
        // The number of matches of a filter reveals the contents of records.
        if !request.filter.is_empty() || matches!(request.action, JobAction::MoveTo(_)) {
            self.gate.admit(session, Operation::Read, Resource::Queue(name))?;
        }
        if let JobAction::MoveTo(topic) = &request.action {
            self.gate.open_topic(session, Operation::Write, topic).await?;
        }
        if let Some(message) = &request.message {
            open.source_of(message)?;
        }
        let request = JobRequest { request_id: self.or_random(request.request_id), ..request };
        let sources = open.sources();
        let counts = in_parallel(sources.iter().map(|it| count(&open, it, &request))).await;
        let mut started = StartedJob { id: request.request_id, total: 0, need_force: 0 };
        let mut shares = Vec::new();
        for counted in counts {
            let Counted { selected, need_force, .. } = counted?;
            let left = request.messages_max.map_or(u64::MAX, NonZeroU64::get) - started.total;
            shares.push(selected.min(left));
            started.total += selected.min(left);
            started.need_force = started.need_force.saturating_add(need_force);
        }
        if request.dry_run {
            return Ok(started);
        }
        let duration_us =
            request.rate.map_or(0, |rate| started.total.saturating_mul(1_000_000) / rate);
        let starts = in_parallel(sources.iter().zip(shares).map(|(source, total)| {
            let job = Job {
                id: started.id,
                action: request.action.clone(),
                selection: request.selection(source),
                interval_us: duration_us.div_ceil(total.max(1)),
                total,
                processed: 0,
                started_at: open.local.host.time().now(),
                state: JobState::Running,
            };
            open.call(source, Call::StartJob(Box::new(job)))
        }));
        starts.await.into_iter().try_for_each(|reply| reply.map(drop))?;
        Ok(started)
    }

    /// Stops a queue's job, if it has one.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn stop_job(&self, session: &Session, name: &str) -> Result<(), BrokerError> {
        let open = self.open_queue(session, Operation::Alter, name).await?;
        let replies =
            in_parallel(open.sources().iter().map(|it| open.call(it, Call::StopJob))).await;
        replies.into_iter().try_for_each(|reply| reply.map(drop))
    }
}

impl JobRequest {
    fn selection(&self, source: &Source) -> Selection {
        let offsets = match &self.message {
            None => Offset::ZERO..Offset::new(u64::MAX),
            Some(it) if source.contains(it) => it.offset..it.offset.saturating_add(1),
            Some(_) => Offset::ZERO..Offset::ZERO,
        };
        let force = self.force || self.action != JobAction::Redrive;
        Selection { offsets, filter: self.filter.clone(), force }
    }
}

/// Counts the dead letters of a job in one partition.
async fn count(
    open: &OpenQueue<'_>,
    source: &Source,
    request: &JobRequest,
) -> Result<Counted, BrokerError> {
    let mut all = Counted::default();
    match open.summary(source).await?.job {
        Some(job) if job.id == request.request_id => {
            return Ok(Counted { selected: job.total, ..all });
        }
        Some(job) if job.state == JobState::Running => return Err(QueueError::JobRunning.into()),
        _ => {}
    }
    let mut selection = request.selection(source);
    loop {
        let Reply::Counted(part) =
            open.call_examined(source, Call::Count(selection.clone())).await?
        else {
            return Err(BrokerError::UnexpectedAnswer);
        };
        all.selected = all.selected.saturating_add(part.selected);
        all.need_force = all.need_force.saturating_add(part.need_force);
        let Some(next) = part.next else { return Ok(all) };
        selection.offsets.start = next;
    }
}
