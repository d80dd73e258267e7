//! Changes the topics and the offsets of the group while its members read.

use std::time::Duration;

use duramen_client::{Client, ClientError, GroupOffset, NewTopic, PartitionId, ProducerOptions};
use duramen_types::Offset;

use super::{GROUP, LATE_TOPICS, audit, saw_topic};
use crate::simulation::clients::RETRY;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;
use crate::workload::{Recorder, Writer};

/// Creates a topic, writes to it and deletes it, until the load ends.
pub(super) async fn change_topics(world: &World, client: &Client) {
    let (rng, admin) = (Rng::new(world.plan.seed, 501), client.admin());
    tokio::time::sleep(Duration::from_millis(rng.of(500..=2_000))).await;
    while !world.is_load_over() {
        let name = LATE_TOPICS[usize::from(rng.percent(20))];
        let new = NewTopic::new(name).partitions(rng.pick(&[1, 2])).replication_factor(3);
        let created = admin.create_topic(new).await.map(|topic| topic.id);
        world.note(format_args!("creation of {name}: {created:?}"));
        // After an error, the topic may exist nevertheless.
        if let Err(error) = write(world, client, &rng, name).await {
            world.note(format_args!("could not write to {name}: {error}"));
            tokio::time::sleep(RETRY).await;
        } else if !world.is_load_over() {
            let deleted = admin.delete_topic(name).await;
            world.note(format_args!("deletion of {name}: {deleted:?}"));
            if deleted.is_ok() {
                world.count("topics_deleted");
                world.deleted.borrow_mut().extend(created);
            }
        }
    }
}

/// Writes to a topic for a few seconds.
async fn write(world: &World, client: &Client, rng: &Rng, name: &str) -> Result<(), ClientError> {
    let options =
        ProducerOptions { delivery_timeout: Duration::from_secs(3), ..ProducerOptions::default() };
    let producer = client.producer(name, options).await?;
    let (id, partitions) = (producer.topic_id(), producer.partitions());
    saw_topic(world, name, id);
    // The history of the run would demand these records even after their topic is deleted.
    let recorder = Recorder::default();
    let writer = Writer { producer, recorder, process: 0, first_key: 0, value_bytes: 16 };
    let until = world.now() + Duration::from_millis(rng.of(500..=6_000));
    for partition in (0..partitions).map(PartitionId::new).cycle() {
        if let (send, Ok(stored)) = writer.send(partition).await.await {
            audit(world, (id, partition), |audit| audit.stored(stored.offset.get(), send.value));
        }
        if world.now() >= until || world.is_load_over() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(rng.of(0..=400))).await;
    }
    Ok(())
}

/// Resets offsets until the load ends.
pub(super) async fn reset_offsets(world: &World, client: &Client) {
    let rng = Rng::new(world.plan.seed, 502);
    while !world.is_load_over() {
        if let Err(error) = reset(world, client, &rng).await {
            world.note(format_args!("a reset failed: {error}"));
        }
        tokio::time::sleep(Duration::from_millis(rng.of(300..=2_500))).await;
    }
}

/// Resets one partition to its end or to one of its last records.
async fn reset(world: &World, client: &Client, rng: &Rng) -> Result<(), ClientError> {
    let audits = &world.group.audits;
    let saw_fence =
        |fence| audits.borrow_mut().values_mut().for_each(|audit| audit.saw_fence(fence));
    let mut group = client.groups().describe(GROUP).await?;
    saw_fence(group.fence);
    rng.shuffle(&mut group.partitions);
    let mut partitions = group.partitions.into_iter();
    let Some((end, chosen)) = partitions.find_map(|one| Some((one.high_watermark?, one))) else {
        return Ok(());
    };
    let offset = end.get().saturating_sub(rng.pick(&[0, 0, 2, 5, 20]));
    let key = (chosen.partition.topic_id, chosen.partition.partition);
    world.note(format_args!("reset of {} to {offset} begins", chosen.partition));
    audits.borrow_mut().entry(key).or_default().begin_reset(group.fence, offset);
    world.may_commit(GROUP, &chosen.partition.topic, key.1, offset);
    let to = [GroupOffset::new(chosen.partition, Offset::new(offset))];
    let result = client.groups().reset(GROUP, &to, Some(group.fence)).await;
    let is_back = chosen.committed.is_some_and(|committed| offset < committed.offset.get());
    let (event, is_applied) = match result {
        Ok(_) if is_back => ("resets_back", Some(true)),
        Ok(_) => ("resets_forward", Some(true)),
        Err(ClientError::GroupChanged { .. }) => ("resets_refused", Some(false)),
        Err(_) => ("resets_unknown", None),
    };
    world.note(format_args!("the reset counts among {event}"));
    world.count(event);
    if let Some(is_applied) = is_applied {
        audits.borrow_mut().entry(key).or_default().end_reset(is_applied);
    }
    result.map(saw_fence)
}
