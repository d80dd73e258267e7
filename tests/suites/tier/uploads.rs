//! Uploads under faults, and what they allow the disks to drop.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::StartOptions;
use duramen_client::{ClientError, ErrorCode, ProducerOptions, ProducerRecord, ReplicaMove};
use duramen_env::store::{SimStore, StoreCall, StoreFault};
use duramen_env::{Disk as _, SimDisk};
use duramen_tests::tiered::objects;
use duramen_types::{FeatureLevel, NodeId};
use futures::future::join;

use super::harness::{FIRST, TOPIC, pass, play, play_with, until, value};

pub(super) fn misconfigure_first(options: &mut StartOptions) {
    if options.node.id.get() == 1 {
        options.tier.as_mut().unwrap().store = Arc::new(SimStore::new(2));
    }
}

#[test]
fn hanging_upload_times_out_while_others_continue() {
    play_with(
        1,
        |_| (),
        async |scene| {
            scene.create(2, &[]).await.unwrap();
            scene.write_cold(0..1).await;
            scene.delay(0);
            scene.store.fail_next(StoreCall::Put, StoreFault::Hang);
            scene.write(1..2).await;
            until(|| scene.store.counts().faults == 1).await;
            scene.write_to(1..2, 0..8).await;
            pass(4).await;
            let ends: Vec<u64> = scene
                .views()
                .await
                .iter()
                .map(|it| it.replicas[&1].tier_end_offset.get())
                .collect();
            assert_eq!(ends, [1, 8]);
            scene.cool(2).await;
            scene.assert_has(0..2).await;
        },
    );
}

#[test]
fn leader_changes_around_an_upload() {
    play(3, async |scene| {
        scene.write(0..2).await;
        scene.change_leader().await;
        scene.cool(2).await;
        scene.delay(1_500);
        let puts = scene.store.counts().puts;
        scene.write(2..4).await;
        until(|| scene.store.counts().puts > puts).await;
        scene.change_leader().await;
        scene.reach(|it| it.tier_end_offset.get() == 4).await;
        scene.delay(0);
        scene.change_leader().await;
        scene.write_cold(4..6).await;
        scene.assert_has(0..6).await;
    });
}

#[test]
fn followers_trim_and_then_stay_idle() {
    play(3, async |scene| {
        scene.write_cold(0..40).await;
        scene.reach(|it| it.local_bytes < it.tier_bytes / 2).await;
        pass(10).await;
        let counts = || {
            (scene.store.counts(), scene.disks.iter().map(SimDisk::mutations).collect::<Vec<_>>())
        };
        let before = counts();
        pass(10).await;
        assert_eq!(counts(), before);
        scene.assert_has(0..40).await;
    });
}

#[test]
fn tier_is_switched_on_paused_resumed_and_switched_off() {
    play_with(
        1,
        |_| (),
        async |scene| {
            scene.create(1, &[("remote.storage.enable", "false")]).await.unwrap();
            scene.write(0..20).await;
            pass(4).await;
            assert_eq!(scene.store.counts().puts, 0);
            scene.set("remote.storage.enable", "true").await.unwrap();
            scene.cool(20).await;
            scene.set("remote.log.copy.disable", "true").await.unwrap();
            scene.write(20..40).await;
            pass(6).await;
            scene.reach(|it| it.tier_end_offset.get() == 20).await;
            scene.assert_has(0..40).await;
            scene.set("remote.log.copy.disable", "false").await.unwrap();
            scene.cool(40).await;
            scene.set("remote.storage.enable", "false").await.unwrap_err();
            scene.assert_has(0..40).await;
            scene.set("remote.log.delete.on.disable", "true").await.unwrap();
            scene.set("remote.storage.enable", "false").await.unwrap();
            scene.write(40..42).await;
            until(|| objects(&scene.store).is_empty()).await;
            scene.assert_has(40..42).await;
        },
    );
}

#[test]
fn lost_answer_and_truncated_commit_leave_nothing() {
    play(3, async |scene| {
        scene.write_cold(0..1).await;
        scene.store.fail_next(StoreCall::Put, StoreFault::LoseAnswer);
        scene.write_cold(1..2).await;
        scene.check_bucket().await;
        let (old, gets, earlier) =
            (scene.leader().await, scene.store.counts().gets, objects(&scene.store));
        scene.delay(40);
        scene.write(2..3).await;
        // The commit follows the read of the footer, and reaches no follower.
        until(|| scene.store.counts().gets > gets).await;
        let orphan = (&objects(&scene.store) - &earlier).pop_first().unwrap();
        let peers = [old % 3 + 1, (old + 1) % 3 + 1];
        for peer in peers {
            turmoil::hold(format!("node{old}"), format!("node{peer}"));
        }
        until(|| !objects(&scene.store).contains(&orphan)).await;
        for peer in peers {
            turmoil::release(format!("node{old}"), format!("node{peer}"));
        }
        scene.cool(3).await;
        scene.elect(old).await;
        scene.assert_has(0..3).await;
    });
}

