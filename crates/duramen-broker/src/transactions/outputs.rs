//! Commits the offsets of a member and its outputs in one call. The group's coordinator runs a whole
//! transaction for the member, so no step waits for a client:
//!
//! 1. It opens a transaction that lists the partitions of the outputs.
//! 2. It appends the outputs there. Readers do not see them yet.
//! 3. It commits the offsets and the verdict with one command, which checks the member.
//! 4. It sends the verdict to the partitions.
//!
//! A call claims its transactional id in memory. The sweep aborts a transaction without a claim,
//! whose call was cancelled or ran at an earlier coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use duramen_boxed::boxed;
use duramen_group::{Advance, TransactionChange};
use duramen_queue::Output;
use duramen_record::{BatchBuilder, BuildError, Compression, PlainRecord, ProducerStamp};
use duramen_transaction::{
    Action, Producer, Reply, Transaction, TransactionError, TransactionalId,
};
use duramen_types::{FeatureLevel, Sequence, TopicPartition};
use tokio::time::{Instant, timeout_at};

use super::Transactions;
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::values::TransactionCall;
use crate::groups::shard::Shard;
use crate::log::publish::fitting;
use crate::parallel::in_parallel;
use crate::queues::OutputTopic;
use crate::queues::settle::Resolver;
use crate::{groups, limits};

/// The outputs of a commit, by partition.
type Outputs = BTreeMap<TopicPartition, Vec<PlainRecord>>;

impl Transactions {
    /// Commits the offsets of a member and stores its outputs: either all of them or none. Returns
    /// `false` if the offsets were already committed, and this call has stored nothing.
    ///
    /// # Errors
    /// [`BrokerError`], also if the member has lost a partition, or if this node is not the group's
    /// coordinator. Repeating the call is harmless.
    #[boxed]
    pub async fn commit_with_outputs(
        &self,
        session: &Session,
        mut advance: Advance,
        outputs: Vec<Output<OutputTopic>>,
    ) -> Result<bool, BrokerError> {
        let local =
            self.gate.admit(session, Operation::Read, Resource::Group(advance.group.as_str()))?;
        local.metadata().state().require(FeatureLevel::SIX)?;
        advance.offsets.sort_unstable_by_key(|it| it.partition);
        let first = check_offsets(&advance)?;
        let topics = advance.offsets.iter().map(|it| it.partition.topic);
        local.authorize_topics(session, Operation::Read, topics)?;
        let outputs = self.resolve_outputs(session, outputs, first).await?;
        self.groups.make_topic(local).await?;
        let shard =
            groups::find(local, groups::shard_of(local, advance.group.as_str())?.partition)?;

        let id = TransactionalId::of_group(advance.group.as_str(), first);
        let _claim = shard.claims.claim(&id).ok_or(TransactionError::Busy)?;
        let commit = Commit { transactions: self, local, caller: session, shard: &shard, id: &id };
        let deadline = Instant::now() + limits::COMMIT_OUTPUTS_WAIT;
        let result = timeout_at(deadline, Box::pin(commit.run(advance, outputs))).await;
        // The sweep continues if this fails.
        drop(timeout_at(deadline, Box::pin(commit.end_transaction())).await);
        result.map_err(|_| BrokerError::UnknownOutcome)?.map_err(for_member)
    }

    /// Authorizes and checks the outputs before any of them is appended.
    async fn resolve_outputs(
        &self,
        caller: &Caller,
        outputs: Vec<Output<OutputTopic>>,
        source: TopicPartition,
    ) -> Result<Outputs, BrokerError> {
        let bytes_max = limits::COMMIT_OUTPUT_BYTES_MAX;
        if outputs.iter().map(|it| it.record.memory_bytes()).sum::<usize>() > bytes_max {
            let rule = format!("must have at most {bytes_max} bytes together");
            return Err(BrokerError::invalid("outputs", rule));
        }
        let (mut resolver, mut resolved) = (Resolver::new(&self.gate, caller), Outputs::new());
        for output in outputs {
            let Output { destination, record } = resolver.output(output, source.partition).await?;
            resolved.entry(destination).or_default().push(record);
        }
        if resolved.len() > duramen_transaction::limits::PARTICIPANTS_MAX {
            return Err(TransactionError::TooLarge.into());
        }
        for (destination, records) in &resolved {
            let found = self.gate.local()?.find_by_id(*destination)?;
            found.check_complete()?;
            if found.topic.compaction().is_some() && records.iter().any(|it| it.key.is_none()) {
                return Err(BrokerError::KeyMissing);
            }
        }
        Ok(resolved)
    }
}

