//! Queues that start at the oldest record of a topic with a history. Each must deliver every record
//! that the retention keeps, and none again after it was finished.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::{
    Client, ClientError, ErrorCode, PartitionId, Queue, QueueChange, ReceiveOptions, SettleResult,
    Settled,
};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{RETRY, together};
use crate::simulation::cost::EXCESS_FOR;
use crate::simulation::load::Load;
use crate::simulation::plan::BULK;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;
use crate::workload::value_of;

/// Maximum time for a healthy cluster to deliver the rest.
const FINISH_WITHIN: Duration = Duration::from_secs(40);

/// Further time for each delivered record. An object has about three, and a cache that is too small
/// to load ahead needs two requests for it.
const TIME_PER_RECORD: Duration = Duration::from_millis(20);

struct Worker<'a> {
    world: &'a World,
    client: &'a Client,
    queue: Queue,
    delivered: BTreeSet<(PartitionId, u64)>,
    finished: BTreeSet<(PartitionId, u64)>,
}

/// Starts up to two queues during the faults.
pub(super) async fn run(world: &World, client: &Client) {
    world.begin(Load::Backlog).await;
    let rng = &Rng::new(world.plan.seed, 700);
    let queues = (0..rng.of(0..=2)).map(|number| async move {
        sleep(Duration::from_secs(rng.of(0..=world.plan.faults_for.as_secs()))).await;
        let mut worker = Worker::create(world, client, &format!("backlog-{number}"), rng).await;
        let pause = Duration::from_millis(rng.pick(&[50, 300, 5_000]));
        while !world.is_load_over() || world.producing.get() > 0 {
            worker.work().await;
            sleep(pause).await;
        }
        if let Err(error) = worker.finish().await {
            world.violated(error);
        }
    });
    together(queues).await;
}

/// Starts some queues on a quiet topic of a healthy cluster. Their workers may come late, so that the
/// costs of waiting show.
pub(super) async fn run_at_rest(world: &World, client: &Client) -> Result<(), String> {
    let rng = &Rng::new(world.plan.seed, 701);
    let delay = rng.pick(&[Duration::ZERO, EXCESS_FOR * 3 / 2]);
    let queues = (0..rng.of(2..=3)).map(|number| async move {
        let mut worker = Worker::create(world, client, &format!("late-{number}"), rng).await;
        sleep(delay).await;
        worker.finish().await
    });
    try_join_all(queues).await?;
    // Retention must see their entries before the records are read for the last time.
    sleep(4 * duramen_broker::limits::RETENTION_INTERVAL).await;
    world.entered.set(world.now());
    Ok(())
}

impl<'a> Worker<'a> {
    async fn create(world: &'a World, client: &'a Client, name: &str, rng: &Rng) -> Self {
        let (key, value) = rng.pick(&[
            ("order", "none"),
            ("max.priority", "5"),
            ("max.priority", "5"),
            ("dedup.window", "10s"),
        ]);
        let change = QueueChange::default()
            .topic(BULK)
            .set("start", "earliest")
            .set("lease", "3s")
            .set("retry", "none")
            .set("max.deliveries", "unlimited")
            .set(key, value);
        let queue = client.queue(name);
        while let Err(error) = queue.create(change.clone()).await
            && error.code() != Some(ErrorCode::QueueExists)
        {
            world.note(format_args!("could not create the queue {name}: {error}"));
            sleep(RETRY).await;
        }
        world.note(format_args!("the queue {name} starts with {key}={value}"));
        Self { world, client, queue, delivered: BTreeSet::new(), finished: BTreeSet::new() }
    }

    async fn work(&mut self) {
        if let Err(error) = Box::pin(self.try_work()).await {
            self.world.note(format_args!("a worker of {BULK} has failed: {error}"));
            sleep(RETRY).await;
        }
    }

    async fn try_work(&mut self) -> Result<(), ClientError> {
        let asked = self.world.now();
        let messages =
            self.queue.receive(ReceiveOptions::default().max_messages(40).max_wait(RETRY)).await?;
        self.world.leased(self.queue.name(), asked, &messages);
        let mut places = Vec::new();
        for record in messages.iter().map(|it| &it.record) {
            let place = (record.partition, record.offset.get());
            if self.finished.contains(&place)
                || record.value.as_deref().and_then(value_of).is_none()
            {
                self.world
                    .violated(format!("the message {place:?} of {BULK} was finished or changed"));
            }
            places.push(place);
        }
        self.delivered.extend(&places);
        let results = self
            .queue
            .settle(messages.iter().map(|it| it.settled(Settled::done())).collect())
            .await?;
        for (place, result) in places.into_iter().zip(results) {
            if result == SettleResult::Accepted {
                self.finished.insert(place);
            }
        }
        Ok(())
    }

    /// Works until all records of the topic were delivered, and deletes the queue.
    async fn finish(&mut self) -> Result<(), String> {
        let mut deadline = self.world.now() + FINISH_WITHIN;
        loop {
            let before = self.delivered.len();
            self.work().await;
            let earned =
                TIME_PER_RECORD * u32::try_from(self.delivered.len() - before).unwrap_or(0);
            deadline += earned;
            // The phase gets the same time.
            self.world.entered.update(|at| at + earned);
            match self.first_missing().await {
                Ok(None) => break,
                missing if self.world.now() > deadline => {
                    let state = self.queue.describe().await.map(|it| it.partitions);
                    return Err(format!(
                        "a queue has not delivered {missing:?} of {BULK}: {state:?}"
                    ));
                }
                _ => {}
            }
        }
        // Otherwise, it would hold later records back from retention.
        if let Err(error) = self.queue.delete().await {
            self.world.note(format_args!("could not delete a queue: {error}"));
        }
        Ok(())
    }

    async fn first_missing(&self) -> Result<Option<(PartitionId, u64)>, ClientError> {
        for (partition, offsets) in self.client.admin().list_offsets(BULK, &BTreeMap::new()).await?
        {
            let mut kept = offsets.log_start_offset.get()..offsets.high_watermark.get();
            if let Some(offset) = kept.find(|it| !self.delivered.contains(&(partition, *it))) {
                return Ok(Some((partition, offset)));
            }
        }
        Ok(None)
    }
}
