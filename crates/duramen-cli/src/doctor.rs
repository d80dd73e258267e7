//! `duramen doctor`: asks every node and says what to do, most urgent first.

use clap::Args;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::DOCTOR_EXAMPLES;
use duramen_command::output;
use duramen_net::limits::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};
use duramen_proto::v1;
use duramen_report::doctor::{self, DeadLetterReport, Findings, NodeReport, PartitionReport};
use duramen_report::numbers::count;
use duramen_report::objects::{ClusterJson, NodeJson};

use super::group::describe::group_json;
use crate::survey::{SurveyedNode, Surveyor};

const EXAMPLES: &str = "\
Examples:
  duramen doctor
  duramen doctor --all
  duramen doctor --json | jq -r '.findings[].check'

The exit code is 1 if anything needs attention. Notes do not change it.";

/// Options of `duramen doctor`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DoctorArgs {
    /// List everything that a finding affects, instead of the first few
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// What `doctor` has found.
#[derive(Debug)]
pub struct Examination {
    /// The problems.
    pub findings: Findings,
    nodes: u64,
    partitions: u64,
    groups: u64,
}

/// Examines a cluster. Calls `on_wait` before a long wait for silent nodes.
///
/// # Errors
/// No node answers, or the user lacks the permission.
pub async fn examine(
    context: &Context,
    client: &ClientArgs,
    on_wait: fn(),
) -> Result<Examination, CliError> {
    let mut surveyor = Surveyor::new(context, client)?;
    let request = v1::DescribeNodeRequest { probe: true };
    let (mut nodes, mut earlier) = (surveyor.nodes(request).await?, Vec::new());
    if doctor::needs_second_look(&answers(&nodes)) {
        tokio::time::sleep(doctor::SECOND_LOOK).await;
        earlier = std::mem::replace(&mut nodes, surveyor.nodes(request).await?);
    } else if nodes.iter().any(|node| may_have_just_failed(node, &nodes)) || may_be_electing(&nodes)
    {
        on_wait();
        tokio::time::sleep(KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT).await;
        nodes = surveyor.nodes(request).await?;
    }
    let groups = surveyor.groups(&nodes).await;
    let health: Vec<_> = groups.found.iter().map(|group| group_json(group).into()).collect();
    let mut findings = doctor::diagnose(&answers(&nodes), &answers(&earlier), &health);
    if groups.is_incomplete {
        findings.add_unchecked("some consumer groups could not be described");
    }
    Box::pin(surveyor.workloads()).await.check(&mut findings);
    let partitions = nodes.iter().map(|it| it.partitions().count() as u64).max().unwrap_or(0);
    Ok(Examination {
        findings,
        nodes: nodes.len() as u64,
        partitions,
        groups: groups.found.len() as u64,
    })
}

/// Runs the command.
pub(crate) async fn run(args: DoctorArgs, context: Context) -> Result<(), CliError> {
    let on_wait = || output::note("waiting to see whether the nodes that do not answer are down");
    let Examination { findings, nodes, partitions, groups } =
        examine(&context, &args.client, on_wait).await?;
    let healthy = !findings.needs_attention();
    let printed = if context.json {
        output::json(&findings.json(usize::MAX))
    } else {
        let examples = if args.all { usize::MAX } else { DOCTOR_EXAMPLES };
        output::multiline(&format!(
            "{}checked {}, {} and {}: {}",
            findings.text(examples),
            count(nodes, "node"),
            count(partitions, "partition"),
            count(groups, "group"),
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

/// Converts the answers to the form that the checks share with the HTTP API.
fn answers(nodes: &[SurveyedNode]) -> Vec<doctor::SurveyedNode> {
    let view = |view: &v1::DescribeClusterResponse| ClusterJson {
        controller: Some(view.controller).filter(|node| *node != 0),
        level: view.level,
        nodes: view.nodes.iter().map(listed).collect(),
        ..ClusterJson::default()
    };
    let answer = |node: &SurveyedNode| doctor::SurveyedNode {
        listed: listed(&node.listed),
        view: node.view.as_ref().map(view),
        metadata_index: node.view.as_ref().map_or(0, |view| view.metadata_index),
        report: node.report.clone().map(report),
        error: node.error.clone(),
    };
    nodes.iter().map(answer).collect()
}

fn listed(listed: &v1::ClusterNode) -> NodeJson {
    let node = listed.node.clone().unwrap_or_default();
    NodeJson {
        node: node.id,
        grpc: node.address,
        http: node.http_address,
        peer: listed.peer_address.clone(),
        rack: node.rack,
        version: listed.version.clone(),
        alive: listed.alive,
        metadata_voter: listed.metadata_voter,
        leaders: listed.leaders,
        replicas: listed.replicas,
        level: listed.level,
        leaving: listed.leaving,
        disk_full: listed.disk_full,
        clock_ahead_ms: listed.clock_ahead_ms,
        sickness: listed.sickness.clone(),
        copy_bytes: listed.copy_bytes,
        copy_ms: listed.copy_ms,
    }
}

fn report(report: v1::DescribeNodeResponse) -> NodeReport {
    let partition = |v1::PartitionReport { id, replicas, in_sync, problem, .. }| PartitionReport {
        id,
        replicas,
        in_sync,
        problem,
    };
    let setting = |v1::DeadLetterReport { queue, setting, refusal }| DeadLetterReport {
        queue,
        setting,
        refusal,
    };
    let topics = report.topics.into_iter();
    NodeReport {
        has_metadata_leader: report.has_metadata_leader,
        balance_paused: report.balance_paused,
        disk_free_bytes: report.disk_free_bytes,
        disk_reserve_bytes: report.disk_reserve_bytes,
        disk_growth_bytes_per_day: report.disk_growth_bytes_per_day,
        unsuitable_file_system: report.unsuitable_file_system,
        sync_p99_us: report.sync_p99_us,
        replicas_max: report.replicas_max,
        certificate_expires_in_ms: report.certificate_expires_in_ms,
        unreachable_nodes: report.unreachable_nodes,
        topics: topics
            .map(|it| (it.name, it.partitions.into_iter().map(partition).collect()))
            .collect(),
        has_slow_links: report.has_slow_links,
        has_hidden_topics: report.has_hidden_topics,
        unenforced_settings: report.unenforced_settings,
        dead_letter_settings: report.dead_letter_settings.into_iter().map(setting).collect(),
        tier: report.tier.map(Into::into),
    }
}

/// Whether a majority of the nodes remains after a loss, but some leaders are missing.
fn may_be_electing(nodes: &[SurveyedNode]) -> bool {
    let lost = nodes.iter().filter(|node| node.view.is_none()).count();
    lost > 0 && 2 * lost < nodes.len() && doctor::diagnose(&answers(nodes), &[], &[]).is_critical()
}
