//! What queues keep in the tier, and what they write to the disks.

use std::cell::Cell;

use duramen_broker::TierStatus;
use duramen_broker::limits::RETENTION_INTERVAL;
use duramen_client::{
    Client, ClientOptions, Message, Queue, QueueChange, QueueStart, ReceiveOptions, Settled,
};
use duramen_tests::tiered::objects;
use futures::future::select_all;
use tokio::time::{sleep, timeout};

use super::harness::{Scene, TOPIC, pass, play, play_with, until, value};

async fn create(scene: &Scene, name: &str, settings: &[(&str, &str)]) -> Queue {
    let change = QueueChange::default().topic(TOPIC).set("start", "earliest");
    let change = settings.iter().fold(change, |change, (key, it)| change.set(*key, *it));
    let queue = scene.client.queue(name);
    queue.create(change).await.unwrap();
    queue
}

async fn receive(queue: &Queue, offset: u64) -> Message {
    loop {
        let mut messages = queue.receive(ReceiveOptions::default().max_messages(1)).await.unwrap();
        if let Some(message) = messages.pop() {
            assert_eq!(message.offset.get(), offset);
            assert_eq!(message.record.value, Some(value(offset)));
            return message;
        }
    }
}

async fn finish(queue: &Queue, offsets: std::ops::Range<u64>) {
    for offset in offsets {
        let message = receive(queue, offset).await;
        queue.settle(vec![message.done()]).await.unwrap();
    }
}

async fn postpone(queue: &Queue, offset: u64) {
    let later = Settled::retry_in(std::time::Duration::from_secs(20), "later");
    let message = receive(queue, offset).await;
    queue.settle(vec![message.settled(later)]).await.unwrap();
}

#[test]
fn retention_keeps_the_open_backlog_of_a_priority_queue() {
    play(1, async |scene| {
        let queue = create(scene, "jobs", &[("max.priority", "5")]).await;
        scene.write_cold(0..20).await;
        scene.set("remote.log.copy.disable", "true").await.unwrap();
        scene.write(20..24).await;
        scene.set("retention.ms", "1000").await.unwrap();
        pass(8).await;
        scene.assert_has(0..24).await;
        finish(&queue, 0..24).await;
        scene.reach(|it| it.log_start_offset.get() == 24).await;
    });
}

#[test]
fn delayed_messages_outlast_a_trim_past_the_uploads() {
    play(3, async |scene| {
        scene.set("local.retention.ms", "-2").await.unwrap();
        let queue = create(scene, "jobs", &[]).await;
        scene.write(0..1).await;
        scene.reach(|it| it.tier_end_offset.get() == 1).await;
        scene.set("remote.log.copy.disable", "true").await.unwrap();
        scene.write(1..10).await;
        postpone(&queue, 0).await;
        postpone(&queue, 1).await;
        finish(&queue, 2..10).await;
        scene.set("retention.ms", "1000").await.unwrap();
        scene.reach(|it| it.log_start_offset.get() == 10).await;
        assert_eq!(
            status(scene, 1).await.tier_end_offset.get(),
            10,
            "the trim has kept the object"
        );
        scene.change_leader().await;
        finish(&queue, 0..2).await;
    });
}

/// Uploads the first of ten records, and keeps all of them on the disks.
async fn upload_one_of_ten(scene: &Scene) {
    scene.set("local.retention.ms", "-2").await.unwrap();
    scene.write(0..1).await;
    scene.reach(|it| it.tier_end_offset.get() == 1).await;
    scene.set("remote.log.copy.disable", "true").await.unwrap();
    // The second record starts a new segment.
    pass(2).await;
    scene.write(1..10).await;
}

async fn status(scene: &Scene, node: u64) -> TierStatus {
    scene.views().await.remove(0).replicas.remove(&node).unwrap()
}

