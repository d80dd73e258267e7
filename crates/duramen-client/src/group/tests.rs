//! Tests the group consumer against a fake coordinator, in paused time.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_proto::v1::ErrorCode;
use duramen_types::PartitionId;
use futures::FutureExt as _;

use super::*;
use crate::fake::Fake;
use crate::fake::groups::{CommitFault, Seen};
use crate::{Compression, ErrorKind, OutOfRange};

mod closing;
mod faults;
mod handlers;
mod keyed;
mod positions;

const P0: PartitionId = PartitionId::new(0);
const P1: PartitionId = PartitionId::new(1);

/// Longer than any operation that does not depend on the consumer's timers.
const MOMENT: Duration = Duration::from_millis(50);

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Creates partitions with ten records each, one per batch, and commits offset 0. The first member
/// gets the partitions in `grant`.
async fn fake(partitions: u32, grant: &[u32]) -> Fake {
    let fake = Fake::in_memory(3, partitions).await;
    for partition in 0..partitions {
        for value in 0..10 {
            fake.store(partition, &[&value.to_string()], Compression::None);
        }
        fake.with_group(|group| group.commit(partition, 0));
    }
    fake.with_group(|group| group.grants.push_back(grant.to_vec()));
    fake
}

async fn consumer(fake: &Fake, options: GroupOptions) -> GroupConsumer {
    let topics = GroupSubscription::topics(["t"]);
    fake.client().await.group_consumer("g", topics, options).await.unwrap()
}

async fn next(consumer: &mut GroupConsumer) -> GroupRecord {
    consumer.next().await.unwrap().unwrap()
}

/// Returns the partitions and offsets of the next `count` records.
async fn take(consumer: &mut GroupConsumer, count: usize) -> Vec<(u32, u64)> {
    let mut places = Vec::new();
    while places.len() < count {
        let record = next(consumer).await;
        places.push((record.partition.get(), record.offset.get()));
    }
    places
}

/// Returns whether no record arrives within the given time.
async fn is_quiet(consumer: &mut GroupConsumer, time: Duration) -> bool {
    tokio::time::timeout(time, consumer.next()).await.is_err()
}

fn offsets(places: &[(u32, u64)], partition: u32) -> Vec<u64> {
    places.iter().filter(|(of, _)| *of == partition).map(|(_, offset)| *offset).collect()
}

fn events(consumer: &GroupConsumer) -> Vec<GroupEvent> {
    let events = consumer.events();
    std::iter::from_fn(|| events.try_next()).collect()
}

/// The requests that the coordinator received, except heartbeats.
fn told(fake: &Fake) -> Vec<Seen> {
    fake.with_group(|group| {
        let told = group.seen.iter().filter(|seen| !matches!(seen, Seen::Heartbeat(_)));
        told.cloned().collect()
    })
}

