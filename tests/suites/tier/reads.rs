//! Reads of records that have left the disks.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{
    ConsumerOptions, Offset, ProducerOptions, ProducerRecord, QueueChange, ReceiveOptions, Settled,
    Start,
};
use duramen_tests::tiered::objects;
use futures::future::{join, join_all};
use tokio::time::timeout;

use super::harness::{FIRST, TOPIC, pass, play, play_with, timestamp, until, value};
use super::kafka::offsets;

#[test]
fn cold_partitions_do_not_delay_hot_ones() {
    play_with(
        1,
        |it| it.tier.as_mut().unwrap().cache_bytes = 16 << 20,
        async |scene| {
            scene.create(100, &[]).await.unwrap();
            scene.write_to(0..50, 0..1).await;
            while scene.views().await[..50]
                .iter()
                .any(|it| it.replicas[&1].local_start_offset.get() == 0)
            {
                pass(1).await;
            }
            scene.set("remote.log.copy.disable", "true").await.unwrap();
            scene.write_to(50..100, 0..1).await;
            scene.delay(500);
            for expected in [50, 50, 100] {
                let fetched = scene.fetch(0..100, 0).await;
                assert!(fetched.iter().all(|it| it.error_code == 0));
                assert_eq!(fetched.iter().filter(|it| offsets(it) == [0]).count(), expected);
                // The first fetch starts to load the footers, and the second the blocks.
                pass(1).await;
            }
        },
    );
}

#[test]
fn consumer_advances_with_a_store_slower_than_its_wait() {
    play(1, async |scene| {
        scene.write_cold(0..8).await;
        scene.delay(1_000);
        for offset in 0..8 {
            scene.fetch_record(offset).await;
        }
    });
}

#[test]
fn blocks_that_fill_the_cache_are_read_without_pauses() {
    play_with(
        1,
        |it| it.tier.as_mut().unwrap().cache_bytes = 256 << 10,
        async |scene| {
            let settings = [("segment.bytes", "1MiB"), ("max.message.bytes", "512KiB")];
            scene.create(1, &settings).await.unwrap();
            let producer = scene.client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
            let large: Bytes = (0..70).flat_map(value).collect();
            for offset in 0..4 {
                producer.send_now(ProducerRecord::new(large.clone())).await.unwrap();
                scene.cool(offset + 1).await;
            }
            let options = ConsumerOptions::default().start(Start::First);
            let mut consumer = scene.client.consumer(TOPIC, options).await.unwrap();
            for _ in 0..4 {
                let record = timeout(Duration::from_secs(1), consumer.next()).await.unwrap();
                assert_eq!(record.unwrap().unwrap().value.as_ref(), Some(&large));
            }
        },
    );
}

#[test]
fn hundreds_of_readers_share_a_bounded_cache() {
    play(1, async |scene| {
        scene.write_cold(0..100).await;
        scene.delay(500);
        let gets = scene.store.counts().gets;
        let readers =
            (0..200_u64).map(|it| timeout(Duration::from_millis(200), scene.fetch_record(it / 2)));
        assert!(join_all(readers).await.iter().all(Result::is_err));
        // The cache has room for 16 parts.
        assert!((1..=16).contains(&(scene.store.counts().gets - gets)));
        scene.delay(10);
        join_all((0..10).map(|it| scene.fetch_record(10 * it))).await;
        scene.assert_has(0..100).await;
    });
}

#[test]
fn block_is_evicted_and_object_expires_during_a_read() {
    play(1, async |scene| {
        scene.write_cold(0..100).await;
        scene.assert_has(0..100).await;
        let (gets, stored) = (scene.store.counts().gets, objects(&scene.store).len());
        scene.delay(18_000);
        let expire = async {
            until(|| scene.store.counts().gets > gets).await;
            scene.delay(0);
            scene.client.admin().delete_records(TOPIC, FIRST, Offset::new(50)).await.unwrap();
            until(|| objects(&scene.store).len() < stored).await;
        };
        assert!(offsets(&join(scene.fetch(0..1, 0), expire).await.0[0]).is_empty());
        pass(18).await;
        assert_eq!(scene.fetch(0..1, 0).await[0].error_code, 1);
        scene.assert_has(50..100).await;
    });
}

#[test]
fn search_by_time_outlasts_its_leader() {
    play(3, async |scene| {
        scene.write_cold(0..10).await;
        scene.delay(2_000);
        let gets = scene.store.counts().gets;
        let change = async {
            until(|| scene.store.counts().gets > gets).await;
            scene.change_leader().await;
            scene.delay(0);
        };
        let search = Box::pin(scene.read(Start::Timestamp(timestamp(6))));
        assert_eq!(join(search, change).await.0, [6, 7, 8, 9]);
    });
}

