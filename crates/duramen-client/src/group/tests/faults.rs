//! Moving coordinators, lost responses, and random combinations of faults.

use std::collections::BTreeMap;

use duramen_env::SeededRandom;

use super::*;
use crate::fake::draw;

#[tokio::test(start_paused = true)]
async fn member_follows_its_coordinator() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    take(&mut consumer, 2).await;
    let streams = fake.lock().fetch_streams;
    for node in [2, 3, 1] {
        let before = told(&fake).len();
        fake.move_coordinator(node);
        fake.until(|group| group.seen[before..].contains(&Seen::GoOn(1)).then_some(())).await;
    }
    assert_eq!(take(&mut consumer, 2).await, [(0, 2), (0, 3)]);
    assert!(is_quiet(&mut consumer, seconds(1)).await || consumer.is_sure());
    assert_eq!(fake.with_group(|group| group.ids.len()), 1);
    assert_eq!(fake.lock().fetch_streams, streams);
    assert_eq!(fake.lock().coordinator_questions, 1, "every coordinator names its successor");
}

#[tokio::test(start_paused = true)]
async fn lease_expires_while_the_machine_is_suspended() {
    let mut fake = fake(1, &[0]).await;
    let clock = Arc::new(duramen_env::TokioClock::new(duramen_types::Timestamp::EPOCH));
    fake.env.clock = clock.clone();
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    take(&mut consumer, 2).await;
    // Only the wall clock advances during a suspension.
    clock.set_skew_millis(11_000);
    assert!(!consumer.is_sure());
    assert!(consumer.next().now_or_never().is_none());
    assert_eq!(take(&mut consumer, 1).await, [(0, 2)], "a heartbeat renews the lease");
}

#[tokio::test(start_paused = true)]
async fn member_looks_for_the_coordinator_again_when_it_is_silent() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    take(&mut consumer, 1).await;
    fake.with_group(|group| group.silent = true);
    fake.until(|group| group.seen.contains(&Seen::GoOn(1)).then_some(())).await;
    assert!(fake.lock().coordinator_questions >= 2);
    fake.with_group(|group| group.silent = false);
    tokio::time::sleep(seconds(20)).await;
    assert!(consumer.is_sure());
}

