//! Tests the choice of replicas, and the plan file.

use duramen_metadata::{Partition, Replica};
use duramen_types::{
    ClusterId, LogIndex, NodeId, Offset, PartitionId, ReplicaId, Term, Timestamp, TopicId,
    TopicPartition,
};

use super::format::{Survey, SurveyedReplica, Surveys};
use super::plan::{PartitionPlan, Plan};

const fn replica(id: u64) -> Replica {
    Replica { node: NodeId::new(id), id: ReplicaId::new(id), formed: false }
}

fn found(id: u64, (term, index): (u64, u64), voters: &[[u64; 3]]) -> SurveyedReplica {
    SurveyedReplica {
        node: NodeId::new(id),
        end_offset: Offset::new(index),
        append_time: Timestamp::MIN,
        id: ReplicaId::new(id),
        last: Some((Term::new(term), LogIndex::new(index))),
        voters: voters.iter().map(|set| set.map(ReplicaId::new).into()).collect(),
        has_learners: false,
    }
}

/// Plans a partition on the nodes 1 to 3. Returns whether it is at risk, its replicas afterwards,
/// and its first offset.
fn plan(found: &[&SurveyedReplica]) -> (bool, Vec<u64>, u64) {
    let (replicas, first_offset) = ([1, 2, 3].map(replica).into(), Offset::new(6));
    let placed = Partition { replicas, first_offset, ..Partition::default() };
    let plan = PartitionPlan::new(&placed, found);
    let next = plan.place(&placed, found, replica(9));
    let ids = next.next_replica_ids().into_iter().map(ReplicaId::get);
    (plan.is_at_risk, ids.collect(), next.first_offset.get())
}

#[test]
fn majority_keeps_all_of_its_replicas() {
    let (one, two) = (found(1, (1, 8), &[[1, 2, 3]]), found(2, (1, 9), &[[1, 2, 3]]));
    assert_eq!(plan(&[&one, &two]), (false, vec![1, 2], 6));
    assert_eq!(plan(&[&one]), (true, vec![1], 6));
}

#[test]
fn later_term_wins_over_a_longer_log_even_if_the_metadata_lacks_the_replica() {
    let (long, late) = (found(1, (1, 9), &[[1, 2, 3]]), found(4, (2, 5), &[[2, 3, 4]]));
    assert_eq!(plan(&[&long, &late]), (true, vec![4], 5));
}

#[test]
fn change_of_voters_needs_both_majorities() {
    let joint = [[1, 2, 3], [2, 3, 4]];
    let [one, two, four] = [1, 2, 4].map(|id| found(id, (1, 10 - id), &joint));
    assert_eq!(plan(&[&one, &two]), (true, vec![1], 6));
    assert_eq!(plan(&[&one, &two, &four]), (false, vec![1], 6));
}

#[test]
fn replica_of_a_node_without_its_journal_is_no_part_of_a_majority() {
    let all = [1, 2, 3].map(|id| found(id, (1, 10 - id), &[[1, 2, 3]]));
    let placed = Partition { replicas: [1, 2, 3].map(replica).into(), ..Partition::default() };
    for (count, is_at_risk) in [(2, true), (3, false)] {
        let found: Vec<_> = all.iter().take(count).collect();
        let mut plan = PartitionPlan::new(&placed, &found);
        assert!(plan.is_intact);
        plan.distrust(&[all[0].node], &found);
        assert_eq!((plan.is_at_risk, plan.is_intact), (is_at_risk, false));
        assert_eq!(plan.best.map(|best| best.id), Some(all[0].id));
    }
}

#[test]
fn partition_without_a_survivor_restarts_empty() {
    assert_eq!(plan(&[]), (true, vec![9], 0));
}

#[test]
fn plan_file_has_fixed_bytes_and_a_checksum() {
    let text = Surveys::default().encode();
    assert_eq!(text, "duramen-recovery-1 vfHvyQAAAAAAAAAAAAAAAAAAAAAA\n");
    assert_eq!(Surveys::decode(text.as_bytes()).unwrap(), Surveys::default());
    assert!(Surveys::decode(text.replacen("AAAA", "AABA", 1).as_bytes()).is_err());
}

#[test]
fn partition_whose_addition_was_lost_ends_at_zero() {
    let id = |topic, partition| TopicPartition {
        topic: TopicId::from_bytes([topic; 16]),
        partition: PartitionId::new(partition),
    };
    let survivor = found(1, (1, 8), &[[1, 2, 3]]);
    let plan = Plan {
        cluster: ClusterId::NIL,
        state: Default::default(),
        lost: Vec::new(),
        partitions: [(id(1, 0), PartitionPlan::new(&Partition::default(), &[&survivor]))].into(),
        metadata: survivor,
        is_metadata_at_risk: true,
    };
    let ends = [id(1, 0), id(1, 1), id(2, 0)].map(|id| plan.end_offset(id).map(Offset::get));
    assert_eq!(ends, [Some(8), Some(0), None]);
}

#[test]
fn damaged_directory_beside_its_replacement_is_no_lost_journal() {
    let topic = TopicId::from_bytes([1; 16]);
    let ids = [0, 1].map(|it| TopicPartition { topic, partition: PartitionId::new(it) });
    let survey = |damaged: &[TopicPartition]| Survey {
        node: NodeId::new(1),
        incarnation: ReplicaId::new(1),
        cluster: ClusterId::from_bytes([2; 16]),
        metadata: None,
        replicas: ids.map(|id| (id, found(1, (1, 5), &[[1, 2, 3]]))).into(),
        damaged: damaged.iter().copied().collect(),
    };
    assert!(!survey(&ids[..1]).has_lost_journal());
    assert!(survey(&ids).has_lost_journal());
}
