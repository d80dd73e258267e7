//! Converts the messages of the calls that manage and inspect queues.

use std::num::NonZeroU64;

use duramen_broker::{
    BrokerError, Explained, JobRequest, MessageId, PeekPage, PeekRequest, QueueDefinition,
    QueueEdit, Queues, Source,
};
use duramen_proto::v1;
use duramen_proto::v1::reset_queue_request::To;
use duramen_queue::{DeadCause, Job, JobAction, JobState, Peeked, Start, Status, Summary};
use duramen_types::{Offset, PartitionId, Timestamp};
use prost::Message;

use crate::translate::{invalid, record_to_wire};
use crate::{error, limits};

/// Converts the value of an enum. The generated getters would replace an unknown value with the
/// default, and so execute something that the client did not ask for.
pub(super) fn known<T: TryFrom<i32>>(field: &'static str, value: i32) -> Result<T, BrokerError> {
    T::try_from(value).map_err(|_| invalid(field, &format!("has the unknown value {value}")))
}

pub(super) fn edit(request: v1::ChangeQueueRequest) -> QueueEdit {
    let removed = request.remove_topics.into_iter().map(|topic| (topic, 0));
    let added = request.topics.into_iter().map(|it| (it.topic, it.weight.max(1)));
    QueueEdit {
        name: request.queue,
        topics: removed.chain(added).collect(),
        set: request.set.into_iter().collect(),
        unset: request.unset,
        dry_run: request.dry_run,
        ..QueueEdit::default()
    }
}

/// Converts a queue with all settings and their documentation.
pub(super) fn queue(queues: &Queues, definition: QueueDefinition) -> v1::Queue {
    let shown = queues.shown_settings(&definition.settings).into_iter().map(|it| v1::ConfigEntry {
        name: it.name,
        value: it.value,
        explicit: it.is_explicit,
        documentation: it.documentation.to_owned(),
    });
    let settings = shown.chain(crate::translate::shown_labels(&definition.settings)).collect();
    v1::Queue { settings, ..listed_queue(definition) }
}

/// Converts a queue with only its explicit settings.
pub(super) fn listed_queue(
    QueueDefinition { name, topics, settings }: QueueDefinition,
) -> v1::Queue {
    let topics = topics.into_iter().map(|(topic, weight)| v1::QueueTopic { topic, weight });
    let settings = settings.into_iter().map(|(name, value)| v1::ConfigEntry {
        name,
        value,
        explicit: true,
        documentation: String::new(),
    });
    v1::Queue { name, topics: topics.collect(), settings: settings.collect() }
}

pub(super) fn partitions(
    summaries: Vec<(Source, Result<Summary, BrokerError>)>,
) -> Vec<v1::QueuePartition> {
    let partitions = summaries.into_iter().map(|(source, summary)| v1::QueuePartition {
        topic: source.topic.to_string(),
        partition: source.id.partition.get(),
        error: summary.as_ref().err().map(error::to_wire),
        ..summary.map(partition).unwrap_or_default()
    });
    fit(partitions.collect(), |partition| {
        partition.workers.clear();
        partition.job.iter_mut().for_each(|job| job.filter.clear());
        partition.error.iter_mut().for_each(|error| error.message.clear());
    })
}

/// Shortens items, beginning with the last one, until they fit a response.
fn fit<T: Message>(mut items: Vec<T>, shorten: fn(&mut T)) -> Vec<T> {
    let mut bytes: usize = items.iter().map(T::encoded_len).sum();
    for item in items.iter_mut().rev() {
        if bytes <= limits::QUEUE_RESPONSE_BYTES {
            break;
        }
        bytes -= item.encoded_len();
        shorten(item);
        bytes += item.encoded_len();
    }
    items
}

fn partition(summary: Summary) -> v1::QueuePartition {
    let ended = summary.ended.iter().filter(|(_, count)| *count > 0);
    let ended = ended.map(|(end, count)| v1::EndedCount { reason: end.name().to_owned(), count });
    v1::QueuePartition {
        backlog: summary.backlog,
        ready: summary.ready,
        leased: summary.leased,
        waiting: summary.waiting,
        dead: summary.dead,
        parked: summary.parked,
        ended: ended.collect(),
        oldest: summary.oldest.map(Timestamp::as_millis),
        workers: summary.workers,
        outbox_bytes: summary.outbox_bytes,
        job: summary.job.map(job),
        ..v1::QueuePartition::default()
    }
}

fn job(job: Job) -> v1::Job {
    let (action, to_topic) = match job.action {
        JobAction::Redrive => (v1::JobAction::Redrive, String::new()),
        JobAction::MoveTo(topic) => (v1::JobAction::Redrive, topic),
        JobAction::Resend(it) => (v1::JobAction::Redrive, it.to.unwrap_or_default()),
        JobAction::Drop => (v1::JobAction::Drop, String::new()),
    };
    let state = match job.state {
        JobState::Running => v1::JobState::Running,
        JobState::Stopped | JobState::Failed => v1::JobState::Stopped,
        JobState::Finished => v1::JobState::Finished,
    };
    v1::Job {
        id: job.id,
        action: action.into(),
        to_topic,
        filter: job.selection.filter,
        state: state.into(),
        processed: job.processed,
        total: job.total,
        started_at: job.started_at.as_millis(),
    }
}

