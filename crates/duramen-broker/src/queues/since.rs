//! Finds where the messages since a time begin, for clients that take the time from a message.
//!
//! A queue's start is an append time, but a message shows its timestamp, which comes from another
//! clock. Even two nodes differ a little in their estimates of the cluster's time.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_queue::{Call, Reply, Start};
use duramen_raft::limits::CLOCK_TOLERANCE;
use duramen_types::{FeatureLevel, Offset, Timestamp, TopicPartition};

use super::Queues;
use super::sources::{OpenQueue, Source, authorize_definition};
use crate::access::authorize::{Caller, Operation};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::format::Answer;
use crate::forward::values::Position;
use crate::parallel::in_parallel;

impl Queues {
    /// Finds the first record of each partition whose append time or timestamp is `time` or later.
    /// A timestamp counts only within the tolerance for clocks, so that one far in the future does not
    /// bring back a whole topic.
    ///
    /// # Errors
    /// [`BrokerError`], also if the caller may not reset the queue.
    #[boxed]
    pub async fn find_since(
        &self,
        session: &Session,
        name: &str,
        time: Timestamp,
    ) -> Result<BTreeMap<TopicPartition, Offset>, BrokerError> {
        let open = &self.open_queue(session, Operation::Alter, name).await?;
        authorize_definition(open.local, session, &open.queue)?;
        let sources = open.sources();
        let searches = sources.iter().map(|source| open.first_since(session, source, time));
        let mut offsets = BTreeMap::new();
        for (source, found) in sources.iter().zip(in_parallel(searches).await) {
            offsets.insert(source.id, found?);
        }
        Ok(offsets)
    }
}

impl OpenQueue<'_> {
    /// Like [`Queues::find_since`], for one partition.
    pub(super) async fn first_since(
        &self,
        caller: &Caller,
        source: &Source,
        time: Timestamp,
    ) -> Result<Offset, BrokerError> {
        let tolerance_ms = i64::try_from(CLOCK_TOLERANCE.as_millis()).unwrap_or(i64::MAX);
        let earliest =
            self.first_appended(source, time.saturating_add_millis(-tolerance_ms)).await?;
        let appended = self.first_appended(source, time).await?;
        // A queue in memory has no log to search.
        if earliest >= appended || self.queue.holder.is_some() {
            return Ok(appended);
        }
        let stamped = self.first_stamped(caller, source, earliest, time).await?;
        Ok(stamped.clamp(earliest, appended))
    }

    /// Finds the first record that was appended at a time or later.
    async fn first_appended(
        &self,
        source: &Source,
        time: Timestamp,
    ) -> Result<Offset, BrokerError> {
        // Without a request, a reset only finds the offset.
        let call = Call::Reset { to: Start::Time(time), request: None };
        match self.call_examined(source, call).await? {
            Reply::Reset { offset, .. } => Ok(offset),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Finds the first record with a timestamp or a later one. Below feature level 14, it may be
    /// before `from`.
    async fn first_stamped(
        &self,
        caller: &Caller,
        source: &Source,
        from: Offset,
        time: Timestamp,
    ) -> Result<Offset, BrokerError> {
        let position = if self.local.metadata().level() >= FeatureLevel::FOURTEEN {
            Position::TimestampFrom(from, time)
        } else {
            Position::Timestamp(time)
        };
        let log = &self.queues.log;
        match log.locate_at_leader(self.local, caller, source.id, position, Duration::ZERO).await? {
            Answer::Located { offset, .. } => Ok(offset),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }
}
