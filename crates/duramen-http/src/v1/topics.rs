//! Lists, describes, creates, changes and deletes topics.

use std::collections::BTreeMap;

use duramen_broker::{ConfigValue, TopicDescription};
use duramen_metadata::{PartitionsRequest, TopicEdit, TopicRequest};
use duramen_report::objects::{ConfigJson, PartitionJson, TopicJson};
use duramen_types::{MetadataIndex, TopicId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Context;
use super::list::{ListQuery, Page};
use super::partitions::{MergedTopic, PartitionRow, Role, merged};
use super::route::{Deleted, Nothing, Reply};

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct TopicList {
    topics: Vec<TopicRow>,
    #[serde(flatten)]
    page: Page,
    nodes_missing: Vec<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TopicRow {
    name: String,
    partitions: usize,
    replication_factor: u32,
    /// The number of retained offsets. Compaction and transactions leave gaps among them.
    records: Option<u64>,
    /// The size of one replica of each partition, if the caller may describe the cluster.
    bytes: Option<u64>,
    records_per_second: Option<f32>,
    bytes_per_second: Option<f32>,
    /// The fewest replicas that are in sync in any partition.
    in_sync_min: usize,
    /// The number of partitions with a replica that is not in sync.
    under_replicated: usize,
    /// The number of partitions without a leader.
    leaderless: usize,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTopic {
    name: String,
    /// 1 by default.
    partitions: Option<u32>,
    /// 3 by default, or the number of nodes if that is lower.
    replication_factor: Option<u32>,
    #[serde(default)]
    config: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TopicChange {
    #[serde(default)]
    set: BTreeMap<String, String>,
    /// The settings that return to their defaults.
    #[serde(default)]
    unset: Vec<String>,
    replication_factor: Option<u32>,
    /// The new number of partitions. It must be higher than the current one.
    partitions: Option<u32>,
}

pub(super) async fn list(context: Context, query: ListQuery, _: Nothing) -> Reply<TopicList> {
    let (names, page) =
        query.candidates(context.broker.topics().topic_ids(&context.session)?, |it| &it.0)?;
    let _turn = context.shared.start_survey().await?;
    let (topics, nodes_missing) =
        merged(&context, names.into_iter().map(|it| it.0).collect()).await?;
    let (topics, page) = query.sorted(topics.into_iter().map(row).collect(), page)?;
    Ok(TopicList { topics, page, nodes_missing })
}

fn row(MergedTopic { name, replication_factor, rates, partitions }: MergedTopic) -> TopicRow {
    let all = || partitions.iter();
    let records = |it: &PartitionRow| Some(it.high_watermark?.saturating_sub(it.log_start_offset?));
    TopicRow {
        name,
        partitions: partitions.len(),
        replication_factor,
        records: all().try_fold(0, |sum: u64, it| Some(sum.saturating_add(records(it)?))),
        bytes: all().map(|it| it.bytes).sum(),
        records_per_second: rates.map(|[records, _]| records),
        bytes_per_second: rates.map(|[_, bytes]| bytes),
        in_sync_min: all()
            .map(|it| it.replicas.iter().filter(|it| it.in_sync).count())
            .min()
            .unwrap_or(0),
        under_replicated: all().filter(|it| !it.healthy).count(),
        leaderless: all().filter(|it| it.leader.is_none()).count(),
    }
}

pub(super) async fn get(context: Context, _: Nothing, _: Nothing) -> Reply<TopicJson> {
    let name: String = context.path("topic")?;
    let (topic, _) = context
        .broker
        .topics()
        .describe_topic(&context.session, &name, MetadataIndex::ZERO)
        .await?;
    topic_json(&context, topic).await
}

pub(super) async fn create(context: Context, _: Nothing, body: NewTopic) -> Reply<TopicJson> {
    let request = TopicRequest {
        name: body.name,
        partitions: body.partitions.unwrap_or(0),
        replication_factor: body.replication_factor.unwrap_or(0),
        settings: body.config,
        ..TopicRequest::default()
    };
    let (topic, _) = context.broker.topics().create_topic(&context.session, request, false).await?;
    topic_json(&context, topic).await
}

pub(super) async fn alter(context: Context, _: Nothing, body: TopicChange) -> Reply<TopicJson> {
    let (broker, session, name): (_, _, String) =
        (&context.broker, &context.session, context.path("topic")?);
    let TopicChange { set, unset, replication_factor, partitions } = body;
    let growth = partitions.map(|total| PartitionsRequest {
        name: name.clone(),
        total,
        ..Default::default()
    });
    let has_edit = !set.is_empty() || !unset.is_empty() || replication_factor.is_some();
    if let Some(growth) = growth.clone().filter(|_| has_edit) {
        // An invalid request must not change the settings either.
        broker.topics().add_partitions(session, growth, true).await?;
    }
    let mut index = MetadataIndex::ZERO;
    if has_edit {
        let replication_factor = replication_factor.unwrap_or(0);
        let edit = TopicEdit { name: name.clone(), set, unset, replication_factor };
        let (topic, changed) = broker.topics().alter_topic(session, &edit, false).await?;
        if growth.is_none() {
            return topic_json(&context, topic).await;
        }
        index = changed;
    }
    if let Some(growth) = growth {
        index = broker.topics().add_partitions(session, growth, false).await?;
    }
    topic_json(&context, broker.topics().describe_topic(session, &name, index).await?.0).await
}

pub(super) async fn delete(context: Context, _: Nothing, _: Nothing) -> Reply<Deleted> {
    let deleted: String = context.path("topic")?;
    context.broker.topics().delete_topic(&context.session, &deleted, TopicId::NIL).await?;
    Ok(Deleted { deleted })
}

/// Adds what the other nodes know. Without the permission to describe it, it has no partitions.
pub(super) async fn topic_json(context: &Context, topic: TopicDescription) -> Reply<TopicJson> {
    let _turn = context.shared.start_survey().await?;
    let (merged, _) = merged(context, [topic.name.clone()].into()).await?;
    let tier = super::tier::of_topic(context, &topic.name).await?;
    let config = |ConfigValue { name, value, explicit, documentation }| ConfigJson {
        name: name.into(),
        value,
        explicit,
        documentation: documentation.into(),
    };
    let bytes = merged.first().and_then(|it| it.partitions.iter().map(|it| it.bytes).sum());
    Ok(TopicJson {
        bytes,
        name: topic.name,
        id: topic.id.to_string(),
        replication_factor: topic.replication_factor,
        partitions: merged.into_iter().flat_map(|it| it.partitions).map(partition_json).collect(),
        config: topic.config.into_iter().map(config).collect(),
        tier,
    })
}

fn partition_json(row: PartitionRow) -> PartitionJson {
    let voters = || row.replicas.iter().filter(|it| it.role != Role::Learner);
    PartitionJson {
        partition: row.partition,
        leader: row.leader,
        leader_epoch: row.term.unwrap_or(0),
        replicas: voters().map(|it| it.node).collect(),
        in_sync: voters().filter(|it| it.in_sync).map(|it| it.node).collect(),
        log_start_offset: row.log_start_offset,
        high_watermark: row.high_watermark,
        problems: voters().filter_map(|it| Some((it.node, it.damage.clone()?))).collect(),
        replacement: row.replacement,
    }
}
