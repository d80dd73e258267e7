//! The calls of a transactional producer, with their retries.

use std::collections::BTreeMap;

use duramen_record::{BatchBuilder, Compression, HeaderRef, ProducerStamp, RecordRef};
use duramen_types::{ProducerEpoch, ProducerId, Sequence};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    ProduceRequest,
};
use kafka_protocol::protocol::Request;

use super::{Links, text};
use crate::simulation::clients::RETRY;
use crate::simulation::world::World;

const TIMEOUT_MS: i32 = 6_000;
const ATTEMPTS: usize = 20;
/// The error codes after which a request is sent again.
const RETRIED: [i16; 9] = [3, 6, 7, 14, 15, 16, 51, 56, 88];

/// The receiver of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum To {
    Transactions,
    Group,
    Partition(&'static str, u32),
}

/// A transactional id and its connections. A call returns `None` if the producer has to restart.
pub(in crate::simulation) struct Session<'a> {
    world: &'a World,
    links: Links,
    /// The nodes that have accepted the last request to each receiver.
    addresses: BTreeMap<To, String>,
    pub(super) id: String,
    pub(super) group: String,
    /// Whether it uses version 2 of transactions.
    pub(super) renews: bool,
    pub(super) producer: (i64, i16),
    pub(super) sequence: u32,
    /// Whether a request without a response may still arrive in this epoch.
    pub(super) has_lost_request: bool,
}

impl<'a> Session<'a> {
    pub(in crate::simulation) fn new(world: &'a World, number: u64, renews: bool) -> Self {
        Self {
            world,
            links: Links::new(world, 430 + number),
            addresses: BTreeMap::new(),
            id: format!("writer-{number}"),
            group: format!("offsets-{number}"),
            renews,
            producer: (-1, -1),
            sequence: 0,
            has_lost_request: false,
        }
    }

    /// Starts the producer, which aborts its open transaction.
    pub(in crate::simulation) async fn init(&mut self) -> Option<()> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(&self.id)))
            .with_transaction_timeout_ms(TIMEOUT_MS);
        let answer = self.call(To::Transactions, &request, 4, |it| it.error_code).await?;
        (self.producer, self.sequence) = ((answer.producer_id.0, answer.producer_epoch), 0);
        self.has_lost_request = false;
        Some(())
    }

    /// Writes one record, and returns its offset.
    pub(in crate::simulation) async fn produce(
        &mut self,
        (name, partition): (&'static str, u32),
        record: RecordRef<'_>,
        headers: &[HeaderRef<'_>],
    ) -> Option<u64> {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.append(record, headers.iter().copied()).ok()?;
        let stamp = ProducerStamp {
            id: ProducerId::new(self.producer.0.cast_unsigned()),
            epoch: ProducerEpoch::new(self.producer.1.cast_unsigned()),
            base_sequence: Sequence::new(self.sequence),
        };
        let data = PartitionProduceData::default()
            .with_index(partition.cast_signed())
            .with_records(builder.finish_transactional(stamp).ok());
        let topic =
            TopicProduceData::default().with_name(text(name)).with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(text(&self.id)))
            .with_acks(-1)
            .with_timeout_ms(3_000)
            .with_topic_data(vec![topic]);
        let version = if self.renews { 12 } else { 9 };
        let answer = self
            .call(To::Partition(name, partition), &request, version, |it| {
                it.responses[0].partition_responses[0].error_code
            })
            .await?;
        u64::try_from(answer.responses[0].partition_responses[0].base_offset).ok()
    }

    /// Commits or aborts the open transaction.
    pub(in crate::simulation) async fn end(&mut self, commits: bool) -> Option<()> {
        let request = EndTxnRequest::default()
            .with_transactional_id(text(&self.id))
            .with_producer_id(self.producer.0.into())
            .with_producer_epoch(self.producer.1)
            .with_committed(commits);
        let answer = self
            .call(To::Transactions, &request, if self.renews { 5 } else { 3 }, |it| it.error_code)
            .await?;
        if self.renews {
            (self.producer, self.sequence) = ((answer.producer_id.0, answer.producer_epoch), 0);
        }
        Some(())
    }

    /// Makes a share group read partition 0 of a topic from its start. Returns whether that is certain.
    pub(in crate::simulation) async fn rewind_share_group(
        &mut self,
        group: &str,
        topic: &str,
    ) -> bool {
        self.group = group.to_owned();
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(text(topic))
            .with_partitions(vec![AlterShareGroupOffsetsRequestPartition::default()]);
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(text(group))
            .with_topics(vec![topic]);
        let answer = self.call(To::Group, &request, 0, |it| it.error_code).await;
        answer.is_some_and(|it| it.responses[0].partitions[0].error_code == 0)
    }

    /// Sends a request until it succeeds. Returns `None` after a final error or too many attempts.
    pub(super) async fn call<R: Request>(
        &mut self,
        to: To,
        request: &R,
        version: i16,
        code: fn(&R::Response) -> i16,
    ) -> Option<R::Response> {
        for _ in 0..ATTEMPTS {
            let found = self.find(to).await;
            self.links.trusted = None;
            if let Some(address) = found {
                match self.links.call(&address, request, version).await {
                    Ok(answer) if code(&answer) == 0 => {
                        // Like a real client, it asks a node that works for the next receiver.
                        self.links.trusted = Some(address.clone());
                        self.addresses.insert(to, address);
                        return Some(answer);
                    }
                    Ok(answer) => {
                        self.world.note(format_args!(
                            "{} got error {} for call {}",
                            self.id,
                            code(&answer),
                            R::KEY
                        ));
                        if !RETRIED.contains(&code(&answer)) {
                            tokio::time::sleep(RETRY).await;
                            return None;
                        }
                    }
                    Err(error) => {
                        self.world.note(format_args!(
                            "{} lost call {} to {address}: {error}",
                            self.id,
                            R::KEY
                        ));
                        self.has_lost_request = true;
                        self.addresses.retain(|_, it| *it != address);
                    }
                }
            }
            tokio::time::sleep(RETRY).await;
        }
        None
    }

    async fn find(&mut self, to: To) -> Option<String> {
        if let Some(address) = self.addresses.remove(&to) {
            return Some(address);
        }
        let (key, kind) = match to {
            To::Partition(name, partition) => {
                return self.links.leader(&self.world.plan, (name, partition)).await;
            }
            To::Transactions => (&self.id, 1),
            To::Group => (&self.group, 0),
        };
        let request = FindCoordinatorRequest::default().with_key(text(key)).with_key_type(kind);
        let node = self.links.next_node(&self.world.plan);
        let found = self.links.call(&node, &request, 3).await.ok()?;
        (found.error_code == 0).then(|| format!("{}:{}", found.host.as_str(), found.port))
    }
}
