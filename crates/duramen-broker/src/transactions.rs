//! Transactions. The group shards coordinate them, with the state machines of `duramen-transaction`.
//!
//! 1. The producer adds a participant at the coordinator, or the participant does so for it.
//! 2. Before its first write, the participant asks the coordinator for the transaction, and begins it.
//! 3. The coordinator commits the verdict, sends it to all participants, and then finishes.
//!
//! Every call between nodes can be lost, repeated or delayed. `sweep` repeats unfinished work.

mod admin;
mod coordinator;
pub(crate) mod outputs;
pub(crate) mod participant;
pub(crate) mod sweep;

use std::sync::Arc;

use bytes::Bytes;
use duramen_transaction::{Action, Producer, Reply, Transaction, TransactionalId, Verdict};
use duramen_types::TopicPartition;
use serde::{Deserialize, Serialize};

use crate::access::serving_node::ServingNode;
use crate::dispatch::calls::at_leader;
use crate::error::BrokerError;
use crate::forward::format::{Answer, LeaderCall};
use crate::{groups, limits};

pub use self::admin::{ListedTransaction, TransactionList};

/// A producer's claim that a participant belongs to its transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The transactional id.
    pub id: TransactionalId,
    /// The producer.
    pub producer: Producer,
    /// Whether the write itself adds the participant (version 2 of KIP-890).
    pub may_add: bool,
}

/// A call between nodes. The order of the variants is part of the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum TransactionCall {
    /// Asks the coordinator for the open transaction that includes a participant.
    Join(Membership, TopicPartition),
    /// Asks the coordinator for a verdict.
    Inquire(Transaction),
    /// Gives a verdict to a participant.
    End(Transaction, Verdict),
    /// Asks the coordinator to abort the open transaction, if it has this number.
    Abort(TransactionalId, u64),
    /// Asks the coordinator for its unfinished transactions.
    List,
    /// Begins a transaction in a participant that it lists, and appends all of its batches there.
    /// Needs feature level 6.
    Write(Transaction, Bytes),
}

/// Sends a call to the leader of a shard or partition.
async fn send(
    local: &Arc<ServingNode>,
    to: TopicPartition,
    call: TransactionCall,
) -> Result<Answer, BrokerError> {
    let call = LeaderCall::Transaction(Box::new(call));
    Box::pin(at_leader(local, None, to, call, limits::LEADER_WAIT)).await
}

/// Sends a call to the coordinator of a transactional id.
async fn ask(
    local: &Arc<ServingNode>,
    id: &TransactionalId,
    call: TransactionCall,
) -> Result<Reply, BrokerError> {
    match send(local, groups::shard_of(local, id.shard_key())?, call).await? {
        Answer::Transaction(reply) => Ok(reply),
        _ => Err(BrokerError::UnexpectedAnswer),
    }
}

/// Executes a call in a shard or partition that this node leads.
pub(crate) async fn execute(
    local: &ServingNode,
    at: TopicPartition,
    call: TransactionCall,
) -> Result<Answer, BrokerError> {
    let shard = || groups::find(local, at.partition);
    let reply = match call {
        TransactionCall::Join(membership, participant) => {
            Reply::Open(coordinator::include(&*shard()?, &membership, vec![participant]).await?)
        }
        TransactionCall::Inquire(transaction) => {
            let shard = shard()?;
            if shard.state().coordinator().verify(&transaction.id, transaction.producer, &[])
                == Ok(&transaction)
            {
                return Ok(Answer::Transaction(Reply::Open(transaction)));
            }
            let Transaction { id, producer, number } = transaction;
            shard.coordinate(&id, Action::Inquire(producer, number)).await?
        }
        TransactionCall::End(transaction, verdict) => {
            participant::end(local, at, transaction, verdict).await?;
            Reply::Done
        }
        TransactionCall::Write(transaction, batches) => {
            participant::write(local, at, &transaction, batches).await?;
            Reply::Done
        }
        TransactionCall::Abort(id, number) => {
            shard()?.coordinate(&id, Action::Abort(number)).await?
        }
        TransactionCall::List => return Ok(Answer::Transactions(admin::list(&*shard()?))),
    };
    Ok(Answer::Transaction(reply))
}
