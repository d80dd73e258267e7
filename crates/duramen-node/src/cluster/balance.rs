//! Runs the balancer on the leader of the metadata group. Each round plans again from the metadata
//! and fresh reports, so a new leader needs nothing from the last one.

use std::time::Duration;

use duramen_metadata::{BalancePlan, Move, free_moves, plan_balance, start_move};
use duramen_types::FeatureLevel;
use tokio::time::Instant;

use super::replication::{is_controller, propose};
use super::reports;
use crate::limits;
use crate::local_node::LocalNode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Balanced,
    /// One round has found moves.
    Noticed,
    Moving,
}

/// Never returns.
pub(crate) async fn run(local: &LocalNode) {
    let mut pace = Pace { rate: local.options.balance_bytes_per_second, paid_at: Instant::now() };
    let mut phase = Phase::Balanced;
    loop {
        let is_quick =
            phase == Phase::Moving && pace.allows(Instant::now() + limits::BALANCE_INTERVAL);
        let pause = if is_quick { limits::BALANCE_ROUND } else { limits::BALANCE_INTERVAL };
        tokio::time::sleep(pause).await;
        phase = if is_on(local) { round(local, phase, &mut pace).await } else { Phase::Balanced };
    }
}

fn is_on(local: &LocalNode) -> bool {
    is_controller(local)
        && local.metadata().level() >= FeatureLevel::FOUR
        && !local.metadata().state().is_balance_paused()
}

async fn round(local: &LocalNode, phase: Phase, pace: &mut Pace) -> Phase {
    let reports = reports::collect(local).await;
    let state = local.metadata().state().clone();
    let is_moving =
        state.partitions().any(|(_, it)| it.replacement.as_ref().is_some_and(|now| now.automatic));
    let moves_max = if pace.rate == 0 { 0 } else { free_moves(&state, &reports) };
    let planning = move || plan_balance(&state, &reports, phase == Phase::Moving, moves_max);
    let plan = local.env.tasks.blocking("balance", planning).await;
    match phase {
        Phase::Moving if plan.is_empty() && is_moving => Phase::Moving,
        _ if plan.is_empty() || !is_on(local) => Phase::Balanced,
        Phase::Balanced => Phase::Noticed,
        Phase::Noticed | Phase::Moving => {
            follow(local, &plan, pace).await;
            Phase::Moving
        }
    }
}

/// Starts the moves of a plan as far as the rate allows. Stops at the first failure.
async fn follow(local: &LocalNode, plan: &BalancePlan, pace: &mut Pace) {
    if let Some(command) = plan.prefer_leaders() {
        if !propose(local, &command).await {
            return;
        }
        tracing::info!(partitions = plan.leaders.len(), "the balancer changed preferred leaders");
    }
    for step in &plan.steps {
        if !pace.allows(Instant::now()) || !is_on(local) {
            return;
        }
        for planned in step {
            let mut random = || local.env.random.next_u64();
            let command = start_move(&local.metadata().state(), planned, &mut random);
            let Some(command) = command else { return };
            if !propose(local, &command).await {
                return;
            }
            let Move { partition, from, to, bytes } = *planned;
            pace.charge(Instant::now(), bytes);
            tracing::info!(%partition, %from, %to, bytes, "the balancer moves a replica");
        }
    }
}

/// Limits the average rate: each move delays the next one by its size divided by the rate.
struct Pace {
    /// Bytes per second.
    rate: u64,
    paid_at: Instant,
}

impl Pace {
    fn allows(&self, now: Instant) -> bool {
        self.paid_at <= now + limits::BALANCE_ROUND
    }

    fn charge(&mut self, now: Instant, bytes: u64) {
        let millis = (bytes.saturating_mul(1_000) / self.rate.max(1)).min(u32::MAX.into());
        self.paid_at = self.paid_at.max(now) + Duration::from_millis(millis);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_move_delays_the_next_one_and_idle_time_is_not_saved() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut pace = Pace { rate: 1_000, paid_at: start };
        pace.charge(at(100), 10);
        assert!(pace.allows(at(100)));
        pace.charge(at(100), 60_000);
        assert_eq!([159, 160].map(|seconds| pace.allows(at(seconds))), [false, true]);
    }
}
