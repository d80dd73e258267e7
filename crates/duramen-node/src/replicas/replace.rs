//! The replacement of a partition's replicas, carried out by the partition's leader.
//!
//! ```text
//!  formed ─▶ learner ─▶ caught up ─▶ Promote ─▶ voters change ─▶ Finish
//!                                    (metadata)  (joint, Raft)    (metadata)
//! ```
//! The next step is a function of the metadata and of the group's members, so a new leader
//! continues where the last one stopped. The copy of the metadata here may be outdated: the voters
//! change only from exactly the replicas that a promoting replacement names, and ids are never
//! reused, so a leader with an outdated copy finds other voters and does nothing.

use std::collections::{BTreeMap, BTreeSet};

use duramen_metadata::{
    AdvanceReplacement, Command, Outcome, Partition, Replacement, ReplacementStep, Replica,
};
use duramen_raft::{GroupMembers, RaftGroup, ReplicaLag};
use duramen_types::{ReplicaId, TopicPartition};
use futures::StreamExt as _;
use tokio::time::Instant;

use crate::limits;
use crate::local_node::LocalNode;
use crate::local_node::scan::Scan;

/// The next step of a replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// No step is needed or possible now.
    Nothing,
    /// Remove a learner whose replacement was cancelled.
    RemoveLearner(ReplicaId),
    /// Make a new replica a learner.
    AddLearner(ReplicaId),
    /// Announce in the metadata that the voters will change.
    Promote,
    /// This replica leaves: transfer leadership to one that stays.
    HandOver,
    /// Change the voters.
    Change {
        /// The current voters.
        from: BTreeSet<ReplicaId>,
        /// The new voters.
        to: BTreeSet<ReplicaId>,
    },
    /// Record in the metadata that the voters have changed.
    Finish,
}

/// A partition's group as its leader sees it.
struct View {
    own: ReplicaId,
    members: GroupMembers,
    /// Whether the last change of members is complete and committed.
    settled: bool,
    /// Replicas that responded recently, including the leader.
    answering: BTreeSet<ReplicaId>,
    /// Responding replicas that lag by only a few entries.
    caught_up: BTreeSet<ReplicaId>,
    /// The leader has waited long enough for promoted replicas that are not caught up.
    has_waited: bool,
}

impl View {
    /// Whether a majority of these voters responds. Without one, a change of the voters could not
    /// be committed, and the group could not commit anything else until then.
    fn has_majority_of(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        voters.intersection(&self.answering).count() > voters.len() / 2
    }

    /// Whether the new replicas may vote: they are caught up, or the others are a majority without
    /// those that are not.
    fn may_vote(&self, now: &Replacement, to: &BTreeSet<ReplicaId>) -> bool {
        let is_behind = |id: &ReplicaId| now.adds(*id) && !self.caught_up.contains(id);
        if !to.iter().any(is_behind) {
            return true;
        }
        let ready = to.iter().filter(|id| self.answering.contains(*id) && !is_behind(id));
        now.promoting && self.has_waited && ready.count() > to.len() / 2
    }
}

