//! Followers with exhausted disks, which store no further records.

use std::time::Duration;

use duramen_broker::StartOptions;
use duramen_client::{ConsumerOptions, QueueChange, ReceiveOptions, Settled, Start};
use duramen_net::Channel;
use duramen_proto::v1;
use duramen_proto::v1::admin_service_client::AdminServiceClient;
use duramen_tests::full_disks::limit;
use duramen_tests::tiered::objects;
use tokio::time::timeout;

use super::harness::{Scene, TOPIC, pass, play_with, until};

const RESERVE_BYTES: u64 = 256 << 10;

/// The nodes of the partition. The controller is its other follower.
struct Roles {
    leader: u64,
    follower: u64,
    controller: u64,
}

fn keep_reserve(options: &mut StartOptions) {
    options.node.disk_reserve_bytes = RESERVE_BYTES;
}

/// Uploads 40 records, which also stay on all disks for an hour.
async fn upload(scene: &Scene) -> Roles {
    let cluster = scene.client.admin().describe_cluster().await.unwrap();
    let controller = cluster.controller.unwrap().get();
    let leader = controller % 3 + 1;
    let settings = [("local.retention.ms", "1h"), ("remote.log.delete.on.disable", "true")];
    scene.create(1, &settings).await.unwrap();
    scene.elect(leader).await;
    scene.write(0..40).await;
    scene.reach(|it| it.tier_end_offset.get() == 40).await;
    Roles { leader, follower: leader % 3 + 1, controller }
}

async fn exhaust(scene: &Scene, node: u64) {
    limit(&scene.disks[usize::try_from(node).unwrap() - 1], RESERVE_BYTES / 4);
    pass(2).await;
}

/// The SDK could choose a node that is cut off.
async fn lower_local_retention(scene: &Scene, node: u64) {
    let set = [("local.retention.ms".to_owned(), "1000".to_owned())].into();
    let request = v1::AlterTopicRequest { name: TOPIC.to_owned(), set, ..Default::default() };
    let mut admin = AdminServiceClient::new(Channel::new(&scene.env, &format!("node{node}:7650")));
    admin.alter_topic(request).await.unwrap();
}

async fn local_start(scene: &Scene, node: u64) -> u64 {
    scene.views().await.remove(0).replicas[&node].local_start_offset.get()
}

#[test]
fn follower_does_not_rely_on_a_tier_that_was_emptied_without_it() {
    play_with(3, keep_reserve, async |scene| {
        let Roles { follower, .. } = upload(scene).await;
        exhaust(scene, follower).await;
        scene.write(40..41).await;
        scene.set("remote.storage.enable", "false").await.unwrap();
        until(|| objects(&scene.store).is_empty()).await;
        scene.set("remote.log.copy.disable", "true").await.unwrap();
        scene.set("local.retention.ms", "1000").await.unwrap();
        scene.set("remote.storage.enable", "true").await.unwrap();
        pass(8).await;
        for disk in &scene.disks {
            disk.set_capacity(None);
        }
        scene.reach(|it| it.tier_end_offset.get() == 0).await;
        pass(2).await;
        scene.elect(follower).await;
        scene.assert_has(0..41).await;
    });
}

#[test]
fn follower_frees_uploaded_segments_although_it_cannot_store_the_trim() {
    play_with(3, keep_reserve, async |scene| {
        let Roles { follower, .. } = upload(scene).await;
        scene.set("remote.log.copy.disable", "true").await.unwrap();
        scene.write(40..80).await;
        exhaust(scene, follower).await;
        scene.write(80..81).await;
        scene.set("local.retention.ms", "1000").await.unwrap();
        scene.reach(|it| it.local_start_offset.get() > 0).await;
        scene.assert_has(0..81).await;
    });
}

#[test]
fn follower_keeps_an_open_message_that_the_leader_has_on_its_disk() {
    play_with(3, keep_reserve, async |scene| {
        let Roles { leader, follower, controller } = upload(scene).await;
        let queue = scene.client.queue("jobs");
        queue.create(QueueChange::default().topic(TOPIC).set("start", "earliest")).await.unwrap();
        let messages = queue.receive(ReceiveOptions::default().max_messages(1)).await.unwrap();
        let later = Settled::retry_in(Duration::from_secs(3_600), "later");
        queue.settle(vec![messages[0].settled(later)]).await.unwrap();
        exhaust(scene, follower).await;
        // The leader does not learn the new retention.
        turmoil::hold(format!("node{leader}"), format!("node{controller}"));
        lower_local_retention(scene, controller).await;
        pass(3).await;
        assert_eq!([local_start(scene, leader).await, local_start(scene, follower).await], [0, 0]);
        turmoil::release(format!("node{leader}"), format!("node{controller}"));
        scene.cool(40).await;
    });
}

fn use_racks(options: &mut StartOptions) {
    keep_reserve(options);
    options.node.rack = format!("rack{}", options.node.id);
}

#[test]
fn consumer_leaves_the_follower_in_its_rack() {
    play_with(3, use_racks, async |scene| {
        let Roles { follower, .. } = upload(scene).await;
        scene.client.set_rack(format!("rack{follower}"));
        let options = ConsumerOptions::default().start(Start::Last(1));
        let mut consumer = scene.client.consumer(TOPIC, options).await.unwrap();
        consumer.next().await.unwrap().unwrap();
        exhaust(scene, follower).await;
        scene.write(40..41).await;
        let record = timeout(Duration::from_secs(5), consumer.next()).await.unwrap();
        assert_eq!(record.unwrap().unwrap().offset.get(), 40);
    });
}
