//! Fills group shards with more data than fits into one message between nodes. The data must
//! survive restarts, and a new replica must receive all of it. `DURAMEN_MEMBERS` sets the number of
//! members with long subscriptions, up to 200.

use duramen_broker::limits::COMMIT_OFFSETS_MAX;
use duramen_metadata::GROUPS_TOPIC;
use duramen_proto::v1;
use duramen_tests::processes::{
    Cluster, Member, Outcome, coordinator, eventually, refused, say, size,
};
use futures::{StreamExt as _, TryStreamExt as _};

use super::{cluster_with, describe, program};

/// Number of groups with offsets. All belong to the same shard.
const GROUPS: usize = 110;

/// Number of commits per group. All commits together are enough for a snapshot.
const COMMITS: u32 = 50;

/// Number of offsets per commit.
const OFFSETS: u32 = 2;

/// Maximum length of an offset's metadata.
const METADATA_BYTES: usize = 4_096;

/// Number of groups that commit, and of members that join, at the same time.
const IN_PARALLEL: usize = 16;

/// Maximum number of topics in a subscription.
const NAMES: usize = 1_000;

/// Maximum length of a topic's name.
const NAME_BYTES: usize = 249;

/// The topic that all members read.
const TOPIC: &str = "orders";

/// Returns the names of groups that belong to the same shard.
async fn groups_of_one_shard(cluster: &Cluster) -> Outcome<Vec<String>> {
    let (_, mut wire) = coordinator(cluster, "size-0").await?;
    let mut names = Vec::new();
    let mut shard = None;
    for number in 0.. {
        let group = format!("size-{number}");
        let request = v1::FindCoordinatorRequest { group: group.clone() };
        let found = wire.groups.find_coordinator(request).await?.into_inner();
        if *shard.get_or_insert(found.shard) == found.shard {
            names.push(group);
        }
        if names.len() == GROUPS {
            break;
        }
    }
    Ok(names)
}

fn metadata(group: &str, partition: u32) -> String {
    let text = format!("{group}/{partition};");
    text.repeat(METADATA_BYTES / text.len() + 1)[..METADATA_BYTES].to_owned()
}

/// Returns an offset in a partition of a topic that does not exist.
fn offset_at(partition: u32) -> v1::OffsetCommit {
    let topic_id = vec![7; 16].into();
    let at = v1::TopicPartition { topic_id, partition, ..v1::TopicPartition::default() };
    let offset = u64::from(partition) + 1;
    v1::OffsetCommit { partition: Some(at), offset, ..v1::OffsetCommit::default() }
}

fn offset_of(group: &str, partition: u32) -> v1::OffsetCommit {
    v1::OffsetCommit { metadata: metadata(group, partition), ..offset_at(partition) }
}

/// Commits all offsets of a group.
async fn fill(cluster: &Cluster, group: &str) -> Outcome {
    let (_, mut wire) = coordinator(cluster, group).await?;
    for commit in 0..COMMITS {
        let partitions = commit * OFFSETS..(commit + 1) * OFFSETS;
        let offsets = partitions.map(|partition| offset_of(group, partition)).collect();
        let request = v1::CommitOffsetsRequest { group: group.to_owned(), offsets, fence: None };
        let answer = eventually("the coordinator responds", async || {
            let answer = wire.groups.commit_offsets(request.clone()).await;
            match answer.as_ref().map_err(refused) {
                Err(Ok(error)) if is_temporary(&error) => {
                    wire = coordinator(cluster, group).await?.1;
                    Err(error.message.into())
                }
                _ => Ok(answer),
            }
        });
        assert_eq!(answer.await??.into_inner().refused, []);
    }
    Ok(())
}

/// Whether a client would retry. A busy coordinator can lose its lease for a moment.
fn is_temporary(error: &v1::Error) -> bool {
    matches!(error.code(), v1::ErrorCode::NotLeader | v1::ErrorCode::Unavailable)
}

/// Checks every offset of every group.
async fn check(cluster: &Cluster, groups: &[String]) -> Outcome {
    for group in groups {
        let described = describe(cluster, group).await?.map_err(|error| error.message)?;
        assert_eq!(described.partitions.len(), usize::try_from(COMMITS * OFFSETS)?, "{group}");
        for found in described.partitions {
            let partition = found.partition.ok_or("an offset without a partition")?.partition;
            let committed = found.committed.ok_or("a partition without an offset")?;
            assert_eq!(committed.offset, u64::from(partition) + 1);
            assert_eq!(committed.metadata, metadata(group, partition));
        }
    }
    Ok(())
}

