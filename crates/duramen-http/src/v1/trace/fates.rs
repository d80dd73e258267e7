//! Asks the queues what has become of the messages of a trace.

use std::sync::Arc;

use duramen_broker::{BrokerError, MessageId, Operation, Resource};
use duramen_metadata::Queue;
use duramen_queue::Reason;
use duramen_report::session::SessionStateJson;
use duramen_report::trace::{Fate, FateState, TracedMessage};
use duramen_types::{Offset, PartitionId, Timestamp};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

use super::findings::Findings;
use super::matching::{Match, cut};
use crate::limits;
use crate::v1::Context;

const QUESTIONS_IN_PARALLEL: usize = 8;

/// Returns the messages with their fates.
pub(super) async fn ask(
    context: &Context,
    matches: Vec<Match>,
    findings: &Findings,
) -> Vec<TracedMessage> {
    let queues = context.broker.queues().known_queues(&context.session).unwrap_or_else(|error| {
        findings.add_gap(format!("could not list the queues: {}", error.describe()));
        Vec::new()
    });
    let deadline = Instant::now() + limits::WORK_TIMEOUT;
    let mut questions = Vec::new();
    for (place, queue) in pairs(context, &matches, &queues, findings) {
        let fate = fate_or_gap(context, &matches[place], queue, deadline, findings);
        questions.push(fate.map(move |fate| (place, fate)).boxed());
    }
    let answers: Vec<(usize, Fate)> =
        stream::iter(questions).buffer_unordered(QUESTIONS_IN_PARALLEL).collect().boxed().await;

    let mut messages: Vec<TracedMessage> = matches.into_iter().map(|it| it.message).collect();
    for (place, fate) in answers {
        messages[place].queues.push(fate);
    }
    for message in &mut messages {
        message.queues.sort_by(|one, other| one.queue.cmp(&other.queue));
    }
    messages
}

/// Pairs the place of each match with the queues of its topic.
fn pairs<'a>(
    context: &Context,
    matches: &[Match],
    queues: &'a [Arc<Queue>],
    findings: &Findings,
) -> Vec<(usize, &'a str)> {
    let mut pairs = Vec::new();
    for (place, found) in matches.iter().enumerate() {
        let Ok(topic) = context.topic(&found.message.topic) else { continue };
        for queue in queues.iter().filter(|it| it.topics.contains_key(&topic.id)) {
            if pairs.len() == limits::TRACE_FATES {
                let most = limits::TRACE_FATES;
                findings
                    .add_stop(format!("queues were asked only {most} times; choose fewer topics"));
                return pairs;
            }
            pairs.push((place, queue.name.as_str()));
        }
    }
    pairs
}

async fn fate_or_gap(
    context: &Context,
    found: &Match,
    queue: &str,
    deadline: Instant,
    findings: &Findings,
) -> Fate {
    let text = if context.session.allows(Operation::Read, Resource::Queue(queue)) {
        match timeout_at(deadline, fate(context, found, queue)).await {
            Ok(Ok(fate)) => return fate,
            Ok(Err(error)) => format!("could not ask the queue {queue}: {}", error.describe()),
            Err(_) => format!("the queue {queue} has not answered in time"),
        }
    } else {
        format!("you may not read the queue {queue}")
    };
    findings.add_gap(text.clone());
    let reason = "unknown".to_owned();
    Fate { queue: queue.to_owned(), state: FateState::Unknown, reason, text, time: None }
}

async fn fate(context: &Context, found: &Match, queue: &str) -> Result<Fate, BrokerError> {
    let id = MessageId {
        topic: found.message.topic.clone(),
        partition: PartitionId::new(found.message.partition),
        offset: Offset::new(found.message.offset),
    };
    let mut answers = context.broker.queues().explain(&context.session, queue, Some(&id)).await?;
    let explanation = answers.pop().ok_or(BrokerError::UnexpectedAnswer)?.explanation;
    if explanation.reason == Reason::Scheduled && is_canceled(context, found, queue).await {
        return Ok(Fate {
            queue: queue.to_owned(),
            state: FateState::Ended,
            reason: "obsolete".to_owned(),
            text: "the saga no longer waits for this timeout".to_owned(),
            time: None,
        });
    }
    let state = match explanation.reason {
        Reason::Ended(_) | Reason::BeforeStart => FateState::Ended,
        Reason::Dead => FateState::Dead,
        _ => FateState::Open,
    };
    Ok(Fate {
        queue: queue.to_owned(),
        state,
        reason: explanation.reason.name().to_owned(),
        text: cut(explanation.text.as_bytes()),
        time: explanation.time.map(Timestamp::as_millis),
    })
}

/// Whether a message is a timeout that its saga will ignore.
async fn is_canceled(context: &Context, found: &Match, queue: &str) -> bool {
    let Some(timeout) = &found.timeout else { return false };
    let queues = context.broker.queues();
    match queues.peek_session(&context.session, queue, &timeout.key).await {
        Ok(Some(state)) => {
            let pending = SessionStateJson::new(&timeout.key, &state).timeouts;
            pending.iter().all(|it| it.due != timeout.due)
        }
        Ok(None) => true,
        // A queue without sessions delivers it like any other message.
        Err(_) => false,
    }
}
