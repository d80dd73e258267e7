//! `duramen topic`: create, list, describe, alter and delete topics, and move their replicas.

mod delete;
mod moves;
mod partitions;
mod settings;
mod tier;
mod units;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use duramen_client::{
    Admin, ErrorCode, NewTopic, NodeId, Offset, PartitionDescription, PartitionId,
    ReplacementDescription, Term, TopicDescription,
};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::direct::DirectAdmin;
use duramen_command::error::CliError;
use duramen_command::{output, table};
use duramen_proto::v1;
use duramen_report::numbers;
use duramen_report::objects::{ConfigJson, PartitionJson, TopicJson};
use duramen_report::tier::TierJson;
use duramen_types::plural;
use futures::future::join_all;

use crate::limits;

const CREATE: &str = "\
Examples:
  duramen topic create quakes --partitions 6 --replicas 3
  duramen topic create quakes --config retention.ms=7d --config retention.bytes=10GiB";

const LIST: &str = "\
Examples:
  duramen topic list
  duramen topic list --json | jq -r '.[].name'";

const DESCRIBE: &str = "\
Examples:
  duramen topic describe quakes
  duramen topic describe quakes --json | jq '.partitions[] | {partition, leader}'";

const ALTER: &str = "\
Examples:
  duramen topic alter quakes --config retention.ms=1d
  duramen topic alter quakes --reset retention.ms
  duramen topic alter quakes --replicas 3
  duramen topic alter quakes --partitions 12

Replicas are added and removed in the background. `duramen topic describe` shows the progress.";

const DELETE: &str = "\
Example:
  duramen topic delete quakes";

const MOVE: &str = "\
Examples:
  duramen topic move quakes --partition 0 --from 1 --to 4
  duramen topic move quakes --partition 0 --from 1 --to 4 --no-wait
  duramen topic move quakes --partition 0 --from 1 --to 4 --cancel";

/// Topics.
#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic
    #[command(after_help = CREATE)]
    Create(CreateArgs),
    /// List the topics
    #[command(after_help = LIST)]
    List(ListArgs),
    /// Show a topic, its partitions and its configuration
    #[command(after_help = DESCRIBE)]
    Describe(NameArgs),
    /// Change the configuration of a topic, or its number of partitions or replicas
    #[command(after_help = ALTER)]
    Alter(AlterArgs),
    /// Move a replica of a partition to another node
    #[command(after_help = MOVE)]
    Move(moves::MoveArgs),
    /// Move the leadership of a partition to another replica
    Lead(partitions::LeadArgs),
    /// Delete the oldest records of a partition permanently
    DeleteRecords(partitions::DeleteRecordsArgs),
    /// Delete a topic and all of its records permanently
    #[command(after_help = DELETE)]
    Delete(delete::DeleteArgs),
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name: 1 to 249 of A-Z a-z 0-9 . _ -
    name: String,
    /// Number of partitions
    #[arg(long, short, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    partitions: u32,
    /// Number of replicas per partition; default: 3, or the number of nodes if there are fewer
    #[arg(long, short, default_value_t = 0)]
    replicas: u32,
    /// Configuration key with its value
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = parse_pair)]
    config: Vec<(String, String)>,
    /// Succeed if the topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Only check the request, without creating the topic
    #[arg(long)]
    validate_only: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct NameArgs {
    /// The topic
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct AlterArgs {
    /// The topic
    name: String,
    /// Configuration key with its new value
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = parse_pair)]
    #[arg(required_unless_present_any = ["reset", "replicas", "partitions"])]
    config: Vec<(String, String)>,
    /// Configuration key to reset to its default
    #[arg(long, value_name = "KEY")]
    reset: Vec<String>,
    /// New number of replicas per partition
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(1..))]
    replicas: Option<u32>,
    #[command(flatten)]
    growth: partitions::GrowthArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Parses `KEY=VALUE`.
pub(crate) fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().into(), value.into())),
        _ => Err("must be KEY=VALUE, such as retention.ms=7d".into()),
    }
}

