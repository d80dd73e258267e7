//! A consumer that polls, occasionally jumps to another position, and continues at its last
//! position after a failure.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use duramen_client::{ClientError, Consumer, ConsumerOptions, Offset, PartitionId, Start};

use super::super::plan::ConsumerPlan;
use super::super::rng::Rng;
use super::super::world::{Phase, World};
use super::{RETRY, connect};
use crate::workload::{PollEnd, Reader};

/// How long a poll waits for records.
const POLL: Duration = Duration::from_millis(500);

struct RandomReader {
    world: Rc<World>,
    plan: ConsumerPlan,
    rng: Rng,
    reader: Reader,
    /// The next position in each partition, once it has started.
    positions: BTreeMap<PartitionId, Offset>,
}

/// Runs one consumer of the plan.
pub(super) async fn run(world: Rc<World>, at: usize) {
    let number = u64::try_from(at).unwrap_or(0);
    world.reached(Phase::Faults).await;
    let plan = world.plan.consumers[at];
    let mut reader = RandomReader {
        plan,
        rng: Rng::new(world.plan.seed, 200 + number),
        reader: Reader::new(&world.recorder, world.first_key(plan.topic)),
        positions: BTreeMap::new(),
        world,
    };
    while !reader.world.is_load_over() {
        let Some(client) = connect(&reader.world, 200 + number).await else { break };
        let topic = reader.world.plan.topics[reader.plan.topic].name.clone();
        match client.consumer(&topic, reader.begin()).await {
            Ok(consumer) => reader.read(consumer).await,
            Err(error) => {
                reader.world.note(format_args!("could not create consumer {at}: {error}"));
                tokio::time::sleep(RETRY).await;
            }
        }
    }
    reader.world.consuming.set(reader.world.consuming.get() - 1);
}

impl RandomReader {
    /// Returns the start position of the next consumer: that of the previous one, or a random one.
    fn begin(&self) -> ConsumerOptions {
        let mut options = ConsumerOptions::default().start(Start::Last(0));
        if self.positions.is_empty() {
            let start = if self.rng.percent(70) { Start::First } else { Start::Last(0) };
            options = options.start(start);
        }
        for (partition, offset) in &self.positions {
            options = options.start_partition(*partition, Start::Offset(*offset));
        }
        options
    }

    async fn read(&mut self, mut consumer: Consumer) {
        if self.positions.is_empty() {
            self.reader.record_assign(consumer.partitions(), false);
        }
        let mut polls = 0;
        while polls < self.plan.polls && !self.world.is_load_over() {
            polls += 1;
            if !self.poll(&mut consumer).await {
                break;
            }
            if self.rng.percent(self.plan.seek_percent) {
                self.seek(&mut consumer).await;
            }
        }
        for partition in consumer.partitions().collect::<Vec<_>>() {
            if let Ok(offset) = consumer.position(partition) {
                self.positions.insert(partition, offset);
            }
        }
    }

    /// Polls once. Returns whether the consumer still works.
    async fn poll(&mut self, consumer: &mut Consumer) -> bool {
        let (batches, end) = self.reader.poll(consumer, POLL, 1).await;
        // Without a producer, the first records would be those of the final checks.
        let has_producer = self.world.plan.producers.iter().any(|it| it.topic == self.plan.topic);
        if has_producer && !batches.is_empty() {
            self.world.advance("polls of the SDK");
        }
        match end {
            None => true,
            Some(PollEnd::Finished) => false,
            Some(PollEnd::Failed(ClientError::OffsetOutOfRange { partition, .. })) => {
                self.go_to(consumer, partition, Start::First).await
            }
            Some(PollEnd::Failed(error)) => {
                self.world.note(format_args!("replacing a failed consumer: {error}"));
                false
            }
        }
    }

    async fn seek(&mut self, consumer: &mut Consumer) {
        let partitions: Vec<_> = consumer.partitions().collect();
        let partition = self.rng.pick(&partitions);
        let position = consumer.position(partition).map_or(0, Offset::get);
        let start = match self.rng.of(0..=9) {
            0 => Start::First,
            1..=4 => Start::Last(self.rng.of(0..=50)),
            _ => Start::Offset(Offset::new(position - self.rng.of(0..=position.min(200)))),
        };
        self.go_to(consumer, partition, start).await;
    }

    async fn go_to(
        &mut self,
        consumer: &mut Consumer,
        partition: PartitionId,
        start: Start,
    ) -> bool {
        self.reader.record_seek(partition);
        consumer.seek(partition, start).await.is_ok()
    }
}
