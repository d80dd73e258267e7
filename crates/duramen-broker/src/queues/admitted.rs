//! Stores messages for a listener that addresses queues, and that checks their lengths itself.

use duramen_boxed::boxed;
use duramen_metadata::Queue;
use duramen_queue::{Call, Length, QueueError, Reply};
use duramen_record::PlainRecord;
use duramen_types::ErrorKind;
use tokio::time::{Instant, sleep};

use super::Queues;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::format::MemoryAction;
use crate::labels::topic_name;
use crate::limits;
use crate::log::publish::OnBlocked;
use crate::parallel::in_parallel;

impl Queues {
    /// Returns what each partition of a queue accepts before it has its maximum length.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn room(&self, session: &Session, name: &str) -> Result<Length, BrokerError> {
        let open = self.open_at_level_nine(session, Operation::Describe, name).await?;
        let mut least = Length::UNLIMITED;
        for reply in in_parallel(open.sources().iter().map(|it| open.call(it, Call::Room))).await {
            let Reply::Room(room) = reply? else { return Err(BrokerError::UnexpectedAnswer) };
            least.messages = least.messages.min(room.messages);
            least.bytes = least.bytes.min(room.bytes);
        }
        Ok(least)
    }

    /// Stores records for a queue, whatever its length: in its memory, or in its topic of a
    /// [level](topic_name). Waits for a limited time if there is no space.
    #[boxed]
    pub(super) async fn store_admitted(
        &self,
        session: &Session,
        queue: &Queue,
        level: usize,
        records: Vec<PlainRecord>,
        on_blocked: OnBlocked<'_>,
    ) -> Result<(), BrokerError> {
        let topic = topic_name(&queue.name, level);
        if queue.holder.is_none() {
            return self
                .log
                .publish_with(session, &topic, records, Some(on_blocked))
                .await
                .map(drop);
        }
        let local = self.gate.admit(session, Operation::Write, Resource::Topic(&topic))?;
        let append = MemoryAction::Append(local.env.random.next_u64(), records);
        let deadline = Instant::now() + limits::PRODUCE_TIMEOUT_DEFAULT;
        while local.metadata().state().queues().get(&queue.name).is_some_and(|it| it.id == queue.id)
        {
            let Err(error) = self.call_holder(local, queue, append.clone()).await else {
                return Ok(());
            };
            if error.kind() != ErrorKind::Retry || Instant::now() >= deadline {
                return Err(error);
            }
            if matches!(error, BrokerError::QueueFull) {
                on_blocked();
            }
            sleep(error.retry_after().max(limits::FORWARD_RETRY)).await;
        }
        Err(QueueError::UnknownLedger.into())
    }
}
