//! Notices outputs that wait at their source, for example for room in a full queue. No topic has them yet.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_report::trace::TracedMessage;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout_at};

use super::findings::Findings;
use crate::limits;
use crate::v1::Context;

/// An outbox that is never empty during this time is behind.
const WAIT: Duration = Duration::from_millis(500);

/// Adds a gap for each partition in which a finished message without a successor may have an unsent one.
pub(super) async fn check(context: &Context, messages: &[TracedMessage], findings: &Findings) {
    let causes: BTreeSet<&String> = messages.iter().filter_map(|it| it.cause.as_ref()).collect();
    let mut places = BTreeSet::new();
    for message in messages.iter().filter(|it| !causes.contains(&it.id())) {
        let finished = message.queues.iter().find(|it| matches!(&*it.reason, "done" | "moved"));
        places.extend(finished.map(|it| (&*it.queue, &*message.topic, message.partition)));
    }
    let queues: BTreeSet<&str> = places.iter().map(|(queue, ..)| *queue).collect();
    let checks = queues.into_iter().take(limits::TRACE_GAPS).map(|queue| {
        let own = places.iter().filter(|it| it.0 == queue).map(|it| (it.1, it.2));
        check_queue(context, queue, own.collect(), findings)
    });
    join_all(checks).await;
}

async fn check_queue(
    context: &Context,
    queue: &str,
    mut partitions: Vec<(&str, u32)>,
    findings: &Findings,
) {
    let started = Instant::now();
    loop {
        let describing = context.broker.queues().describe_queue(&context.session, queue);
        let Ok(Ok(summaries)) = timeout_at(started + limits::QUEUES_TIMEOUT, describing).await
        else {
            return findings.add_gap(format!("the queue {queue} has not reported its outputs"));
        };
        for (source, summary) in summaries {
            if summary.is_ok_and(|it| it.outbox_bytes == 0) {
                partitions.retain(|it| *it != (&*source.topic, source.id.partition.get()));
            }
        }
        if partitions.is_empty() || started.elapsed() >= WAIT {
            break;
        }
        sleep(WAIT / 10).await;
    }
    for (topic, partition) in partitions {
        findings.add_gap(format!(
            "outputs or forwards of {topic}/{partition} wait to be stored, perhaps for room in a full queue"
        ));
    }
}
