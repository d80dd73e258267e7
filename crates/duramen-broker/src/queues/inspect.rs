//! Describes queues, and shows and explains their messages.

use duramen_boxed::boxed;
use duramen_queue::{
    Call, Event, Explanation, Filter, Peek, Peeked, Reason, Reply, Status, Summary,
};
use duramen_types::{FeatureLevel, Offset};
use tokio::time::Instant;

use super::Queues;
use super::sources::{MessageId, OpenQueue, Source};
use crate::access::authorize::{Caller, Operation};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::format::{Answer, LeaderCall};
use crate::forward::send::route;
use crate::limits;
use crate::parallel::in_parallel;

/// Selects messages to show.
#[derive(Clone, Debug, Default)]
pub struct PeekRequest {
    /// Their status; `None` for all.
    pub status: Option<Status>,
    /// A filter for their records; empty for all.
    pub filter: String,
    /// The first place to look at; `None` for the beginning.
    pub start: Option<MessageId>,
    /// The largest number of messages.
    pub messages_max: usize,
}

/// Messages of one partition. A page can be empty although more messages follow.
#[derive(Clone, Debug, Default)]
pub struct PeekPage {
    /// The partition; `None` if the queue has none.
    pub source: Option<Source>,
    /// The messages.
    pub messages: Vec<Peeked>,
    /// The start of the next page; `None` at the end.
    pub next: Option<MessageId>,
}

/// Why a message is not delivered.
#[derive(Clone, Debug)]
pub struct Explained {
    /// The message's partition.
    pub source: Source,
    /// The reason.
    pub explanation: Explanation,
    /// What has happened to the message, if the caller named one.
    pub history: Vec<Event>,
}

impl Queues {
    /// Returns the state of a queue in each of its partitions, or why its leader did not answer.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn describe_queue(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Vec<(Source, Result<Summary, BrokerError>)>, BrokerError> {
        let open = self.open_queue(session, Operation::Describe, name).await?;
        let sources = open.sources();
        let summaries = in_parallel(sources.iter().map(|source| open.summary(source))).await;
        Ok(sources.into_iter().zip(summaries).collect())
    }

    /// Like [`Self::describe_queue`], but first examines the backlog for a limited time, so that delayed
    /// messages and duplicates are counted as such.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn survey_queue(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Vec<Summary>, BrokerError> {
        let open = self.open_queue(session, Operation::Describe, name).await?;
        let deadline = Instant::now() + limits::SURVEY_TIME;
        let sources = open.sources();
        let surveys = sources.iter().map(|source| open.survey(source, deadline));
        in_parallel(surveys).await.into_iter().collect()
    }

    /// Like [`Self::survey_queue`], for one partition.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn survey_source(
        &self,
        session: &Session,
        name: &str,
        source: &Source,
    ) -> Result<Summary, BrokerError> {
        let open = self.open_queue(session, Operation::Describe, name).await?;
        open.survey(source, Instant::now() + limits::SURVEY_TIME).await
    }

    /// Shows messages without leasing them.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn peek(
        &self,
        session: &Session,
        name: &str,
        request: PeekRequest,
    ) -> Result<PeekPage, BrokerError> {
        let reading = self.peek_unmetered(session, name, request);
        let read = session
            .read(reading, |page| page.messages.iter().map(|it| it.record.memory_bytes()).sum())
            .await?;
        read.ok_or(BrokerError::ShuttingDown)
    }

    #[boxed]
    async fn peek_unmetered(
        &self,
        caller: &Caller,
        name: &str,
        PeekRequest { status, filter, start, messages_max }: PeekRequest,
    ) -> Result<PeekPage, BrokerError> {
        Filter::parse(&filter)?;
        let open = self.open_queue(caller, Operation::Read, name).await?;
        let first = start.as_ref().map(|start| open.source_of(start)).transpose()?;
        let mut sources = open.sources();
        sources.drain(..sources.iter().position(|it| Some(it) == first.as_ref()).unwrap_or(0));
        let Some(source) = sources.first() else { return Ok(PeekPage::default()) };
        let from = start.map_or(Offset::ZERO, |start| start.offset);
        let call = Call::Peek(Peek { status, filter, from, messages_max });
        let Reply::Page(page) = open.call_examined(source, call).await? else {
            return Err(BrokerError::UnexpectedAnswer);
        };
        let next_partition = || sources.get(1).map(|next| next.message(Offset::ZERO));
        let next = page.next.map(|offset| source.message(offset)).or_else(next_partition);
        Ok(PeekPage { source: Some(source.clone()), messages: page.messages, next })
    }

    /// Explains a message. Unlike [`Self::explain`], it reads the log only if the message has ended.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn fate(
        &self,
        session: &Session,
        name: &str,
        message: &MessageId,
    ) -> Result<Explanation, BrokerError> {
        let open = self.open_queue(session, Operation::Read, name).await?;
        let call = Call::Explain(Some(message.offset));
        let Reply::Explanation(current) = open.call(&open.source_of(message)?, call).await? else {
            return Err(BrokerError::UnexpectedAnswer);
        };
        if !matches!(current.reason, Reason::Ended(_)) {
            return Ok(*current);
        }
        let explained = self.explain(session, name, Some(message)).await?.pop();
        Ok(explained.ok_or(BrokerError::UnexpectedAnswer)?.explanation)
    }

    /// Explains one message, or the next message of each partition.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn explain(
        &self,
        session: &Session,
        name: &str,
        message: Option<&MessageId>,
    ) -> Result<Vec<Explained>, BrokerError> {
        // Explanations contain the errors of workers, which may quote records.
        let open = self.open_queue(session, Operation::Read, name).await?;
        if let Some(message) = message {
            let source = open.source_of(message)?;
            let call = LeaderCall::History(source.ledger, message.offset);
            let here = || self.history(open.local, source.id, source.ledger, message.offset);
            let asking =
                route(open.local, Some(session), source.id, &call, limits::LEADER_WAIT, here);
            return match asking.await? {
                Answer::History(it, history) => {
                    Ok(vec![Explained { source, explanation: *it, history }])
                }
                _ => Err(BrokerError::UnexpectedAnswer),
            };
        }
        let sources = open.sources();
        let replies =
            in_parallel(sources.iter().map(|it| open.call(it, Call::Explain(None)))).await;
        let explained = sources.into_iter().zip(replies).map(|(source, reply)| match reply? {
            Reply::Explanation(it) => {
                Ok(Explained { source, explanation: *it, history: Vec::new() })
            }
            _ => Err(BrokerError::UnexpectedAnswer),
        });
        explained.collect()
    }
}

impl OpenQueue<'_> {
    async fn survey(&self, source: &Source, deadline: Instant) -> Result<Summary, BrokerError> {
        if self.local.metadata().level() < FeatureLevel::TEN {
            return self.summary(source).await;
        }
        let mut before = u64::MAX;
        loop {
            let Reply::Summary(summary) = self.call(source, Call::Survey).await? else {
                return Err(BrokerError::UnexpectedAnswer);
            };
            if !(1..before).contains(&summary.backlog) || Instant::now() >= deadline {
                return Ok(*summary);
            }
            before = summary.backlog;
        }
    }
}
