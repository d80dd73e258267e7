//! A producer that sends records until it is stopped. It is replaced when it is fenced or closed.

use std::rc::Rc;
use std::time::Duration;

use duramen_client::{ErrorKind, PartitionId, ProducerOptions};

use super::super::plan::ProducerPlan;
use super::super::rng::Rng;
use super::super::second_life::Event;
use super::super::world::{Phase, World};
use super::{RETRY, connect, writer};
use crate::workload::{PendingSend, Schedule, SendResult};

/// Runs one producer of the plan.
pub(super) async fn run(world: Rc<World>, at: usize) {
    let plan = world.plan.producers[at];
    let number = u64::try_from(at).unwrap_or(0);
    let rng = Rng::new(world.plan.seed, 100 + number);
    world.reached(Phase::Faults).await;
    while !world.is_load_over() {
        let Some(client) = connect(&world, 100 + number).await else { break };
        let options = ProducerOptions {
            linger: Duration::from_millis(rng.of(0..=10)),
            batch_bytes: plan.batch_bytes,
            compression: plan.compression,
            delivery_timeout: plan.delivery_timeout,
            requests_in_flight: plan.requests_in_flight,
            ..ProducerOptions::default()
        };
        match client.producer(&world.plan.topics[plan.topic].name, options).await {
            Ok(producer) => {
                let mut schedule = RandomSchedule { world: &world, plan, rng: &rng };
                let writer = writer(&world, plan.topic, producer, plan.value_bytes);
                writer.run(plan.window, &mut schedule).await;
            }
            Err(error) => {
                world.note(format_args!("could not create producer {at}: {error}"));
                tokio::time::sleep(RETRY).await;
            }
        }
    }
    world.producing.set(world.producing.get() - 1);
}

/// Sends to random partitions at random intervals.
struct RandomSchedule<'a> {
    world: &'a World,
    plan: ProducerPlan,
    rng: &'a Rng,
}

impl Schedule for RandomSchedule<'_> {
    fn next_pause(&mut self) -> Option<Duration> {
        let pause = || Duration::from_millis(self.rng.of(0..=2 * self.plan.pause_ms));
        (!self.world.is_load_over()).then(pause)
    }

    fn next_partition(&mut self) -> PartitionId {
        let partitions = self.world.plan.topics[self.plan.topic].partitions;
        PartitionId::new(u32::try_from(self.rng.place(partitions as usize)).unwrap_or(0))
    }

    fn on_result(&mut self, PendingSend { op, key, .. }: PendingSend, result: &SendResult) -> bool {
        let world = self.world;
        match result {
            Ok(stored) => {
                world.acknowledged.set(world.acknowledged.get() + 1);
                world.acknowledged_key.set(Some(key));
                let topic = &world.plan.topics[self.plan.topic].name;
                world.advance(&format!("writes to {topic}"));
                world.timeline.borrow_mut().add(
                    world.now(),
                    Event::Acknowledged,
                    topic,
                    stored.partition.get(),
                    stored.offset.get(),
                );
                world.note(format_args!("ack {op} at {key}/{}", stored.offset));
                true
            }
            Err(error) => {
                world.note(format_args!("{op} failed: {error}"));
                matches!(error.kind(), ErrorKind::Retry | ErrorKind::UnknownOutcome)
            }
        }
    }
}
