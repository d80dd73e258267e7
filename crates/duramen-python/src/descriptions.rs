//! The results of calls, which become the dataclasses of `_values.py`.

use std::collections::BTreeMap;

use duramen_client::{self as sdk, GroupEvent as Event, NodeId, Offset, Timestamp};
use pyo3::prelude::*;
use pyo3::types::{PyDelta, PyDict};

use crate::arguments::{Any, epoch};
use crate::record::Record;
use crate::source::pair;

pub(crate) fn class<'py>(py: Python<'py>, name: &str) -> PyResult<Any<'py>> {
    py.import("duramen._values")?.getattr(name)
}

/// Computes each field of a dataclass from a type of the Rust client.
macro_rules! description {
    ($name:ident($from:ident: $source:ty) { $($field:ident: $type:ty = $value:expr,)* }) => {
        pub(crate) struct $name {
            $($field: $type,)*
        }

        impl From<$source> for $name {
            fn from($from: $source) -> Self {
                Self { $($field: $value,)* }
            }
        }

        impl<'py> IntoPyObject<'py> for $name {
            type Target = PyAny;
            type Output = Any<'py>;
            type Error = PyErr;

            fn into_pyobject(self, py: Python<'py>) -> PyResult<Any<'py>> {
                let fields = PyDict::new(py);
                $(fields.set_item(stringify!($field), self.$field)?;)*
                class(py, stringify!($name))?.call((), Some(&fields))
            }
        }
    };
}

/// Becomes a datetime.
pub(crate) struct Time(pub(crate) Timestamp);

impl<'py> IntoPyObject<'py> for Time {
    type Target = PyAny;
    type Output = Any<'py>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Any<'py>> {
        epoch(py)?.add(PyDelta::new(py, 0, 0, 1000, false)?.mul(self.0.as_millis())?)
    }
}

description!(Stored(record: sdk::RecordMetadata) {
    partition: u32 = record.partition.get(),
    offset: u64 = record.offset.get(),
});

description!(WorkCounts(counts: sdk::WorkCounts) {
    done: u64 = counts.done,
    retried: u64 = counts.retried,
    rejected: u64 = counts.rejected,
    leases_lost: u64 = counts.leases_lost,
});

description!(Topic(topic: sdk::TopicDescription) {
    name: String = topic.name,
    replication_factor: u32 = topic.replication_factor,
    partitions: Vec<Partition> = topic.partitions.into_iter().map(Into::into).collect(),
    config: BTreeMap<String, String> = values(topic.config),
});

description!(Partition(it: sdk::PartitionDescription) {
    id: u32 = it.id.get(),
    leader: Option<u64> = it.leader.map(NodeId::get),
    replicas: Vec<u64> = it.replicas.into_iter().map(NodeId::get).collect(),
    log_start_offset: Option<u64> = it.log_start_offset.map(Offset::get),
    high_watermark: Option<u64> = it.high_watermark.map(Offset::get),
});

description!(Group(group: sdk::GroupDescription) {
    name: String = group.group,
    members: Vec<String> = group.members.into_iter().map(|it| it.member_id).collect(),
    partitions: Vec<GroupPartition> = group.partitions.into_iter().map(Into::into).collect(),
    lag: u64 = group.lag_records,
});

description!(GroupPartition(it: sdk::GroupPartition) {
    topic: String = it.partition.topic.to_string(),
    partition: u32 = it.partition.partition.get(),
    member: Option<String> = it.holder,
    committed: Option<u64> = it.committed.map(|committed| committed.offset.get()),
    lag: Option<u64> = it.lag_records,
});

description!(Queue(queue: sdk::QueueDescription) {
    name: String = queue.definition.name,
    topics: Vec<String> = queue.definition.topics.into_iter().map(|it| it.topic).collect(),
    config: BTreeMap<String, String> = values(queue.definition.settings),
    backlog: u64 = total(&queue.partitions, |it| it.backlog),
    ready: u64 = total(&queue.partitions, |it| it.ready),
    leased: u64 = total(&queue.partitions, |it| it.leased),
    waiting: u64 = total(&queue.partitions, |it| it.waiting),
    parked: u64 = total(&queue.partitions, |it| it.parked),
    dead: u64 = total(&queue.partitions, |it| it.dead),
    unavailable_partitions: u64 = total(&queue.partitions, |it| it.error.is_some().into()),
});

description!(PeekedMessage(it: sdk::PeekedMessage) {
    record: Record = Record(it.record),
    state: String = word(it.state.as_str_name(), "MESSAGE_STATE_"),
    deliveries: u32 = it.deliveries,
    failures: u32 = it.failures,
    redrives: u32 = it.redrives,
    time: Option<Time> = it.time.map(Time),
    worker: String = it.worker,
    cause: String = it.cause,
    error: String = it.error,
});

description!(Explanation(it: sdk::Explanation) {
    topic: String = it.topic,
    partition: u32 = it.partition,
    offset: Option<u64> = it.offset,
    reason: String = it.reason,
    text: String = it.text,
});

description!(Reply(reply: sdk::Reply) {
    value: Option<Vec<u8>> = reply.value.map(Vec::from),
    key: Option<Vec<u8>> = reply.key.map(Vec::from),
    headers: Vec<(String, Option<Vec<u8>>)> =
        reply.headers.into_iter().map(|it| (it.key, it.value.map(Vec::from))).collect(),
});

description!(GroupEvent(event: Event) {
    kind: &'static str = kind_of(&event),
    partitions: Vec<(String, u32)> = partitions_of(&event).iter().map(pair).collect(),
    text: String = event.to_string(),
});

description!(Metrics(it: sdk::ClientMetrics) {
    records_sent: u64 = it.records_sent,
    records_delivered: u64 = it.records_delivered,
    records_failed: u64 = it.records_failed,
    bytes_sent: u64 = it.bytes_sent,
    produce_retries: u64 = it.produce_retries,
    records_fetched: u64 = it.records_fetched,
    bytes_fetched: u64 = it.bytes_fetched,
    connection_failures: u64 = it.connection_failures,
    nodes: BTreeMap<String, bool> =
        it.nodes.into_iter().map(|(address, is_up)| (address.to_string(), is_up)).collect(),
});

description!(Cluster(cluster: sdk::ClusterDescription) {
    id: String = cluster.id.to_string(),
    feature_level: u32 = cluster.level,
    controller: Option<u64> = cluster.controller.map(NodeId::get),
    nodes: Vec<Node> = cluster.nodes.into_iter().map(Into::into).collect(),
});

description!(Node(node: sdk::NodeDescription) {
    id: u64 = node.id.get(),
    address: String = node.address,
    rack: String = node.rack,
    version: String = node.version,
    alive: bool = node.alive,
    leaders: u32 = node.leaders,
    replicas: u32 = node.replicas,
});

description!(User(user: sdk::User) {
    name: String = user.name,
    admin: bool = user.admin,
    has_password: bool = user.has_password,
    key_ids: Vec<String> = user.keys.into_iter().map(|key| key.id).collect(),
});

description!(NewKey(key: sdk::NewKey) {
    id: String = key.id,
    key: String = key.key,
});

description!(Acl(acl: sdk::Acl) {
    operation: String = word(acl.operation().as_str_name(), "ACL_OPERATION_"),
    kind: String = word(acl.kind().as_str_name(), "RESOURCE_KIND_"),
    user: String = acl.user,
    name: String = acl.name,
    prefixed: bool = acl.prefixed,
    host: String = acl.host,
    deny: bool = acl.deny,
});

description!(Quota(quota: sdk::Quota) {
    user: String = quota.user,
    client_id: String = quota.client_id,
    produce_bytes: Option<u64> = quota.produce_bytes,
    fetch_bytes: Option<u64> = quota.fetch_bytes,
    requests: Option<u64> = quota.requests,
});

/// Returns a constant of the protos as the command writes it.
fn word(constant: &str, prefix: &str) -> String {
    constant.trim_start_matches(prefix).to_lowercase().replace('_', "-")
}

const fn kind_of(event: &Event) -> &'static str {
    match event {
        Event::Joined { .. } => "joined",
        Event::Granted(_) => "granted",
        Event::Revoked(_) => "revoked",
        Event::Released(_) => "released",
        Event::Lost(_) => "lost",
        Event::Reset(_) => "reset",
        Event::Jumped { .. } => "jumped",
        Event::Fenced { .. } => "fenced",
        Event::CommitFailed(_) => "commit-failed",
        Event::Disconnected(_) => "disconnected",
        Event::Missed(_) => "missed",
        _ => "other",
    }
}

fn partitions_of(event: &Event) -> &[sdk::NamedPartition] {
    match event {
        Event::Granted(all) | Event::Revoked(all) | Event::Released(all) | Event::Lost(all) => all,
        Event::Reset(partition)
        | Event::Jumped { partition, .. }
        | Event::Fenced { partition, .. }
        | Event::GivenUp { partition, .. } => std::slice::from_ref(partition),
        _ => &[],
    }
}

fn values(entries: Vec<sdk::ConfigEntry>) -> BTreeMap<String, String> {
    entries.into_iter().map(|entry| (entry.name, entry.value)).collect()
}

fn total(partitions: &[sdk::QueuePartition], count: fn(&sdk::QueuePartition) -> u64) -> u64 {
    partitions.iter().map(count).fold(0, u64::saturating_add)
}