#[test]
fn new_replica_copies_only_the_local_part() {
    play(4, async |scene| {
        scene.write_cold(0..40).await;
        scene.set("local.retention.ms", "3600000").await.unwrap();
        scene.write(40..42).await;
        scene.reach(|it| it.tier_end_offset.get() == 42).await;
        let (held, gets) = (scene.views().await.remove(0).replicas, scene.store.counts().gets);
        let spare = (1..=4_u64).find(|node| !held.contains_key(node)).unwrap();
        let (from, to) = (NodeId::new(scene.leader().await), NodeId::new(spare));
        let order = ReplicaMove { topic: TOPIC.to_owned(), partition: FIRST, from, to };
        scene.client.admin().move_replica(&order).await.unwrap();
        while scene.views().await[0].replicas.contains_key(&from.get()) {
            pass(1).await;
        }
        scene
            .reach(|it| it.local_start_offset.get() == 40 && it.local_bytes < it.tier_bytes / 2)
            .await;
        assert_eq!(scene.store.counts().gets, gets);
        scene.elect(spare).await;
        scene.assert_has(0..42).await;
    });
}

#[test]
fn node_with_another_store_causes_no_trim() {
    // At this level, the node keeps its leadership.
    let configure = |options: &mut StartOptions| {
        options.node.level = FeatureLevel::THIRTEEN;
        misconfigure_first(options);
    };
    play_with(3, configure, async |scene| {
        scene.create(1, &[]).await.unwrap();
        scene.elect(1).await;
        scene.write(0..20).await;
        let error = loop {
            if let Some(error) = scene.views().await[0].replicas[&1].last_error.clone() {
                break error;
            }
        };
        assert!(error.contains("only 1 of 3"), "{error}");
        scene.reach(|it| it.local_start_offset.get() == 0 && it.tier_bytes == 0).await;
        scene.elect(2).await;
        scene.cool(20).await;
        scene.assert_has(0..20).await;
    });
}

#[test]
fn store_without_its_markers_causes_no_commit_or_trim() {
    play(1, async |scene| {
        scene.write_cold(0..4).await;
        // A lost mount leaves an empty directory that accepts writes.
        let mounted = scene.store.objects();
        for key in mounted.keys() {
            scene.store.set_object(key, None);
        }
        scene.write(4..24).await;
        pass(6).await;
        let status = scene.views().await.remove(0).replicas.remove(&1).unwrap();
        assert_eq!((status.tier_end_offset.get(), status.local_start_offset.get()), (4, 4));
        assert!(status.last_error.is_some());
        for (key, content) in mounted {
            scene.store.set_object(&key, Some(content));
        }
        scene.cool(24).await;
        scene.assert_has(0..24).await;
    });
}

#[test]
fn producer_resumes_after_an_outage_has_filled_the_disk() {
    const RESERVE: u64 = 8 << 20;
    play_with(
        1,
        |it| it.node.disk_reserve_bytes = RESERVE,
        async |scene| {
            scene.create(1, &[]).await.unwrap();
            scene.write_cold(0..1).await;
            scene.store.set_down(true);
            let (disk, ample) = (&scene.disks[0], 1_u64 << 40);
            disk.set_capacity(Some(ample));
            let used = ample - disk.free_bytes(Path::new("/")).unwrap();
            disk.set_capacity(Some(used + RESERVE + (1 << 20)));
            let options = ProducerOptions {
                delivery_timeout: Duration::from_secs(3),
                ..ProducerOptions::default()
            };
            let impatient = scene.client.producer(TOPIC, options).await.unwrap();
            let mut end = 1_u64;
            let error = loop {
                match impatient.send_now(ProducerRecord::new(value(end))).await {
                    Ok(_) => end += 1,
                    Err(error) => break error,
                }
            };
            let code = if let ClientError::Timeout { last: Some(last), .. } = &error {
                last.code()
            } else {
                error.code()
            };
            assert_eq!(code, Some(ErrorCode::DiskFull), "{error}");
            let recover = async {
                pass(3).await;
                scene.store.set_down(false);
            };
            join(Box::pin(scene.write(end..end + 2)), recover).await;
            scene.cool(end + 2).await;
            scene.assert_has(0..end + 2).await;
        },
    );
}

#[test]
fn setting_is_refused_below_level_13() {
    play_with(
        1,
        |it| it.node.level = FeatureLevel::TWELVE,
        async |scene| {
            let created = scene.create(1, &[]).await.unwrap_err();
            scene
                .client
                .admin()
                .create_topic(duramen_client::NewTopic::new(TOPIC).replication_factor(1))
                .await
                .unwrap();
            for error in [created, scene.set("remote.storage.enable", "true").await.unwrap_err()] {
                assert!(error.to_string().contains("feature level 13"), "{error}");
            }
            assert_eq!(scene.store.counts().requests, 0);
        },
    );
}