/// Restores a retention while many queues copy the first record, one after the other.
async fn abandon_trim(scene: &Scene, key: &str, restored: &str) {
    let mut queues = Vec::new();
    for number in 0..30 {
        let queue = create(scene, &format!("other-{number}"), &[]).await;
        postpone(&queue, 0).await;
        queues.push(queue);
    }
    let leader = scene.leader().await;
    let with_copy = status(scene, leader).await.local_bytes + value(0).len() as u64;
    scene.set(key, "1000").await.unwrap();
    scene.reach(|it| it.local_bytes >= with_copy).await;
    scene.set(key, restored).await.unwrap();
    pass(2).await;
    assert_eq!(status(scene, leader).await.local_start_offset.get(), 0, "the trim has finished");
    for queue in queues {
        queue.delete().await.unwrap();
    }
}

#[test]
fn new_queue_gets_the_records_of_an_abandoned_trim() {
    play(3, async |scene| {
        scene.set("local.retention.ms", "-2").await.unwrap();
        scene.set("remote.log.copy.disable", "true").await.unwrap();
        scene.write(0..1).await;
        abandon_trim(scene, "retention.ms", "-1").await;
        scene.write(1..2).await;
        scene.assert_has(0..2).await;
        finish(&create(scene, "jobs", &[]).await, 0..2).await;
    });
}

#[test]
fn trim_past_the_uploads_keeps_the_object_of_an_uncopied_message() {
    play(3, async |scene| {
        upload_one_of_ten(scene).await;
        abandon_trim(scene, "local.retention.ms", "-2").await;
        // Without room, the tier cannot copy the message and drop its object.
        for disk in &scene.disks {
            disk.set_capacity(Some(60 << 20));
        }
        let queue = create(scene, "jobs", &[]).await;
        postpone(&queue, 0).await;
        finish(&queue, 1..10).await;
        scene.set("retention.ms", "1000").await.unwrap();
        scene.cool(10).await;
        assert_eq!(status(scene, 1).await.tier_end_offset.get(), 1, "the object was dropped");
        for disk in &scene.disks {
            disk.set_capacity(None);
        }
        until(|| objects(&scene.store).is_empty()).await;
        finish(&queue, 0..1).await;
    });
}

#[test]
fn reset_during_the_confirmation_of_a_trim_keeps_the_backlog() {
    // The dry run shows that a trim is waiting for its confirmation.
    for (dry_run, start) in [(true, 10), (false, 0)] {
        play(3, async move |scene| {
            let cluster = scene.client.admin().describe_cluster().await.unwrap();
            let controller = cluster.controller.unwrap().get();
            let leader = controller % 3 + 1;
            scene.elect(leader).await;
            scene.set("remote.log.copy.disable", "true").await.unwrap();
            create(scene, "jobs", &[]).await;
            // The controller will not be able to forward calls to the leader.
            let options = ClientOptions::new([format!("node{leader}:7650")]);
            let queue = Client::with_env(scene.env.clone(), options).await.unwrap().queue("jobs");
            scene.write(0..10).await;
            scene.set("retention.ms", "1000").await.unwrap();
            pass(6).await;
            turmoil::hold(format!("node{leader}"), format!("node{controller}"));
            queue.purge(false).await.unwrap();
            sleep(RETENTION_INTERVAL).await;
            let reset = queue.reset(QueueStart::Earliest, dry_run).await.unwrap();
            assert_eq!(reset.starts[0].offset, 0, "the trim has not waited");
            turmoil::release(format!("node{leader}"), format!("node{controller}"));
            sleep(RETENTION_INTERVAL / 10).await;
            assert_eq!(status(scene, leader).await.log_start_offset.get(), start);
            finish(&queue, start..10).await;
            scene.reach(|it| it.log_start_offset.get() == 10).await;
        });
    }
}

