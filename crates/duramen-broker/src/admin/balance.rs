//! Shows the loads of the nodes and the moves between them, and pauses the balancer.

use duramen_boxed::boxed;
use duramen_metadata::{Command, Move, Outcome, Replica, Reports, State, plan_balance};
use duramen_node::reports;
use duramen_types::{MetadataIndex, NodeId};

use super::Admin;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::{BrokerError, refused};
use crate::limits;

/// The loads of the nodes, and moves.
#[derive(Clone, Debug)]
pub struct BalanceDescription {
    /// Whether the balancer is paused.
    pub paused: bool,
    /// The reports of the nodes that have answered.
    pub reports: Reports,
    /// The moves of the topics that the caller may see, with the names of these topics.
    pub moves: Vec<(String, MoveKind, Move)>,
}

/// What moves, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveKind {
    /// The balancer changes a preferred leader.
    Leader,
    /// The balancer moves a replica.
    Balance,
    /// A replica leaves a node that is being removed.
    Drain,
    /// A replica is added or removed.
    Resize,
    /// A lost or damaged replica is replaced.
    Repair,
    /// An operator moves a replica.
    Manual,
}

impl Admin {
    /// Asks all nodes for their loads. Returns them with the balancer's next moves if `plan` is
    /// set, and otherwise with what is left of the moves under way.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn describe_balance(
        &self,
        session: &Session,
        plan: bool,
        index: MetadataIndex,
    ) -> Result<BalanceDescription, BrokerError> {
        let local =
            self.gate.admit_at(session, Operation::Describe, Resource::Cluster, index).await?;
        let slot = self.balance_descriptions.reserve().await;
        let reports = reports::collect(local).await;
        let state = local.metadata().state().clone();
        let paused = state.is_balance_paused();
        let find = if plan { planned } else { under_way };
        let finding = move || (find(&state, &reports), reports);
        let (moves, reports) = slot.run("balance", finding).await;
        let mut names = local.topic_names(moves.iter().map(|(_, it)| it.partition.topic));
        names.retain(|_, name| local.is_topic_visible(session, name));
        let moves = moves
            .into_iter()
            .filter_map(|(kind, it)| Some((names.get(&it.partition.topic)?.clone(), kind, it)));
        Ok(BalanceDescription { paused, reports, moves: moves.collect() })
    }

    /// Pauses or resumes the balancer. Moves under way continue.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn pause_balance(
        &self,
        session: &Session,
        paused: bool,
    ) -> Result<MetadataIndex, BrokerError> {
        let act = if paused { "pause the balancer" } else { "resume the balancer" };
        let local = self.gate.admit_operator(session, act)?;
        match local.writer.propose(&Command::PauseBalance(paused)).await? {
            (index, Outcome::ClusterChanged) => Ok(index),
            (_, outcome) => Err(refused(outcome)),
        }
    }
}

fn planned(state: &State, reports: &Reports) -> Vec<(MoveKind, Move)> {
    let has_started = under_way(state, reports).iter().any(|(kind, _)| *kind == MoveKind::Balance);
    let plan = plan_balance(state, reports, has_started, limits::PLANNED_MOVES_SHOWN);
    let leaders = plan.leaders.into_iter().map(|it| (MoveKind::Leader, it));
    leaders.chain(plan.steps.into_iter().flatten().map(|it| (MoveKind::Balance, it))).collect()
}

/// Returns the replacements, and the replicas on leaving nodes that wait for theirs.
fn under_way(state: &State, reports: &Reports) -> Vec<(MoveKind, Move)> {
    let node = |replica: Option<&Replica>| replica.map_or(NodeId::ZERO, |replica| replica.node);
    let mut moves = Vec::new();
    for (partition, found) in state.partitions() {
        let mut add = |kind, from, to| {
            let copied = reports.replica(to, partition).map_or(0, |load| load.bytes);
            let bytes = reports.bytes(partition, found).saturating_sub(copied);
            moves.push((kind, Move { partition, from, to, bytes }));
        };
        let Some(now) = &found.replacement else {
            for held in found.replicas.iter().filter(|held| state.is_leaving(held.node)) {
                add(MoveKind::Drain, held.node, NodeId::ZERO);
            }
            continue;
        };
        for at in 0..now.old.len().max(now.new.len()) {
            let from = node(now.old.get(at).and_then(|old| found.member(*old)));
            let to = node(now.new.get(at));
            let kind = match now.automatic {
                _ if state.is_leaving(from) => MoveKind::Drain,
                _ if now.old.len() != now.new.len() => MoveKind::Resize,
                _ if from == to => MoveKind::Repair,
                true => MoveKind::Balance,
                false => MoveKind::Manual,
            };
            add(kind, from, to);
        }
    }
    moves
}