pub(super) fn job_request(request: &v1::StartJobRequest) -> Result<JobRequest, BrokerError> {
    let action = match (known("action", request.action)?, request.to_topic.as_str()) {
        (v1::JobAction::Redrive, "") => JobAction::Redrive,
        (v1::JobAction::Redrive, topic) => JobAction::MoveTo(topic.to_owned()),
        (v1::JobAction::Drop, "") => JobAction::Drop,
        (v1::JobAction::Drop, _) => return Err(invalid("to_topic", "must be empty for a drop")),
    };
    Ok(JobRequest {
        request_id: request.request_id,
        action,
        filter: request.filter.clone(),
        message: request.message.clone().map(message_id),
        rate: NonZeroU64::new(request.rate),
        messages_max: NonZeroU64::new(request.max_messages),
        force: request.force,
        dry_run: request.dry_run,
    })
}

pub(super) fn message_id(v1::MessageId { topic, partition, offset }: v1::MessageId) -> MessageId {
    MessageId { topic, partition: PartitionId::new(partition), offset: Offset::new(offset) }
}

fn message_id_to_wire(MessageId { topic, partition, offset }: MessageId) -> v1::MessageId {
    v1::MessageId { topic, partition: partition.get(), offset: offset.get() }
}

pub(super) fn peek(request: &v1::PeekRequest) -> Result<PeekRequest, BrokerError> {
    let status = match known("state", request.state)? {
        v1::MessageState::Unspecified => None,
        v1::MessageState::Ready => Some(Status::Ready),
        v1::MessageState::Leased => Some(Status::Leased),
        v1::MessageState::Waiting => Some(Status::Waiting),
        v1::MessageState::Dead => Some(Status::Dead),
        v1::MessageState::Parked => Some(Status::Parked),
    };
    let messages_max = match request.max_messages {
        0 => limits::PEEK_MESSAGES_DEFAULT,
        count => duramen_queue::limits::CALL_MESSAGES_MAX.min(count as usize),
    };
    let start = request.start.clone().map(message_id);
    Ok(PeekRequest { status, filter: request.filter.clone(), start, messages_max })
}

pub(super) fn page(page: PeekPage) -> v1::PeekResponse {
    let source = page.source.map(|it| (it.topic.to_string(), it.id.partition.get()));
    let (topic, partition) = source.unwrap_or_default();
    let messages = page.messages.into_iter().map(peeked).collect();
    v1::PeekResponse { messages, topic, partition, next: page.next.map(message_id_to_wire) }
}

fn peeked(message: Peeked) -> v1::PeekedMessage {
    let state = match message.status {
        Status::Ready => v1::MessageState::Ready,
        Status::Leased => v1::MessageState::Leased,
        Status::Waiting => v1::MessageState::Waiting,
        Status::Dead => v1::MessageState::Dead,
        Status::Parked => v1::MessageState::Parked,
    };
    v1::PeekedMessage {
        record: Some(record_to_wire(message.record)),
        state: state.into(),
        deliveries: message.deliveries,
        failures: message.failures.into(),
        redrives: message.redrives.into(),
        time: message.time.map(Timestamp::as_millis),
        worker: message.worker,
        cause: message.cause.map_or("", DeadCause::name).to_owned(),
        error: message.error,
    }
}

pub(super) fn explanations(all: Vec<Explained>) -> v1::ExplainResponse {
    let all = all.into_iter().map(explanation).collect();
    v1::ExplainResponse { explanations: fit(all, |explanation| explanation.text.clear()) }
}

fn explanation(Explained { source, explanation, history }: Explained) -> v1::Explanation {
    let history =
        history.into_iter().map(|it| v1::MessageEvent { time: it.time.as_millis(), text: it.text });
    v1::Explanation {
        topic: source.topic.to_string(),
        partition: source.id.partition.get(),
        offset: explanation.offset.map(Offset::get),
        reason: explanation.reason.name().to_owned(),
        text: explanation.text,
        time: explanation.time.map(Timestamp::as_millis),
        blocked_by: explanation.blocked_by.map(Offset::get),
        history: history.collect(),
    }
}

pub(super) fn start(to: Option<To>) -> Result<Start, BrokerError> {
    match to {
        Some(To::Earliest(true)) => Ok(Start::Earliest),
        Some(To::Latest(true)) => Ok(Start::Latest),
        Some(To::Time(time)) => Ok(Start::Time(Timestamp::from_millis(time))),
        _ => Err(invalid("to", "must be earliest, latest or a time")),
    }
}

pub(super) fn reset(starts: Vec<(MessageId, u64)>) -> v1::ResetQueueResponse {
    v1::ResetQueueResponse {
        removed: starts.iter().map(|(_, removed)| *removed).fold(0, u64::saturating_add),
        starts: starts.into_iter().map(|(start, _)| message_id_to_wire(start)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::{LedgerId, TopicId, TopicPartition};

    use super::*;

    #[test]
    fn long_description_loses_workers_but_no_counts() {
        let id = TopicPartition { topic: TopicId::NIL, partition: PartitionId::new(0) };
        let source = Source { topic: "mail".into(), id, ledger: LedgerId::new(1) };
        let summary =
            Summary { dead: 2, workers: vec!["w".repeat(255); 100], ..Summary::default() };
        let all = partitions((0..300).map(|_| (source.clone(), Ok(summary.clone()))).collect());
        assert_eq!(all.iter().map(|partition| partition.dead).sum::<u64>(), 600);
        assert_eq!(all[0].workers, summary.workers);
        assert!(v1::DescribeQueueResponse { queue: None, partitions: all }.encoded_len() < 4 << 20);
    }
}
