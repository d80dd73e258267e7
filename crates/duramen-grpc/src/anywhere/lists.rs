//! Joins the answers of several nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duramen_broker::limits::LEADER_WAIT;
use duramen_broker::{BrokerError, ErrorCode};
use duramen_proto::v1;
use duramen_types::NodeId;
use futures::future::join_all;
use prost::Message;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::unary::{Kind, Unary, leader_in};
use super::{format, require_level};
use crate::error::{self, group_status, status};
use crate::group::translate::page;
use crate::limits;

impl Unary<'_> {
    /// Asks the leader of each partition. Those that have none in time keep their errors.
    pub(super) async fn list_offsets(
        &self,
        message: Bytes,
    ) -> Result<v1::ListOffsetsResponse, Status> {
        let mut all: v1::ListOffsetsResponse =
            format::message(self.follow(message.clone(), Kind::Offsets).await?)?;
        let mut request: v1::ListOffsetsRequest = format::message(message)?;
        let asked = std::mem::take(&mut request.partitions);
        let deadline = Instant::now() + LEADER_WAIT;
        for round in 0.. {
            let open = unanswered(&all.partitions);
            if open.is_empty() || Instant::now() >= deadline {
                break;
            }
            if round > 0 {
                sleep(limits::ROUTING_RETRY).await;
            }
            let calls = open.iter().map(|(node, indexes)| {
                let partitions = indexes.iter().filter_map(|it| asked.get(*it).copied()).collect();
                let topic_id = all.topic_id.clone();
                self.typed::<v1::ListOffsetsResponse>(
                    *node,
                    v1::ListOffsetsRequest { partitions, topic_id, ..request.clone() },
                )
            });
            let answers = join_all(calls).await;
            for (indexes, answer) in open.values().zip(answers) {
                let answer = answer.unwrap_or_default();
                if answer.partitions.iter().any(|it| it.error.is_none()) {
                    all.topic_id = answer.topic_id;
                }
                let mut found = answer.partitions.into_iter();
                for index in indexes {
                    match found.next() {
                        Some(offsets) => all.partitions[*index] = offsets,
                        None => {
                            all.partitions[*index].error =
                                Some(error::to_wire(&BrokerError::NoLeader))
                        }
                    }
                }
            }
        }
        Ok(all)
    }

    pub(super) async fn list_groups(
        &self,
        request: v1::ListGroupsRequest,
    ) -> Result<v1::ListGroupsResponse, Status> {
        if !request.whole_cluster {
            return self.typed(None, request).await;
        }
        let broker = &self.node.broker;
        let nodes = require_level(broker).and_then(|()| broker.peers().node_ids(&self.session));
        let (_, nodes) = nodes.map_err(|error| status(&error))?;
        let deadline = Instant::now() + LEADER_WAIT;
        while Instant::now() < deadline {
            let pages =
                join_all(nodes.iter().map(|node| self.typed(Some(*node), request.clone()))).await;
            if let Some(all) = merge(pages.into_iter().flatten().collect()) {
                return Ok(all);
            }
            sleep(limits::ROUTING_RETRY).await;
        }
        Err(group_status(&BrokerError::NoLeader))
    }

    async fn typed<T: Message + Default>(
        &self,
        node: Option<NodeId>,
        request: impl Message,
    ) -> Result<T, Status> {
        format::message(self.at(node, request.encode_to_vec().into()).await?)
    }
}

/// Returns the indexes of the partitions that need another attempt, by their likely leaders.
fn unanswered(partitions: &[v1::PartitionOffsets]) -> BTreeMap<Option<NodeId>, Vec<usize>> {
    let mut open: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (index, partition) in partitions.iter().enumerate() {
        if let Some(error) = &partition.error
            && matches!(
                error.code(),
                ErrorCode::NotLeader | ErrorCode::Unavailable | ErrorCode::ShuttingDown
            )
        {
            open.entry(leader_in(error)).or_default().push(index);
        }
    }
    open
}

/// Returns `None` unless the pages cover all shards.
fn merge(pages: Vec<v1::ListGroupsResponse>) -> Option<v1::ListGroupsResponse> {
    let shard_count = pages.iter().map(|it| it.shard_count).max()?;
    let shards: BTreeSet<u32> = pages.iter().flat_map(|it| &it.shards).copied().collect();
    if shards.len() < shard_count as usize {
        return None;
    }
    // Names after the end of a cut page would hide the rest of that page.
    let end = pages
        .iter()
        .filter(|it| it.more)
        .filter_map(|it| Some(it.groups.last()?.group.clone()))
        .min();
    let groups = pages
        .into_iter()
        .flat_map(|it| it.groups)
        .filter(|it| end.as_ref().is_none_or(|end| it.group <= *end));
    let sorted: BTreeMap<_, _> = groups.map(|it| (it.group.clone(), it)).collect();
    let (groups, is_cut) = page(0, sorted.into_values());
    Some(v1::ListGroupsResponse {
        groups,
        shards: shards.into_iter().collect(),
        shard_count,
        more: is_cut || end.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(shard: u32, names: &str, more: bool) -> v1::ListGroupsResponse {
        let groups =
            names.chars().map(|it| v1::ListedGroup { group: it.into(), ..Default::default() });
        v1::ListGroupsResponse {
            groups: groups.collect(),
            shards: vec![shard],
            shard_count: 2,
            more,
        }
    }

    #[test]
    fn merged_list_ends_where_a_page_was_cut() {
        let all = merge(vec![listed(0, "ac", true), listed(1, "bz", false)]).unwrap();
        assert_eq!((all.groups, all.more), (listed(0, "abc", true).groups, true));
    }

    #[test]
    fn list_without_a_shard_is_no_answer() {
        assert_eq!(merge(vec![listed(0, "a", false), listed(0, "a", false)]), None);
    }
}
