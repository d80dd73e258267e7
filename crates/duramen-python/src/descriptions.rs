//! The read-only results of calls.

use std::collections::BTreeMap;

use duramen_client::{self as sdk, NodeId, Offset};
use pyo3::prelude::*;

/// Declares a class, and computes each of its fields from a type of the Rust client.
macro_rules! description {
    ($doc:literal, $name:ident($from:ident: $source:ty) { $($field:ident: $type:ty = $value:expr,)* }) => {
        #[doc = $doc]
        #[pyclass(frozen, get_all, module = "duramen")]
        #[derive(Clone)]
        pub(crate) struct $name {
            $($field: $type,)*
        }

        impl From<$source> for $name {
            fn from($from: $source) -> Self {
                Self { $($field: $value,)* }
            }
        }

        #[pymethods]
        impl $name {
            fn __repr__(this: &Bound<'_, Self>) -> PyResult<String> {
                crate::record::repr(this, &[$(stringify!($field)),*])
            }
        }
    };
}

description!("Where a record was stored.", Stored(record: sdk::RecordMetadata) {
    partition: u32 = record.partition.get(),
    offset: u64 = record.offset.get(),
});

description!("What became of a worker's messages.", WorkCounts(counts: sdk::WorkCounts) {
    done: u64 = counts.done,
    retried: u64 = counts.retried,
    rejected: u64 = counts.rejected,
    leases_lost: u64 = counts.leases_lost,
});

description!("A topic with all of its settings.", Topic(topic: sdk::TopicDescription) {
    name: String = topic.name,
    replication_factor: u32 = topic.replication_factor,
    partitions: Vec<Partition> = topic.partitions.into_iter().map(Into::into).collect(),
    config: BTreeMap<String, String> = values(topic.config),
});

description!("A partition. Unknown values are None.", Partition(it: sdk::PartitionDescription) {
    id: u32 = it.id.get(),
    leader: Option<u64> = it.leader.map(NodeId::get),
    replicas: Vec<u64> = it.replicas.into_iter().map(NodeId::get).collect(),
    log_start_offset: Option<u64> = it.log_start_offset.map(Offset::get),
    high_watermark: Option<u64> = it.high_watermark.map(Offset::get),
});

description!("A consumer group. Its lag counts records.", Group(group: sdk::GroupDescription) {
    name: String = group.group,
    members: Vec<String> = group.members.into_iter().map(|it| it.member_id).collect(),
    partitions: Vec<GroupPartition> = group.partitions.into_iter().map(Into::into).collect(),
    lag: u64 = group.lag_records,
});

description!("A group's progress in a partition.", GroupPartition(it: sdk::GroupPartition) {
    topic: String = it.partition.topic.to_string(),
    partition: u32 = it.partition.partition.get(),
    member: Option<String> = it.holder,
    committed: Option<u64> = it.committed.map(|committed| committed.offset.get()),
    lag: Option<u64> = it.lag_records,
});

description!("A queue. The counts omit unavailable partitions.", Queue(queue: sdk::QueueDescription) {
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

fn values(entries: Vec<sdk::ConfigEntry>) -> BTreeMap<String, String> {
    entries.into_iter().map(|entry| (entry.name, entry.value)).collect()
}

fn total(partitions: &[sdk::QueuePartition], count: fn(&sdk::QueuePartition) -> u64) -> u64 {
    partitions.iter().map(count).fold(0, u64::saturating_add)
}