/// Runs one of the commands.
pub(crate) async fn run(command: TopicCommand, context: Context) -> Result<(), CliError> {
    match command {
        TopicCommand::Create(args) => create(args, &context).await,
        TopicCommand::List(args) => list(&args, &context).await,
        TopicCommand::Describe(args) => describe(&args, &context).await,
        TopicCommand::Alter(args) => alter(args, &context).await,
        TopicCommand::Move(args) => moves::run(args, &context).await,
        TopicCommand::Lead(args) => partitions::lead(&args, &context).await,
        TopicCommand::DeleteRecords(args) => partitions::delete_records(&args, &context).await,
        TopicCommand::Delete(args) => delete::run(&args, &context).await,
    }
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), CliError> {
    let admin = args.client.connect(context).await?.admin();
    let mut topic =
        NewTopic::new(&args.name).partitions(args.partitions).replication_factor(args.replicas);
    settings::echo(&args.config);
    for (key, value) in args.config.iter().cloned().map(settings::resolve_unlimited) {
        topic = topic.config(key, value);
    }
    if args.validate_only {
        topic = topic.validate_only();
    }
    let (described, verb) = match admin.create_topic(topic).await {
        Ok(described) if args.validate_only => (described, "could create"),
        Ok(described) => (described, "created"),
        Err(error) if args.if_not_exists && error.code() == Some(ErrorCode::TopicExists) => {
            (admin.describe_topic(&args.name).await?, "there is already")
        }
        Err(error) => return Err(error.into()),
    };
    settings::note_local_retention(&args.config, &described);
    if context.json {
        return output::json(&topic_json(described));
    }
    let TopicDescription { name, id, replication_factor, partitions, .. } = described;
    let layout = layout(partitions.len(), replication_factor);
    output::line(&format!("{verb} {name}: {layout}, id {id}"))
}

/// Describes the numbers of partitions and replicas.
fn layout(partitions: usize, replicas: u32) -> String {
    let partitions = numbers::count(partitions as u64, "partition");
    format!("{partitions} with {}", numbers::count(replicas.into(), "replica"))
}

async fn list(args: &ListArgs, context: &Context) -> Result<(), CliError> {
    let admin = args.client.connect(context).await?.admin();
    let mut topics = admin.list_topics().await?;
    let nodes = admin.describe_cluster().await?.nodes;
    let down: BTreeSet<NodeId> = nodes.iter().filter(|it| !it.alive).map(|it| it.id).collect();
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.leader = partition.leader.filter(|it| can_lead(*it, &partition.replicas, &down));
    }
    if context.json {
        return output::json(&topics.into_iter().map(topic_json).collect::<Vec<_>>());
    }
    let rows = topics.into_iter().map(|topic| {
        let leaderless = topic.partitions.iter().filter(|p| p.leader.is_none()).count();
        vec![
            topic.name,
            topic.partitions.len().to_string(),
            topic.replication_factor.to_string(),
            leaderless.to_string(),
            topic.id.to_string(),
        ]
    });
    table::print(&["TOPIC", "PARTITIONS", "REPLICAS", "LEADERLESS", "ID"], rows.collect())
}

/// Whether a leader and a majority of its replicas are up. A node still names the last leader for
/// some time after that has ended.
fn can_lead(leader: NodeId, replicas: &[NodeId], down: &BTreeSet<NodeId>) -> bool {
    let up = replicas.iter().filter(|node| !down.contains(*node)).count();
    !down.contains(&leader) && up > replicas.len() / 2
}

async fn describe(args: &NameArgs, context: &Context) -> Result<(), CliError> {
    let admin = args.client.connect(context).await?.admin();
    let mut topic = admin.describe_topic(&args.name).await?;
    let (problems, tier) = ask_nodes(context, &admin, &mut topic).await;
    if context.json {
        return output::json(&TopicJson { tier, ..json_with_problems(topic, &problems) });
    }
    print(&topic, &problems, tier.as_ref())
}

async fn alter(args: AlterArgs, context: &Context) -> Result<(), CliError> {
    let admin = args.client.connect(context).await?.admin();
    settings::echo(&args.config);
    Box::pin(settings::confirm_tier(&admin, &args)).await?;
    Box::pin(settings::confirm_retention(&admin, &args, context)).await?;
    let set: BTreeMap<String, String> =
        args.config.iter().cloned().map(settings::resolve_unlimited).collect();
    let default = args.reset.iter().any(|key| key == "cleanup.policy").then_some("delete");
    if let Some(policy) = set.get("cleanup.policy").map(String::as_str).or(default) {
        partitions::confirm_policy((&admin, &args.client), &args.name, policy, args.growth.yes)
            .await?;
    }
    let grown = partitions::grow((&admin, &args.client), &args.name, args.growth, context).await?;
    let is_all = args.replicas.is_none() && set.is_empty() && args.reset.is_empty();
    if let Some(topic) = grown.filter(|_| is_all) {
        return if context.json { output::json(&topic_json(topic)) } else { Ok(()) };
    }
    if let Some(replicas) = args.replicas {
        let topic = admin.set_replication_factor(&args.name, replicas).await?;
        if set.is_empty() && args.reset.is_empty() {
            if context.json {
                return output::json(&topic_json(topic));
            }
            output::line(&format!(
                "altered {}: {} per partition",
                topic.name,
                plural(replicas, "replica")
            ))?;
            return match resizing(&topic) {
                Some(progress) => output::line(&progress),
                None => Ok(()),
            };
        }
    }
    let topic = admin.alter_topic(&args.name, set, args.reset).await?;
    settings::note_local_retention(&args.config, &topic);
    if context.json {
        return output::json(&topic_json(topic));
    }
    let rows = topic.config.into_iter().filter(|entry| entry.explicit);
    let rows = rows.map(|it| vec![it.name.clone(), units::show(&it.name, &it.value)]).collect();
    output::line(&format!("altered {}; its settings are now:", topic.name))?;
    table::print(&["KEY", "VALUE"], rows)
}

