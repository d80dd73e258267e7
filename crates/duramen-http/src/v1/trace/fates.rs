//! Asks the queues what has become of the messages of a trace.

use std::sync::Arc;

use duramen_broker::{BrokerError, MessageId, Operation, Resource};
use duramen_metadata::Queue;
use duramen_queue::{End, Reason};
use duramen_report::session::SessionStateJson;
use duramen_report::trace::{Fate, FateState, TracedMessage};
use duramen_types::{Offset, PartitionId, Timestamp};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{Instant, timeout_at};

use super::findings::Findings;
use super::matching::{Match, Timer, cut};
use crate::limits;
use crate::v1::Context;

const QUESTIONS_IN_PARALLEL: usize = 8;

/// Returns the messages with their fates.
pub(super) async fn ask(
    context: &Context,
    matches: Vec<Match>,
    findings: &Findings,
) -> Vec<TracedMessage> {
    let deadline = Instant::now() + limits::WORK_TIMEOUT;
    let mut questions = Vec::new();
    for (place, queue) in pairs(context, &matches, findings) {
        let found = &matches[place];
        let question = async move {
            (place, fate_or_gap(context, found, &queue.name, deadline, findings).await)
        };
        questions.push(question.boxed());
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
fn pairs(context: &Context, matches: &[Match], findings: &Findings) -> Vec<(usize, Arc<Queue>)> {
    let mut pairs = Vec::new();
    for (place, found) in matches.iter().enumerate() {
        let name = &found.message.topic;
        let queues = context.topic(name).and_then(|topic| {
            Ok(context.broker.queues().known_queues_of(&context.session, topic.id)?)
        });
        let Ok(queues) = queues else {
            findings.add_gap(format!("could not list the queues of {name}"));
            continue;
        };
        for queue in queues {
            if pairs.len() == limits::TRACE_FATES {
                let most = limits::TRACE_FATES;
                findings
                    .add_stop(format!("queues were asked only {most} times; choose fewer topics"));
                return pairs;
            }
            pairs.push((place, queue));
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
    let explanation = context.broker.queues().fate(&context.session, queue, &id).await?;
    let time = explanation.time.map(Timestamp::as_millis);
    let ended = |reason: &str, text: &str, time| Fate {
        queue: queue.to_owned(),
        state: FateState::Ended,
        reason: reason.to_owned(),
        text: text.to_owned(),
        time,
    };
    match (&found.timer, explanation.reason) {
        (Some(timer), Reason::Scheduled) if is_canceled(context, timer, queue).await => {
            return Ok(ended("obsolete", "the saga no longer waits for this timeout", None));
        }
        (Some(_), Reason::Ended(Some(End::Done))) => {
            return Ok(ended("elapsed", "unless it was canceled, the timeout follows below", time));
        }
        _ => {}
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
        // An error may continue with a traceback.
        text: cut(explanation.text.lines().next().unwrap_or_default().as_bytes()),
        time,
    })
}

/// Whether the saga will ignore a timer.
async fn is_canceled(context: &Context, timer: &Timer, queue: &str) -> bool {
    let queues = context.broker.queues();
    match queues.peek_session(&context.session, queue, &timer.key).await {
        Ok(Some(state)) => {
            let pending = SessionStateJson::new(&timer.key, &state).timeouts;
            pending.iter().all(|it| it.due != timer.due)
        }
        Ok(None) => true,
        // A queue without sessions delivers it like any other message.
        Err(_) => false,
    }
}
