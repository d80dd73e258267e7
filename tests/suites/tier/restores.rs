//! Restores of backups through the tier.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use duramen_broker::StartOptions;
use duramen_client::{
    ConsumerOptions, NewTopic, ProducerOptions, ProducerRecord, QueueChange, ReceiveOptions,
    Settled, Start,
};
use duramen_copy::{MemoryArchive, RestoreOptions, SaveOptions};
use duramen_env::{Disk as _, SimDisk};
use duramen_types::FeatureLevel;
use futures::future::join;

use super::harness::{Scene, TOPIC, pass, play_with, value};

const RESERVE_BYTES: u64 = 4 << 20;

/// The records take 40 MB.
const RECORDS: u64 = 200;

fn large_value(offset: u64) -> Bytes {
    value(offset).repeat(50).into()
}

fn configure(options: &mut StartOptions) {
    options.node.disk_reserve_bytes = RESERVE_BYTES;
    let tier = options.tier.as_mut().unwrap();
    tier.object_bytes = 64 << 20;
    tier.cache_bytes = 16 << 20;
    tier.interval = Duration::from_secs(5);
}

fn free_bytes(disk: &SimDisk) -> u64 {
    disk.free_bytes("/".as_ref()).unwrap()
}

/// Saves a topic whose queue has finished the first record, and has failed at the second.
async fn back_up(scene: &Scene) -> MemoryArchive {
    let topic = NewTopic::new(TOPIC)
        .partitions(1)
        .config("remote.storage.enable", "true")
        .config("local.retention.ms", "1d");
    scene.client.admin().create_topic(topic).await.unwrap();
    let queue = scene.client.queue("jobs");
    queue.create(QueueChange::default().topic(TOPIC).set("start", "earliest")).await.unwrap();
    let producer = scene.client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    for offset in 0..RECORDS {
        producer.send_now(ProducerRecord::new(large_value(offset))).await.unwrap();
    }
    let messages = queue.receive(ReceiveOptions::default().max_messages(2)).await.unwrap();
    let retry = Settled::retry_in(Duration::from_secs(1), "later");
    queue.settle(vec![messages[0].done(), messages[1].settled(retry)]).await.unwrap();
    let archive = MemoryArchive::new();
    archive.save(&scene.env, &scene.client, &SaveOptions::default()).await.unwrap();
    archive
}

async fn check_contents(scene: &Scene) {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let mut consumer = scene.client.consumer(TOPIC, options).await.unwrap();
    for offset in 0..RECORDS {
        let record = consumer.next().await.unwrap().unwrap();
        assert!(record.offset.get() == offset && record.value == Some(large_value(offset)));
    }
    let queue = scene.client.queue("jobs");
    let mut offsets = Vec::new();
    while (offsets.len() as u64) < RECORDS - 1 {
        let messages = queue.receive(ReceiveOptions::default().max_messages(20)).await.unwrap();
        for message in messages {
            assert!(message.record.value == Some(large_value(message.offset.get())));
            offsets.push(message.offset.get());
            queue.settle(vec![message.done()]).await.unwrap();
        }
    }
    offsets.sort_unstable();
    assert_eq!(offsets, (1..RECORDS).collect::<Vec<_>>());
}

#[test]
fn topic_larger_than_a_disk_is_restored_through_a_failing_tier() {
    play_with(3, configure, async |scene| {
        let archive = Box::pin(back_up(scene)).await;
        scene.client.admin().delete_topic(TOPIC).await.unwrap();
        scene.check_bucket().await;
        // The leader must consider the smallest disk, which need not be its own.
        for (disk, megabytes) in scene.disks.iter().zip([200, 200, 30]) {
            disk.set_capacity(Some(megabytes << 20));
        }
        pass(1).await;
        let is_done = Cell::new(false);
        let restoring = async {
            archive.restore(&scene.client, &RestoreOptions::default()).await.unwrap();
            is_done.set(true);
        };
        let watching = async {
            for second in (0..).take_while(|_| !is_done.get()) {
                // The outage outlasts the timeout of a call.
                scene.store.set_down(second < 35);
                pass(1).await;
                assert!(scene.disks.iter().all(|disk| free_bytes(disk) > 2 * RESERVE_BYTES));
            }
        };
        Box::pin(join(restoring, watching)).await;
        scene.disks.iter().for_each(|disk| disk.set_capacity(None));
        Box::pin(check_contents(scene)).await;
        scene.client.admin().delete_topic(TOPIC).await.unwrap();
    });
}

#[test]
fn restore_below_level_14_keeps_its_records_on_the_disks() {
    let configure = |options: &mut StartOptions| {
        configure(options);
        options.node.level = FeatureLevel::THIRTEEN;
    };
    play_with(1, configure, async |scene| {
        let archive = Box::pin(back_up(scene)).await;
        scene.client.admin().delete_topic(TOPIC).await.unwrap();
        scene.check_bucket().await;
        // The records take more than the share of a restore that waits for uploads.
        scene.disks[0].set_capacity(Some(100 << 20));
        pass(1).await;
        archive.restore(&scene.client, &RestoreOptions::default()).await.unwrap();
        scene.disks[0].set_capacity(None);
        scene.store.set_down(true);
        Box::pin(check_contents(scene)).await;
        scene.store.set_down(false);
        scene.client.admin().delete_topic(TOPIC).await.unwrap();
    });
}
