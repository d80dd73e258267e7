//! The offset ranges of partitions on any node, and their leaders.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_types::{NodeId, Offset, PartitionId, Term, Timestamp, TopicId, TopicPartition};

use crate::limits;
use crate::local_node::LocalNode;

/// The offset range of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The first offset that clients can read.
    pub log_start: Offset,
    /// The offset after the last committed record.
    pub high_watermark: Offset,
    /// The append time of the record at the offset of the question.
    pub appended_at: Option<Timestamp>,
    /// The node that leads the partition.
    pub leader: NodeId,
    /// Its term, unless it has an earlier version.
    pub term: Option<Term>,
}

/// The partitions, each with the offset of the next record that a reader needs.
pub type Questions = BTreeSet<(TopicPartition, Offset)>;

/// The results.
pub type Answers = BTreeMap<(TopicPartition, Offset), Bounds>;

/// Asks the leaders of the partitions. The result does not contain partitions whose leader does not
/// respond.
#[boxed]
pub async fn ask(local: &LocalNode, questions: &Questions) -> Answers {
    let mut found = BTreeMap::new();
    let mut open: BTreeMap<NodeId, Questions> = BTreeMap::new();
    for (partition, offset) in questions {
        tokio::task::coop::consume_budget().await;
        if let Some(bounds) = here(local, *partition, *offset).await {
            found.insert((*partition, *offset), bounds);
        } else if let Some(node) = likely_leader(local, *partition) {
            open.entry(node).or_default().insert((*partition, *offset));
        }
    }
    // One or two redirects, because this node's information about leaders may be outdated.
    for _ in 0..2 {
        let asked = open.iter().map(|(node, questions)| ask_node(local, *node, questions));
        let answers = futures::future::join_all(asked).await;
        let mut redirected: BTreeMap<NodeId, Questions> = BTreeMap::new();
        for ((node, questions), answer) in open.iter().zip(answers) {
            for (question, bounds) in questions.iter().zip(answer) {
                let leader = NodeId::new(bounds.leader_node);
                if bounds.known {
                    found.insert(*question, from_wire(*node, &bounds));
                } else if bounds.leader_node != 0 && leader != *node {
                    redirected.entry(leader).or_default().insert(*question);
                }
            }
        }
        open = redirected;
        if open.is_empty() {
            break;
        }
    }
    found
}

