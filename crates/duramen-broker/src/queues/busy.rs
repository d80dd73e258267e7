//! The uses of a temporary queue that no node sees as a call.

use std::time::Duration;

use duramen_boxed::boxed;
use duramen_metadata::DeadExchange;
use duramen_queue::{Call, Peek, Reply, Start, Status, Summary, keys};
use duramen_types::{FeatureLevel, Offset};
use tokio::time::timeout;

use super::lifetime::Condition;
use super::owners;
use super::removal::{dead_letter_queue, own_topics};
use super::sources::OpenQueue;
use crate::error::BrokerError;
use crate::exchanges::routing::is_delay_queue;
use crate::limits;

impl OpenQueue<'_> {
    /// Whether the queue must stay although no client calls it. `idle_timeout` is the one that has passed.
    #[boxed]
    pub(super) async fn is_busy(
        &self,
        idle_timeout: Option<Duration>,
    ) -> Result<bool, BrokerError> {
        if self.local.metadata().level() < FeatureLevel::FOURTEEN {
            return Ok(false);
        }
        if self.is_on_a_route() || self.is_working().await? {
            return Ok(true);
        }
        // It would be deleted too.
        let dead_letters = dead_letter_queue(&self.local.metadata().state(), &self.queue).cloned();
        if let Some(queue) = dead_letters
            && Self::own(self.queues, self.local, queue).is_working().await?
        {
            return Ok(true);
        }
        let Some(idle_timeout) = idle_timeout else { return Ok(false) };
        if self.queue.lifetime().ignores_sends {
            return Ok(false);
        }
        if self.has_scheduled().await? || self.has_arrivals(idle_timeout).await? {
            return Ok(true);
        }
        let search = timeout(limits::SCHEDULED_SEARCH, self.has_scheduled_in_backlog()).await;
        let may_have_scheduled = search.unwrap_or(Ok(true))?;
        if may_have_scheduled {
            // The search is repeated only after another timeout.
            self.record(None, Condition::Always).await?;
        }
        Ok(may_have_scheduled)
    }

    /// Whether a worker, or the queue itself, is in the middle of its work on a message.
    async fn is_working(&self) -> Result<bool, BrokerError> {
        let has_exchange = DeadExchange::of(&self.queue.settings).is_some();
        let loses_outbox = !own_topics(&self.local.metadata().state(), &self.queue).is_empty();
        let is_working = |it: &Summary| {
            it.leased > 0
                || !it.workers.is_empty()
                || (has_exchange && it.dead > 0)
                || (is_delay_queue(&self.queue.name) && it.ready + it.backlog + it.waiting > 0)
                || (loses_outbox && it.outbox_bytes > 0)
        };
        Ok(self.summaries().await?.iter().any(is_working))
    }

    /// Whether the queue forwards, or has a scheduled message that counts as a use.
    #[boxed]
    pub(super) async fn works_without_calls(&self) -> Result<bool, BrokerError> {
        if self.local.metadata().level() < FeatureLevel::FOURTEEN {
            return Ok(false);
        }
        if self.forwards() {
            return Ok(true);
        }
        if self.queue.lifetime().ignores_sends {
            return Ok(false);
        }
        self.has_scheduled().await
    }

    /// Whether the queue forwards, or would take the topic for another queue's dead letters with it.
    pub(super) fn is_on_a_route(&self) -> bool {
        self.local.metadata().level() >= FeatureLevel::FOURTEEN
            && (self.forwards() || self.receives_dead_letters())
    }

    fn forwards(&self) -> bool {
        keys::forward_topic(&self.queue.settings)
            .is_some_and(|it| owners::has_destination(&self.local.metadata().state(), it))
    }

    fn receives_dead_letters(&self) -> bool {
        let state = self.local.metadata().state();
        let own = own_topics(&state, &self.queue);
        let others = state.queues().iter().filter(|it| it.id != self.queue.id);
        let mut destinations = others.filter_map(|it| keys::DEAD_LETTERS.topic(&it.settings));
        destinations.any(|name| own.iter().any(|topic| topic.name == name))
    }

    async fn has_scheduled(&self) -> Result<bool, BrokerError> {
        for source in self.sources() {
            let surveyed = self.call(&source, Call::Survey).await?;
            let deferred = self.call(&source, Call::CountDeferred).await?;
            let (Reply::Summary(summary), Reply::Counted(deferred)) = (surveyed, deferred) else {
                return Err(BrokerError::UnexpectedAnswer);
            };
            if summary.waiting > deferred.selected {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads the whole backlog. A survey examines only its beginning.
    async fn has_scheduled_in_backlog(&self) -> Result<bool, BrokerError> {
        for source in self.sources() {
            let mut next = Some(Offset::ZERO);
            while let Some(from) = next {
                let status = Some(Status::Waiting);
                let peek = Peek { status, filter: String::new(), from, messages_max: 100 };
                let Reply::Page(page) = self.call_examined(&source, Call::Peek(peek)).await? else {
                    return Err(BrokerError::UnexpectedAnswer);
                };
                if page.messages.iter().any(|it| !it.is_deferred()) {
                    return Ok(true);
                }
                next = page.next;
            }
        }
        Ok(false)
    }

    async fn has_arrivals(&self, within: Duration) -> Result<bool, BrokerError> {
        let millis = i64::try_from(within.as_millis()).unwrap_or(i64::MAX);
        let since = self.local.host.time().now().saturating_add_millis(-millis);
        for source in self.sources() {
            // Without a request, a reset only finds the offset.
            let recent = self
                .call_examined(&source, Call::Reset { to: Start::Time(since), request: None })
                .await?;
            let end = self.call(&source, Call::Reset { to: Start::Latest, request: None }).await?;
            if recent != end {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
