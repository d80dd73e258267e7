//! `duramen group list`.

use duramen_client::GroupList;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table};
use serde::Serialize;

use super::{ListArgs, phase};

/// Runs the command.
pub(super) async fn run(args: &ListArgs, context: &Context) -> Result<(), CliError> {
    let list = args.client.connect(context).await?.groups().list().await?;
    if let Some(text) = missing(&list) {
        output::note(&text);
    }
    if context.json {
        return output::json(&ListJson::new(list));
    }
    let rows = list.groups.into_iter().map(|group| {
        let phase = phase(group.phase).to_owned();
        vec![group.group, phase, group.members.to_string(), group.offsets.to_string()]
    });
    table::print(&["GROUP", "PHASE", "MEMBERS", "OFFSETS"], rows.collect())
}

/// Returns a warning about shards that did not respond.
fn missing(list: &GroupList) -> Option<String> {
    let (missing, count) = (&list.shards_missing, list.shard_count);
    if missing.is_empty() {
        return None;
    }
    Some(format!(
        "warning: {} of {count} shards did not respond ({}): their groups are not listed; see: \
         duramen cluster describe",
        missing.len(),
        table::list(missing)
    ))
}

#[derive(Debug, Serialize)]
struct ListJson {
    groups: Vec<ListedJson>,
    shards_missing: Vec<u32>,
    shard_count: u32,
}

#[derive(Debug, Serialize)]
struct ListedJson {
    group: String,
    phase: &'static str,
    members: u32,
    offsets: u32,
}

impl ListJson {
    fn new(list: GroupList) -> Self {
        let GroupList { groups, shards_missing, shard_count } = list;
        let groups = groups.into_iter().map(|group| ListedJson {
            group: group.group,
            phase: phase(group.phase),
            members: group.members,
            offsets: group.offsets,
        });
        Self { groups: groups.collect(), shards_missing, shard_count }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_shards_are_listed() {
        let list = |shards_missing| GroupList { groups: vec![], shards_missing, shard_count: 16 };
        assert_eq!(missing(&list(vec![])), None);
        let text = missing(&list(vec![3, 5])).unwrap();
        assert!(text.starts_with("warning: 2 of 16 shards did not respond (3,5)"), "{text}");
    }
}