/// Finds the leaders of partitions that have no replica here, and their terms.
pub async fn find_leaders(
    local: &LocalNode,
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> BTreeMap<TopicPartition, (NodeId, Option<Term>)> {
    // There is no record at this offset, so the other nodes do not read their logs.
    let questions = partitions.into_iter().map(|id| (id, Offset::new(u64::MAX))).collect();
    let found = ask(local, &questions).await;
    found.into_iter().map(|((id, _), bounds)| (id, (bounds.leader, bounds.term))).collect()
}

fn from_wire(leader: NodeId, bounds: &pb::Bounds) -> Bounds {
    Bounds {
        leader,
        term: bounds.term.map(Term::new),
        log_start: Offset::new(bounds.log_start_offset),
        high_watermark: Offset::new(bounds.high_watermark),
        appended_at: bounds.appended_at.map(Timestamp::from_millis),
    }
}

/// Returns the node that probably leads a partition, or one with a replica that can redirect.
pub(crate) fn likely_leader(local: &LocalNode, id: TopicPartition) -> Option<NodeId> {
    let state = local.metadata().state();
    let partition = state.partition(id)?;
    let known = local.replicas.get(id).and_then(|handle| handle.group.status().leader);
    if let Some(replica) = known.and_then(|leader| partition.member(leader)) {
        return Some(replica.node);
    }
    local.best_informed(partition.members().map(|replica| replica.node))
}

/// Returns the offset range of a partition that this node leads.
async fn here(local: &LocalNode, id: TopicPartition, offset: Offset) -> Option<Bounds> {
    let handle = local.replicas.get(id)?;
    let (term, _) = handle.group.read_lease()?;
    let progress = *handle.group.progress().borrow();
    let log_start = progress.log_start_offset.max(local.first_offset(id));
    let (mut high_watermark, next) = (progress.high_watermark, offset.max(log_start));
    // Many clients commit the offset after their last record. The marker there is no lag.
    if high_watermark.prev() == Some(next) && handle.group.is_marker(next).await {
        high_watermark = next;
    }
    let appended_at = if next < high_watermark {
        // The lag of a group must not wait for the tier.
        let estimate = || Some(handle.group.tier()?.span_at(next)?.estimate_append_time(next));
        handle.group.appended_at(next).await.ok().flatten().map(|(_, time)| time).or_else(estimate)
    } else {
        None
    };
    let leader = local.host.identity().node;
    Some(Bounds { log_start, high_watermark, appended_at, leader, term: Some(term) })
}

/// Queries a node. The responses are in the order of the questions, and may be incomplete.
async fn ask_node(local: &LocalNode, node: NodeId, questions: &Questions) -> Vec<pb::Bounds> {
    if local.sickness().is_some() && !local.host.is_node_up(node) {
        // The client should not wait here, but ask another node.
        return Vec::new();
    }
    if local.host.is_node_frozen(node) || local.host.is_node_down_for(node, limits::BOUNDS_TIMEOUT)
    {
        // A frozen node would delay the answers about all other partitions.
        return Vec::new();
    }
    let Some(address) = local.host.node_address(node) else { return Vec::new() };
    let mut client =
        PeerServiceClient::new(local.channels.channel(&local.env, node, &address, false));
    let queries = questions.iter().map(|(id, offset)| pb::BoundsQuery {
        topic_id: Bytes::copy_from_slice(id.topic.as_bytes()),
        partition: id.partition.get(),
        offset: offset.get(),
    });
    let queries: Vec<pb::BoundsQuery> = queries.collect();
    let mut bounds = Vec::with_capacity(queries.len());
    for queries in queries.chunks(limits::BOUNDS_QUERIES_MAX) {
        let cluster_id = Bytes::copy_from_slice(local.writer.cluster.as_bytes());
        let asked = client.bounds(pb::BoundsRequest { cluster_id, queries: queries.to_vec() });
        match tokio::time::timeout(limits::BOUNDS_TIMEOUT, asked).await {
            Ok(Ok(answer)) if answer.get_ref().bounds.len() == queries.len() => {
                bounds.extend(answer.into_inner().bounds);
            }
            Ok(Err(error)) => {
                tracing::debug!(%node, %error, "could not get offset ranges from a node");
                break;
            }
            Ok(Ok(_)) | Err(_) => break,
        }
    }
    bounds
}

/// Answers a request of another node.
pub(crate) async fn answer(local: &LocalNode, request: pb::BoundsRequest) -> pb::BoundsResponse {
    let mut bounds = Vec::new();
    for query in request.queries.into_iter().take(limits::BOUNDS_QUERIES_MAX) {
        bounds.push(answer_one(local, &query).await);
    }
    pb::BoundsResponse { bounds }
}

async fn answer_one(local: &LocalNode, query: &pb::BoundsQuery) -> pb::Bounds {
    let Some(topic) = TopicId::from_slice(&query.topic_id) else { return pb::Bounds::default() };
    let id = TopicPartition { topic, partition: PartitionId::new(query.partition) };
    match here(local, id, Offset::new(query.offset)).await {
        Some(bounds) => pb::Bounds {
            known: true,
            log_start_offset: bounds.log_start.get(),
            high_watermark: bounds.high_watermark.get(),
            appended_at: bounds.appended_at.map(Timestamp::as_millis),
            leader_node: 0,
            term: bounds.term.map(Term::get),
        },
        None => pb::Bounds {
            leader_node: likely_leader(local, id).map_or(0, NodeId::get),
            ..pb::Bounds::default()
        },
    }
}
