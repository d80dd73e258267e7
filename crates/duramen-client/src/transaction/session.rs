//! A producer's calls to its coordinator, and the state that outlasts a transaction.
//!
//! Invariant: a transaction begins only when the outcome of the previous one is known. Each end
//! changes the epoch, so no delayed call can join a later transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_proto::v1::{self, ErrorCode};
use duramen_types::PartitionId;
use tokio::sync::SetOnce;
use tokio::time::Instant;

use super::TransactionOutcome;
use crate::cluster::PinnedTopic;
use crate::retry::{Attempts, without_effect};
use crate::{Client, ClientError, ProducerOptions, limits};

/// Receives the outcome of a transaction from the call that learns it.
pub(super) type Outcome = Arc<SetOnce<TransactionOutcome>>;

/// What a transaction needs to know of a topic.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) topic: PinnedTopic,
    /// The size up to which several records share a batch.
    pub(super) batch_bytes: usize,
    looked_up: Instant,
}

/// The transaction whose outcome is not known yet.
#[derive(Debug)]
struct Unsettled {
    outcome: Outcome,
    /// Whether the cluster may know it.
    is_sent: bool,
}

#[derive(Debug)]
pub(super) struct Session {
    client: Client,
    handle: v1::TransactionHandle,
    unsettled: Option<Unsettled>,
    targets: BTreeMap<String, Arc<Target>>,
}

impl Session {
    pub(super) async fn start(
        client: Client,
        id: &str,
        timeout_ms: u32,
    ) -> Result<Self, ClientError> {
        let call = client.cluster.call_any("start a transactional producer", |node| {
            let transactional_id = id.to_owned();
            let request = v1::InitTransactionsRequest { transactional_id, timeout_ms };
            async move { node.transactions().init_transactions(request).await }
        });
        let handle = required(call.await.map_err(without_effect)?.handle)?;
        Ok(Self { client, handle, unsettled: None, targets: BTreeMap::new() })
    }

    /// Begins a transaction. Topics are looked up again from time to time, between transactions.
    pub(super) fn begin(&mut self) -> Outcome {
        self.targets.retain(|_, target| target.looked_up.elapsed() < limits::GROWTH_INTERVAL);
        let outcome = Outcome::default();
        self.unsettled = Some(Unsettled { outcome: Arc::clone(&outcome), is_sent: false });
        outcome
    }

    /// Returns a topic. Looks it up if it is unknown, or may have grown to have this partition.
    pub(super) async fn target(
        &mut self,
        name: &str,
        partition: Option<PartitionId>,
    ) -> Result<Arc<Target>, ClientError> {
        if let Some(known) = self.targets.get(name)
            && partition.is_none_or(|it| it.get() < known.topic.partitions)
        {
            return Ok(Arc::clone(known));
        }
        let described = Box::pin(self.client.admin().describe_topic(name)).await?;
        if described.partitions.is_empty() {
            return Err(ClientError::Protocol { what: "topic without partitions" });
        }
        let target = Arc::new(Target {
            topic: PinnedTopic::from(&described),
            batch_bytes: ProducerOptions::for_copy(&described).batch_bytes,
            looked_up: Instant::now(),
        });
        self.targets.insert(name.to_owned(), Arc::clone(&target));
        Ok(target)
    }

    /// Returns the handle for a call that adds records or offsets.
    pub(super) fn handle_for_adding(&mut self) -> v1::TransactionHandle {
        if let Some(unsettled) = &mut self.unsettled {
            unsettled.is_sent = true;
        }
        self.handle.clone()
    }

    /// Commits the transaction. After `Ok`, its outcome is known, but may be an abort.
    pub(super) async fn commit(&mut self, attempts: &mut Attempts) -> Result<(), ClientError> {
        if !self.is_sent() {
            self.settle(TransactionOutcome::Committed);
            return Ok(());
        }
        let call = self.client.cluster.call_any_counted(attempts, |node| {
            let request = v1::CommitTransactionRequest { handle: Some(self.handle.clone()) };
            async move { node.transactions().commit_transaction(request).await }
        });
        match Box::pin(call).await {
            Ok(response) => {
                self.handle = required(response.next)?;
                self.settle(TransactionOutcome::Committed);
                Ok(())
            }
            Err(error) if is_fenced(&error) => self.roll_back().await,
            Err(error) => Err(error),
        }
    }

    /// Aborts the transaction, unless it has ended. After `Ok`, its outcome is known.
    pub(super) async fn roll_back(&mut self) -> Result<(), ClientError> {
        if !self.is_sent() {
            self.settle(TransactionOutcome::Aborted);
            return Ok(());
        }
        // A changed topic may be the cause.
        self.targets.clear();
        let call = self.client.cluster.call_any("roll back the transaction", |node| {
            let request = v1::RollbackTransactionRequest { handle: Some(self.handle.clone()) };
            async move { node.transactions().rollback_transaction(request).await }
        });
        let response = match Box::pin(call).await {
            Ok(response) => response,
            Err(error) if is_fenced(&error) => {
                let transactional_id = self.handle.transactional_id.as_str().into();
                return Err(ClientError::ProducerReplaced {
                    transactional_id,
                    maybe_committed: false,
                });
            }
            Err(error) => return Err(error),
        };
        self.handle = required(response.next)?;
        if response.committed {
            self.settle(TransactionOutcome::Committed);
        } else {
            self.settle(TransactionOutcome::Aborted);
        }
        Ok(())
    }

    fn is_sent(&self) -> bool {
        self.unsettled.as_ref().is_some_and(|it| it.is_sent)
    }

    fn settle(&mut self, outcome: TransactionOutcome) {
        if let Some(unsettled) = self.unsettled.take() {
            unsettled.outcome.set(outcome).expect("only the unsettled transaction gets an outcome");
        }
    }
}

/// Whether the transaction has timed out, or the producer was replaced. A rollback tells which.
pub(super) fn is_fenced(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::ProducerFenced)
}

fn required(handle: Option<v1::TransactionHandle>) -> Result<v1::TransactionHandle, ClientError> {
    handle.ok_or(ClientError::Protocol { what: "no handle of a transaction" })
}
