//! A new leader resumes a redrive, and neither skips nor repeats a dead letter.

use std::path::Path;

use duramen_client::{JobOptions, JobState, QueuePartition, Settled};

use super::steps::{
    SHORT_LEASES, create, fail_over, leader, number_of, numbered, peek, produce, start, until,
};
use super::traced::{TracedWorker, now_ms};
use super::{JOBS, Report};
use crate::processes::Outcome;

/// The job's rate gives it this duration, so that it cannot finish before the kill.
const JOB_SECONDS: u64 = 8;

/// Redrives this many dead letters and kills the leader half-way. The worker rejects each message
/// again, so a job that started over would find it again.
pub async fn redrive(program: &Path, messages: u64) -> Outcome<Report> {
    let (mut cluster, client) = start(program).await?;
    let queue = create(&client, JOBS, SHORT_LEASES).await?;
    produce(&client, JOBS, (0..messages).map(numbered)).await?;
    let mut worker = TracedWorker::start(&queue, 500, |_| Settled::reject("broken"))?;
    worker.wait_for(messages).await?;
    until(&queue, "all messages are dead", |it| it.dead == messages).await?;

    let (node, earlier, began_ms) = (leader(&cluster, JOBS).await?, worker.trace().len(), now_ms());
    let rate = Some(messages.div_ceil(JOB_SECONDS));
    let started = queue.start_job(JobOptions { rate, ..JobOptions::default() }).await?;
    assert_eq!(started.total, messages);
    let job = |partition: &QueuePartition| partition.job.clone().unwrap_or_default();
    let half = until(&queue, "half is redriven", |it| job(it).processed >= messages / 2).await?;
    assert_eq!(job(&half).state(), JobState::Running);
    fail_over(&mut cluster, JOBS, node).await?;
    let end = until(&queue, "the job is finished and all messages are dead again", |it| {
        job(it).state() == JobState::Finished && it.dead == messages
    });
    let (end, took_ms) = (job(&end.await?), now_ms() - began_ms);
    assert_eq!((end.id, end.processed), (started.id, messages));

    for (number, message) in (0..).zip(peek(&queue, messages).await?) {
        assert_eq!((number_of(&message.record), message.redrives), (number, 1));
    }
    let mut handled: Vec<_> = worker.trace()[earlier..].iter().map(|it| it.number).collect();
    let deliveries = handled.len();
    handled.sort_unstable();
    handled.dedup();
    assert!(handled.into_iter().eq(0..messages), "a redriven message was not delivered");
    cluster.passed();
    Ok(Report::default()
        .with("redriven_once", messages)
        .with("leader_killed_after", job(&half).processed)
        .with("deliveries", deliveries)
        .with("rate_limit_per_s", rate)
        .with("took_ms", took_ms))
}