#[test]
fn delayed_message_outlasts_its_object() {
    let endings: [&[(&str, &str)]; 2] = [
        &[("retention.ms", "1000")],
        &[("remote.log.delete.on.disable", "true"), ("remote.storage.enable", "false")],
    ];
    for ending in endings {
        play(1, async move |scene| {
            scene.write_cold(0..20).await;
            let queue = create(scene, "jobs", &[]).await;
            postpone(&queue, 0).await;
            finish(&queue, 1..20).await;
            for (key, value) in ending {
                scene.set(key, value).await.unwrap();
            }
            until(|| objects(&scene.store).is_empty()).await;
            finish(&queue, 0..1).await;
        });
    }
}

#[test]
fn object_stays_if_its_message_does_not_fit_above_the_reserve() {
    play(1, async |scene| {
        scene.write_cold(0..20).await;
        let queue = create(scene, "jobs", &[]).await;
        scene.disks[0].set_capacity(Some(60 << 20));
        postpone(&queue, 0).await;
        finish(&queue, 1..20).await;
        scene.set("retention.ms", "1000").await.unwrap();
        pass(6).await;
        scene.assert_has(0..20).await;
        finish(&queue, 0..1).await;
        scene.reach(|it| it.log_start_offset.get() == 20).await;
    });
}

#[test]
fn leased_message_outlasts_the_tier() {
    play(1, async |scene| {
        scene.write_cold(0..20).await;
        let queue = create(scene, "jobs", &[("lease", "15s")]).await;
        receive(&queue, 0).await;
        scene.set("remote.log.delete.on.disable", "true").await.unwrap();
        scene.set("remote.storage.enable", "false").await.unwrap();
        until(|| objects(&scene.store).is_empty()).await;
        finish(&queue, 0..1).await;
    });
}

#[test]
fn leased_message_outlasts_a_tier_that_is_switched_off_during_a_trim() {
    play(3, async |scene| {
        let cluster = scene.client.admin().describe_cluster().await.unwrap();
        let leader = cluster.controller.unwrap().get();
        let slow = leader % 3 + 1;
        scene.elect(leader).await;
        scene.set("remote.log.delete.on.disable", "true").await.unwrap();
        let queue = create(scene, "jobs", &[("lease", "15s")]).await;
        scene.reach(|_| true).await;
        // The leader postpones its own trim for a follower that needs the entries.
        turmoil::hold(format!("node{leader}"), format!("node{slow}"));
        scene.write(0..1).await;
        receive(&queue, 0).await;
        while status(scene, slow % 3 + 1).await.local_start_offset.get() == 0 {}
        assert_eq!(status(scene, leader).await.local_start_offset.get(), 0);
        scene.set("remote.storage.enable", "false").await.unwrap();
        until(|| objects(&scene.store).is_empty()).await;
        turmoil::release(format!("node{leader}"), format!("node{slow}"));
        finish(&queue, 0..1).await;
    });
}

#[test]
fn queue_reads_more_cold_partitions_than_the_cache_has_room_for() {
    play_with(
        1,
        |_| (),
        async |scene| {
            scene.create(40, &[]).await.unwrap();
            scene.write_to(0..40, 0..8).await;
            while scene.views().await.iter().any(|it| it.replicas[&1].local_start_offset.get() < 8)
            {
                pass(1).await;
            }
            scene.delay(30);
            let gets = scene.store.counts().gets;
            let queue = create(scene, "jobs", &[("max.priority", "5")]).await;
            let left = Cell::new(40 * 8);
            let work = async |_| {
                while left.get() > 0 {
                    let options = ReceiveOptions::default().max_messages(100);
                    let messages = queue.receive(options).await.unwrap();
                    left.set(left.get() - messages.len());
                    queue.settle(messages.iter().map(Message::done).collect()).await.unwrap();
                }
            };
            let workers = select_all((0..40).map(|it| Box::pin(work(it))));
            let is_done = timeout(std::time::Duration::from_secs(5), workers).await.is_ok();
            assert!(is_done, "{left:?} messages are left");
            // Each object has a footer and one block.
            let requests = scene.store.counts().gets - gets;
            assert!(requests <= 3 * objects(&scene.store).len() as u64, "{requests}");
        },
    );
}
