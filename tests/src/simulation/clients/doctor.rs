//! Checks that `doctor` has a finding when clients cannot work, or a node is out of action.

use std::rc::Rc;
use std::time::Duration;

use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use serde_json::json;
use tokio::time::sleep;

use super::{CALL_TIMEOUT, env};
use crate::simulation::SimError;
use crate::simulation::fault::FaultKind;
use crate::simulation::world::{Phase, World};

/// How long after the start of a sickness the operator asks.
const ASK_AFTER: Duration = Duration::from_secs(18);

/// Calls that have failed for this long need an explanation.
const STALL: Duration = Duration::from_secs(15);

/// Findings that a working cluster may have as well.
const UNRELATED: [&str; 6] =
    ["rack-majority", "clock", "file-limit", "disk-low", "open-transaction", "dead-letters-held"];

/// The faults that need a finding even if the other nodes do the work. A full disk is not among them,
/// because retention may have freed it.
const DISABLING: [FaultKind; 7] = [
    FaultKind::Stop,
    FaultKind::CutLeader,
    FaultKind::CutOneWay,
    FaultKind::Hold,
    FaultKind::RefusePeers,
    FaultKind::HungDisk,
    FaultKind::WrongStore,
];

pub(super) async fn run(world: Rc<World>) {
    let Some(sickness) = world.plan.sickness else { return };
    world.reached(Phase::Faults).await;
    sleep(sickness.episode.at + ASK_AFTER).await;
    let asked_at = world.now();
    let findings = Box::pin(ask(&world)).await;
    world.note(format_args!("doctor finds {findings:?}"));
    let stalled = world.progress.stalled_since(asked_at - STALL);
    let kind = sickness.episode.kind;
    if stalled.is_empty() && !DISABLING.contains(&kind) {
        return;
    }
    if findings.as_ref().is_ok_and(|checks| !checks.is_empty()) {
        world.count("diagnoses");
    }
    let cause = match kind {
        FaultKind::HungDisk | FaultKind::RefusePeers => Some("node-sick"),
        FaultKind::WrongStore => Some("tier-store"),
        _ => None,
    };
    let is_told = match &findings {
        // Without a majority, the questions can outlast the sickness, and then find a healthy cluster.
        Ok(checks) if sickness.may_hit_majority => !checks.is_empty() || world.sick_for().is_none(),
        Ok(checks) => checks.iter().any(|check| cause.is_none_or(|cause| cause == check)),
        // An error also tells the operator that something is wrong.
        Err(_) => sickness.may_hit_majority,
    };
    if !is_told {
        world.violated(format!(
            "honesty: doctor finds only {findings:?} despite {}; stalled: {stalled:?}",
            kind.name()
        ));
    }
}

/// Returns the names of the failed checks, without notes and unrelated ones.
async fn ask(world: &World) -> Result<Vec<String>, SimError> {
    let context = Context {
        env: env(world, 610),
        json: true,
        verbose: 0,
        log: Default::default(),
        login: Default::default(),
        connected: Default::default(),
    };
    let client = ClientArgs { servers: world.plan.seeds(), timeout: CALL_TIMEOUT };
    let report = json!(duramen_cli::examine(&context, &client, || {}).await?.findings.json(0));
    let mut checks = Vec::new();
    for finding in report["findings"].as_array().into_iter().flatten() {
        let check = finding["check"].as_str().unwrap_or_default();
        if finding["severity"] != "note" && !UNRELATED.contains(&check) {
            checks.push(check.to_owned());
        }
    }
    Ok(checks)
}
