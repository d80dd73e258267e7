//! A transactional producer that commits, aborts, and sometimes crashes or exceeds its timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef};
use duramen_types::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest,
    InitProducerIdRequest, OffsetFetchRequest, ProduceRequest, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;

use super::balances::{Balances, Write};
use super::{PARTITIONS, TOPIC, Verdicts, WRITERS};
use crate::simulation::clients::RETRY;
use crate::simulation::clients::kafka::{Links, text};
use crate::simulation::plan::BALANCES;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

const TIMEOUT_MS: i32 = 6_000;
const ATTEMPTS: usize = 20;
/// The error codes after which a request is sent again.
const RETRIED: [i16; 9] = [3, 6, 7, 14, 15, 16, 51, 56, 88];

/// The receiver of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum To {
    Transactions,
    Group,
    Partition(&'static str, u32),
}

pub(super) struct Writer<'a> {
    world: &'a World,
    verdicts: &'a Verdicts,
    balances: &'a Balances,
    links: Links,
    /// The nodes that have accepted the last request to each receiver.
    addresses: BTreeMap<To, String>,
    rng: Rng,
    id: String,
    group: String,
    /// Whether it uses version 2 of transactions.
    renews: bool,
    next_number: u64,
    producer: (i64, i16),
    sequence: u32,
    /// Whether a request without a response may still arrive in this epoch.
    has_lost_request: bool,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        world: &'a World,
        number: u64,
        verdicts: &'a Verdicts,
        balances: &'a Balances,
    ) -> Self {
        Self {
            world,
            verdicts,
            balances,
            links: Links::new(world, 430 + number),
            addresses: BTreeMap::new(),
            rng: Rng::new(world.plan.seed, 430 + number),
            id: format!("writer-{number}"),
            group: format!("offsets-{number}"),
            renews: number > 0,
            next_number: number,
            producer: (-1, -1),
            sequence: 0,
            has_lost_request: false,
        }
    }

    /// Runs transactions until the load ends.
    pub(super) async fn run(&mut self) {
        while !self.world.is_load_over() {
            if self.init().await.is_some() {
                // In version 1, only a new epoch protects a transaction from an earlier request.
                while !self.world.is_load_over()
                    && self.transact().await.is_some()
                    && (self.renews || !self.has_lost_request)
                {}
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Ends the last transaction. Returns the group's committed offset.
    pub(super) async fn final_offset(&mut self) -> Option<u64> {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(text(TOPIC))
            .with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(text(&self.group))
            .with_require_stable(true)
            .with_topics(Some(vec![topic]));
        while self.init().await.is_none() && !self.world.is_violated() {}
        while !self.world.is_violated() {
            let answer =
                self.call(To::Group, &request, 7, |it| it.topics[0].partitions[0].error_code).await;
            if let Some(answer) = answer {
                return u64::try_from(answer.topics[0].partitions[0].committed_offset).ok();
            }
        }
        None
    }

    async fn init(&mut self) -> Option<()> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(&self.id)))
            .with_transaction_timeout_ms(TIMEOUT_MS);
        let answer = self.call(To::Transactions, &request, 4, |it| it.error_code).await?;
        (self.producer, self.sequence) = ((answer.producer_id.0, answer.producer_epoch), 0);
        self.has_lost_request = false;
        Some(())
    }

    /// Runs one transaction. Returns `None` if the producer has to restart.
    async fn transact(&mut self) -> Option<()> {
        let number = self.next_number;
        self.next_number += WRITERS;
        self.verdicts.borrow_mut().insert(number, Some(false));
        if !self.renews {
            self.add_participants().await?;
        }
        self.write_balance(number).await?;
        for partition in 0..PARTITIONS {
            self.produce((TOPIC, partition), None, Some(number)).await?;
            tokio::time::sleep(Duration::from_millis(self.rng.of(0..=150))).await;
        }
        self.sequence += 1;
        self.stage(number).await?;
        match self.rng.of(0..=49) {
            0 => tokio::time::sleep(Duration::from_millis(self.rng.of(5_500..=7_500))).await,
            1..=3 => return None,
            _ => {}
        }
        let commits = self.rng.percent(75);
        if commits {
            self.verdicts.borrow_mut().insert(number, None);
        }
        let request = EndTxnRequest::default()
            .with_transactional_id(text(&self.id))
            .with_producer_id(self.producer.0.into())
            .with_producer_epoch(self.producer.1)
            .with_committed(commits);
        let answer = self
            .call(To::Transactions, &request, if self.renews { 5 } else { 3 }, |it| it.error_code)
            .await?;
        self.verdicts.borrow_mut().insert(number, Some(commits));
        self.world.note(format_args!("transaction {number} has ended, committed: {commits}"));
        if self.renews {
            (self.producer, self.sequence) = ((answer.producer_id.0, answer.producer_epoch), 0);
        }
        Some(())
    }

    async fn write_balance(&mut self, transaction: u64) -> Option<()> {
        // The keys change over time, so that most deleted keys stay deleted.
        let key = self.world.now().as_secs() / 2 + self.rng.of(0..=7);
        let write = Write { transaction, key, is_tombstone: self.rng.percent(35) };
        let value = Some(transaction).filter(|_| !write.is_tombstone);
        let offset = self.produce((BALANCES, 0), Some(key), value).await?;
        self.balances.acknowledged(offset, write);
        Some(())
    }

    async fn add_participants(&mut self) -> Option<()> {
        let topics = [(TOPIC, PARTITIONS), (BALANCES, 1)].map(|(name, partitions)| {
            AddPartitionsToTxnTopic::default()
                .with_name(text(name))
                .with_partitions((0..partitions.cast_signed()).collect())
        });
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(&self.id))
            .with_v3_and_below_producer_id(self.producer.0.into())
            .with_v3_and_below_producer_epoch(self.producer.1)
            .with_v3_and_below_topics(topics.into());
        self.call(To::Transactions, &request, 3, |it| {
            it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })
        .await?;
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(text(&self.id))
            .with_producer_id(self.producer.0.into())
            .with_producer_epoch(self.producer.1)
            .with_group_id(text(&self.group));
        self.call(To::Transactions, &request, 3, |it| it.error_code).await.map(drop)
    }

    /// Writes one record, and returns its offset.
    async fn produce(
        &mut self,
        (name, partition): (&'static str, u32),
        key: Option<u64>,
        value: Option<u64>,
    ) -> Option<u64> {
        // The size makes segments roll, so that checkpoints contain open transactions.
        let value = value.map(|number| number.to_be_bytes().repeat(200));
        let key = key.map(|key| key.to_be_bytes().to_vec());
        let mut builder = BatchBuilder::new(Compression::None);
        let record =
            RecordRef { key: key.as_deref(), value: value.as_deref(), timestamp: Timestamp::EPOCH };
        builder.append(record, std::iter::empty()).ok()?;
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
        self.world.acknowledged.set(self.world.acknowledged.get() + 1);
        self.world.acknowledged_key.set(Some(if name == TOPIC { partition } else { PARTITIONS }));
        u64::try_from(answer.responses[0].partition_responses[0].base_offset).ok()
    }

    async fn stage(&mut self, number: u64) -> Option<()> {
        let partition =
            TxnOffsetCommitRequestPartition::default().with_committed_offset(number.cast_signed());
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(text(TOPIC))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(text(&self.id))
            .with_producer_id(self.producer.0.into())
            .with_producer_epoch(self.producer.1)
            .with_group_id(text(&self.group))
            .with_topics(vec![topic]);
        self.call(To::Group, &request, if self.renews { 5 } else { 3 }, |it| {
            it.topics[0].partitions[0].error_code
        })
        .await
        .map(drop)
    }

    /// Sends a request until it succeeds. Returns `None` after a final error or too many attempts.
    async fn call<R: Request>(
        &mut self,
        to: To,
        request: &R,
        version: i16,
        code: fn(&R::Response) -> i16,
    ) -> Option<R::Response> {
        for _ in 0..ATTEMPTS {
            if let Some(address) = self.find(to).await {
                match self.links.call(&address, request, version).await {
                    Ok(answer) if code(&answer) == 0 => {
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
                    Err(_) => self.has_lost_request = true,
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
