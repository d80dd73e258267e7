//! Tests of the group administration with a fake cluster.

use super::*;
use crate::fake::{Fake, Fault};
use crate::{Compression, GroupOptions, ReplayOptions, Start};

const P0: PartitionId = PartitionId::new(0);

/// Creates two partitions with ten records each. Group `g` has committed offset 4 in the first one.
async fn fake() -> Fake {
    let fake = Fake::in_memory(2, 2).await;
    for partition in 0..2 {
        let values: Vec<String> = (0..10).map(|value| value.to_string()).collect();
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        fake.store(partition, &values, Compression::None);
    }
    fake.with_group(|group| group.commit(0, 4));
    fake
}

fn at(plan: &ResetPlan) -> Vec<(u32, u64, Option<Clamp>)> {
    let place =
        |step: &ResetStep| (step.to.partition.partition.get(), step.to.offset.get(), step.clamped);
    plan.steps.iter().map(place).collect()
}

#[tokio::test(start_paused = true)]
async fn planned_offsets_are_within_the_retained_range() {
    let fake = fake().await;
    fake.lock().partition("t", 0).log_start = 2;
    let groups = fake.client().await.groups();
    let plan = async |to: ResetTo| groups.plan_reset("g", &ResetScope::All, &to).await.unwrap();
    assert_eq!(at(&plan(ResetTo::Earliest).await), [(0, 2, None)]);
    assert_eq!(at(&plan(ResetTo::Latest).await), [(0, 10, None)]);
    assert_eq!(at(&plan(ResetTo::Current).await), [(0, 4, None)]);
    assert_eq!(at(&plan(ResetTo::Shift(3)).await), [(0, 7, None)]);
    let early = Some(Clamp::ToLogStart(-1));
    assert_eq!(at(&plan(ResetTo::Shift(-5)).await), [(0, 2, early)]);
    let late = Some(Clamp::ToHighWatermark(99));
    assert_eq!(at(&plan(ResetTo::Offset(Offset::new(99))).await), [(0, 10, late)]);
    let whole = ResetScope::Only(vec![("t".into(), None)]);
    let plan = groups.plan_reset("g", &whole, &ResetTo::Shift(1)).await.unwrap();
    assert_eq!((at(&plan), plan.skipped.len()), (vec![(0, 5, None)], 1));
    assert_eq!(plan.skipped[0].1, SkipReason::NeverCommitted);
}

#[tokio::test(start_paused = true)]
async fn thousands_of_offsets_are_set_and_described_in_parts() {
    const COUNT: u32 = 4_500;
    let fake = fake().await;
    let groups = fake.client().await.groups();
    let offset = |partition| GroupOffset {
        metadata: "m".repeat(100),
        ..GroupOffset::new(
            NamedPartition::new("t", PartitionId::new(partition)),
            Offset::new(u64::from(partition)),
        )
    };
    let offsets: Vec<GroupOffset> = (0..COUNT).map(offset).collect();
    let before = groups.describe("g").await.unwrap().fence;
    let fence = groups.reset("g", &offsets, Some(before)).await.unwrap();
    assert_eq!(fence, before + 3, "the first request takes 2,000 offsets");
    let found = groups.describe("g").await.unwrap();
    assert_eq!(found.fence, fence);
    assert!(found.partitions.iter().map(|found| found.partition.partition.get()).eq(0..COUNT));
    assert!(offsets.iter().all(|offset| found.is_reset_to(offset)));
    let long = GroupOffset { metadata: "m".repeat(4_096), ..offset(0) };
    let parts = in_requests(&vec![long; 300], GroupOffset::to_wire).len();
    assert_eq!(parts, 3, "of 512 KiB");
    assert_eq!(in_requests(&[], GroupOffset::to_wire), [&[]], "creates the group");
}

#[tokio::test(start_paused = true)]
async fn plan_is_applied_unless_the_group_has_changed() {
    let fake = fake().await;
    let groups = fake.client().await.groups();
    let exported = groups.export("g").await.unwrap();
    let plan = groups.plan_reset("g", &ResetScope::All, &ResetTo::Earliest).await.unwrap();
    fake.with_group(|group| group.fence += 1);
    let error = groups.apply(&plan, false).await.unwrap_err();
    assert!(matches!(error, ClientError::GroupChanged { .. }), "{error:?}");
    groups.apply(&plan, true).await.unwrap();
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(0));
    let back = ResetTo::Exported(exported);
    let plan = groups.plan_reset("g", &ResetScope::All, &back).await.unwrap();
    // The response is lost, and the fence has changed before the second attempt. The coordinator is
    // already known, so the fault does not affect the call that finds it.
    fake.lock().admin_faults.push_back(Fault::StoreAndDrop);
    groups.apply(&plan, false).await.unwrap();
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(4));
}

#[tokio::test(start_paused = true)]
async fn groups_are_listed_from_all_nodes_and_missing_shards_are_reported() {
    let fake = fake().await;
    let groups = fake.client().await.groups();
    fake.lock().shard_count = 3;
    let list = groups.list().await.unwrap();
    assert_eq!((list.groups.len(), list.shards_missing), (1, vec![2]));
    assert!(groups.commit("g", &[], Some(7)).await.is_err());
    groups.delete_group("g").await.unwrap();
    let error = groups.describe("g").await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UnknownGroup));
}

