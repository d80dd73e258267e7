//! One round: load, a fault, recovery, and a check of all records.

use std::time::Duration;

use duramen_client::{Client, PartitionId};

use super::machines::Machines;
use super::plan::{RoundPlan, Target};
use super::tally::Tally;
use super::{PARTITIONS, TOPIC, failure, load};
use crate::processes::{Load, Outcome};
use crate::workload::{Recorder, now};

/// Maximum time until every partition is available again, without help.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// Number of records per partition to be acknowledged by the remaining nodes, and again after the
/// recovery.
const CALM: usize = 20;

/// The state that is passed from round to round of a cluster.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) client: Client,
    /// The responses to all producers so far.
    pub(super) history: Recorder,
}

impl Round {
    /// Runs one round. Returns a description of the problem if the check of the records fails.
    pub(super) async fn run(
        &mut self,
        machines: &mut Machines,
        round_plan: RoundPlan,
        tally: &mut Tally,
    ) -> Outcome<Option<String>> {
        let before = self.history.counts();
        let load = load(&self.client, &self.history);
        load.wait_acknowledged(PARTITIONS, round_plan.calm).await?;
        let recovery = match round_plan.target {
            Target::All | Target::Majority | Target::One | Target::Leader => {
                cut(machines, round_plan, &load).await?
            }
            Target::Liar => lie(machines, round_plan, &load).await?,
            Target::Failure => fail(machines, round_plan, &load).await?,
        };
        tally.count_round(round_plan.target, recovery);
        if recovery > RECOVERY_MAX {
            return Ok(Some(format!("partitions were available again only after {recovery:?}")));
        }
        load.wait_acknowledged(PARTITIONS, CALM).await?;
        machines.cluster.wait_ready().await?;
        machines.cluster.wait_in_sync(TOPIC, 3).await?;
        load.finish().await?;
        tally.count_records(before, self.history.counts());
        let report = self.history.judge(&self.client, TOPIC).await?;
        tally.count_anomalies(&report);
        Ok((!report.is_sound()).then(|| report.to_string()))
    }
}

/// Cuts the power of the selected nodes. Returns how long partitions were unavailable: after the
/// power failure if a majority remained, otherwise after the power was restored.
async fn cut(machines: &mut Machines, round_plan: RoundPlan, load: &Load) -> Outcome<Duration> {
    let ids = targets(machines, round_plan).await?;
    machines.cut(&ids, round_plan.mode).await?;
    let cut = now();
    let left = machines.cluster.nodes.len() - ids.len();
    if left <= machines.cluster.nodes.len() / 2 {
        let on = machines.power_on(&ids)?;
        return load.wait_served(PARTITIONS, on).await;
    }
    let served = load.wait_served(PARTITIONS, cut).await?;
    load.wait_acknowledged(PARTITIONS, CALM).await?;
    machines.power_on(&ids)?;
    Ok(served)
}

async fn targets(machines: &Machines, round_plan: RoundPlan) -> Outcome<Vec<u64>> {
    let count = machines.cluster.nodes.len();
    let all: Vec<u64> = machines.cluster.nodes.iter().map(|node| node.id).collect();
    let first = all.iter().position(|id| *id == round_plan.node).unwrap_or(0);
    let from_first = all.iter().cycle().skip(first).copied();
    Ok(match round_plan.target {
        Target::All => all,
        Target::Majority => from_first.take(count / 2 + 1).collect(),
        Target::Leader => {
            vec![machines.cluster.leader(TOPIC, PartitionId::new(round_plan.partition)).await?.0]
        }
        Target::One | Target::Liar | Target::Failure => vec![round_plan.node],
    })
}

/// Lets one disk ignore syncs for a while, then cuts its node's power. The node stays down until
/// the others serve again, so that it cannot form a majority that lacks the lost data.
async fn lie(machines: &mut Machines, round_plan: RoundPlan, load: &Load) -> Outcome<Duration> {
    machines.disk(round_plan.node)?.set_lying(true);
    load.wait_acknowledged(PARTITIONS, round_plan.calm).await?;
    cut(machines, round_plan, load).await
}

/// Makes a sync of one disk fail. Its node must stop with an error that names the cause, and the
/// others must remain available.
async fn fail(machines: &mut Machines, round_plan: RoundPlan, load: &Load) -> Outcome<Duration> {
    let disk = machines.disk(round_plan.node)?;
    let failed = disk.counts().syncs_failed;
    disk.fail_sync(round_plan.syncs);
    machines.wait_stopped(round_plan.node, round_plan.mode).await?;
    let stopped = now();
    if machines.disk(round_plan.node)?.counts().syncs_failed == failed {
        return Err(failure(format!("node {} ended before a sync failed", round_plan.node)));
    }
    let served = load.wait_served(PARTITIONS, stopped).await?;
    load.wait_acknowledged(PARTITIONS, CALM).await?;
    machines.power_on(&[round_plan.node])?;
    Ok(served)
}