/// Checks sorted offsets, and returns their first partition.
pub(super) fn check_offsets(
    Advance { offsets, .. }: &Advance,
) -> Result<TopicPartition, BrokerError> {
    if offsets.iter().any(|it| it.to <= it.from) {
        return Err(BrokerError::invalid("offsets", "must be higher than the committed ones"));
    }
    if offsets.windows(2).any(|pair| pair[0].partition == pair[1].partition) {
        return Err(BrokerError::invalid("offsets", "must not contain a partition twice"));
    }
    let first = offsets.first().map(|it| it.partition);
    first.ok_or_else(|| BrokerError::invalid("offsets", "must not be empty"))
}

/// Replaces the errors of an aborted transaction. They do not concern the member, which may retry.
fn for_member(error: BrokerError) -> BrokerError {
    use TransactionError::{Busy, Fenced, NotOpen, UnknownId};
    match error {
        BrokerError::Transaction(Fenced | NotOpen | UnknownId)
        | BrokerError::ProducerFenced { .. } => Busy.into(),
        other => other,
    }
}

/// A call that has claimed its transactional id.
struct Commit<'a> {
    transactions: &'a Transactions,
    local: &'a Arc<ServingNode>,
    caller: &'a Caller,
    shard: &'a Arc<Shard>,
    id: &'a TransactionalId,
}

impl Commit<'_> {
    async fn run(&self, advance: Advance, outputs: Outputs) -> Result<bool, BrokerError> {
        self.end_transaction().await?;
        self.transactions.abort_rival(self.local, self.shard, &advance, None).await?;
        // The command checks this again. A repeated or fenced call should append nothing.
        if !self.shard.state().check_advance(&advance).map_err(BrokerError::Group)? {
            return Ok(false);
        }
        let transaction = if outputs.is_empty() { None } else { Some(self.append(outputs).await?) };
        let change = if self.local.metadata().level() >= FeatureLevel::FOURTEEN {
            TransactionChange::ExclusiveAdvance(Box::new(advance), transaction)
        } else {
            TransactionChange::Advance(Box::new(advance), transaction)
        };
        Ok(self.shard.change_transaction(change).await? != Reply::Done)
    }

    /// Opens a transaction, and returns it when all outputs are committed in their logs.
    async fn append(&self, outputs: Outputs) -> Result<Transaction, BrokerError> {
        let needs_spare = self.shard.state().coordinator().needs_spare(self.id);
        let ids = &self.transactions.log.producer_ids;
        let open = Action::Open {
            timeout_ms: limits::COMMIT_TRANSACTION_MS,
            spare: if needs_spare { Some(ids.next(self.local).await?) } else { None },
            participants: outputs.keys().copied().collect(),
        };
        let Reply::Open(transaction) = self.shard.coordinate(self.id, open).await? else {
            return Err(BrokerError::UnexpectedAnswer);
        };
        let writes = outputs.into_iter().map(|(to, records)| self.write(&transaction, to, records));
        in_parallel(writes).await.into_iter().collect::<Result<(), _>>()?;
        Ok(transaction)
    }

    async fn write(
        &self,
        transaction: &Transaction,
        to: TopicPartition,
        records: Vec<PlainRecord>,
    ) -> Result<(), BrokerError> {
        let bytes_max = self.local.find_by_id(to)?.batch_bytes_max();
        let batches = build(&records, transaction.producer, bytes_max)
            .map_err(|error| BrokerError::invalid("outputs", error.to_string()))?;
        drop(records);
        let write = TransactionCall::Write(transaction.clone(), batches);
        self.transactions.send(self.local, Some(self.caller), to, write).await.map(drop)
    }

    /// Finishes the last transaction of the id, and aborts it first if it has no verdict.
    async fn end_transaction(&self) -> Result<(), BrokerError> {
        let open = {
            let state = self.shard.state();
            state.coordinator().session(self.id).and_then(|it| Some(it.open()?.transaction.number))
        };
        if let Some(number) = open {
            match self.shard.coordinate(self.id, Action::Abort(number)).await {
                // Its commit may have been in flight.
                Ok(_) | Err(BrokerError::Transaction(TransactionError::NotOpen)) => {}
                Err(error) => return Err(error),
            }
        }
        self.transactions.finish_later(self.local, self.shard, self.id).await
    }
}

/// Builds the first batches of an epoch.
fn build(
    mut records: &[PlainRecord],
    Producer { id, epoch }: Producer,
    bytes_max: usize,
) -> Result<Bytes, BuildError> {
    let (mut batches, mut base_sequence) = (BytesMut::new(), Sequence::ZERO);
    while !records.is_empty() {
        let (first, rest) = records.split_at(fitting(records, bytes_max));
        let mut builder = BatchBuilder::new(Compression::None);
        first.iter().try_for_each(|record| record.append_to(&mut builder).map(drop))?;
        let stamp = ProducerStamp { id, epoch, base_sequence };
        base_sequence = base_sequence.advance(builder.record_count());
        batches.extend_from_slice(&builder.finish_transactional(stamp)?);
        records = rest;
    }
    Ok(batches.freeze())
}
