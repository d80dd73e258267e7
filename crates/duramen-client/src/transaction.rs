//! Transactions: records in any topics, and offsets of groups, take effect together or not at all.

mod open;
mod session;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use duramen_record::Compression;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};

use self::session::{Outcome, Session};
use crate::cluster::Cluster;
use crate::producer::check_compression;
use crate::retry::without_effect;
use crate::{Client, ClientError};

pub use open::Transaction;

/// Options of a [`TransactionalProducer`]. Start with `default()`, and set fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TransactionOptions {
    /// The cluster aborts a transaction this long after its first records or offsets arrive. Until
    /// then, it can hold back the readers of its partitions.
    /// Default 60 s, at most one hour.
    pub timeout: Duration,
    /// Compression of batches. Default: none. Zstd needs the feature `zstd`.
    pub compression: Compression,
}

impl Default for TransactionOptions {
    fn default() -> Self {
        Self { timeout: Duration::from_mins(1), compression: Compression::None }
    }
}

impl TransactionOptions {
    /// Checks the options, and returns the timeout in milliseconds.
    fn validate(&self) -> Result<u32, ClientError> {
        check_compression(self.compression)?;
        match u32::try_from(self.timeout.as_millis()) {
            Ok(millis @ 1..=3_600_000) => Ok(millis),
            _ => Err(ClientError::InvalidOption { option: "timeout", rule: "from 1 ms to 1 hour" }),
        }
    }
}

/// How a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// All of its records and offsets have taken effect.
    Committed,
    /// None of them has, and none ever will.
    Aborted,
}

/// Runs the transactions of one transactional id, one at a time. Clones take turns.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{ProducerRecord, TransactionOptions};
///
/// let producer = client.transactional_producer("bank-1", TransactionOptions::default()).await?;
/// let mut transaction = producer.begin().await?;
/// transaction.send("debits", &ProducerRecord::new("ada 30")).await?;
/// transaction.send("credits", &ProducerRecord::new("bob 30")).await?;
/// transaction.commit().await?;
/// producer.close().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct TransactionalProducer {
    cluster: Arc<Cluster>,
    compression: Compression,
    waits_for_room: bool,
    /// An open transaction holds this lock.
    session: Arc<Mutex<Session>>,
    /// Rolls back dropped transactions, whichever thread drops them.
    runtime: Handle,
}

impl Client {
    /// Creates the producer of a transactional id, which should stay the same across restarts and
    /// differ between instances that run together. The previous producer of the id is fenced, and
    /// its transaction has ended. Needs feature level 14.
    ///
    /// # Errors
    /// [`ClientError::InvalidOption`], [`ClientError::Denied`], an invalid id, or a timeout.
    pub async fn transactional_producer(
        &self,
        transactional_id: &str,
        options: TransactionOptions,
    ) -> Result<TransactionalProducer, ClientError> {
        let timeout_ms = options.validate()?;
        let session = Session::start(self.clone(), transactional_id, timeout_ms).await?;
        Ok(TransactionalProducer {
            cluster: Arc::clone(&self.cluster),
            compression: options.compression,
            waits_for_room: true,
            session: Arc::new(Mutex::new(session)),
            runtime: Handle::current(),
        })
    }
}

impl TransactionalProducer {
    /// With `false`, the transactions of this handle fail at once with `OVERLOADED` if a queue
    /// is full. By default, they wait, and hold back the readers of their other topics.
    #[must_use]
    pub fn wait_for_room(self, waits: bool) -> Self {
        Self { waits_for_room: waits, ..self }
    }

    /// Begins a transaction. If one is open, waits for its end, for at most
    /// [`request_timeout`](crate::ClientOptions::request_timeout). If the outcome of the last one is
    /// unknown, rolls it back first. Cancel safe.
    ///
    /// # Errors
    /// [`ClientError::ProducerReplaced`], or a timeout.
    pub async fn begin(&self) -> Result<Transaction, ClientError> {
        let mut session = self.lock().await?;
        session.roll_back().await.map_err(without_effect)?;
        Ok(Transaction::new(self.clone(), session))
    }

    /// Waits until the last transaction has ended, so that it holds back no reader after the
    /// program's exit. Clones stay usable.
    ///
    /// # Errors
    /// A timeout. The cluster then ends the transaction after its own.
    pub async fn close(self) -> Result<(), ClientError> {
        match self.lock().await?.roll_back().await {
            Err(ClientError::ProducerReplaced { .. }) => Ok(()),
            result => result,
        }
    }

    /// Rolls a transaction back, unless it has ended. Returns its outcome.
    async fn roll_back(&self, outcome: &Outcome) -> Result<TransactionOutcome, ClientError> {
        let mut session = tokio::select! {
            biased;
            known = outcome.wait() => return Ok(*known),
            session = self.lock() => session?,
        };
        // Otherwise the session may belong to a later transaction.
        if outcome.get().is_none() {
            session.roll_back().await?;
        }
        Ok(*outcome.get().expect("a rollback has set the outcome"))
    }

    fn roll_back_soon(&self, outcome: &Outcome) {
        if outcome.get().is_some() {
            return;
        }
        let producer = self.clone();
        let outcome = Arc::clone(outcome);
        let work = async move {
            if let Err(error) = producer.roll_back(&outcome).await {
                tracing::debug!(%error, "could not roll back a transaction");
            }
        };
        let _entered = self.runtime.enter();
        self.cluster.env.tasks.request("client-rollback", work).detach();
    }

    async fn lock(&self) -> Result<OwnedMutexGuard<Session>, ClientError> {
        let after = self.cluster.options.request_timeout;
        let locked = tokio::time::timeout(after, Arc::clone(&self.session).lock_owned()).await;
        let what = "wait for the commit or abort of the producer's open transaction";
        locked.map_err(|_| ClientError::Timeout { what, after, maybe_done: false, last: None })
    }
}