#[tokio::test(start_paused = true)]
async fn replay_ends_at_its_end_and_resumes_at_its_committed_offset() {
    let fake = fake().await;
    let client = fake.client().await;
    let options = ReplayOptions {
        from: Start::Offset(Offset::new(3)),
        partitions: Some(vec![P0]),
        records_per_second: Some(10),
        ..ReplayOptions::default()
    };
    let started = tokio::time::Instant::now();
    let mut replay = client.replay("g", "x", "t", options.clone()).await.unwrap();
    for at in 3..6 {
        assert_eq!(replay.next().await.unwrap().unwrap().offset.get(), at);
    }
    assert!(started.elapsed().as_millis() >= 200);
    replay.close().await.unwrap();
    fake.store(0, &["later"], Compression::None);
    let mut replay = client.replay("g", "x", "t", options).await.unwrap();
    let mut seen = Vec::new();
    while let Some(record) = replay.next().await {
        seen.push(record.unwrap().offset.get());
    }
    assert_eq!(seen, [6, 7, 8, 9]);
    replay.close().await.unwrap();
    assert_eq!(fake.lock().group("g.replay.x").committed_offset(0), Some(10));
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(4));
}

#[tokio::test(start_paused = true)]
async fn shift_with_a_lost_response_does_not_request_a_new_plan() {
    let fake = fake().await;
    let groups = fake.client().await.groups();
    let plan = groups.plan_reset("g", &ResetScope::All, &ResetTo::Shift(2)).await.unwrap();
    fake.lock().admin_faults.push_back(Fault::StoreAndDrop);
    // A member commits between the reset and its retry.
    let commit =
        fake.until(|group| (group.committed_offset(0) == Some(6)).then(|| group.commit(0, 7)));
    let (applied, ()) = tokio::join!(groups.apply(&plan, false), commit);
    assert!(matches!(applied, Err(ClientError::UnknownOutcome { .. })), "{applied:?}");
}

#[tokio::test(start_paused = true)]
async fn partly_applied_reset_does_not_request_a_new_plan() {
    let fake = fake().await;
    let groups = fake.client().await.groups();
    let fence = groups.describe("g").await.unwrap().fence;
    let offset = GroupOffset::new(NamedPartition::new("t", P0), Offset::new(6));
    let offsets = vec![offset; limits::COMMIT_PARTITIONS_MAX + 1];
    fake.lock().admin_faults.extend([Fault::None, Fault::Refuse(ErrorCode::GroupChanged)]);
    let applied = groups.reset("g", &offsets, Some(fence)).await;
    assert!(matches!(applied, Err(ClientError::UnknownOutcome { .. })), "{applied:?}");
}

/// Resets to the committed offset. The first attempt is lost, and the group changes before the second.
async fn lose_reset(fake: &Fake, metadata: &str) -> Result<u64, ClientError> {
    let groups = fake.client().await.groups();
    let fence = groups.describe("g").await.unwrap().fence;
    let mut offset = GroupOffset::new(NamedPartition::new("t", P0), Offset::new(4));
    offset.metadata = metadata.to_owned();
    fake.with_group(|group| group.fence += 1);
    fake.lock().admin_faults.push_back(Fault::Refuse(ErrorCode::UnknownOutcome));
    groups.reset("g", &[offset], Some(fence)).await
}

#[tokio::test(start_paused = true)]
async fn lost_reset_is_not_confirmed_while_a_member_reads() {
    let fake = fake().await;
    lose_reset(&fake, "").await.unwrap();
    fake.with_group(|group| group.grants.push_back(vec![0]));
    let client = fake.client().await;
    let topics = GroupSubscription::topics(["t"]);
    let mut member = client.group_consumer("g", topics, GroupOptions::default()).await.unwrap();
    let _unfinished = member.next().await.unwrap().unwrap();
    let reset = lose_reset(&fake, "").await;
    assert!(matches!(reset, Err(ClientError::UnknownOutcome { .. })), "{reset:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_reset_is_not_confirmed_without_its_metadata() {
    let reset = lose_reset(&fake().await, "new").await;
    assert!(matches!(reset, Err(ClientError::UnknownOutcome { .. })), "{reset:?}");
}

#[tokio::test(start_paused = true)]
async fn refusal_after_a_lost_response_leaves_the_reset_unknown() {
    let fake = fake().await;
    let groups = fake.client().await.groups();
    let plan = groups.plan_reset("g", &ResetScope::All, &ResetTo::Shift(2)).await.unwrap();
    fake.lock().admin_faults.extend([Fault::StoreAndDrop, Fault::Refuse(ErrorCode::Denied)]);
    let applied = groups.apply(&plan, false).await;
    assert!(matches!(applied, Err(ClientError::UnknownOutcome { .. })), "{applied:?}");
}

#[tokio::test(start_paused = true)]
async fn reset_with_a_lost_response_adopts_no_later_fence() {
    let fake = fake().await;
    let groups = fake.client().await.groups();
    let plan = groups.plan_reset("g", &ResetScope::All, &ResetTo::Shift(2)).await.unwrap();
    fake.lock().admin_faults.push_back(Fault::StoreAndDrop);
    let change = fake.until(|it| (it.committed_offset(0) == Some(6)).then(|| it.fence += 1));
    let (applied, ()) = tokio::join!(groups.apply(&plan, false), change);
    assert!(matches!(applied, Err(ClientError::UnknownOutcome { .. })), "{applied:?}");
}