/// Makes a node the coordinator of a group. While the other nodes restart, the wanted node is the
/// first one that starts an election.
async fn make_coordinator(cluster: &mut Cluster, group: &str, wanted: u64) -> Outcome {
    for _ in 0..12 {
        let (leader, _) = coordinator(cluster, group).await?;
        if leader == wanted {
            return Ok(());
        }
        let other = 6 - leader - wanted;
        cluster.node(other).terminate().await?;
        cluster.node(leader).terminate().await?;
        for node in [other, leader] {
            cluster.node(node).start()?;
        }
        for node in [other, leader] {
            cluster.node(node).wait_ready().await?;
        }
    }
    Err(format!("node {wanted} never coordinates the group").into())
}

/// Restarts every node. Returns the sizes of the snapshots that are larger than a message.
async fn restart_each(cluster: &mut Cluster) -> Outcome<Vec<u64>> {
    // Otherwise, the preferred replica would take over from the one that the test wants to ask.
    cluster.client().await?.admin().set_balance_paused(true).await?;
    let mut snapshots = Vec::new();
    for node in 1..=3 {
        let node = cluster.node(node);
        node.terminate().await?;
        for dir in node.replica_dirs()? {
            let bytes = std::fs::metadata(dir.join("snapshot")).map_or(0, |file| file.len());
            snapshots.extend((bytes > 32 << 20).then_some(bytes));
        }
        node.start()?;
        node.wait_ready().await?;
    }
    say(format_args!("large snapshots: {snapshots:?} bytes"));
    Ok(snapshots)
}

