//! Combines the parts of a redrive or drop, which each partition runs separately.

use std::fmt;

use duramen_client::{JobAction, JobState, QueuePartition};
use duramen_report::numbers::{count, grouped};
use serde::Serialize;

/// The progress of a job in all partitions. The JSON fields are a stable interface.
#[derive(Debug, Serialize)]
pub(super) struct Progress {
    /// Text, because JSON numbers cannot hold 64 bits in many programs.
    id: String,
    action: &'static str,
    to_topic: Option<String>,
    filter: Option<String>,
    started_at: i64,
    pub(super) state: State,
    pub(super) processed: u64,
    total: u64,
}

/// The state of a whole job is the greatest state of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Finished,
    Stopped,
    /// A partition did not answer.
    Unknown,
    Running,
}

impl Progress {
    /// Returns the progress of the running job, or else of the latest one.
    pub(super) fn latest(partitions: &[QueuePartition]) -> Option<Self> {
        let jobs = partitions.iter().filter_map(|partition| partition.job.as_ref());
        let latest = jobs.max_by_key(|job| (job.state() == JobState::Running, job.started_at))?;
        Self::of(latest.id, partitions)
    }

    /// Returns the progress of a job, if any partition reports it.
    pub(super) fn of(id: u64, partitions: &[QueuePartition]) -> Option<Self> {
        let jobs = partitions.iter().filter_map(|partition| partition.job.as_ref());
        let parts: Vec<_> = jobs.filter(|job| job.id == id).collect();
        let first = parts.first()?;
        let states = parts.iter().map(|part| match part.state() {
            JobState::Unspecified => State::Unknown,
            JobState::Running => State::Running,
            JobState::Stopped => State::Stopped,
            JobState::Finished => State::Finished,
        });
        let or_null = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Some(Self {
            id: format!("{id:016x}"),
            action: action_name(first.action()),
            to_topic: or_null(&first.to_topic),
            filter: or_null(&first.filter),
            started_at: first.started_at,
            state: states.chain(problem(partitions).map(|_| State::Unknown)).max()?,
            processed: parts.iter().map(|part| part.processed).fold(0, u64::saturating_add),
            total: parts.iter().map(|part| part.total).fold(0, u64::saturating_add),
        })
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.state, State::Finished | State::Stopped)
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            State::Finished => "finished",
            State::Stopped => "was stopped",
            State::Unknown => "may be running",
            State::Running => "is running",
        };
        let to = self.to_topic.as_ref().map(|topic| format!(" to {topic}")).unwrap_or_default();
        let (processed, total) = (grouped(self.processed), count(self.total, "dead letter"));
        write!(formatter, "the {}{to} {state}: {processed} of {total}", self.action)?;
        self.filter.iter().try_for_each(|filter| write!(formatter, " where {filter}"))
    }
}

pub(super) const fn action_name(action: JobAction) -> &'static str {
    match action {
        JobAction::Redrive => "redrive",
        JobAction::Drop => "drop",
    }
}

/// Describes the first partition that did not answer.
pub(super) fn problem(partitions: &[QueuePartition]) -> Option<String> {
    partitions.iter().find_map(|QueuePartition { topic, partition, error, .. }| {
        Some(format!("{topic}/{partition} did not answer: {}", error.as_ref()?.message))
    })
}

#[cfg(test)]
mod tests {
    use duramen_client::Job;

    use super::*;

    /// Returns a partition whose job started at the time `id`.
    fn part(id: u8, state: JobState, processed: u64) -> QueuePartition {
        let (id, started_at, state) = (id.into(), id.into(), state.into());
        let job = Job { id, started_at, state, processed, total: 5, ..Job::default() };
        QueuePartition { job: Some(job), ..QueuePartition::default() }
    }

    #[test]
    fn job_finishes_when_all_of_its_parts_have_finished() {
        let error = Some(duramen_proto::v1::Error::default());
        for (other, expected) in [
            (part(2, JobState::Finished, 5), "finished: 10 of 10"),
            (part(2, JobState::Running, 1), "is running: 6 of 10"),
            (part(2, JobState::Stopped, 1), "was stopped: 6 of 10"),
            (part(1, JobState::Stopped, 1), "finished: 5 of 5"),
            (QueuePartition { error, ..QueuePartition::default() }, "may be running: 5 of 5"),
        ] {
            let progress = Progress::latest(&[part(2, JobState::Finished, 5), other]).unwrap();
            assert_eq!(progress.to_string(), format!("the redrive {expected} dead letters"));
        }
    }
}