/// The problems that nodes have reported for their replicas: partition, node and reason.
type Problems = Vec<(PartitionId, NodeId, String)>;

/// Adds information that only leaders have: the offsets of their partitions and the in-sync
/// replicas. Returns the problems that nodes have reported for their replicas, and the tier. If a
/// node does not respond in time, the earlier information is kept.
async fn ask_nodes(
    context: &Context,
    admin: &Admin,
    topic: &mut TopicDescription,
) -> (Problems, Option<TierJson>) {
    let (mut problems, mut tiers) = (Problems::new(), Vec::new());
    let Ok(cluster) = admin.describe_cluster().await else { return (problems, None) };
    let holders: BTreeSet<NodeId> = topic
        .partitions
        .iter()
        .flat_map(|p| p.leader.into_iter().chain(p.replicas.clone()))
        .collect();
    let nodes = cluster.nodes.iter().filter(|node| node.alive && holders.contains(&node.id));
    let asked = nodes.map(|node| async {
        let admin = DirectAdmin::new(context, &node.address, limits::DESCRIBE_LEADER).ok()?;
        let reply = admin.topic_reply(&topic.name).await.ok()?;
        Some((node.id, reply.topic?, reply.tier))
    });
    for (node, theirs, report) in join_all(asked).await.into_iter().flatten() {
        if theirs.id != topic.id.as_bytes()[..] {
            continue;
        }
        tiers.extend(report.map(Into::into));
        for told in theirs.partitions {
            let known = topic.partitions.iter_mut().find(|known| known.id.get() == told.id);
            let Some(known) = known else { continue };
            if !told.problem.is_empty() {
                problems.push((known.id, node, told.problem.clone()));
            }
            if told.leader == node.get() {
                merge_leader_view(known, node, told);
            }
        }
    }
    problems.sort();
    (problems, TierJson::merge(tiers))
}

/// Adds the information of the leader. The leader may not know yet that a replacement has started
/// or ended, so it only provides the progress of the known one.
fn merge_leader_view(known: &mut PartitionDescription, node: NodeId, told: v1::Partition) {
    known.leader = Some(node);
    known.leader_epoch = Term::new(told.leader_epoch);
    known.in_sync = told.in_sync.into_iter().map(NodeId::new).collect();
    known.log_start_offset = told.log_start_offset.map(Offset::new);
    known.high_watermark = told.high_watermark.map(Offset::new);
    let told = told.replacement.map(ReplacementDescription::from);
    if let (Some(known), Some(told)) = (&mut known.replacement, told)
        && (known.from, known.to) == (told.from, told.to)
    {
        *known = told;
    }
}

fn print(
    topic: &TopicDescription,
    problems: &Problems,
    tier: Option<&TierJson>,
) -> Result<(), CliError> {
    let TopicDescription { name, id, replication_factor, partitions, config } = topic;
    let layout = layout(partitions.len(), *replication_factor);
    output::line(&format!("{name}: {layout}, id {id}\n"))?;
    let rows = partitions.iter().map(|partition| {
        vec![
            partition.id.to_string(),
            table::or_dash(partition.leader),
            partition.leader_epoch.to_string(),
            table::list(&partition.replicas),
            if partition.in_sync.is_empty() { "-".into() } else { table::list(&partition.in_sync) },
            table::or_dash(partition.log_start_offset),
            table::or_dash(partition.high_watermark),
        ]
    });
    let header = ["PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", "START", "END"];
    table::print(&header, rows.collect())?;
    if let Some(progress) = resizing(topic) {
        output::line(&progress)?;
    }
    for partition in partitions {
        if let Some(replacement) = &partition.replacement {
            let said = moves::describe(replacement);
            output::line(&format!("partition {}: {said}", partition.id))?;
        }
    }
    for (partition, node, problem) in problems {
        output::line(&format!(
            "partition {partition}: the replica on node {node} is out of service: {problem}"
        ))?;
    }
    output::line("")?;
    if let Some(tier) = tier {
        tier::print(tier)?;
    }
    if config.is_empty() {
        return output::line("the configuration is hidden without the permission describe-configs");
    }
    let rows = config.iter().map(|entry| {
        let origin = origin(&entry.name, entry.explicit.then_some("topic"));
        vec![entry.name.clone(), units::show(&entry.name, &entry.value), origin.into()]
    });
    table::print(&["KEY", "VALUE", "SET BY"], rows.collect())
}

