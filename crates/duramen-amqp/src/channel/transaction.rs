//! Keeps the messages and answers of a channel until `tx.commit`.
//!
//! As in RabbitMQ, a commit that fails may have stored some messages. The answers are recorded after
//! all messages, so a worker cannot lose the result of a task.

use amq_protocol::protocol::basic::Publish;
use amq_protocol::protocol::tx::{self, AMQPMethod as Tx};

use super::{Channel, invalid_method};
use crate::error::{Code, Failure};
use crate::reader::Command;
use crate::settle::{Answer, Answered};

#[derive(Debug, Default)]
pub(crate) struct Transaction {
    messages: Vec<(Publish, Command)>,
    answered: Vec<Answered>,
}

impl Channel {
    /// Adds messages and answers to the open transaction.
    pub(crate) fn add_to_transaction(
        &mut self,
        mut messages: Vec<(Publish, Command)>,
        answers: &[Answer],
    ) -> Result<(), Failure> {
        let open = self.transaction.get_or_insert_default();
        messages.iter_mut().try_for_each(|(_, command)| command.share.keep_uncommitted())?;
        open.messages.extend(messages);
        self.deliveries.mark(answers, &mut open.answered)
    }

    pub(crate) async fn execute_tx(&mut self, method: Tx) -> Result<Tx, Failure> {
        match method {
            Tx::Select(_) if self.published.is_some() => {
                Err(Code::PreconditionFailed.because("cannot switch from confirm to tx mode"))
            }
            Tx::Select(_) => {
                self.transaction.get_or_insert_default();
                Ok(Tx::SelectOk(tx::SelectOk {}))
            }
            Tx::Commit(_) => {
                let Transaction { messages, answered } = self.end_transaction()?;
                Box::pin(self.publish(messages)).await.map_err(|(_, failure)| failure)?;
                Box::pin(self.deliveries.complete(answered)).await?;
                Ok(Tx::CommitOk(tx::CommitOk {}))
            }
            Tx::Rollback(_) => {
                let tags = self.end_transaction()?.answered.into_iter().map(|(tag, ..)| tag);
                self.deliveries
                    .state
                    .send_modify(|state| tags.for_each(|tag| state.take_back(tag)));
                Ok(Tx::RollbackOk(tx::RollbackOk {}))
            }
            _ => Err(invalid_method()),
        }
    }

    fn end_transaction(&mut self) -> Result<Transaction, Failure> {
        self.transaction
            .as_mut()
            .map(std::mem::take)
            .ok_or_else(|| Code::PreconditionFailed.because("channel is not transactional"))
    }
}
