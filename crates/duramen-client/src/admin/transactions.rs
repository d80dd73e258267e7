//! Lists and aborts transactions.

use std::time::Duration;

use duramen_proto::v1;
use duramen_types::Timestamp;

use super::Admin;
use crate::ClientError;

/// A transaction that has not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    /// The producer's transactional id.
    pub transactional_id: String,
    /// Distinguishes the transactions of a transactional id.
    pub number: u64,
    /// The producer's id.
    pub producer_id: u64,
    /// The producer's epoch.
    pub producer_epoch: u32,
    /// `open`, `committing` or `aborting`.
    pub state: String,
    /// When the transaction was opened.
    pub started_at: Timestamp,
    /// The time after which the cluster aborts it.
    pub timeout: Duration,
    /// The number of its partitions, including those that store the offsets of groups.
    pub partitions: u32,
}

impl Admin {
    /// Returns the transactions that have not finished, the oldest first; at most 4,000.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn list_transactions(&self) -> Result<Vec<TransactionDescription>, ClientError> {
        let asked = self.cluster.call_any("list transactions", |node| async move {
            node.admin().list_transactions(v1::ListTransactionsRequest {}).await
        });
        let listed = asked.await?.transactions.into_iter().map(|it| TransactionDescription {
            transactional_id: it.transactional_id,
            number: it.number,
            producer_id: it.producer_id,
            producer_epoch: it.producer_epoch,
            state: it.state,
            started_at: Timestamp::from_millis(it.start_time),
            timeout: Duration::from_millis(it.timeout_ms.into()),
            partitions: it.partitions,
        });
        Ok(listed.collect())
    }

    /// Aborts an open transaction, so that its producer cannot commit it.
    ///
    /// # Errors
    /// [`ClientError`], also if the transaction was committed meanwhile.
    pub async fn abort_transaction(
        &self,
        transaction: &TransactionDescription,
    ) -> Result<(), ClientError> {
        let asked = self.cluster.call_any("abort a transaction", |node| async move {
            let (transactional_id, number) =
                (transaction.transactional_id.clone(), transaction.number);
            node.admin()
                .abort_transaction(v1::AbortTransactionRequest { transactional_id, number })
                .await
        });
        asked.await.map(drop)
    }
}
