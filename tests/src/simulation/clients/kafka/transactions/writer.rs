//! A transactional producer that commits, aborts, and sometimes crashes or exceeds its timeout.

use std::time::Duration;

use duramen_record::RecordRef;
use duramen_types::Timestamp;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, OffsetFetchRequest, TxnOffsetCommitRequest,
};

use super::balances::{Balances, Write};
use super::{PARTITIONS, TOPIC, Verdicts, WRITERS};
use crate::simulation::clients::RETRY;
use crate::simulation::clients::kafka::session::{Session, To};
use crate::simulation::clients::kafka::text;
use crate::simulation::plan::BALANCES;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

pub(super) struct Writer<'a> {
    world: &'a World,
    verdicts: &'a Verdicts,
    balances: &'a Balances,
    session: Session<'a>,
    rng: Rng,
    next_number: u64,
    commit_percent: u64,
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
            session: Session::new(world, number, number > 0),
            rng: Rng::new(world.plan.seed, 430 + number),
            next_number: number,
            commit_percent: Rng::new(world.plan.seed, 440 + number).pick(&[25, 50, 75]),
        }
    }

    /// Runs transactions until the load ends.
    pub(super) async fn run(&mut self) {
        while !self.world.is_load_over() {
            if self.session.init().await.is_some() {
                // In version 1, only a new epoch protects a transaction from an earlier request.
                while !self.world.is_load_over()
                    && self.transact().await.is_some()
                    && (self.session.renews || !self.session.has_lost_request)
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
            .with_group_id(text(&self.session.group))
            .with_require_stable(true)
            .with_topics(Some(vec![topic]));
        while self.session.init().await.is_none() && !self.world.is_violated() {}
        while !self.world.is_violated() {
            let answer = self
                .session
                .call(To::Group, &request, 7, |it| it.topics[0].partitions[0].error_code)
                .await;
            if let Some(answer) = answer {
                return u64::try_from(answer.topics[0].partitions[0].committed_offset).ok();
            }
        }
        None
    }

    /// Runs one transaction. Returns `None` if the producer has to restart.
    async fn transact(&mut self) -> Option<()> {
        let number = self.next_number;
        self.next_number += WRITERS;
        self.verdicts.borrow_mut().insert(number, Some(false));
        if !self.session.renews {
            self.add_participants().await?;
        }
        self.write_balance(number).await?;
        for partition in 0..PARTITIONS {
            self.produce((TOPIC, partition), None, Some(number)).await?;
            tokio::time::sleep(Duration::from_millis(self.rng.of(0..=150))).await;
        }
        self.session.sequence += 1;
        self.stage(number).await?;
        match self.rng.of(0..=49) {
            0 => tokio::time::sleep(Duration::from_millis(self.rng.of(5_500..=7_500))).await,
            1..=3 => return None,
            // Open transactions overlap, so that segments and objects end within them.
            _ => tokio::time::sleep(Duration::from_millis(self.rng.of(0..=600))).await,
        }
        let commits = self.rng.percent(self.commit_percent);
        if commits {
            self.verdicts.borrow_mut().insert(number, None);
        }
        self.session.end(commits).await?;
        self.world.advance("transactions");
        self.verdicts.borrow_mut().insert(number, Some(commits));
        self.world.note(format_args!("transaction {number} has ended, committed: {commits}"));
        Some(())
    }

    async fn write_balance(&mut self, transaction: u64) -> Option<()> {
        // The keys change over time, so that most deleted keys stay deleted.
        let key = self.world.now().as_secs() / 2 + self.rng.of(0..=7);
        let write = Write { transaction, key, is_tombstone: self.rng.percent(35) };
        let value = (!write.is_tombstone).then_some(transaction);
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
            .with_v3_and_below_transactional_id(text(&self.session.id))
            .with_v3_and_below_producer_id(self.session.producer.0.into())
            .with_v3_and_below_producer_epoch(self.session.producer.1)
            .with_v3_and_below_topics(topics.into());
        self.session
            .call(To::Transactions, &request, 3, |it| {
                it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            })
            .await?;
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(text(&self.session.id))
            .with_producer_id(self.session.producer.0.into())
            .with_producer_epoch(self.session.producer.1)
            .with_group_id(text(&self.session.group));
        self.session.call(To::Transactions, &request, 3, |it| it.error_code).await.map(drop)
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
        let record =
            RecordRef { key: key.as_deref(), value: value.as_deref(), timestamp: Timestamp::EPOCH };
        let offset = self.session.produce((name, partition), record, &[]).await?;
        self.world.acknowledged.set(self.world.acknowledged.get() + 1);
        self.world.answered(name, partition);
        Some(offset)
    }

    async fn stage(&mut self, number: u64) -> Option<()> {
        let partition =
            TxnOffsetCommitRequestPartition::default().with_committed_offset(number.cast_signed());
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(text(TOPIC))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(text(&self.session.id))
            .with_producer_id(self.session.producer.0.into())
            .with_producer_epoch(self.session.producer.1)
            .with_group_id(text(&self.session.group))
            .with_topics(vec![topic]);
        self.session
            .call(To::Group, &request, if self.session.renews { 5 } else { 3 }, |it| {
                it.topics[0].partitions[0].error_code
            })
            .await
            .map(drop)
    }
}