#[test]
fn bad_object_is_reported_and_never_skipped() {
    play(1, async |scene| {
        scene.write_cold(0..1).await;
        let key = objects(&scene.store).pop_first().unwrap();
        scene.write(1..4).await;
        let sound = scene.store.objects().remove(&key).unwrap();
        let mut changed = sound.to_vec();
        changed[1_000] ^= 1;
        for content in [None, Some(sound.slice(..sound.len() / 2)), Some(Bytes::from(changed))] {
            scene.store.set_object(&key, content);
            let data = scene.fetch(0..1, 0).await.remove(0);
            assert!(data.error_code > 1 && offsets(&data).is_empty(), "{data:?}");
            let problem = scene.probe.audit(&scene.store, &scene.wake().await).await.unwrap_err();
            assert!(problem.contains(&key), "{problem}");
            pass(2).await;
        }
        scene.store.set_object(&key, Some(sound));
        scene.assert_has(0..4).await;
    });
}

#[test]
fn aborted_transaction_spans_objects_and_the_disk() {
    play(1, async |scene| {
        scene.set("local.retention.ms", "3600000").await.unwrap();
        scene.set("local.retention.bytes", "65536").await.unwrap();
        scene.write(0..2).await;
        let abort = scene.begin(2..42).await;
        scene.write(42..44).await;
        pass(3).await;
        scene.reach(|it| it.tier_end_offset.get() == 2).await;
        scene.end(&abort).await;
        scene.reach(|it| (10..42).contains(&it.local_start_offset.get())).await;
        assert_eq!(scene.read(Start::First).await, [0, 1, 42, 43]);
        for offset in [2, 9, 41] {
            assert_eq!(scene.fetch_record(offset).await.aborted_transactions.unwrap().len(), 1);
        }
    });
}

#[test]
fn read_crosses_to_the_disk_while_it_is_trimmed() {
    play(1, async |scene| {
        scene.write_cold(0..10).await;
        scene.write(10..30).await;
        for offset in 0..30 {
            scene.fetch_record(offset).await;
            if offset == 12 {
                scene.cool(30).await;
            }
        }
        scene.write(30..50).await;
        scene.delay(500);
        scene.assert_has(0..50).await;
    });
}

#[test]
fn queue_with_a_cold_backlog_settles_during_an_outage() {
    play(1, async |scene| {
        scene.write_cold(0..100).await;
        let queue = scene.client.queue("jobs");
        queue.create(QueueChange::default().topic(TOPIC).set("start", "earliest")).await.unwrap();
        let receive = async |count: usize| loop {
            let messages =
                queue.receive(ReceiveOptions::default().max_messages(count)).await.unwrap();
            if !messages.is_empty() {
                break messages;
            }
        };
        let first = receive(1).await.remove(0);
        scene.store.set_down(true);
        queue
            .settle(vec![first.settled(Settled::retry_in(Duration::from_secs(2), "later"))])
            .await
            .unwrap();
        let mut done = BTreeSet::new();
        while done.len() < 100 {
            let messages = receive(20).await;
            queue.settle(messages.iter().map(|it| it.done()).collect()).await.unwrap();
            for message in messages {
                assert_eq!(message.record.value, Some(value(message.offset.get())));
                assert!(done.insert(message.offset.get()));
            }
            scene.store.set_down(!done.contains(&first.offset.get()));
        }
    });
}

#[test]
fn request_for_many_blocks_fails_halfway() {
    play_with(
        1,
        |it| {
            let tier = it.tier.as_mut().unwrap();
            (tier.object_bytes, tier.cache_bytes) = (8 << 20, 16 << 20);
        },
        async |scene| {
            scene
                .create(1, &[("remote.log.copy.disable", "true"), ("segment.bytes", "8MiB")])
                .await
                .unwrap();
            let options = ProducerOptions { batch_bytes: 15_000, ..ProducerOptions::default() };
            let producer = scene.client.producer(TOPIC, options).await.unwrap();
            for offset in 0..1_900 {
                drop(producer.send(ProducerRecord::new(value(offset))).await.unwrap());
            }
            producer.flush().await;
            scene.set("remote.log.copy.disable", "false").await.unwrap();
            scene.cool(1_900).await;
            scene.store.break_next_stream();
            scene.assert_has(0..1_900).await;
            assert_eq!(scene.store.counts().faults, 1);
        },
    );
}
