//! `duramen group delete` and `duramen group remove`.

use duramen_client::{GroupDescription, NamedPartition, PartitionId};
use duramen_command::context::Context;
use duramen_command::error::{CliError, full_text};
use duramen_command::output;
use duramen_command::partitions::compact;
use duramen_report::shell::duramen;

use super::{DeleteArgs, RemoveArgs, count, place_json};

/// Runs `delete`.
pub(super) async fn delete(args: &DeleteArgs, context: &Context) -> Result<(), CliError> {
    let groups = args.client.connect(context).await?.groups();
    let Some(topic) = args.topic.as_ref().filter(|_| args.offsets) else {
        args.client.confirm(&format!("Delete group {} and its offsets", args.group), args.ask)?;
        groups.delete_group(&args.group).await?;
        if context.json {
            return output::json(&serde_json::json!({ "deleted": args.group }));
        }
        return output::line(&format!("deleted {}", args.group));
    };
    let wanted = wanted(&groups.describe(&args.group).await?, topic, args.partition)?;
    let action = format!("Delete the offsets of {} in group {}", compact(&wanted), args.group);
    args.client.confirm(&action, args.ask)?;
    let refused = groups.delete_offsets(&args.group, &wanted).await?;
    let is_refused = |named: &NamedPartition| {
        refused.iter().any(|refused| {
            refused.partition.partition == named.partition
                && [named.topic_id, duramen_client::TopicId::NIL]
                    .contains(&refused.partition.topic_id)
        })
    };
    let (left, deleted): (Vec<_>, Vec<_>) = wanted.into_iter().partition(|named| is_refused(named));
    for refused in &refused {
        output::note(&format!("{}: {}", refused.partition, full_text(&refused.error)));
    }
    if context.json {
        let json = |all: &[NamedPartition]| all.iter().map(place_json).collect::<Vec<_>>();
        output::json(&serde_json::json!({
            "group": args.group, "deleted": json(&deleted), "refused": json(&left),
        }))?;
    } else if !deleted.is_empty() {
        output::line(&format!("deleted the offsets of {} in {}", compact(&deleted), args.group))?;
    }
    if left.is_empty() {
        return Ok(());
    }
    let left = count(left.len() as u64, "offset");
    Err(CliError::Failed(format!(
        "{left} were not deleted; first stop the members that read these partitions"
    )))
}

/// Returns the partitions of a topic with a committed offset, or only the selected one.
fn wanted(
    group: &GroupDescription,
    topic: &str,
    partition: Option<u32>,
) -> Result<Vec<NamedPartition>, CliError> {
    let partition = partition.map(PartitionId::new);
    let found = group.partitions.iter().filter(|found| {
        // A deleted topic has no name and is shown with its id.
        let named = &found.partition;
        found.committed.is_some()
            && (&*named.topic == topic || named.topic_id.to_string() == topic)
            && partition.is_none_or(|partition| partition == named.partition)
    });
    let found: Vec<_> = found.map(|found| found.partition.clone()).collect();
    if found.is_empty() {
        let of = partition.map_or(String::new(), |partition| format!(" partition {partition}"));
        return Err(CliError::Failed(format!(
            "{name} has no committed offsets in {topic}{of}; see: {}",
            duramen("group describe").operand(&group.group),
            name = group.group
        )));
    }
    Ok(found)
}

/// Runs `remove`.
pub(super) async fn remove(args: &RemoveArgs, context: &Context) -> Result<(), CliError> {
    let groups = args.client.connect(context).await?.groups();
    let group = groups.describe(&args.group).await?;
    let member = member_id(&group, &args.member)?;
    groups.remove_member(&args.group, member).await?;
    if context.json {
        return output::json(&serde_json::json!({ "group": args.group, "removed": member }));
    }
    output::line(&format!("removed {member} from {}", args.group))
}

/// Finds a member by its id or instance id. Returns its id.
fn member_id<'a>(group: &'a GroupDescription, name: &str) -> Result<&'a str, CliError> {
    let by_id = group.members.iter().find(|member| member.member_id == name);
    let by_instance =
        || group.members.iter().find(|member| member.instance_id.as_deref() == Some(name));
    let found = by_id.or_else(by_instance).map(|member| member.member_id.as_str());
    found.ok_or_else(|| {
        let group = &group.group;
        CliError::Failed(format!(
            "{group} has no member {name:?}; see: {}",
            duramen("group members").operand(group)
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::super::describe::tests::{group, partition, reason};
    use super::*;

    #[test]
    fn member_is_found_by_id_or_instance() {
        let group = group(vec![]);
        assert_eq!(member_id(&group, "m").unwrap(), "m");
        assert_eq!(member_id(&group, "one").unwrap(), "m");
        let text = member_id(&group, "two").unwrap_err().full_text();
        assert!(text.ends_with("duramen group members billing"), "{text}");
    }

    #[test]
    fn only_committed_offsets_can_be_deleted() {
        let mut never = partition(1, reason("never-committed", ""));
        never.committed = None;
        let group = group(vec![partition(0, reason("reading", "")), never]);
        assert_eq!(wanted(&group, "quakes", None).unwrap().len(), 1);
        assert!(wanted(&group, "quakes", Some(1)).is_err());
        let text = wanted(&group, "orders", None).unwrap_err().full_text();
        assert!(text.starts_with("billing has no committed offsets in orders"), "{text}");
    }
}
