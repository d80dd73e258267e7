//! Retention in both tiers, and deleted topics.

use duramen_client::{Offset, Start};
use duramen_env::store::{StoreCall, StoreFault};
use duramen_tests::tiered::objects;
use duramen_types::FeatureLevel;

use super::harness::{FIRST, Scene, TOPIC, pass, play, play_with, until};

#[test]
fn retention_by_size_deletes_nothing_early_after_an_election() {
    play(3, async |scene| {
        // The records fit only if those in both tiers count once.
        scene.set("retention.bytes", "200000").await.unwrap();
        scene.write_cold(0..10).await;
        scene.set("local.retention.ms", "3600000").await.unwrap();
        scene.write(10..40).await;
        scene.reach(|it| it.tier_end_offset.get() == 40).await;
        scene.change_leader().await;
        pass(4).await;
        scene.assert_has(0..40).await;
        scene.write(40..60).await;
        scene.reach(|it| it.log_start_offset.get() > 0).await;
        pass(3).await;
        assert!(scene.read(Start::First).await.len() >= 47);
    });
}

#[test]
fn total_retention_frees_the_disk_during_an_outage() {
    play(1, async |scene| {
        scene.write_cold(0..8).await;
        scene.store.set_down(true);
        scene.write(8..40).await;
        pass(6).await;
        scene.reach(|it| it.local_start_offset.get() == 8).await;
        scene.set("retention.ms", "5000").await.unwrap();
        scene.cool(40).await;
        scene.set("retention.ms", "-1").await.unwrap();
        scene.store.set_down(false);
        scene.write_cold(40..44).await;
        scene.assert_has(40..44).await;
    });
}

/// Retention passes an upload in flight, and is lifted before the upload is committed.
async fn trim_during_an_upload(scene: &Scene) {
    scene.write_cold(0..2).await;
    scene.set("retention.ms", "1000").await.unwrap();
    scene.reach(|it| it.log_start_offset.get() == 2).await;
    scene.set("retention.ms", "-1").await.unwrap();
    let puts = scene.store.counts().puts;
    scene.delay(15_000);
    scene.write(2..3).await;
    until(|| scene.store.counts().puts > puts).await;
    scene.delay(0);
    scene.write(3..8).await;
    scene.set("retention.ms", "1000").await.unwrap();
    scene.cool(8).await;
    scene.set("retention.ms", "-1").await.unwrap();
    scene.write_cold(8..10).await;
}

#[test]
fn gap_drops_no_object() {
    play_with(
        1,
        |options| options.node.level = FeatureLevel::THIRTEEN,
        async |scene| {
            scene.create(1, &[]).await.unwrap();
            trim_during_an_upload(scene).await;
            assert_eq!(scene.read(Start::First).await, [2, 8, 9]);
        },
    );
}

#[test]
fn late_upload_brings_no_deleted_record_back() {
    play(1, async |scene| {
        trim_during_an_upload(scene).await;
        assert_eq!(scene.read(Start::First).await, [8, 9]);
    });
}

#[test]
fn raised_retention_brings_no_deleted_record_back() {
    play(3, async |scene| {
        // An object does not expire before its records have left the disk.
        scene.set("local.retention.ms", "-2").await.unwrap();
        scene.write(0..2).await;
        scene.reach(|it| it.tier_end_offset.get() == 2).await;
        let puts = scene.store.counts().puts;
        scene.delay(15_000);
        scene.write(2..3).await;
        until(|| scene.store.counts().puts > puts).await;
        scene.delay(0);
        scene.write(3..8).await;
        scene.set("retention.ms", "1000").await.unwrap();
        scene.reach(|it| it.log_start_offset.get() == 8).await;
        scene.set("retention.ms", "-1").await.unwrap();
        // A new leader waits only for the grace period until earlier uploads have arrived.
        pass(15).await;
        scene.change_leader().await;
        scene.write(8..10).await;
        scene.reach(|it| it.tier_end_offset.get() == 10).await;
        assert_eq!(scene.read(Start::First).await, [8, 9]);
    });
}

#[test]
fn tier_continues_after_all_objects_have_expired() {
    play(1, async |scene| {
        scene.write_cold(0..20).await;
        scene.set("retention.ms", "1000").await.unwrap();
        until(|| objects(&scene.store).is_empty()).await;
        scene.set("retention.ms", "-1").await.unwrap();
        scene.write_cold(20..30).await;
        scene.assert_has(20..30).await;
    });
}

#[test]
fn deletion_fails_halfway() {
    play(1, async |scene| {
        scene.write_cold(0..180).await;
        let stored = objects(&scene.store).len();
        scene.delay(40);
        scene.client.admin().delete_records(TOPIC, FIRST, Offset::new(100)).await.unwrap();
        until(|| objects(&scene.store).len() < stored).await;
        for fault in [StoreFault::Fail, StoreFault::LoseAnswer, StoreFault::Late] {
            scene.store.fail_next(StoreCall::Delete, fault);
        }
        until(|| scene.store.counts().faults == 3).await;
        scene.check_bucket().await;
        scene.assert_has(100..180).await;
    });
}

#[test]
fn huge_retention_keeps_everything() {
    play(1, async |scene| {
        scene.write_cold(0..20).await;
        for limit in [-1, 1 << 31, i64::MAX] {
            scene.set("retention.ms", &limit.to_string()).await.unwrap();
            scene.set("retention.bytes", &limit.to_string()).await.unwrap();
            pass(4).await;
            scene.assert_has(0..20).await;
        }
        assert_eq!(scene.store.counts().deletes, 0);
    });
}

#[test]
fn topic_is_deleted_during_an_upload_and_created_again() {
    play(1, async |scene| {
        scene.write_cold(0..8).await;
        let puts = scene.store.counts().puts;
        scene.delay(4_000);
        scene.write(8..10).await;
        until(|| scene.store.counts().puts > puts).await;
        scene.delay(0);
        scene.client.admin().delete_topic(TOPIC).await.unwrap();
        scene.create(1, &[]).await.unwrap();
        scene.write_cold(0..3).await;
        scene.check_bucket().await;
        scene.assert_has(0..3).await;
    });
}
