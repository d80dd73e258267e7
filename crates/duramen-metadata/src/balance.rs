//! The balancer: a pure function from the state and the nodes' reports to moves.
//!
//! Preferred leaders come first, because changing them copies nothing. Replicas are then balanced
//! by number, by bytes and by rate. Each step improves one of these three and makes no earlier one
//! worse, so with the same loads no placement comes back.

mod layout;
mod leaders;
mod replicas;
#[cfg(test)]
mod tests;

use duramen_types::{FeatureLevel, NodeId, TopicPartition};

use self::layout::Layout;
pub use self::layout::Move;
use crate::command::{Command, ReplaceReplicas};
use crate::limits::BALANCE_MOVES_MAX;
use crate::replace::draw;
use crate::replication::is_resizing;
use crate::report::Reports;
use crate::state::State;

/// The next moves towards a balanced cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BalancePlan {
    /// Changes of preferred leaders.
    pub leaders: Vec<Move>,
    /// Moves of replicas. A step is one move, or two that exchange replicas and start together.
    pub steps: Vec<Vec<Move>>,
}

impl BalancePlan {
    /// Whether there is nothing to move.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leaders.is_empty() && self.steps.is_empty()
    }

    /// Returns the command that changes the preferred leaders, if any change.
    #[must_use]
    pub fn prefer_leaders(&self) -> Option<Command> {
        let leaders: Vec<(TopicPartition, NodeId)> =
            self.leaders.iter().map(|it| (it.partition, it.to)).collect();
        (!leaders.is_empty()).then_some(Command::PreferLeaders(leaders))
    }
}

/// Plans changes of leaders, and at most `moves_max` moves of replicas. Replacements under way
/// count as done. `has_started` says that the last plan was followed: the balancer then continues
/// to a closer balance than the one at which it starts.
///
/// The plan is empty while nodes are removed or topics change their number of replicas.
#[must_use]
pub fn plan_balance(
    state: &State,
    reports: &Reports,
    has_started: bool,
    moves_max: usize,
) -> BalancePlan {
    if state.level() < FeatureLevel::FOUR || is_resizing(state) {
        return BalancePlan::default();
    }
    let mut layout = Layout::new(state, reports);
    if !has_started && layout.is_tolerable() {
        return BalancePlan::default();
    }
    BalancePlan { leaders: leaders::plan(&layout), steps: replicas::plan(&mut layout, moves_max) }
}

/// Returns how many moves may start now. Replacements that wait for a silent node do not count.
#[must_use]
pub fn free_moves(state: &State, reports: &Reports) -> usize {
    let replacements = state.partitions().filter_map(|(_, found)| found.replacement.as_ref());
    let running =
        replacements.filter(|now| now.new.iter().all(|new| reports.0.contains_key(&new.node)));
    BALANCE_MOVES_MAX.saturating_sub(running.count())
}

/// Returns the command that starts the move of a replica, or `None` if the replica is gone.
pub fn start_move(
    state: &State,
    planned: &Move,
    random: &mut dyn FnMut() -> u64,
) -> Option<Command> {
    let found = state.partition(planned.partition)?;
    Some(Command::ReplaceAutomatically(ReplaceReplicas {
        topic: planned.partition.topic,
        partition: planned.partition.partition,
        old: vec![found.replica_on(planned.from)?.id],
        new: vec![draw(state, (found, &[]), planned.to, random)],
        instead_of: None,
    }))
}
