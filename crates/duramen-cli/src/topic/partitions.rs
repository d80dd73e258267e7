//! `duramen topic alter --partitions`, `topic lead` and `topic delete-records`.

use clap::Args;
use duramen_client::{Admin, NodeId, Offset, PartitionId, TopicDescription};
use duramen_command::confirm::{ConfirmArgs, would_ask};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_types::plural;
use serde_json::json;

const LEAD: &str = "\
Example:
  duramen topic lead quakes --partition 0 --to 2

The node also becomes the preferred leader, so the leadership returns to it after a restart. The
balancer may choose another one later; `duramen cluster balance --pause` prevents that.";

const DELETE_RECORDS: &str = "\
Example:
  duramen topic delete-records quakes --partition 0 --before 1000

The records cannot be read afterwards. Their disk space is freed later, in whole segments.";

const KEYS_CHANGE: &str = "\
Most keys will change their partition, and existing records stay where they are. Consumers, and
queues with an order per key, can then process new records of a key before its old ones. To avoid
that, stop the producers and wait until all records are processed. Partitions cannot be removed.";

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct GrowthArgs {
    /// New number of partitions, never fewer; most keys change their partition
    #[arg(long, short)]
    partitions: Option<u32>,
    /// Add partitions or change cleanup.policy without asking; required without a terminal
    #[arg(long, short)]
    pub(super) yes: bool,
}

#[derive(Debug, Args)]
#[command(after_help = LEAD)]
pub struct LeadArgs {
    /// The topic
    name: String,
    /// The partition
    #[arg(long, short)]
    partition: u32,
    /// New leader; it must have a replica of the partition
    #[arg(long, value_name = "NODE")]
    to: u64,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
#[command(after_help = DELETE_RECORDS)]
pub struct DeleteRecordsArgs {
    /// The topic
    name: String,
    /// The partition
    #[arg(long, short)]
    partition: u32,
    /// First record to keep; at most the end of the partition
    #[arg(long, value_name = "OFFSET")]
    before: u64,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Adds the missing partitions and returns the topic, if `--partitions` is given.
pub(super) async fn grow(
    (admin, client): (&Admin, &ClientArgs),
    name: &str,
    GrowthArgs { partitions, yes }: GrowthArgs,
    context: &Context,
) -> Result<Option<TopicDescription>, CliError> {
    let Some(total) = partitions else { return Ok(None) };
    let mut topic = admin.describe_topic(name).await?;
    let present = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    if total < present {
        return Err(CliError::Failed(format!(
            "{name} has {present} partitions, and none can be removed; create a new topic and \
             copy the records with duramen replay"
        )));
    }
    if total > present {
        output::multiline_note(KEYS_CHANGE);
        insist(client, &format!("Grow {name} from {present} to {total} partitions"), yes)?;
        topic = admin.add_partitions(name, total).await?;
    }
    if !context.json {
        output::line(&format!("{name} has {}", plural(total, "partition")))?;
    }
    Ok(Some(topic))
}

/// Asks before a new `cleanup.policy` removes records that the current one keeps.
pub(super) async fn confirm_policy(
    (admin, client): (&Admin, &ClientArgs),
    name: &str,
    policy: &str,
    yes: bool,
) -> Result<(), CliError> {
    let config = admin.describe_topic(name).await?.config;
    let current = config.iter().find(|it| it.name == "cleanup.policy").map_or("", |it| &it.value);
    let effects = [
        ("compact", "compaction will remove every record but the last one of each key"),
        ("delete", "retention.ms and retention.bytes will also delete the last values of keys"),
    ];
    let gained = effects.iter().find(|it| policy.contains(it.0) && !current.contains(it.0));
    let Some((_, effect)) = gained else { return Ok(()) };
    output::note(effect);
    insist(client, &format!("Change the cleanup.policy of {name} to {policy}"), yes)
}

/// Asks for a confirmation. Without a terminal, only `--yes` confirms.
fn insist(client: &ClientArgs, action: &str, yes: bool) -> Result<(), CliError> {
    if !yes && !would_ask(yes) {
        return Err(CliError::Usage("nothing was changed; add --yes to confirm".into()));
    }
    client.confirm(action, ConfirmArgs { yes })
}

pub(super) async fn lead(args: &LeadArgs, context: &Context) -> Result<(), CliError> {
    let LeadArgs { name, partition, to, client } = args;
    let admin = client.connect(context).await?.admin();
    admin.move_leader(name, PartitionId::new(*partition), NodeId::new(*to)).await?;
    if context.json {
        return output::json(&json!({ "topic": name, "partition": partition, "leader": to }));
    }
    output::line(&format!("node {to} leads {name} partition {partition}"))
}

pub(super) async fn delete_records(
    args: &DeleteRecordsArgs,
    context: &Context,
) -> Result<(), CliError> {
    let DeleteRecordsArgs { name, partition, before, client, .. } = args;
    let admin = client.connect(context).await?.admin();
    let place = format!("{name} partition {partition}");
    client
        .confirm(&format!("Delete the records of {place} before offset {before}"), args.confirm)?;
    let first =
        admin.delete_records(name, PartitionId::new(*partition), Offset::new(*before)).await?;
    if context.json {
        let done =
            json!({ "topic": name, "partition": partition, "log_start_offset": first.get() });
        return output::json(&done);
    }
    output::line(&format!("{place} now starts at offset {first}"))
}
