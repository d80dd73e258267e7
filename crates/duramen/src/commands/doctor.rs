//! `duramen doctor`: asks every node and says what to do, most urgent first.

mod checks;
mod findings;
mod nodes;
mod partitions;
#[cfg(test)]
mod tests;

use clap::Args;
use duramen_client::GroupPhase;
use duramen_net::limits::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};
use duramen_proto::v1::DescribeNodeRequest;
use serde_json::json;

use self::findings::Findings;
use crate::connect::ClientArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::numbers::count;
use crate::survey::{SurveyedGroups, SurveyedNode, Surveyor};
use crate::{limits, output};

const EXAMPLES: &str = "\
Examples:
  duramen doctor
  duramen doctor --all
  duramen doctor --json | jq -r '.findings[].check'

The exit code is 1 if anything needs attention. Notes do not change it.";

/// Options of `duramen doctor`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DoctorArgs {
    /// List everything that a finding affects, instead of the first few
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(crate) async fn run(args: DoctorArgs, context: Context) -> Result<(), CliError> {
    let mut surveyor = Surveyor::new(&context, &args.client)?;
    let request = DescribeNodeRequest { probe: true };
    let (mut nodes, mut earlier) = (surveyor.nodes(request).await?, Vec::new());
    let mut first = Findings::default();
    partitions::check(&nodes, &[], &mut first);
    // Under load a healthy follower may lag for a moment, and a leader may just be changing.
    if first.needs_attention() && nodes.iter().all(|node| node.error.is_none()) {
        tokio::time::sleep(limits::DOCTOR_RECHECK).await;
        earlier = std::mem::replace(&mut nodes, surveyor.nodes(request).await?);
    } else if nodes.iter().any(|node| may_have_just_failed(node, &nodes)) {
        output::note("waiting to see whether the nodes that do not answer are down");
        tokio::time::sleep(KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT).await;
        nodes = surveyor.nodes(request).await?;
    }
    let groups = surveyor.groups(&nodes).await;
    let findings = diagnose(&nodes, &earlier, &groups);
    let healthy = !findings.needs_attention();
    let printed = if context.json {
        output::json(&json!({ "healthy": healthy, "findings": findings.json() }))
    } else {
        output::line(&format!(
            "{}checked {}, {} and {}: {}",
            findings.text(if args.all { usize::MAX } else { limits::DOCTOR_EXAMPLES }),
            count(nodes.len() as u64, "node"),
            count(
                nodes.iter().map(|it| it.partitions().count() as u64).max().unwrap_or(0),
                "partition"
            ),
            count(groups.found.len() as u64, "group"),
            if healthy { "nothing needs attention" } else { "the cluster needs attention" }
        ))
    };
    if healthy { printed } else { Err(CliError::Reported) }
}

/// Whether a node is listed as alive, but answers neither the command nor another node's probe. A
/// frozen node looks like one with a wrong address until its connections time out.
fn may_have_just_failed(node: &SurveyedNode, nodes: &[SurveyedNode]) -> bool {
    let mut reports = nodes.iter().flat_map(|other| &other.report);
    node.view.is_none()
        && node.listed.alive
        && reports.any(|it| it.unreachable_nodes.contains(&node.id))
}

/// Derives the findings from the answers. A replica that was in sync `earlier` counts as in sync.
fn diagnose(nodes: &[SurveyedNode], earlier: &[SurveyedNode], groups: &SurveyedGroups) -> Findings {
    let mut findings = Findings::default();
    nodes::check(nodes, &mut findings);
    partitions::check(nodes, earlier, &mut findings);
    if groups.is_incomplete {
        findings.add(checks::NOT_CHECKED, "some consumer groups could not be described");
    }
    for group in &groups.found {
        let (name, lag) = (&group.group, group.lag_records);
        let of_partitions = group.partitions.iter().flat_map(|partition| &partition.reason);
        let mut reasons = group.reasons.iter().chain(of_partitions);
        let stuck = ["stalled", "over-limit", "below-log-start", "past-end"];
        if group.phase == GroupPhase::Empty {
            if lag > 0 {
                findings.add(checks::GROUP_IDLE, format!("{name}: {}", count(lag, "record")));
            }
        } else if let Some(reason) = reasons.find(|reason| stuck.contains(&reason.code.as_str())) {
            findings.add(checks::GROUP_STUCK, format!("{name}: {}", reason.text));
        }
    }
    findings
}
