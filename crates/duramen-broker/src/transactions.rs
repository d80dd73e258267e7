//! Transactions. The group shards coordinate them, with the state machines of `duramen-transaction`.
//!
//! 1. The producer adds a participant at the coordinator, or the participant does so for it.
//! 2. Before its first write, the participant asks the coordinator for the transaction. It begins
//!    it together with that write.
//! 3. The coordinator commits the verdict, sends it to all participants, and then finishes.
//!
//! Every call between nodes can be lost, repeated or delayed. `sweep` repeats unfinished work.

mod admin;
pub(crate) mod coordinator;
mod offsets;
mod outputs;
mod participant;
pub(crate) mod sweep;

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_transaction::{Action, Reply, Transaction, TransactionalId};
use duramen_types::TopicPartition;

use crate::access::authorize::Caller;
use crate::access::gate::Gate;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::{Answer, LeaderCall};
use crate::forward::send::route;
use crate::forward::values::TransactionCall;
use crate::groups::{self, Groups};
use crate::limits;
use crate::log::Log;

pub use self::admin::TransactionList;

/// Coordinates transactions, and takes part in them.
#[derive(Debug)]
pub struct Transactions {
    gate: Arc<Gate>,
    log: Arc<Log>,
    groups: Arc<Groups>,
}

impl Transactions {
    pub(crate) const fn new(gate: Arc<Gate>, log: Arc<Log>, groups: Arc<Groups>) -> Self {
        Self { gate, log, groups }
    }

    /// Sends a call to the leader of a shard or partition. A node's own work has no caller.
    #[boxed]
    async fn send(
        &self,
        local: &Arc<ServingNode>,
        caller: Option<&Caller>,
        to: TopicPartition,
        call: TransactionCall,
    ) -> Result<Answer, BrokerError> {
        let forwarded = LeaderCall::Transaction(Box::new(call.clone()));
        let here = || self.execute(local, to, call.clone());
        route(local, caller, to, &forwarded, limits::LEADER_WAIT, here).await
    }

    /// Sends a call to the coordinator of a transactional id.
    async fn ask(
        &self,
        local: &Arc<ServingNode>,
        id: &TransactionalId,
        call: TransactionCall,
    ) -> Result<Reply, BrokerError> {
        match self.send(local, None, groups::shard_of(local, id.shard_key())?, call).await? {
            Answer::Transaction(reply) => Ok(reply),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Executes a call in a shard or partition that this node leads.
    #[boxed]
    pub(crate) async fn execute(
        &self,
        local: &ServingNode,
        at: TopicPartition,
        call: TransactionCall,
    ) -> Result<Answer, BrokerError> {
        let shard = || groups::find(local, at.partition);
        let reply = match call {
            TransactionCall::Join(membership, participant) => {
                Reply::Open(self.include(&shard()?, &membership, vec![participant]).await?)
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
                participant::end(&self.log.pace, local, at, transaction, verdict).await?;
                Reply::Done
            }
            TransactionCall::Write(transaction, batches) => {
                self.write(local, at, &transaction, batches).await?;
                Reply::Done
            }
            TransactionCall::Abort(id, number) => {
                shard()?.coordinate(&id, Action::Abort(number)).await?
            }
            TransactionCall::List => return Ok(Answer::Transactions(admin::list(&*shard()?))),
        };
        Ok(Answer::Transaction(reply))
    }
}
