//! One transaction, from its beginning to its outcome.
//!
//! Invariant: the state is `Committing` only after every call that adds something has succeeded.
//! Such a call takes the writes out of the state, so a cancellation leaves it `Failed`.

use std::sync::Arc;

use duramen_proto::v1::{self, ErrorCode};
use tokio::sync::OwnedMutexGuard;

use super::session::{Outcome, Session, is_fenced};
use super::writes::Writes;
use super::{TransactionOutcome, TransactionalProducer};
use crate::admin::groups::in_requests;
use crate::group::is_member_fenced;
use crate::retry::{Attempts, without_effect};
use crate::{BatchOutcome, ClientError, ErrorKind, GroupOffset, PipelineBatch, ProducerRecord};

const TIMED_OUT: ClientError =
    ClientError::TransactionAborted { reason: "by its timeout or on request", source: None };
const CANCELLED: ClientError =
    ClientError::TransactionAborted { reason: "because a call was cancelled", source: None };
const ENDED: ClientError = ClientError::Closed { what: "transaction" };

/// Records and offsets that take effect together, or not at all.
///
/// If a call that adds something fails or is cancelled, the transaction is aborted, and all later
/// calls fail. Begin a new one then. A dropped transaction is rolled back in the background.
#[derive(Debug)]
#[must_use = "a transaction has no effect unless it is committed"]
pub struct Transaction {
    producer: TransactionalProducer,
    outcome: Outcome,
    state: State,
}

#[derive(Debug)]
enum State {
    Open(Box<Writes>),
    /// A commit may have reached the coordinator.
    Committing,
    /// It has not committed, and never will.
    Failed(ClientError),
}

impl Transaction {
    pub(super) fn new(
        producer: TransactionalProducer,
        mut session: OwnedMutexGuard<Session>,
    ) -> Self {
        let outcome = session.begin();
        let cluster = Arc::clone(&producer.client.cluster);
        let writes = Writes::new(session, cluster, producer.compression);
        Self { producer, outcome, state: State::Open(Box::new(writes)) }
    }

    /// Adds a record. A record without a partition goes to that of its key; those without a key
    /// share one. Records are sent with the commit, or when a batch is full or 8 MiB are waiting.
    ///
    /// # Errors
    /// An unknown topic or partition, or the errors of [`commit`](Self::commit) for earlier records.
    pub async fn send(&mut self, topic: &str, record: &ProducerRecord) -> Result<(), ClientError> {
        let mut writes = self.take_writes()?;
        let result = writes.add(topic, record).await;
        self.continue_after(result, writes).await
    }

    /// Adds offsets of a group without members, for a program that chooses its partitions itself.
    /// They may be lower than the committed ones. A member uses [`commit_with`](Self::commit_with).
    ///
    /// # Errors
    /// Those of [`commit`](Self::commit), or a rejection by the group.
    pub async fn add_offsets(
        &mut self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        for part in in_requests(offsets, GroupOffset::to_wire) {
            if !part.is_empty() {
                let offsets = part.iter().map(GroupOffset::to_wire).collect();
                let group = group.to_owned();
                self.add(v1::AddOffsetsRequest { group, offsets, ..Default::default() }).await?;
            }
        }
        Ok(())
    }

