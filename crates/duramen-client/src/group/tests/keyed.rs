//! Tests `run_keyed` with handlers that are slow, fail or hang.

use std::sync::Mutex;

use tokio::time::sleep;

use super::*;
use crate::{HandlerError, ProducerOptions, ProducerRecord};

/// The partitions and offsets of the records whose handlers have succeeded.
type Handled = Vec<(u32, u64)>;

/// Grants one partition per text, with one record for each letter, which is its key.
async fn with_keys(partitions: &[&str]) -> Fake {
    let count = u32::try_from(partitions.len()).unwrap();
    let fake = Fake::in_memory(1, count).await;
    let producer = fake.client().await.producer("t", ProducerOptions::default()).await.unwrap();
    for (partition, keys) in (0..).zip(partitions) {
        for key in keys.bytes() {
            let record = ProducerRecord::new("").key(vec![key]);
            drop(producer.send(record.partition(PartitionId::new(partition))).await.unwrap());
        }
        fake.with_group(|group| group.commit(partition, 0));
    }
    producer.close().await.unwrap();
    fake.with_group(|group| group.grants.push_back((0..count).collect()));
    fake
}

/// Runs two handlers that take a second. Key `H` hangs. Key `F` fails three times in three ways.
async fn run(consumer: GroupConsumer, shutdown: impl Future + Send) -> Handled {
    let handled = Arc::new(Mutex::new(Handled::new()));
    let list = Arc::clone(&handled);
    let options = KeyedOptions { concurrency: 2, ..KeyedOptions::default() };
    let handler = move |record: KeyedRecord| {
        let list = Arc::clone(&list);
        async move {
            match (record.key.as_ref().unwrap()[0], record.attempt) {
                (b'F', 1) => return Err(HandlerError::from("declined")),
                (b'F', 2) => panic!("on purpose"),
                (b'F', 3) | (b'H', _) => std::future::pending().await,
                _ => sleep(seconds(1)).await,
            }
            list.lock().unwrap().push((record.partition.get(), record.offset.get()));
            Ok(())
        }
    };
    let running = consumer.run_keyed(options, shutdown.map(drop), handler).boxed();
    tokio::time::timeout(seconds(600), running).await.expect("the loop ends").unwrap();
    std::mem::take(&mut handled.lock().unwrap())
}

fn committed(fake: &Fake, partition: u32) -> u64 {
    fake.with_group(|group| group.committed_offset(partition).unwrap())
}

#[tokio::test(start_paused = true)]
async fn shutdown_finishes_and_commits_the_records_up_to_the_last_started_one() {
    let fake = with_keys(&["aaabcd"]).await;
    let handled = run(consumer(&fake, GroupOptions::default()).await, sleep(MOMENT)).await;
    let order = offsets(&handled, 0);
    assert!(order == [0, 3, 1, 2] || order == [3, 0, 1, 2], "{order:?}");
    assert_eq!(committed(&fake, 0), 4);
    assert_eq!(told(&fake).last(), Some(&Seen::Leave(false)));
}

#[tokio::test(start_paused = true)]
async fn failed_handler_is_retried_before_the_next_record_of_its_key() {
    let fake = with_keys(&["FFa"]).await;
    let consumer = consumer(&fake, GroupOptions::default()).await;
    let events = consumer.events();
    assert_eq!(offsets(&run(consumer, sleep(seconds(70))).await, 0), [2, 0, 1]);
    let failures = std::iter::from_fn(|| events.try_next()).filter_map(|event| match event {
        GroupEvent::HandlerFailed { offset, reason, .. } => Some(format!("{offset} {reason}")),
        _ => None,
    });
    let expected = [
        "0 declined",
        "0 the handler panicked: on purpose",
        "0 the handler timed out after 30s",
        "1 declined",
    ];
    assert_eq!(failures.take(4).collect::<Vec<_>>(), expected);
    assert_eq!(committed(&fake, 0), 3);
}

#[tokio::test(start_paused = true)]
async fn hanging_key_stops_neither_other_keys_nor_the_shutdown() {
    let fake = with_keys(&[&format!("aHH{}", "b".repeat(30)), &"c".repeat(30)]).await;
    let options =
        GroupOptions { unprocessed_max: 10, max_processing: seconds(9), ..GroupOptions::default() };
    let started = Instant::now();
    let handled = run(consumer(&fake, options).await, sleep(seconds(70))).await;
    assert!(started.elapsed() < seconds(76));
    assert_eq!(offsets(&handled, 0), [0, 3, 4, 5], "the partition holds half of the limit");
    assert_eq!(offsets(&handled, 1), (0..30).collect::<Vec<_>>());
    assert_eq!((committed(&fake, 0), committed(&fake, 1)), (1, 30));
    assert_eq!(fake.with_group(|group| group.ids.len()), 1, "the member stayed in the group");
}

#[tokio::test(start_paused = true)]
async fn revoked_partition_with_a_hanging_key_is_released_after_the_grace_period() {
    let fake = with_keys(&["aHHb"]).await;
    let revoke = async {
        sleep(seconds(3)).await;
        let (epoch, revoked) = (fake.assign(&fake.member(), &[], &[0]), Instant::now());
        fake.until(|group| group.seen.contains(&Seen::Acknowledge(epoch)).then_some(())).await;
        assert_eq!(revoked.elapsed().as_secs(), 5);
    };
    let handled = run(consumer(&fake, GroupOptions::default()).await, revoke).await;
    assert_eq!((offsets(&handled, 0), committed(&fake, 0)), (vec![0, 3], 1));
}

#[tokio::test(start_paused = true)]
async fn handlers_of_a_lost_partition_are_cancelled() {
    let fake = with_keys(&["aaa"]).await;
    let expire = async {
        sleep(seconds(1) + MOMENT).await;
        fake.expire(&fake.member());
        sleep(seconds(5)).await;
    };
    assert_eq!(run(consumer(&fake, GroupOptions::default()).await, expire).await, [(0, 0)]);
}

#[tokio::test(start_paused = true)]
async fn waiting_records_are_limited_by_their_size() {
    // Each record has one byte.
    let fake = with_keys(&["HHaHb", "cccccc"]).await;
    let options = GroupOptions { buffer_bytes: 4, ..GroupOptions::default() };
    let handled = run(consumer(&fake, options).await, sleep(seconds(20))).await;
    assert_eq!(offsets(&handled, 0), [2]);
    assert_eq!(committed(&fake, 1), 6);
}

#[tokio::test(start_paused = true)]
async fn partitions_with_hanging_keys_cannot_use_up_the_room_of_a_healthy_one() {
    let fake = with_keys(&["HHHH", "HHHH", "HHHH", "HHHH", "abc"]).await;
    let options = GroupOptions { unprocessed_max: 4, ..GroupOptions::default() };
    let handled = run(consumer(&fake, options).await, sleep(seconds(400))).await;
    assert_eq!(offsets(&handled, 4), [0, 1, 2]);
}
