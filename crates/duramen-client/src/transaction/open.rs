//! One transaction, from its beginning to its outcome.
//!
//! Invariant: the state is `Committing` only after every call that adds something has succeeded.
//! Such a call takes the writes out of the state before it returns its future. So a cancellation
//! drops them, which starts a rollback, and leaves the state `Failed`.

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

const TIMED_OUT: ClientError = aborted("by its timeout, an operator or a new member of its group");
const CANCELLED: ClientError = aborted("because a call was cancelled");
const NOT_COMMITTED: ClientError = aborted("before its commit had arrived");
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
    pub(super) fn new(producer: TransactionalProducer, session: OwnedMutexGuard<Session>) -> Self {
        let writes = Box::new(Writes::new(producer.clone(), session));
        Self { producer, outcome: Arc::clone(&writes.outcome), state: State::Open(writes) }
    }

    /// Adds a record. A record without a partition goes to that of its key; those without a key
    /// share one. Records are sent with the commit, or when a batch is full or 8 MiB are waiting.
    ///
    /// # Errors
    /// An unknown topic or partition, or the errors of [`commit`](Self::commit) for earlier records.
    pub fn send(
        &mut self,
        topic: &str,
        record: &ProducerRecord,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        let writes = self.take_writes();
        async move {
            let mut writes = writes?;
            let result = writes.add(topic, record).await;
            self.continue_after(result, writes).await
        }
    }

    /// Adds offsets of a group without members, for a program that chooses its partitions itself.
    /// They may be lower than the committed ones. A member uses [`commit_with`](Self::commit_with).
    ///
    /// # Errors
    /// Those of [`commit`](Self::commit), or a rejection by the group.
    pub fn add_offsets(
        &mut self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        let writes = self.take_writes();
        async move {
            let mut writes = writes?;
            let result = add_standalone(&mut writes, group, offsets).await;
            self.continue_after(result, writes).await
        }
    }

    /// Commits the transaction. Readers of committed records then see all of its records.
    ///
    /// # Errors
    /// Only after the kind [`UnknownOutcome`](ErrorKind::UnknownOutcome), or a cancellation, may it
    /// have committed. Call this method again to learn that, even after later transactions. After
    /// [`ClientError::ProducerReplaced`], no further call can tell.
    ///
    /// Otherwise [`ClientError::TransactionAborted`], [`ClientError::Denied`], or a rejected record.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        if let State::Committing = self.state {
            return match self.abort().await? {
                TransactionOutcome::Committed => Ok(()),
                TransactionOutcome::Aborted => Err(NOT_COMMITTED),
            };
        }
        let writes = self.take_writes()?;
        Box::pin(self.commit_writes(writes)).await
    }

    /// Commits the transaction together with the offsets of a pipeline's batch, so that the records
    /// which the program has made of the batch are stored exactly once. After
    /// [`BatchOutcome::Fenced`], the transaction is aborted and the batch is read again.
    ///
    /// # Errors
    /// Those of [`commit`](Self::commit). No error can cause duplicates or a loss, so the program
    /// may continue with the next batch.
    pub fn commit_with(
        &mut self,
        batch: PipelineBatch<'_>,
    ) -> impl Future<Output = Result<BatchOutcome, ClientError>> + Send {
        let writes = self.take_writes();
        async move { Box::pin(self.commit_batch(writes?, batch)).await }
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
        match Box::pin(self.producer.roll_back(&self.outcome)).await {
            Ok(outcome) => Ok(outcome),
            Err(error) if matches!(self.state, State::Committing) => Err(unknown(error)),
            Err(error) => Err(without_effect(error)),
        }
    }

    async fn commit_batch(
        &mut self,
        mut writes: Box<Writes>,
        batch: PipelineBatch<'_>,
    ) -> Result<BatchOutcome, ClientError> {
        let Some(advance) = batch.advance() else {
            self.state = State::Failed(ENDED);
            return Ok(BatchOutcome::Fenced);
        };
        let request = v1::AddOffsetsRequest {
            group: advance.group.to_string(),
            member_id: advance.member_id.clone(),
            processed: advance.offsets.values().cloned().collect(),
            ..Default::default()
        };
        if let Err(cause) = writes.add_offsets(request).await {
            let error = self.give_up(cause, writes).await;
            return if is_member_fenced(&error) { Ok(BatchOutcome::Fenced) } else { Err(error) };
        }
        self.commit_writes(writes).await?;
        batch.mark_committed(&advance);
        Ok(BatchOutcome::Committed)
    }

    async fn commit_writes(&mut self, mut writes: Box<Writes>) -> Result<(), ClientError> {
        if let Err(error) = writes.flush().await {
            return Err(self.give_up(error, writes).await);
        }
        self.state = State::Committing;
        let mut attempts = Attempts::new("commit", self.producer.cluster.options.request_timeout);
        match writes.session.commit(&mut attempts).await {
            Ok(()) if self.outcome.get() == Some(&TransactionOutcome::Committed) => Ok(()),
            Ok(()) => Err(self.give_up(TIMED_OUT, writes).await),
            Err(error) if attempts.maybe_done() => Err(unknown(error)),
            Err(error) => Err(self.give_up(error, writes).await),
        }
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
        error
    }
}

async fn add_standalone(
    writes: &mut Writes,
    group: &str,
    offsets: &[GroupOffset],
) -> Result<(), ClientError> {
    if offsets.is_empty() {
        return Ok(());
    }
    for part in in_requests(offsets, GroupOffset::to_wire) {
        let offsets = part.iter().map(GroupOffset::to_wire).collect();
        let group = group.to_owned();
        writes.add_offsets(v1::AddOffsetsRequest { group, offsets, ..Default::default() }).await?;
    }
    Ok(())
}

const fn aborted(reason: &'static str) -> ClientError {
    ClientError::TransactionAborted { reason, source: None }
}

/// Corrects the error of a call that follows a commit whose answer was lost.
fn unknown(cause: ClientError) -> ClientError {
    match cause {
        ClientError::ProducerReplaced { transactional_id, .. } => {
            ClientError::ProducerReplaced { transactional_id, maybe_committed: true }
        }
        cause => ClientError::UnknownOutcome { what: "the commit", source: Some(Arc::new(cause)) },
    }
}