/// Never returns.
pub(crate) async fn run(local: &LocalNode) {
    let mut changes = local.metadata().layout_changes();
    // When each promoted replica started to lag.
    let mut waiting: BTreeMap<(TopicPartition, ReplicaId), Instant> = BTreeMap::new();
    let mut scan = Scan::default();
    loop {
        changes.borrow_and_update();
        let (due, is_under_way) = due(local, &mut scan, &mut waiting);
        let is_idle = due.is_empty();
        let steps = due.into_iter().map(|due| take(local, due));
        futures::stream::iter(steps)
            .buffer_unordered(limits::REPLACED_IN_PARALLEL)
            .collect::<()>()
            .await;
        let pause = if is_under_way { limits::REPLACE_INTERVAL } else { limits::REPLACE_POLL };
        tokio::select! {
            biased;
            changed = changes.changed(), if is_idle => match changed {
                Ok(()) => local.pause_after_pass().await,
                Err(_) => return,
            },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// A step that is due, and its partition.
struct Due {
    id: TopicPartition,
    group: std::sync::Arc<RaftGroup>,
    partition: Partition,
    step: Step,
}

/// Returns the steps that are due for the partitions that this node leads, and whether any of them
/// has a replacement or a learner.
fn due(
    local: &LocalNode,
    scan: &mut Scan,
    waiting: &mut BTreeMap<(TopicPartition, ReplicaId), Instant>,
) -> (Vec<Due>, bool) {
    let state = || local.metadata().state();
    let mut due = Vec::new();
    let mut is_under_way = false;
    let mut awaited = BTreeSet::new();
    let mut replicas = scan.next(local);
    let changing: Vec<_> =
        state().partitions().filter(|it| it.1.replacement.is_some()).map(|it| it.0).collect();
    replicas.extend(changing.into_iter().filter_map(|id| Some((id, local.replicas.get(id)?))));
    for (id, handle) in replicas {
        let group = &handle.group;
        let Some(partition) = state().partition(id).cloned() else { continue };
        if (partition.replacement.is_none() && !group.has_learners())
            || group.serving_term().is_none()
        {
            continue;
        }
        is_under_way = true;
        let own = group.replica();
        let replication = group.replication().unwrap_or_default();
        let answering = replication.iter().filter(|(id, lag)| **id == own || answers(lag));
        let caught_up = answering.clone().filter(|(_, lag)| is_close(lag)).map(|(id, _)| *id);
        let mut view = View {
            own,
            members: group.membership(),
            settled: group.is_membership_settled(),
            answering: answering.map(|(id, _)| *id).collect(),
            caught_up: caught_up.collect(),
            has_waited: false,
        };
        let is_behind = |new: &Replica| !view.caught_up.contains(&new.id);
        if let Some(now) = &partition.replacement
            && now.promoting
            && now.new.iter().any(is_behind)
        {
            let key = (id, now.key().1);
            let since = *waiting.entry(key).or_insert_with(Instant::now);
            awaited.insert(key);
            view.has_waited = since.elapsed() >= limits::PROMOTE_WAIT;
        }
        let step = next(&partition, &view, &|replica| state().is_removed(replica));
        if step != Step::Nothing {
            assert_safe(&step, &partition, &view);
            let group = std::sync::Arc::clone(group);
            due.push(Due { id, group, partition, step });
        }
    }
    waiting.retain(|key, _| awaited.contains(key));
    (due, is_under_way)
}

/// Asserts what must hold before a step is taken.
fn assert_safe(step: &Step, partition: &Partition, view: &View) {
    let is_promoting = partition.replacement.as_ref().is_some_and(|it| it.promoting);
    match step {
        Step::AddLearner(id) => {
            debug_assert!(
                partition.members().any(|it| it.id == *id && it.formed),
                "a replica joins its group before it is formed"
            );
        }
        Step::Change { from, to } => {
            debug_assert!(is_promoting, "the voters change before the metadata announces it");
            debug_assert!(
                !view.settled || (view.has_majority_of(from) && view.has_majority_of(to)),
                "a change of the voters begins without both majorities"
            );
        }
        Step::Finish => {
            debug_assert!(
                view.settled && view.members.voters == partition.next_replica_ids(),
                "replicas are given up while they may still vote"
            );
        }
        Step::Nothing | Step::RemoveLearner(_) | Step::Promote | Step::HandOver => {}
    }
}

fn is_close(lag: &ReplicaLag) -> bool {
    lag.matched.is_some() && lag.entries <= limits::PROMOTE_LAG_MAX
}

fn answers(lag: &ReplicaLag) -> bool {
    lag.silent_for.is_some_and(|silent| silent <= limits::PROMOTE_SILENCE_MAX)
}

/// The next step of a partition's replacement.
fn next(partition: &Partition, view: &View, is_removed: &dyn Fn(ReplicaId) -> bool) -> Step {
    let members = &view.members;
    // Only remove learners that were certainly abandoned. This copy of the metadata may not know
    // the newest one yet.
    let given_up = members.learners.iter().find(|id| is_removed(**id));
    if let (Some(given_up), true) = (given_up, view.settled) {
        return Step::RemoveLearner(*given_up);
    }
    let Some(now) = &partition.replacement else { return Step::Nothing };
    let (from, to) = (partition.replica_ids(), partition.next_replica_ids());
    let change = Step::Change { from: from.clone(), to: to.clone() };
    if !view.settled {
        let is_ours = now.promoting
            && members.voters.iter().all(|id| from.union(&to).any(|known| known == id));
        return if is_ours { change } else { Step::Nothing };
    }
    if members.voters == to {
        return if now.promoting { Step::Finish } else { Step::Nothing };
    }
    // Until the group is recorded as formed, a replica may derive the first entry from the current ones.
    if !partition.formed || members.voters != from || now.new.iter().any(|new| !new.formed) {
        return Step::Nothing;
    }
    if let Some(new) = now.new.iter().find(|new| !members.learners.contains(&new.id)) {
        return Step::AddLearner(new.id);
    }
    let is_safe = view.has_majority_of(&from) && view.has_majority_of(&to);
    if !is_safe || !view.may_vote(now, &to) {
        return Step::Nothing;
    }
    let leaves = now.old.contains(&view.own) && !from.is_disjoint(&to);
    match (now.promoting, leaves) {
        (false, _) => Step::Promote,
        (true, true) => Step::HandOver,
        (true, false) => change,
    }
}

/// Executes a step. If it fails, the next pass determines the step again.
async fn take(local: &LocalNode, due: Due) {
    let (id, group, step) = (due.id, &due.group, &due.step);
    local.place_members(id);
    let done = async {
        match step {
            Step::Nothing => Ok(()),
            Step::RemoveLearner(replica) => text(group.remove_learner(*replica).await),
            Step::AddLearner(replica) => text(group.add_learner(*replica).await),
            Step::Promote => advance(local, &due, ReplacementStep::Promote).await,
            Step::HandOver => hand_over(&due).await,
            Step::Change { from, to } => text(group.change_voters_from(from, to).await),
            Step::Finish => advance(local, &due, ReplacementStep::Finish).await,
        }
    };
    match tokio::time::timeout(limits::REPLACE_STEP, done).await {
        Ok(Ok(())) => tracing::debug!(partition = %id, ?step, "a replacement made progress"),
        Ok(Err(reason)) => {
            tracing::debug!(partition = %id, ?step, reason, "a replacement has to wait");
        }
        Err(_) => tracing::debug!(partition = %id, ?step, "a step of a replacement timed out"),
    }
}

fn text<E: std::fmt::Display>(done: Result<(), E>) -> Result<(), String> {
    done.map_err(|error| error.to_string())
}

async fn advance(local: &LocalNode, due: &Due, step: ReplacementStep) -> Result<(), String> {
    let Some(now) = &due.partition.replacement else { return Ok(()) };
    let (topic, partition, (old, new)) = (due.id.topic, due.id.partition, now.key());
    let advance = AdvanceReplacement { topic, partition, old, new, step };
    let proposed = local.writer.propose(&Command::AdvanceReplacement(advance)).await;
    match proposed {
        Ok((_, Outcome::Refused(refusal))) => Err(refusal.to_string()),
        Ok((index, _)) => {
            if step == ReplacementStep::Finish {
                crate::metrics::replaced();
                log_finished(due, now);
            }
            text(local.metadata().wait_for(index).await)
        }
        Err(error) => Err(error.to_string()),
    }
}

fn log_finished(due: &Due, replacement: &Replacement) {
    let old = due.partition.replicas.iter().filter(|it| replacement.old.contains(&it.id));
    let from_nodes: Vec<_> = old.map(|it| it.node.get()).collect();
    let to_nodes: Vec<_> = replacement.new.iter().map(|it| it.node.get()).collect();
    tracing::info!(partition = %due.id, ?from_nodes, ?to_nodes, "changed the replicas");
}

/// Transfers leadership to the remaining voter with the smallest lag.
async fn hand_over(due: &Due) -> Result<(), String> {
    let (from, to) = (due.partition.replica_ids(), due.partition.next_replica_ids());
    let replication = due.group.replication().unwrap_or_default();
    let mut others: Vec<_> = replication
        .iter()
        .filter(|(id, _)| from.contains(*id) && to.contains(*id))
        .map(|(id, lag)| (lag.entries, *id))
        .collect();
    others.sort_unstable();
    let mut refusal = "there is no other voter".to_owned();
    for (_, to) in others {
        match due.group.transfer_leader(to).await {
            Ok(()) => return Ok(()),
            Err(error) => refusal = error.to_string(),
        }
    }
    Err(refusal)
}

#[cfg(test)]
mod tests {
    use duramen_types::NodeId;

    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<ReplicaId> {
        ids.iter().copied().map(ReplicaId::new).collect()
    }

    fn replica(id: u64) -> Replica {
        Replica { node: NodeId::new(id), id: ReplicaId::new(id), formed: true }
    }

    /// Replicas 1 to 3. Replica 1 is being replaced by 9.
    fn partition(promoting: bool) -> Partition {
        changing(&[1, 2, 3], &[1], &[9], promoting)
    }

    fn changing(replicas: &[u64], old: &[u64], new: &[u64], promoting: bool) -> Partition {
        let formed = |ids: &[u64]| ids.iter().copied().map(replica).collect();
        let old = old.iter().copied().map(ReplicaId::new).collect();
        let replacement = Some(Replacement { old, new: formed(new), promoting, automatic: false });
        Partition { replicas: formed(replicas), formed: true, replacement, ..Partition::default() }
    }

    /// Replica 2 leads, and all replicas respond.
    fn view(voters: &[u64], learners: &[u64], caught_up: bool) -> View {
        let members = GroupMembers { voters: ids(voters), learners: ids(learners) };
        let answering: BTreeSet<_> = members.voters.union(&members.learners).copied().collect();
        let caught_up = if caught_up { answering.clone() } else { ids(voters) };
        let own = ReplicaId::new(2);
        View { own, members, settled: true, answering, caught_up, has_waited: false }
    }

    impl View {
        fn led_by(self, own: u64) -> Self {
            Self { own: ReplicaId::new(own), ..self }
        }

        fn answering(self, answering: &[u64]) -> Self {
            Self { answering: ids(answering), caught_up: ids(answering), ..self }
        }
    }

    fn step(partition: &Partition, view: &View) -> Step {
        next(partition, view, &|removed| removed == ReplicaId::new(8))
    }

    fn change(from: &[u64], to: &[u64]) -> Step {
        Step::Change { from: ids(from), to: ids(to) }
    }

    #[test]
    fn replica_is_replaced_step_by_step() {
        let new = ReplicaId::new(9);
        let (invited, promoting) = (partition(false), partition(true));
        assert_eq!(step(&invited, &view(&[1, 2, 3], &[], false)), Step::AddLearner(new));
        assert_eq!(step(&invited, &view(&[1, 2, 3], &[9], false)), Step::Nothing);
        assert_eq!(step(&invited, &view(&[1, 2, 3], &[9], true)), Step::Promote);
        assert_eq!(step(&promoting, &view(&[1, 2, 3], &[9], false)), Step::Nothing);
        let changed = change(&[1, 2, 3], &[2, 3, 9]);
        assert_eq!(step(&promoting, &view(&[1, 2, 3], &[9], true)), changed);
        assert_eq!(step(&promoting, &view(&[2, 3, 9], &[], true)), Step::Finish);
        let founding = Partition { formed: false, ..partition(false) };
        assert_eq!(step(&founding, &view(&[1, 2, 3], &[], false)), Step::Nothing);
        let mut unformed = partition(false);
        unformed.replacement.as_mut().unwrap().new[0].formed = false;
        assert_eq!(step(&unformed, &view(&[1, 2, 3], &[], false)), Step::Nothing);
    }

    #[test]
    fn new_replicas_vote_together_once_all_are_caught_up() {
        let (invited, promoting) =
            (changing(&[2], &[], &[4, 5], false), changing(&[2], &[], &[4, 5], true));
        assert_eq!(step(&invited, &view(&[2], &[], true)), Step::AddLearner(ReplicaId::new(4)));
        assert_eq!(step(&invited, &view(&[2], &[4], true)), Step::AddLearner(ReplicaId::new(5)));
        let one = View { caught_up: ids(&[2, 4]), ..view(&[2], &[4, 5], true) };
        assert_eq!(step(&invited, &one), Step::Nothing);
        assert_eq!(step(&invited, &view(&[2], &[4, 5], true)), Step::Promote);
        assert_eq!(step(&promoting, &view(&[2], &[4, 5], true)), change(&[2], &[2, 4, 5]));
        assert_eq!(step(&promoting, &view(&[2, 4, 5], &[], true)), Step::Finish);
    }

    #[test]
    fn surplus_replicas_leave_together() {
        let (planned, promoting) =
            (changing(&[1, 2, 3], &[1, 2], &[], false), changing(&[1, 2, 3], &[1, 2], &[], true));
        let all = || view(&[1, 2, 3], &[], true);
        assert_eq!(step(&planned, &all()), Step::Promote);
        assert_eq!(step(&promoting, &all()), Step::HandOver, "replica 2 leads and leaves");
        assert_eq!(step(&promoting, &all().led_by(3)), change(&[1, 2, 3], &[3]));
        assert_eq!(step(&promoting, &view(&[3], &[], true).led_by(3)), Step::Finish);
        assert_eq!(step(&planned, &all().answering(&[1, 2])), Step::Nothing, "3 would be alone");
    }

    #[test]
    fn voters_change_only_while_a_majority_of_old_and_new_ones_answers() {
        for promoting in [false, true] {
            let step = |answering: &[u64]| {
                let view = view(&[1, 2, 3], &[9], true).answering(answering);
                step(&partition(promoting), &view)
            };
            assert_eq!(step(&[1, 2]), Step::Nothing, "no majority of the new voters");
            assert_eq!(step(&[2, 9]), Step::Nothing, "no majority of the old voters");
            let changed = change(&[1, 2, 3], &[2, 3, 9]);
            assert_eq!(step(&[1, 2, 9]), if promoting { changed } else { Step::Promote });
        }
    }

    #[test]
    fn wait_for_a_lost_promoted_replica_times_out() {
        let lost = || view(&[1, 2, 3], &[9], true).answering(&[1, 2, 3]);
        assert_eq!(step(&partition(true), &lost()), Step::Nothing);
        let waited = || View { has_waited: true, ..lost() };
        assert_eq!(step(&partition(true), &waited()), change(&[1, 2, 3], &[2, 3, 9]));
        assert_eq!(step(&partition(false), &waited()), Step::Nothing, "it can still be cancelled");
        let two = changing(&[1, 2], &[1], &[9], true);
        let waited = View { has_waited: true, ..view(&[1, 2], &[9], false) };
        assert_eq!(step(&two, &waited), Step::Nothing, "no majority of the new voters");
    }

    #[test]
    fn unfinished_change_of_voters_is_completed() {
        let half = View { settled: false, ..view(&[1, 2, 3, 9], &[], false) };
        assert_eq!(step(&partition(true), &half), change(&[1, 2, 3], &[2, 3, 9]));
        assert_eq!(step(&partition(false), &half), Step::Nothing, "another change is under way");
        let other = View { settled: false, ..view(&[1, 2, 3, 7], &[], false) };
        assert_eq!(step(&partition(true), &other), Step::Nothing);
    }

    #[test]
    fn leader_that_leaves_transfers_leadership_first() {
        let own = view(&[1, 2, 3], &[9], true).led_by(1);
        assert_eq!(step(&partition(true), &own), Step::HandOver);
        assert_eq!(step(&partition(false), &own), Step::Promote);
        let alone = changing(&[1], &[1], &[9], true);
        let own = view(&[1], &[9], true).led_by(1);
        assert_eq!(step(&alone, &own), change(&[1], &[9]), "no other voter stays");
    }

    #[test]
    fn leader_with_outdated_metadata_changes_nothing() {
        let finished = Partition { replacement: None, ..partition(true) };
        assert_eq!(step(&finished, &view(&[2, 3, 9], &[], true)), Step::Nothing);
        assert_eq!(step(&finished, &view(&[1, 2, 3], &[9], true)), Step::Nothing);
        for voters in [&[2, 4, 9], &[1, 2, 4], &[2, 3, 7]] {
            assert_eq!(step(&partition(true), &view(voters, &[9], true)), Step::Nothing);
        }
    }

    #[test]
    fn learner_of_a_cancelled_replacement_is_removed() {
        let forget = Step::RemoveLearner(ReplicaId::new(8));
        let none = Partition { replacement: None, ..partition(false) };
        assert_eq!(step(&none, &view(&[1, 2, 3], &[8], false)), forget);
        assert_eq!(step(&partition(false), &view(&[1, 2, 3], &[8, 9], true)), forget);
    }
}