#[tokio::test(start_paused = true)]
async fn partitions_take_turns_and_processed_records_are_committed() {
    let fake = fake(2, &[0, 1]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    assert_eq!(consumer.assignment().len(), 2);
    let first = next(&mut consumer).await;
    assert_eq!((&*first.topic, first.leader_epoch().get()), ("t", 1));
    assert_eq!(first.value.as_deref(), Some(&b"0"[..]));
    let places = take(&mut consumer, 11).await;
    assert!(offsets(&places, 0).is_sorted() && offsets(&places, 1).is_sorted());
    assert!(offsets(&places, 0).len() >= 5 && offsets(&places, 1).len() >= 5, "{places:?}");
    tokio::time::sleep(seconds(2)).await;
    // The last record is not processed yet.
    let committed = fake.with_group(|group| {
        group.committed_offset(0).unwrap() + group.committed_offset(1).unwrap()
    });
    assert_eq!(committed, 11);
    let rest = take(&mut consumer, 8).await;
    assert_eq!(rest.len(), 8);
    assert!(is_quiet(&mut consumer, seconds(2)).await);
    let committed = |group: &mut crate::fake::groups::FakeGroup| {
        (group.committed_offset(0), group.committed_offset(1))
    };
    assert_eq!(fake.with_group(committed), (Some(10), Some(10)));
    fake.store(1, &["new"], Compression::None);
    assert_eq!(take(&mut consumer, 1).await, [(1, 10)]);
}

#[tokio::test(start_paused = true)]
async fn revocation_does_not_interrupt_other_partitions() {
    let fake = fake(2, &[0, 1]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    let mut places = take(&mut consumer, 4).await;
    let streams = fake.lock().fetch_streams;
    let id = fake.member();
    let epoch = fake.assign(&id, &[], &[1]);
    tokio::time::sleep(MOMENT).await;
    // Requesting another record marks the last one as processed.
    places.extend(take(&mut consumer, 1).await);
    fake.until(|group| group.seen.contains(&Seen::Acknowledge(epoch)).then_some(())).await;
    while offsets(&places, 0).len() < 10 {
        places.extend(take(&mut consumer, 1).await);
    }
    assert_eq!(offsets(&places, 0), (0..10).collect::<Vec<_>>(), "no gaps and no duplicates");
    assert!(is_quiet(&mut consumer, seconds(1)).await);
    assert_eq!(fake.lock().fetch_streams, streams, "no fetch was restarted");
    // The partition is assigned again and continues at its committed offset.
    let read = u64::try_from(offsets(&places, 1).len()).unwrap();
    fake.assign(&id, &[1], &[]);
    assert_eq!(take(&mut consumer, 1).await, [(1, read)]);
    assert_eq!(fake.lock().fetch_streams, streams + 1);
}

#[tokio::test(start_paused = true)]
async fn revoked_partition_is_processed_and_committed_before_its_release() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default().explicit()).await;
    let (first, second) = (next(&mut consumer).await, next(&mut consumer).await);
    let epoch = fake.assign(&fake.member(), &[], &[0]);
    tokio::time::sleep(MOMENT).await;
    assert!(is_quiet(&mut consumer, seconds(5)).await, "no further record is returned");
    assert!(!told(&fake).contains(&Seen::Acknowledge(epoch)), "processing has not finished");
    first.done();
    tokio::time::sleep(seconds(2)).await;
    assert!(!told(&fake).contains(&Seen::Acknowledge(epoch)));
    assert!(second.is_current());
    second.done();
    fake.until(|group| group.members.values().all(|m| m.revoked.is_empty()).then_some(())).await;
    let told = told(&fake);
    let [.., commit, acknowledge] = &told[..] else { panic!("{told:?}") };
    assert_eq!(*commit, Seen::Commit(1, vec![(0, 2)]));
    assert_eq!(*acknowledge, Seen::Acknowledge(epoch));
    tokio::time::sleep(MOMENT).await;
    let events = events(&consumer);
    let names = events.iter().map(|event| match event {
        GroupEvent::Joined { .. } => "joined",
        GroupEvent::Granted(_) => "granted",
        GroupEvent::Revoked(_) => "revoked",
        GroupEvent::Released(_) => "released",
        _ => "another",
    });
    assert_eq!(names.collect::<Vec<_>>(), ["joined", "granted", "revoked", "released"]);
}

#[tokio::test(start_paused = true)]
async fn partition_is_not_released_before_its_commit_is_done() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    next(&mut consumer).await.done();
    fake.with_group(|group| group.commit_faults.push_back(CommitFault::Break));
    let epoch = fake.assign(&fake.member(), &[], &[0]);
    fake.until(|group| group.seen.contains(&Seen::Acknowledge(epoch)).then_some(())).await;
    let told = told(&fake);
    let [.., lost, again, commit, acknowledge] = &told[..] else { panic!("{told:?}") };
    assert_eq!(*lost, Seen::Commit(1, vec![(0, 1)]));
    assert_eq!(*again, Seen::GoOn(epoch));
    assert_eq!(*commit, Seen::Commit(1, vec![(0, 1)]));
    assert_eq!(*acknowledge, Seen::Acknowledge(epoch));
}

