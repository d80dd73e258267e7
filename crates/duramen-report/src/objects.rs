//! The objects of `--json` and of the HTTP API. They are a stable interface: fields are only added.

#![expect(missing_docs, reason = "a field has a comment only if its name does not explain it")]

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::tier::TierJson;

/// The cluster according to one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterJson {
    pub cluster_id: String,
    pub this_node: u64,
    pub controller: Option<u64>,
    pub topics: u32,
    pub partitions: u32,
    pub leaderless_partitions: u32,
    pub level: u32,
    pub nodes: Vec<NodeJson>,
}

/// A node according to the node that describes the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeJson {
    pub node: u64,
    pub grpc: String,
    pub http: String,
    pub peer: String,
    pub rack: String,
    pub version: String,
    pub alive: bool,
    pub metadata_voter: bool,
    pub leaders: u32,
    pub replicas: u32,
    /// The newest feature level that the node supports.
    pub level: Option<u32>,
    pub leaving: bool,
    pub disk_full: bool,
    /// How far the node's clock is ahead of those of a majority.
    pub clock_ahead_ms: Option<i64>,
    /// Why the node has stepped aside.
    pub sickness: Option<String>,
    /// An estimate of what its replicas have left to copy.
    #[serde(default)]
    pub copy_bytes: u64,
    /// The expected time for that, if the bytes are falling.
    pub copy_ms: Option<u64>,
}

/// A topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicJson {
    pub name: String,
    pub id: String,
    pub replication_factor: u32,
    pub partitions: Vec<PartitionJson>,
    pub config: Vec<ConfigJson>,
    /// The size on disk of one replica of each partition. Only the JSON API has it, for a caller who
    /// may describe the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Only for a tiered topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tier: Option<TierJson>,
}

/// A partition of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionJson {
    pub partition: u32,
    pub leader: Option<u64>,
    pub leader_epoch: u64,
    pub replicas: Vec<u64>,
    pub in_sync: Vec<u64>,
    pub log_start_offset: Option<u64>,
    pub high_watermark: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<ReplacementJson>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub problems: BTreeMap<u64, String>,
}

/// A setting with its effective value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigJson {
    pub name: String,
    pub value: String,
    pub explicit: bool,
    pub documentation: String,
}

/// The move or repair of a replica. A node of 0 means that one is added or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplacementJson {
    pub from: u64,
    pub to: u64,
    pub state: String,
    pub lag_entries: Option<u64>,
}

/// Names a partition. A deleted topic is named by its id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlaceJson {
    pub topic: String,
    pub partition: u32,
}

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupJson {
    pub group: String,
    pub phase: String,
    pub coordinator: Option<u64>,
    pub shard: u32,
    pub epoch: u64,
    pub fence: u64,
    pub lag_records: u64,
    pub lag_ms_max: u64,
    pub reasons: Vec<ReasonJson>,
    pub members: Vec<MemberJson>,
    pub partitions: Vec<GroupPartitionJson>,
}

/// A partition that a group reads or has an offset for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupPartitionJson {
    #[serde(flatten)]
    pub partition: PlaceJson,
    pub member: Option<String>,
    /// The member that should read the partition. It differs from `member` while the partition is
    /// being moved.
    pub target: Option<String>,
    pub committed: Option<u64>,
    /// Milliseconds since the epoch.
    pub committed_at: Option<i64>,
    pub log_start_offset: Option<u64>,
    pub high_watermark: Option<u64>,
    pub lag_records: Option<u64>,
    pub lag_ms: Option<u64>,
    pub reason: Option<ReasonJson>,
}

/// A member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberJson {
    pub member: String,
    pub instance: Option<String>,
    pub client: String,
    pub rack: String,
    pub topics: Vec<String>,
    pub topics_omitted: u32,
    pub pattern: Option<String>,
    pub epoch: u64,
    pub session_ms: u64,
    pub away: bool,
    pub reads: Vec<PlaceJson>,
    pub gives_back: Vec<PlaceJson>,
    pub heard_ago_ms: Option<u64>,
    pub expires_in_ms: Option<u64>,
}

/// Why a group or a partition makes no progress, or that there is no obstacle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReasonJson {
    pub code: String,
    pub text: String,
}

/// Why a group has or has not received a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExplanationJson {
    /// A name for scripts, such as `no-members`.
    pub reason: String,
    /// One sentence.
    pub answer: String,
    pub advice: Option<String>,
    /// The first command in the advice.
    pub command: Option<String>,
    pub record: Option<ExplainedRecordJson>,
    /// The six checks, in order.
    pub checks: Vec<CheckJson>,
}

/// The record that an explanation is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedRecordJson {
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
    /// Absent if the record was not read.
    pub timestamp: Option<i64>,
}

/// One check of an explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CheckJson {
    pub check: String,
    pub question: String,
    /// `ok`, `problem`, `unknown` or `skipped`.
    pub result: String,
    pub evidence: String,
}

/// The body of a failed HTTP request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorJson {
    /// An error code of the gRPC API without its prefix, such as `UNKNOWN_TOPIC`.
    pub error: String,
    pub text: String,
    pub hint: Option<String>,
}

/// Returns bytes as text, with the encoding if they are not UTF-8.
pub fn text_or_base64(bytes: &[u8]) -> (Cow<'_, str>, Option<&'static str>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (text.into(), None),
        Err(_) => (BASE64.encode(bytes).into(), Some("base64")),
    }
}
