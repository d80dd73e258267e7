//! The calls of queues that the leader of a partition executes for any node.

use std::ops::ControlFlow;
use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_queue::{Call, History, Reply, WorkerReply};
use duramen_types::{LedgerId, MetadataIndex, Offset, TopicId, TopicPartition};

use super::Queues;
use crate::access::authorize::Caller;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::Answer;

impl Queues {
    /// Executes [`crate::forward::format::LeaderCall::Queue`].
    #[boxed]
    pub(crate) async fn execute(
        &self,
        local: &Arc<ServingNode>,
        caller: Option<&Caller>,
        (id, ledger): (TopicPartition, LedgerId),
        index: MetadataIndex,
        call: Call,
    ) -> Result<Answer, BrokerError> {
        local.metadata().wait_for(index).await?;
        self.call_dispatcher(local, caller, id, ledger, call).await.map(Answer::Queue)
    }

    /// Explains a message. Its history is read outside of the dispatcher, because that can take long.
    #[boxed]
    pub(crate) async fn history(
        &self,
        local: &Arc<ServingNode>,
        id: TopicPartition,
        ledger: LedgerId,
        offset: Offset,
    ) -> Result<Answer, BrokerError> {
        let reply =
            self.call_dispatcher(local, None, id, ledger, Call::Explain(Some(offset))).await?;
        let Reply::Explanation(mut explanation) = reply else {
            return Err(BrokerError::UnexpectedAnswer);
        };
        let reader = self.log.reader_of(local, id)?;
        let group = Arc::clone(reader.group());
        let reading = move || {
            let mut history = History::new(ledger, offset);
            // Only a reset brings a message back.
            let can_end = !group.with_ledgers(|it| it.was_reset(ledger));
            let visit = |payload: &[u8], time| {
                // The replica has applied these entries, so they are readable.
                drop(history.read(payload, time));
                if can_end && history.has_ended() {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            };
            group.read_ledger_entries(offset, visit).map(|()| history)
        };
        let history =
            self.log.timestamp_searches.reserve().await.run("message-history", reading).await;
        let events = history.map_err(|error| reader.storage(&error))?.finish(&mut explanation);
        Ok(Answer::History(explanation, events))
    }

    /// Passes the replies of workers on another node to the requests that wait for them.
    pub(crate) fn respond(&self, source: Option<TopicId>, responses: Vec<WorkerReply>) {
        responses.into_iter().for_each(|response| self.shared.respond(source, response));
    }
}