#[tokio::test(start_paused = true)]
async fn no_record_is_returned_once_the_session_may_have_expired() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    assert_eq!(take(&mut consumer, 2).await, [(0, 0), (0, 1)]);
    fake.with_group(|group| group.silent = true);
    tokio::time::sleep(seconds(5)).await;
    assert_eq!(take(&mut consumer, 1).await, [(0, 2)], "the session is still valid");
    tokio::time::sleep(seconds(6)).await;
    assert!(!consumer.is_sure());
    assert!(is_quiet(&mut consumer, seconds(30)).await);
    fake.with_group(|group| group.silent = false);
    assert_eq!(take(&mut consumer, 1).await, [(0, 3)]);
    assert_eq!(fake.with_group(|group| group.ids.len()), 1, "it never joined again");
}

#[tokio::test(start_paused = true)]
async fn paused_process_returns_no_record_before_a_confirmed_heartbeat() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    take(&mut consumer, 2).await;
    fake.with_group(|group| group.silent = true);
    // Nothing runs during the pause, but buffered records and earlier responses are available.
    tokio::time::advance(seconds(11)).await;
    assert!(consumer.next().now_or_never().is_none());
    fake.with_group(|group| group.silent = false);
    assert_eq!(take(&mut consumer, 1).await, [(0, 2)]);
}

#[tokio::test(start_paused = true)]
async fn uncertain_coordinator_shortens_the_lease() {
    let fake = fake(1, &[0]).await;
    fake.with_group(|group| group.unsure_ms = 9_000);
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    // The join confirms ten seconds. Each heartbeat, sent every three seconds, confirms one second.
    tokio::time::sleep(Duration::from_millis(12_100)).await;
    let sure = consumer.is_sure();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert!(sure != consumer.is_sure(), "valid for one second in every three");
    assert_eq!(take(&mut consumer, 1).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn member_reconnects_with_its_epoch_and_keeps_fetching() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    assert_eq!(take(&mut consumer, 3).await.len(), 3);
    let streams = fake.lock().fetch_streams;
    fake.with_group(|group| group.commit_faults.push_back(CommitFault::DoneAndBreak));
    fake.until(|group| group.seen.contains(&Seen::GoOn(1)).then_some(())).await;
    assert_eq!(take(&mut consumer, 7).await, (3..10).map(|at| (0, at)).collect::<Vec<_>>());
    assert!(is_quiet(&mut consumer, seconds(2)).await);
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(10));
    assert_eq!(fake.with_group(|group| group.ids.len()), 1);
    assert_eq!(fake.lock().fetch_streams, streams);
    assert!(!events(&consumer).iter().any(|event| matches!(event, GroupEvent::Lost(_))));
}

#[tokio::test(start_paused = true)]
async fn expired_member_discards_everything_and_joins_with_a_new_id() {
    let fake = fake(1, &[0]).await;
    fake.with_group(|group| group.grants.push_back(vec![0]));
    let mut consumer = consumer(&fake, GroupOptions::default().explicit()).await;
    let old: Vec<GroupRecord> = vec![next(&mut consumer).await, next(&mut consumer).await];
    let id = consumer.member_id();
    fake.expire(&id);
    fake.until(|group| (group.ids.len() == 2).then_some(())).await;
    tokio::time::sleep(MOMENT).await;
    assert_ne!(consumer.member_id(), id);
    assert!(old.iter().all(|record| !record.is_current()));
    old.iter().for_each(GroupRecord::done);
    tokio::time::sleep(seconds(3)).await;
    assert_eq!(fake.with_group(|group| group.commits()), [], "no commit for the old membership");
    let again = next(&mut consumer).await;
    assert_eq!(again.offset, Offset::ZERO);
    again.done();
    fake.until(|group| (group.committed_offset(0) == Some(1)).then_some(())).await;
    let events = events(&consumer);
    assert!(events.iter().any(|event| matches!(event, GroupEvent::Lost(lost) if lost.len() == 1)));
    assert!(!events.iter().any(|event| matches!(event, GroupEvent::GivenUp { .. })));
}