    /// Commits the transaction. Readers of committed records then see all of its records.
    ///
    /// # Errors
    /// Only after the kind [`UnknownOutcome`](ErrorKind::UnknownOutcome), or a cancellation, may it
    /// have committed. Call this method again to learn that, even after later transactions. If a
    /// newer producer has taken the id meanwhile, the outcome stays unknown.
    ///
    /// Otherwise [`ClientError::TransactionAborted`], [`ClientError::ProducerReplaced`],
    /// [`ClientError::Denied`], or a rejected record.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        if let State::Committing = self.state {
            self.repeat_commit().await.map_err(unknown)?;
        } else {
            Box::pin(self.first_commit()).await?;
        }
        match self.outcome.get() {
            Some(TransactionOutcome::Committed) => Ok(()),
            _ => Err(TIMED_OUT),
        }
    }

    /// Commits the transaction together with the offsets of a pipeline's batch, so that the records
    /// which the program has made of the batch are stored exactly once. After
    /// [`BatchOutcome::Fenced`], the transaction is aborted and the batch is read again.
    ///
    /// # Errors
    /// Those of [`commit`](Self::commit). No error can cause duplicates or a loss, so the program
    /// may continue with the next batch.
    pub async fn commit_with(
        &mut self,
        batch: PipelineBatch<'_>,
    ) -> Result<BatchOutcome, ClientError> {
        let Some(advance) = batch.advance() else {
            self.fail(ENDED)?;
            return Ok(BatchOutcome::Fenced);
        };
        let request = v1::AddOffsetsRequest {
            group: advance.group.to_string(),
            member_id: advance.member_id.clone(),
            processed: advance.offsets.values().cloned().collect(),
            ..Default::default()
        };
        match self.add(request).await {
            Ok(()) => {}
            Err(error) if is_member_fenced(&error) => return Ok(BatchOutcome::Fenced),
            Err(error) => return Err(error),
        }
        self.commit().await?;
        batch.mark_committed(&advance);
        Ok(BatchOutcome::Committed)
    }

    /// Aborts the transaction, and waits until it holds back no reader. The result is
    /// [`Committed`](TransactionOutcome::Committed) only if an earlier commit has succeeded.
    ///
    /// # Errors
    /// [`ClientError::ProducerReplaced`], or a timeout. After a commit with an unknown outcome,
    /// every error has that kind.
    pub async fn abort(&mut self) -> Result<TransactionOutcome, ClientError> {
        if let State::Open(_) = self.state {
            self.state = State::Failed(ENDED);
        }
        match roll_back(&self.producer, &self.outcome).await {
            Ok(outcome) => Ok(outcome),
            Err(error) if matches!(self.state, State::Committing) => Err(unknown(error)),
            Err(error) => Err(without_effect(error)),
        }
    }

    async fn add(&mut self, request: v1::AddOffsetsRequest) -> Result<(), ClientError> {
        let mut writes = self.take_writes()?;
        let result = writes.add_offsets(request).await;
        self.continue_after(result, writes).await
    }

    async fn first_commit(&mut self) -> Result<(), ClientError> {
        let mut writes = self.take_writes()?;
        if let Err(error) = writes.flush().await {
            return Err(self.give_up(error, writes).await);
        }
        self.state = State::Committing;
        let mut attempts = self.commit_attempts();
        match writes.session.commit(&mut attempts).await {
            Ok(()) => Ok(()),
            Err(error) if attempts.maybe_done() => Err(unknown(error)),
            Err(error) => Err(self.give_up(error, writes).await),
        }
    }

    async fn repeat_commit(&self) -> Result<(), ClientError> {
        match lock_unless_ended(&self.producer, &self.outcome).await? {
            Some(mut session) => session.commit(&mut self.commit_attempts()).await,
            None => Ok(()),
        }
    }

    fn commit_attempts(&self) -> Attempts {
        Attempts::new("commit", self.producer.client.cluster.options.request_timeout)
    }

    fn take_writes(&mut self) -> Result<Box<Writes>, ClientError> {
        let (state, error) = match std::mem::replace(&mut self.state, State::Failed(CANCELLED)) {
            State::Open(writes) => return Ok(writes),
            State::Committing => (State::Committing, ENDED),
            State::Failed(error) => (State::Failed(error.clone()), error),
        };
        self.state = state;
        Err(error)
    }

    /// Fails an open transaction, and rolls it back in the background.
    fn fail(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.take_writes()?;
        self.state = State::Failed(error);
        self.roll_back_soon();
        Ok(())
    }

    async fn continue_after(
        &mut self,
        result: Result<(), ClientError>,
        writes: Box<Writes>,
    ) -> Result<(), ClientError> {
        if let Err(error) = result {
            return Err(Box::pin(self.give_up(error, writes)).await);
        }
        self.state = State::Open(writes);
        Ok(())
    }

    /// Ends a transaction that certainly has not committed. Returns the error for its user.
    async fn give_up(&mut self, cause: ClientError, mut writes: Box<Writes>) -> ClientError {
        self.state = State::Failed(CANCELLED);
        let error = if is_fenced(&cause) {
            match writes.session.roll_back().await {
                Err(replaced @ ClientError::ProducerReplaced { .. }) => replaced,
                _ => TIMED_OUT,
            }
        } else if cause.kind() == ErrorKind::UnknownOutcome
            || cause.code() == Some(ErrorCode::UnknownProducer)
        {
            let source = Some(Arc::new(cause));
            ClientError::TransactionAborted { reason: "after a failed call", source }
        } else {
            cause
        };
        self.state = State::Failed(error.clone());
        self.roll_back_soon();
        error
    }

    fn roll_back_soon(&self) {
        if self.outcome.get().is_some() {
            return;
        }
        let producer = self.producer.clone();
        let outcome = Arc::clone(&self.outcome);
        let work = async move {
            if let Err(error) = roll_back(&producer, &outcome).await {
                tracing::debug!(%error, "could not roll back a transaction");
            }
        };
        let _entered = self.producer.runtime.enter();
        self.producer.client.cluster.env.tasks.request("client-rollback", work).detach();
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.roll_back_soon();
    }
}

async fn roll_back(
    producer: &TransactionalProducer,
    outcome: &Outcome,
) -> Result<TransactionOutcome, ClientError> {
    if let Some(mut session) = lock_unless_ended(producer, outcome).await? {
        session.roll_back().await?;
    }
    Ok(*outcome.get().expect("a rollback has set the outcome"))
}

/// Returns the session while it is still that of this transaction.
async fn lock_unless_ended(
    producer: &TransactionalProducer,
    outcome: &Outcome,
) -> Result<Option<OwnedMutexGuard<Session>>, ClientError> {
    let session = tokio::select! {
        biased;
        _ = outcome.wait() => return Ok(None),
        session = producer.lock() => session?,
    };
    Ok(outcome.get().is_none().then_some(session))
}

fn unknown(cause: ClientError) -> ClientError {
    ClientError::UnknownOutcome { what: "the commit", source: Some(Arc::new(cause)) }
}
