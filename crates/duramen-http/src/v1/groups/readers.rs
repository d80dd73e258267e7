//! Lists the groups that read a topic, with their lag in it.

use duramen_broker::{Broker, GroupDescription, Operation, Resource, Session};
use duramen_report::doctor::GroupHealth;
use serde::{Deserialize, Serialize};

use super::{Coordinated, GroupList, GroupRow, gather, group_json};
use crate::limits;
use crate::v1::Context;
use crate::v1::list::ListQuery;
use crate::v1::peers::Question;
use crate::v1::route::{Nothing, Reply};

/// Asks for the groups of a topic that a node coordinates.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::v1) struct Readers(String);

pub(in crate::v1) async fn list(
    context: Context,
    query: ListQuery,
    _: Nothing,
) -> Reply<GroupList> {
    let topic: String = context.path("topic")?;
    context.session.authorize(Operation::Describe, Resource::Topic(&topic))?;
    context.topic(&topic)?;
    let _turn = context.shared.start_survey().await?;
    let (all, nodes_missing, is_complete) = gather(&context, &Readers(topic)).await?;
    let (groups, page) = query.candidates(all, |row| &row.group)?;
    let (groups, page) = query.sorted(groups, page)?;
    Ok(GroupList { groups, page, nodes_missing, is_complete })
}

impl Readers {
    fn row(&self, group: &GroupDescription) -> Option<GroupRow> {
        let mut json = group_json(group, None);
        json.partitions.retain(|it| it.partition.topic == self.0);
        let own = || json.partitions.iter();
        own().next()?;
        Some(GroupRow {
            group: json.group.clone(),
            phase: json.phase.clone(),
            members: json.members.len(),
            offsets: own().filter(|it| it.committed.is_some()).count(),
            lag_records: own()
                .try_fold(0, |sum: u64, it| Some(sum.saturating_add(it.lag_records?))),
            lag_ms_max: own().filter_map(|it| it.lag_ms).max(),
            problem: GroupHealth::from(json).stuck,
        })
    }
}

impl Question for Readers {
    const NAME: &str = "topic-groups";
    type Answer = Coordinated;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Coordinated> {
        let list = broker.groups().list_groups(session)?;
        let names: Vec<_> =
            list.groups.iter().take(limits::CHECKED_GROUPS).map(|it| it.group.clone()).collect();
        let described = broker.groups().describe_groups(session, &names).await?;
        Ok(Coordinated {
            groups: described.iter().filter_map(|it| self.row(it)).collect(),
            shards: if described.len() == list.groups.len() { list.shards.len() } else { 0 },
            shard_count: list.shard_count,
        })
    }
}