#[tokio::test(start_paused = true)]
async fn session_that_expired_while_disconnected_is_noticed_by_the_next_stream() {
    let fake = fake(1, &[0]).await;
    fake.with_group(|group| group.grants.push_back(vec![0]));
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    take(&mut consumer, 3).await;
    fake.with_group(|group| group.members.clear());
    fake.until(|group| (group.ids.len() == 2).then_some(())).await;
    let committed = fake.with_group(|group| group.committed_offset(0)).unwrap();
    assert_eq!(take(&mut consumer, 1).await, [(0, committed)]);
}

#[tokio::test(start_paused = true)]
async fn records_processed_out_of_order_are_committed_up_to_the_first_gap() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default().explicit()).await;
    let mut records = Vec::new();
    for _ in 0..5 {
        records.push(next(&mut consumer).await);
    }
    records[2].done();
    records[4].done();
    tokio::time::sleep(seconds(3)).await;
    assert_eq!(fake.with_group(|group| group.commits()), []);
    records[0].done();
    tokio::time::sleep(seconds(2)).await;
    records[1].done();
    tokio::time::sleep(seconds(2)).await;
    assert_eq!(fake.with_group(|group| group.commits()), [(1, vec![(0, 1)]), (1, vec![(0, 3)])]);
    // A dropped record is read again by another consumer, so no later record is committed.
    let (_, ticket) = records.remove(3).into_parts();
    drop(ticket);
    assert!(matches!(consumer.next().await, Some(Err(ClientError::RecordAbandoned { .. }))));
    next(&mut consumer).await.done();
    tokio::time::sleep(seconds(2)).await;
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(3));
    let given_up = |event: &GroupEvent| matches!(event, GroupEvent::GivenUp { offset, .. } if offset.get() == 3);
    assert!(events(&consumer).iter().any(given_up));
    // An abandoned record does not delay the release of its partition.
    let epoch = fake.assign(&fake.member(), &[], &[0]);
    fake.until(|group| group.seen.contains(&Seen::Acknowledge(epoch)).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn unprocessed_records_are_limited() {
    let fake = fake(2, &[0, 1]).await;
    let options = GroupOptions { unprocessed_max: 3, ..GroupOptions::default().explicit() };
    let mut consumer = consumer(&fake, options).await;
    let mut out = Vec::new();
    for _ in 0..3 {
        out.push(next(&mut consumer).await);
    }
    assert!(is_quiet(&mut consumer, seconds(1)).await);
    out[0].done();
    out.push(next(&mut consumer).await);
    assert!(consumer.next().now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn heartbeats_continue_while_a_record_is_processed() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    next(&mut consumer).await;
    tokio::time::sleep(seconds(60)).await;
    let beats = fake.with_group(|group| {
        group.seen.iter().filter(|seen| matches!(seen, Seen::Heartbeat(_))).count()
    });
    assert!((18..=22).contains(&beats), "{beats} in a minute");
    assert!(consumer.is_sure());
    assert_eq!(next(&mut consumer).await.offset, Offset::new(1));
}

#[tokio::test(start_paused = true)]
async fn slow_consumer_leaves_and_joins_again_with_the_next_call() {
    let fake = fake(1, &[0]).await;
    fake.with_group(|group| group.grants.push_back(vec![0]));
    let options = GroupOptions { max_processing: seconds(20), ..GroupOptions::default() };
    let mut consumer = consumer(&fake, options).await;
    take(&mut consumer, 3).await;
    let id = consumer.member_id();
    tokio::time::sleep(seconds(19)).await;
    assert!(!told(&fake).contains(&Seen::Leave(false)));
    tokio::time::sleep(seconds(60)).await;
    assert!(told(&fake).contains(&Seen::Leave(false)));
    assert_eq!(fake.with_group(|group| (group.ids.len(), group.committed_offset(0))), (1, Some(2)));
    let error = consumer.next().await.unwrap().unwrap_err();
    let ClientError::ProcessingTimeout { offset, .. } = &error else { panic!("{error:?}") };
    assert_eq!((offset.get(), error.kind()), (2, ErrorKind::Retry));
    assert_eq!(take(&mut consumer, 2).await, [(0, 2), (0, 3)]);
    assert_ne!(consumer.member_id(), id);
}

#[tokio::test(start_paused = true)]
async fn close_commits_and_leaves() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    take(&mut consumer, 3).await;
    let listening = consumer.events();
    let started = Instant::now();
    consumer.close().await.unwrap();
    assert!(started.elapsed() < MOMENT);
    let told = told(&fake);
    assert_eq!(told[told.len() - 2..], [Seen::Commit(1, vec![(0, 2)]), Seen::Leave(false)]);
    assert!(fake.with_group(|group| group.members.is_empty()));
    while let Some(event) = listening.next().await {
        assert!(!matches!(event, GroupEvent::Lost(_)));
    }
    tokio::time::sleep(seconds(60)).await;
    assert_eq!(fake.lock().group("g").ids.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn close_does_not_wait_for_an_unreachable_coordinator() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    take(&mut consumer, 3).await;
    fake.with_group(|group| group.commit_faults.extend([CommitFault::Forget; 3]));
    let started = Instant::now();
    let error = consumer.close().await.unwrap_err();
    assert!(matches!(error, ClientError::Timeout { .. }), "{error:?}");
    assert_eq!(started.elapsed().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn restarting_static_member_announces_its_return() {
    let fake = fake(1, &[0]).await;
    let consumer = consumer(&fake, GroupOptions::default().instance_id("i")).await;
    consumer.close_for_restart().await.unwrap();
    assert_eq!(told(&fake).last(), Some(&Seen::Leave(true)));
}

#[tokio::test(start_paused = true)]
async fn replaced_static_member_waits_before_it_joins_again() {
    let fake = fake(1, &[0]).await;
    let consumer = consumer(&fake, GroupOptions::default().instance_id("i")).await;
    tokio::time::sleep(seconds(4)).await;
    fake.expire(&consumer.member_id());
    tokio::time::sleep(seconds(9)).await;
    assert_eq!(fake.with_group(|group| group.ids.len()), 1);
    tokio::time::sleep(seconds(2)).await;
    assert_eq!(fake.with_group(|group| group.ids.len()), 2);
}

#[tokio::test(start_paused = true)]
async fn aborted_consumer_sends_nothing() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default().explicit()).await;
    let record = next(&mut consumer).await;
    consumer.abort();
    record.done();
    assert!(!record.is_current());
    tokio::time::sleep(MOMENT).await;
    let seen = fake.with_group(|group| group.seen.len());
    tokio::time::sleep(seconds(30)).await;
    assert_eq!(fake.with_group(|group| group.seen.len()), seen);
    assert!(!told(&fake).contains(&Seen::Leave(false)));
}

#[derive(Clone, Default)]
struct Listener(Arc<std::sync::Mutex<Vec<String>>>);

impl Listener {
    fn note(&self, what: &str, partitions: &[NamedPartition]) {
        let names = partitions.iter().map(|one| format!("{what} {one}"));
        self.0.lock().unwrap().extend(names);
    }
}

impl RebalanceListener for Listener {
    fn granted(&mut self, partitions: &[NamedPartition]) {
        self.note("granted", partitions);
    }

    fn revoked(&mut self, partitions: &[NamedPartition]) {
        self.note("revoked", partitions);
    }

    fn lost(&mut self, partitions: &[NamedPartition]) {
        self.note("lost", partitions);
    }

    fn reset(&mut self, partition: &NamedPartition) {
        self.note("reset", std::slice::from_ref(partition));
    }
}

#[tokio::test(start_paused = true)]
async fn listener_receives_all_events_in_order() {
    let fake = fake(2, &[0, 1]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    let listener = Listener::default();
    consumer.listen(listener.clone());
    let id = fake.member();
    fake.assign(&id, &[], &[1]);
    tokio::time::sleep(MOMENT).await;
    fake.reset(0, 5);
    tokio::time::sleep(MOMENT).await;
    fake.expire(&id);
    tokio::time::sleep(MOMENT).await;
    consumer.close().await.unwrap();
    let heard = listener.0.lock().unwrap().clone();
    assert_eq!(heard, ["granted t-0", "granted t-1", "revoked t-1", "reset t-0", "lost t-0"]);
}