/// Replaces the replicas of a node, and makes it the coordinator of `group`, so that it must
/// respond from what it has received.
async fn replace_replicas(cluster: &mut Cluster, group: &str) -> Outcome {
    let (leader, _) = coordinator(cluster, group).await?;
    let victim = leader % 3 + 1;
    cluster.replace_replicas(victim).await?;
    cluster.wait_in_sync(GROUPS_TOPIC, 3).await?;
    make_coordinator(cluster, group, victim).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn offsets_of_a_large_shard_survive_restarts_and_a_replaced_replica() {
    let mut cluster = Cluster::start(&program(), 3).await.unwrap();
    let groups = groups_of_one_shard(&cluster).await.unwrap();
    let filling = futures::stream::iter(&groups).map(|group| fill(&cluster, group));
    filling.buffer_unordered(IN_PARALLEL).try_collect::<()>().await.unwrap();
    check(&cluster, &groups).await.unwrap();
    let snapshots = restart_each(&mut cluster).await.unwrap();
    assert_eq!(snapshots.len(), 3, "every node starts from a large snapshot");
    check(&cluster, &groups).await.unwrap();
    replace_replicas(&mut cluster, &groups[0]).await.unwrap();
    check(&cluster, &groups).await.unwrap();
    cluster.passed();
}

/// Returns the request of a member that subscribes to [`TOPIC`] and to topics that do not exist.
fn wide_join(group: &str, member: usize) -> v1::JoinGroup {
    let missing = (1..NAMES).map(|number| {
        let name = format!("{member}-{number}-");
        format!("{name}{}", "x".repeat(NAME_BYTES - name.len()))
    });
    let topics = std::iter::once(TOPIC.to_owned()).chain(missing).collect();
    v1::JoinGroup {
        group: group.to_owned(),
        member_id: format!("member-{member}"),
        subscription: Some(v1::Subscription { topics, pattern: String::new() }),
        session_ms: 1_800_000,
        ..v1::JoinGroup::default()
    }
}

/// Waits until the group with many names has an assignment, and commits an offset of another group
/// in its shard.
async fn check_wide(cluster: &Cluster, members: usize, groups: &[String]) -> Outcome {
    let (wide, other) = (&groups[0], &groups[1]);
    eventually("the group is stable", async || {
        let described = describe(cluster, wide).await?.map_err(|error| error.message)?;
        let granted = described.members.iter().map(|member| member.granted.len()).sum::<usize>();
        let subscription = |member: &v1::GroupMember| {
            let shown = member.subscription.as_ref().map_or(0, |found| found.topics.len());
            shown + usize::try_from(member.topics_omitted).unwrap_or(usize::MAX)
        };
        let names: usize = described.members.iter().map(subscription).sum();
        let found = (described.phase(), described.members.len(), granted, names);
        let expected = (v1::GroupPhase::Stable, members, 1, members * NAMES);
        if found == expected { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await?;
    let (_, mut wire) = coordinator(cluster, other).await?;
    let offsets = vec![offset_of(other, 0)];
    let request = v1::CommitOffsetsRequest { group: other.to_owned(), offsets, fence: None };
    wire.groups.commit_offsets(request).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn members_with_the_longest_subscriptions_do_not_stop_their_shard() {
    let (mut cluster, _client) = cluster_with(TOPIC, 1).await.unwrap();
    let groups = groups_of_one_shard(&cluster).await.unwrap();
    let members = usize::try_from(size("DURAMEN_MEMBERS", 20)).unwrap();
    let join = async |member| {
        let join = wide_join(&groups[0], member);
        eventually("a member joins", async || Member::join_as(&cluster, join.clone()).await).await
    };
    let joining = futures::stream::iter(0..members).map(join).buffer_unordered(IN_PARALLEL);
    let joined: Vec<Member> = joining.try_collect().await.unwrap();
    check_wide(&cluster, members, &groups).await.unwrap();
    drop(joined);
    restart_each(&mut cluster).await.unwrap();
    check_wide(&cluster, members, &groups).await.unwrap();
    replace_replicas(&mut cluster, &groups[0]).await.unwrap();
    check_wide(&cluster, members, &groups).await.unwrap();
    cluster.passed();
}

/// Commits offsets of consecutive partitions of the first group. Looks up the coordinator with the
/// second one, which is empty. An error without a type is returned as the default error.
async fn commit_all(
    cluster: &Cluster,
    groups: &[String],
    partitions: std::ops::Range<u32>,
    metadata: &str,
) -> Outcome<Result<v1::CommitOffsetsResponse, v1::Error>> {
    let offset = |partition| v1::OffsetCommit { metadata: metadata.into(), ..offset_at(partition) };
    let offsets = partitions.map(offset).collect();
    let request = v1::CommitOffsetsRequest { group: groups[0].clone(), offsets, fence: None };
    eventually("the coordinator responds", async || {
        let (_, mut wire) = coordinator(cluster, &groups[1]).await?;
        let error = match wire.groups.commit_offsets(request.clone()).await {
            Ok(answer) => return Ok(Ok(answer.into_inner())),
            Err(status) => refused(&status).unwrap_or_default(),
        };
        if is_temporary(&error) { Err(error.message.into()) } else { Ok(Err(error)) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn group_with_all_its_offsets_is_described_completely() {
    let mut cluster = Cluster::start(&program(), 3).await.unwrap();
    let groups = groups_of_one_shard(&cluster).await.unwrap();
    let (step, max) = (u32::try_from(COMMIT_OFFSETS_MAX).unwrap(), 100_000);
    for first in (0..max).step_by(COMMIT_OFFSETS_MAX) {
        let answer = commit_all(&cluster, &groups, first..first + step, "").await.unwrap();
        assert_eq!(answer.unwrap().refused, []);
    }
    let error = commit_all(&cluster, &groups, 0..step + 1, "").await.unwrap().unwrap_err();
    assert_eq!(error.code(), v1::ErrorCode::InvalidRequest, "{}", error.message);
    let answer = commit_all(&cluster, &groups, max..max + 1, "").await.unwrap().unwrap();
    assert_eq!(answer.refused.len(), 1, "the group is full");
    let metadata = "m".repeat(METADATA_BYTES);
    let larger = commit_all(&cluster, &groups, 0..300, &metadata).await.unwrap();
    assert_eq!(larger, Err(v1::Error::default()), "a request of more than 1 MiB");
    commit_all(&cluster, &groups, 0..200, &metadata).await.unwrap().unwrap();
    restart_each(&mut cluster).await.unwrap();
    replace_replicas(&mut cluster, &groups[1]).await.unwrap();
    let client = cluster.client().await.unwrap();
    let described = client.groups().describe(&groups[0]).await.unwrap();
    assert!(described.partitions.iter().map(|found| found.partition.partition.get()).eq(0..max));
    let committed = described.partitions.iter().filter_map(|found| found.committed.as_ref());
    let metadata: usize = committed.map(|committed| committed.metadata.len()).sum();
    assert_eq!(metadata, 200 * METADATA_BYTES);
    let first_page = eventually("the coordinator responds", async || {
        Ok(describe(&cluster, &groups[0]).await?.map_err(|error| error.message)?)
    });
    assert!(first_page.await.unwrap().partitions.len() < described.partitions.len());
    cluster.passed();
}
