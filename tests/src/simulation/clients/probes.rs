//! Writes, replays, commits and creates topics around a sickness. Each success counts as progress.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use duramen_client::{
    Client, ConsumerOptions, GroupOffset, NamedPartition, NewTopic, Offset, PartitionId,
    ProducerOptions, ProducerRecord, Start,
};
use futures::future::LocalBoxFuture;
use tokio::time::{sleep, timeout};

use super::kafka::LoyalProducer;
use super::{CALL_TIMEOUT, connect, together};
use crate::simulation::SimError;
use crate::simulation::plan::PROBES;
use crate::simulation::world::{Phase, World};

const PAUSE: Duration = Duration::from_millis(1_500);

pub(super) async fn run(world: Rc<World>) {
    let world = &*world;
    let Some((sickness, topic)) = world.plan.sickness.zip(world.plan.topic(PROBES)) else { return };
    world.reached(Phase::Faults).await;
    let end = world.now() + sickness.episode.at + sickness.episode.lasts;
    sleep(sickness.calm_at).await;
    // With one client, all calls need the metadata that its last change has created.
    let Some(client) = &connect(world, 600).await else { return };
    let mut probes = vec![repeat(world, "new topics".to_owned(), async move || {
        use_new_topic(world, client).await
    })];
    for number in 0..world.plan.topics[topic].partitions {
        let partition = PartitionId::new(number);
        let mut kafka = LoyalProducer::new(world, 601 + u64::from(number));
        let offsets = [GroupOffset::new(NamedPartition::new(PROBES, partition), Offset::ZERO)];
        probes.extend([
            repeat(world, format!("new producers of {PROBES}-{number}"), async move || {
                write(client, PROBES, partition).await
            }),
            repeat(world, format!("Kafka's writes to {PROBES}-{number}"), async move || {
                kafka.send(&world.plan, (PROBES, number)).await
            }),
            repeat(world, format!("commits of group {number}"), async move || {
                client.groups().commit(&format!("probe-{number}"), &offsets, None).await
            }),
        ]);
    }
    for topic in world.plan.recorded_topics().iter().chain([&world.plan.topics[topic]]) {
        probes.push(repeat(world, format!("replays of {}", topic.name), async move || {
            read_oldest(client, &topic.name).await
        }));
    }
    drop(timeout(end.saturating_sub(world.now()), together(probes)).await);
}

/// Repeats a call for ever.
fn repeat<'a, T: 'a, E: Display + 'a>(
    world: &'a World,
    name: String,
    mut call: impl AsyncFnMut() -> Result<T, E> + 'a,
) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        world.advance(&name);
        loop {
            match Box::pin(call()).await {
                Ok(_) => world.advance(&name),
                Err(error) => world.note(format_args!("the probe of {name} failed: {error}")),
            }
            sleep(PAUSE).await;
        }
    })
}

async fn write(client: &Client, topic: &str, partition: PartitionId) -> Result<(), SimError> {
    let options = ProducerOptions { delivery_timeout: CALL_TIMEOUT, ..ProducerOptions::default() };
    client
        .producer(topic, options)
        .await?
        .send_now(ProducerRecord::new("").partition(partition))
        .await?;
    Ok(())
}

async fn use_new_topic(world: &World, client: &Client) -> Result<(), SimError> {
    let name = format!("new-{}", world.now().as_millis());
    let id = client.admin().create_topic(NewTopic::new(&name).replication_factor(3)).await?.id;
    write(client, &name, PartitionId::new(0)).await?;
    client.admin().delete_topic(&name).await?;
    world.deleted.borrow_mut().push(id);
    Ok(())
}

async fn read_oldest(client: &Client, topic: &str) -> Result<(), SimError> {
    client.admin().list_offsets(topic, &BTreeMap::new()).await?;
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let mut consumer = client.consumer(topic, options).await?;
    timeout(CALL_TIMEOUT, consumer.next()).await?.transpose()?;
    Ok(())
}