/// Describes the progress of a change to the topic's number of replicas.
fn resizing(topic: &TopicDescription) -> Option<String> {
    let wanted = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
    let count = topic.partitions.len();
    let done = topic.partitions.iter().filter(|found| found.replicas.len() == wanted).count();
    (done < count).then(|| {
        format!(
            "{done} of {} {} {}; the others are still changing",
            plural(count, "partition"),
            if done == 1 { "has" } else { "have" },
            plural(wanted, "replica")
        )
    })
}

fn topic_json(topic: TopicDescription) -> TopicJson {
    json_with_problems(topic, &Problems::new())
}

/// Returns who has set a setting. `owner` is given for an explicit one.
pub(crate) fn origin(key: &str, owner: Option<&'static str>) -> &'static str {
    if duramen_types::label::is_label(key) { "Pub/Sub" } else { owner.unwrap_or("default") }
}

fn json_with_problems(topic: TopicDescription, problems: &Problems) -> TopicJson {
    let config = topic.config.into_iter().map(|entry| ConfigJson {
        name: entry.name,
        value: entry.value,
        explicit: entry.explicit,
        documentation: entry.documentation,
    });
    TopicJson {
        name: topic.name,
        id: topic.id.to_string(),
        replication_factor: topic.replication_factor,
        partitions: topic
            .partitions
            .iter()
            .map(|partition| partition_json(partition, problems))
            .collect(),
        config: config.collect(),
        bytes: None,
        tier: None,
    }
}

fn partition_json(partition: &PartitionDescription, problems: &Problems) -> PartitionJson {
    let own = problems.iter().filter(|(id, _, _)| *id == partition.id);
    PartitionJson {
        partition: partition.id.get(),
        leader: partition.leader.map(|node| node.get()),
        leader_epoch: partition.leader_epoch.get(),
        replicas: partition.replicas.iter().map(|node| node.get()).collect(),
        in_sync: partition.in_sync.iter().map(|node| node.get()).collect(),
        log_start_offset: partition.log_start_offset.map(|offset| offset.get()),
        high_watermark: partition.high_watermark.map(|offset| offset.get()),
        replacement: partition.replacement.as_ref().map(moves::replacement_json),
        problems: own.map(|(_, node, problem)| (node.get(), problem.clone())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_without_the_latest_metadata_does_not_hide_a_replacement() {
        let replacement = |lag_entries| v1::Replacement { from: 1, to: 4, lag_entries, state: 2 };
        let mut known = PartitionDescription {
            id: PartitionId::ZERO,
            leader: None,
            leader_epoch: Term::ZERO,
            replicas: vec![NodeId::new(1)],
            in_sync: vec![],
            log_start_offset: None,
            high_watermark: None,
            replacement: Some(replacement(None).into()),
            problem: None,
        };
        for (told, lag) in [(None, None), (Some(replacement(Some(7))), Some(7)), (None, Some(7))] {
            let told = v1::Partition { replacement: told, ..v1::Partition::default() };
            merge_leader_view(&mut known, NodeId::new(1), told);
            assert_eq!(known.replacement.unwrap().lag_entries, lag);
        }
    }

    #[test]
    fn leader_must_be_up_with_a_majority() {
        let nodes = [1, 2, 3].map(NodeId::new);
        let [one, two, three] = nodes;
        assert!(can_lead(one, &nodes, &BTreeSet::from([two])));
        assert!(!can_lead(one, &nodes, &BTreeSet::from([one])));
        assert!(!can_lead(one, &nodes, &BTreeSet::from([two, three])));
        assert!(can_lead(one, &[one], &BTreeSet::from([two, three])));
    }

    #[test]
    fn pair_is_split_at_the_first_equals_sign() {
        assert_eq!(parse_pair("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert_eq!(parse_pair("a="), Ok(("a".into(), String::new())));
        assert!(parse_pair("a").is_err());
        assert!(parse_pair("=b").is_err());
    }
}
