//! Runs the load of a queue during the faults.

use std::fmt::Arguments;
use std::time::Duration;

use duramen_checker::queue::Settings;
use duramen_client::Client;

use super::super::load::Load;
use super::super::plan::{Plan, QUEUE_RETENTION_MS};
use super::super::second_life::Event;
use super::super::world::{EPOCH, World};
use super::RETRY;
use crate::processes::Outcome;
use crate::workload::queue::{JOBS, Mishaps, QueueLoad, QueuePlan, SECOND};

/// Creates the queue, and checks its history after the faults.
pub(super) async fn run(world: &World, client: &Client) -> Outcome {
    let trace = |event: Arguments<'_>| {
        world.answered(JOBS, 0);
        world.note(event);
    };
    let load = QueueLoad::create(client, load_of(&world.plan), &trace).await?;
    world.begin(Load::Queue).await;
    let faults = async {
        // Only the end tells how many records were acknowledged, so deliveries count until then.
        let mut deliveries = 0;
        while !world.is_load_over() {
            tokio::time::sleep(RETRY).await;
            if load.deliveries() > deliveries {
                world.acknowledged.update(|count| count + load.deliveries() - deliveries);
                deliveries = load.deliveries();
                world.advance("deliveries of a queue");
            }
        }
        world.acknowledged.update(|count| count - deliveries);
        Ok(())
    };
    let summary = load.run(faults).await?;
    world.acknowledged.update(|count| count + summary.acknowledged);
    world.note(format_args!("queue: {summary:?}"));
    for message in &load.history().messages {
        let Some((offset, _)) = message.offsets else { continue };
        for delivery in &message.deliveries {
            let at = Duration::from_micros(delivery.granted.start);
            let event = Event::Leased(JOBS.to_owned());
            world.timeline.borrow_mut().add(at, event, JOBS, message.partition, offset);
        }
    }
    Ok(())
}

fn load_of(plan: &Plan) -> QueuePlan {
    QueuePlan {
        seed: plan.seed,
        settings: Settings {
            // A lease outlasts an election, and a lease that ends early shows in the first retry.
            lease: 4 * SECOND,
            retry_delays: vec![0, 2 * SECOND],
            retention: Some(QUEUE_RETENTION_MS * 1_000),
            // Nodes compare their clocks over a slow network, and tolerate five seconds.
            clock_error: if plan.has_wrong_clocks { 6 * SECOND } else { SECOND },
        },
        partitions: plan.topic(JOBS).map_or(0, |at| plan.topics[at].partitions),
        // They last as long as the faults.
        messages: 23 * plan.faults_for.as_secs(),
        burst: (4, Duration::from_millis(180)),
        value_bytes: 400,
        // Delayed messages outlive their records.
        delay: 15 * SECOND,
        epoch: EPOCH,
        has_wrong_clocks: plan.has_wrong_clocks,
        workers: 4,
        batch: 5,
        mishaps: Mishaps { fail: 170, crash: 8, reject: 10, release: 30, late: 80, repeat: 80 },
        drain_within: Duration::from_secs(60),
    }
}
