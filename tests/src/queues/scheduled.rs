//! Scheduled messages become due while leaders are killed. None may be early or lost.

use std::path::Path;

use duramen_client::{Settled, Timestamp};

use super::steps::{
    SHORT_LEASES, create, fail_over, leader, memory, memory_each, numbered, produce, start, until,
    until_done,
};
use super::traced::{TracedWorker, now_ms};
use super::{JOBS, Report, percentile};
use crate::processes::Outcome;

/// The target for the 99th percentile of lateness.
const LATE_MS: u64 = 100;

/// Schedules about 3,300 messages per second, in an order that differs from their offsets. A
/// failover lasts from a kill until the killed node is in sync again.
pub async fn scheduled(program: &Path, messages: u64, kills: u64) -> Outcome<Report> {
    let (mut cluster, client) = start(program).await?;
    let queue = create(&client, JOBS, SHORT_LEASES).await?;
    let mut worker = TracedWorker::start(&queue, 500, |_| Settled::done())?;
    let before = memory(&cluster)?;
    // The delay of the first message leaves time to measure the memory of all of them.
    let (first_ms, span_ms) = (now_ms() + 1_000 + messages / 20, (messages * 3 / 10).max(5_000));
    let due_ms = |number: u64| first_ms + number * 7_919 % span_ms;
    let due = |number| Timestamp::EPOCH.saturating_add_millis(due_ms(number).cast_signed());
    produce(&client, JOBS, (0..messages).map(|it| numbered(it).deliver_at(due(it)))).await?;
    let waiting = until(&queue, "all records are examined", |it| it.backlog == 0).await?.waiting;
    let bytes = memory_each(&cluster, &before, waiting)?;

    let mut failovers = Vec::new();
    for kill in 1..=kills {
        worker.wait_for(messages * kill / (kills + 1)).await?;
        let (node, killed_ms) = (leader(&cluster, JOBS).await?, now_ms());
        fail_over(&mut cluster, JOBS, node).await?;
        failovers.push(killed_ms - LATE_MS..now_ms());
    }
    worker.wait_for(messages).await?;
    until_done(&queue, messages).await?;

    let mut trace = worker.trace();
    trace.sort_unstable_by_key(|handled| (handled.number, handled.time_ms));
    trace.dedup_by_key(|handled| handled.number);
    assert!(trace.iter().map(|handled| handled.number).eq(0..messages), "messages are lost");
    let (mut outside, mut inside) = (Vec::new(), Vec::new());
    for handled in trace {
        let due_ms = due_ms(handled.number);
        assert!(handled.time_ms >= due_ms, "{handled:?} was due at {due_ms}");
        let is_inside = failovers.iter().any(|failover| failover.contains(&due_ms));
        if is_inside { &mut inside } else { &mut outside }.push(handled.time_ms - due_ms);
    }
    cluster.passed();
    let p99 = percentile(&mut outside, 99);
    Ok(Report::default()
        .with("scheduled", messages)
        .with("leaders_killed", kills)
        .with("late_p50_ms", percentile(&mut outside, 50))
        .with("late_p99_ms", p99)
        .with("due_in_failovers", inside.len())
        .with("late_in_failovers_max_ms", percentile(&mut inside, 100))
        .with("waiting_at_once", waiting)
        .with("bytes_per_message_by_node", bytes)
        .target("p99 of lateness under 100 ms", p99.is_some_and(|p99| p99 < LATE_MS)))
}