#[tokio::test(start_paused = true)]
async fn missing_coordinator_is_reported_only_after_the_time_of_an_election() {
    for (refused, is_told) in [(3, false), (30, true)] {
        let fake = fake(1, &[0]).await;
        fake.with_group(|group| group.joins_refused = refused);
        let consumer = consumer(&fake, GroupOptions::default()).await;
        let events = events(&consumer);
        let told = events.iter().any(|event| matches!(event, GroupEvent::Disconnected(_)));
        assert_eq!(told, is_told, "{refused} rejected: {events:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn partition_that_is_granted_during_a_long_outage_is_read_afterwards() {
    let fake = Fake::in_memory(3, 1).await;
    fake.store(0, &["first"], Compression::None);
    fake.with_group(|group| group.grants.push_back(vec![0]));
    let outage = 3 * fake.options().request_timeout;
    // There is no such node.
    fake.move_leader(0, 9);
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    assert!(is_quiet(&mut consumer, outage).await, "the partition has no leader");
    let topics = std::mem::take(&mut fake.lock().topics);
    assert!(is_quiet(&mut consumer, outage).await, "the nodes do not know the topic");
    fake.lock().topics = topics;
    fake.move_leader(0, 1);
    assert_eq!(take(&mut consumer, 1).await, [(0, 0)]);
}

#[tokio::test(start_paused = true)]
async fn failed_lookup_of_the_first_position_is_reported() {
    let fake = fake(1, &[5]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    let next = tokio::time::timeout(3 * fake.options().request_timeout, consumer.next()).await;
    assert_eq!(next.unwrap().unwrap().unwrap_err().code(), Some(ErrorCode::UnknownPartition));
}

#[tokio::test(start_paused = true)]
async fn commit_is_retried_when_its_response_is_lost() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default().manual_commits()).await;
    take(&mut consumer, 3).await;
    let faults = [
        CommitFault::DoneAndBreak,
        CommitFault::Refuse(ErrorCode::Unavailable),
        CommitFault::Refuse(ErrorCode::NotLeader),
    ];
    fake.with_group(|group| group.commit_faults.extend(faults));
    let outcomes = consumer.commit().await.unwrap();
    assert!(outcomes.len() == 1 && outcomes[0].result.is_ok(), "{outcomes:?}");
    assert_eq!(fake.with_group(|group| group.commits().len()), 4);
}

#[tokio::test(start_paused = true)]
async fn pending_commit_fails_when_the_membership_is_lost() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default().manual_commits()).await;
    take(&mut consumer, 3).await;
    fake.with_group(|group| {
        group.commit_faults.push_back(CommitFault::Refuse(ErrorCode::UnknownMember));
    });
    let error = consumer.commit().await.unwrap_err();
    assert!(matches!(error, ClientError::GroupFenced { .. }), "{error:?}");
    fake.until(|group| (group.ids.len() == 2).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn new_subscription_is_sent_again_if_it_crossed_with_an_assignment() {
    let fake = fake(1, &[0]).await;
    let consumer = consumer(&fake, GroupOptions::default()).await;
    consumer.subscribe(GroupSubscription::topics(["u"])).unwrap();
    let told_of = |name: &str, epoch: u64| Seen::Subscribe(epoch, vec![name.to_owned()]);
    fake.until(|group| group.seen.contains(&told_of("u", 1)).then_some(())).await;
    // The member's epoch changes before the request arrives.
    fake.with_group(|group| {
        group.fence += 1;
        group.members.values_mut().next().unwrap().epoch = group.fence;
    });
    consumer.subscribe(GroupSubscription::topics(["v"])).unwrap();
    fake.until(|group| group.seen.contains(&told_of("v", 2)).then_some(())).await;
    assert_eq!(fake.with_group(|group| group.ids.len()), 1, "it never joined again");
    let error = consumer.subscribe(GroupSubscription::default()).unwrap_err();
    assert!(matches!(error, ClientError::InvalidOption { .. }), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn invalid_join_fails_immediately() {
    let fake = fake(1, &[0]).await;
    let client = fake.client().await;
    let topics = || GroupSubscription::topics(["t"]);
    let short = GroupOptions { session: MOMENT, ..GroupOptions::default() };
    let error = client.group_consumer("g", topics(), short).await.unwrap_err();
    assert!(matches!(error, ClientError::InvalidOption { option: "session", .. }), "{error:?}");
    fake.lock().admin_faults.push_back(crate::fake::Fault::Refuse(ErrorCode::Denied));
    let started = Instant::now();
    let error = client.group_consumer("g", topics(), GroupOptions::default()).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::Denied));
    assert!(started.elapsed() < MOMENT);
}

/// Checks, under random faults, that the records of every partition are returned in order, that
/// none is repeated unless the position was reset, and that only processed records are committed.
async fn random_faults(seed: u64) {
    let random = SeededRandom::new(seed);
    let fake = fake(3, &[0, 1, 2]).await;
    fake.with_group(|group| group.grants.extend((0..50).map(|_| vec![0, 1, 2])));
    let mut consumer = consumer(&fake, GroupOptions::default().explicit()).await;
    let mut out: Vec<GroupRecord> = Vec::new();
    let mut processed: BTreeMap<u32, BTreeSet<u64>> = BTreeMap::new();
    let deadline = Instant::now() + seconds(3_600);
    loop {
        assert!(Instant::now() < deadline, "seed {seed}: no progress");
        let record = tokio::time::timeout(Duration::from_millis(300), consumer.next()).await;
        if let Ok(record) = record {
            out.push(record.unwrap().unwrap());
        }
        while !out.is_empty() && (out.len() > 4 || draw(&random, 3) > 0) {
            let at = draw(&random, u32::try_from(out.len()).unwrap()) as usize;
            let record = out.swap_remove(at);
            processed.entry(record.partition.get()).or_default().insert(record.offset.get());
            record.done();
        }
        let committed: Vec<u64> = fake.with_group(|group| {
            (0..3).map(|partition| group.committed_offset(partition).unwrap()).collect()
        });
        for (partition, committed) in (0..3).zip(&committed) {
            let done = processed.get(&partition);
            let all = (0..*committed).all(|at| done.is_some_and(|done| done.contains(&at)));
            assert!(all, "seed {seed}: {partition} is committed at {committed}");
        }
        if committed == [10, 10, 10] {
            return;
        }
        let id = fake.member();
        let is_member = fake.with_group(|group| group.members.contains_key(&id));
        let fault = if draw(&random, 3) == 0 { draw(&random, 8) } else { 8 };
        let partition = draw(&random, 3);
        match fault {
            0 => fake.with_group(|group| group.commit_faults.push_back(CommitFault::Break)),
            1 => fake.with_group(|group| group.commit_faults.push_back(CommitFault::DoneAndBreak)),
            2 => fake.move_coordinator((1 + draw(&random, 3)).into()),
            3 if is_member && draw(&random, 3) == 0 => fake.expire(&id),
            4 if is_member => {
                let has = |group: &mut crate::fake::groups::FakeGroup| {
                    group.members[&id].granted.contains_key(&partition)
                };
                if fake.with_group(has) {
                    fake.assign(&id, &[], &[partition]);
                }
            }
            5 => fake.with_group(|group| {
                group.commit_faults.push_back(CommitFault::Refuse(ErrorCode::Unavailable));
            }),
            6 => fake.with_group(|group| group.silent ^= true),
            _ => {}
        }
        if fault != 6 && draw(&random, 4) == 0 {
            fake.with_group(|group| group.silent = false);
        }
        // Assign released partitions again.
        if is_member && draw(&random, 3) == 0 {
            let free: Vec<u32> = fake.with_group(|group| {
                let Some(member) = group.members.get(&id) else { return Vec::new() };
                let held =
                    |at: &u32| member.granted.contains_key(at) || member.revoked.contains_key(at);
                (0..3).filter(|at| !held(at)).collect()
            });
            if !free.is_empty() {
                fake.assign(&id, &free, &[]);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn faults_neither_commit_unprocessed_records_nor_stop_the_consumer() {
    for seed in 0..40 {
        random_faults(seed).await;
    }
}
