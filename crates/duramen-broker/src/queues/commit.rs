//! Passes a transaction to the leader of its one partition. It needs feature level 14.

use duramen_boxed::boxed;
use duramen_queue::{Call, Commit, NewState, Outcome, Output, Reply, Settled, Settlement};
use duramen_types::FeatureLevel;

use super::Queues;
use super::format::Receipt;
use super::settle::{OutputTopic, Resolver};
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

impl Queues {
    /// Settles messages, stores the state of a session and sends outputs: all of it or nothing.
    /// The messages and the session must be in one partition.
    ///
    /// # Errors
    /// [`BrokerError`]. Repeating the call is harmless.
    #[boxed]
    pub async fn commit(
        &self,
        session: &Session,
        queue: &str,
        settlements: Vec<(Receipt, Outcome<OutputTopic>)>,
        state: Option<NewState>,
        outputs: Vec<Output<OutputTopic>>,
    ) -> Result<Settled, BrokerError> {
        let open = self.open_queue(session, Operation::Read, queue).await?;
        open.local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        if open.queue.holder.is_some() {
            return Err(BrokerError::invalid("queue", "is in memory, so it has no transactions"));
        }
        let mut ledgers: Vec<_> =
            settlements.iter().map(|(it, _)| (it.partition, it.ledger)).collect();
        if let Some(new) = &state {
            let home = open.home(&new.lock.name)?;
            ledgers.push((home.id, home.ledger));
        }
        ledgers.dedup();
        let [(partition, ledger)] = ledgers[..] else {
            return Err(BrokerError::invalid("transaction", "must settle in a single partition"));
        };
        if !open.has_ledger(partition.topic, ledger) {
            return Ok(Settled::LeaseLost);
        }
        open.local.find_by_id(partition)?;

        let mut resolver = Resolver::new(&self.gate, session);
        let outputs = resolver.outputs(outputs, partition.partition).await?;
        let mut commit = Commit { settlements: Vec::new(), state, outputs };
        for (receipt, outcome) in settlements {
            let outcome = resolver.outcome(outcome, partition.partition).await?;
            commit.settlements.push(Settlement { id: receipt.delivery, outcome });
        }
        session.count_write(commit.bytes());
        let call = Call::Commit(Box::new(commit));
        match open.call_within((partition, ledger), call, limits::LEADER_WAIT).await? {
            Reply::Settled(all) if all.len() == 1 => Ok(all[0]),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }
}
