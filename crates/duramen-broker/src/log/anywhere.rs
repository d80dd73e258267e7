//! Produces and fetches for clients that do not know the leaders of partitions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_net::Account;
use duramen_node::find_fresh;
use duramen_types::{FeatureLevel, Offset, PartitionId, TopicId};
use tokio::time::Instant;

use super::Log;
use super::fetch::{FetchLimits, PartitionName, PrivateBatches, Reader};
use super::produce::{ProducePayload, ProduceRequest, effective_timeout};
use crate::access::authorize::{Caller, Operation};
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::format::Answer;
use crate::forward::values::{Fetched, Position, Produced};
use crate::limits;
use crate::log::produce::checks::check_replicable;

impl Log {
    /// Appends records to a partition, and forwards them if another node leads it.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn produce_anywhere(
        &self,
        session: &Session,
        mut request: ProduceRequest,
    ) -> Result<Produced, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let batches = request.payload.into_batches(local.host.time().now())?;
        session.admit_write(|| batches.len()).await?;
        request.payload = ProducePayload::Batches(batches.clone());
        local.metadata().wait_for(request.metadata_index).await?;
        local.authorize_topic(session, Operation::Write, &request.topic, request.topic_id)?;
        let found = find(local, &request.topic, request.topic_id, request.partition).await?;
        if !is_forwarded(local, &found) {
            drop(batches);
            return self.produce(&session.self_metered(), request).await;
        }
        let checked = self.checks.check(&batches, found.batch_bytes_max()).await?;
        check_replicable(local, batches.len())?;
        checked.check_for(local, &found.topic)?;
        if let Some(run) = checked.producer {
            local.metadata().check_issued(run.producer).await?;
        }
        let producing = self.offer_at_leader(local, Some(session), found.id, batches);
        let produced = tokio::time::timeout(effective_timeout(request.timeout), producing).await;
        produced.map_err(|_| BrokerError::UnknownOutcome)?
    }

    /// Reads batches from a position. If another node leads the partition, that node reads them,
    /// and the call waits only for the first record.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn fetch_anywhere(
        &self,
        session: &Session,
        start: (&PartitionName, Position),
        wanted: FetchLimits,
        private: PrivateBatches,
        account: &Account,
    ) -> Result<Fetched, BrokerError> {
        let reading = self.fetch_unmetered(session, start, wanted, private, account);
        let read =
            session.read(reading, |fetched| fetched.batches.iter().map(Bytes::len).sum()).await?;
        read.ok_or(BrokerError::ShuttingDown)
    }

    /// Returns the offset of a position, and whether a record is there within `wait`.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn locate_anywhere(
        &self,
        session: &Session,
        (name, position): (&PartitionName, Position),
        wait: Duration,
    ) -> Result<(Offset, bool), BrokerError> {
        let (local, found) = self.find_allowed(session, Operation::Read, name).await?;
        match self.locate_at_leader(local, session, found.id, position, wait).await? {
            Answer::Located { offset, has_records } => Ok((offset, has_records)),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Whether another node is known to lead a partition.
    #[must_use]
    pub fn is_led_elsewhere(&self, topic: &str, id: TopicId, partition: PartitionId) -> bool {
        let led = self.gate.local().and_then(|local| local.led(&local.find(topic, id, partition)?));
        matches!(led, Err(BrokerError::NotLeader { .. }))
    }

    #[boxed]
    async fn fetch_unmetered(
        &self,
        caller: &Caller,
        (name, mut position): (&PartitionName, Position),
        wanted: FetchLimits,
        private: PrivateBatches,
        account: &Account,
    ) -> Result<Fetched, BrokerError> {
        let local = self.gate.admit_user(caller)?;
        local.metadata().wait_for(name.metadata_index).await?;
        local.authorize_topic(caller, Operation::Read, &name.topic, name.topic_id)?;
        let found = find(local, &name.topic, name.topic_id, name.partition).await?;
        if !is_forwarded(local, &found) {
            let reader = Reader::open(self, local, &found)?.with_private(private);
            let fetched =
                reader.fetch(reader.locate(position).await?.offset, wanted, account).await?;
            return Ok(fetched.cut(wanted.most_bytes())?.0);
        }
        let deadline = Instant::now() + wanted.wait_max.min(limits::FETCH_WAIT_MAX);
        let offset = loop {
            let wait = deadline.saturating_duration_since(Instant::now()).min(limits::WAIT_SLICE);
            match self.locate_at_leader(local, caller, found.id, position, wait).await? {
                Answer::Located { offset, has_records: false } if Instant::now() < deadline => {
                    position = Position::Offset(offset);
                }
                Answer::Located { offset, .. } => break offset,
                _ => return Err(BrokerError::UnexpectedAnswer),
            }
        };
        let mut needed = usize::try_from(wanted.most_bytes()).unwrap_or(usize::MAX);
        loop {
            let mut charge = account.take(needed, needed).await;
            let fetching =
                self.fetch_at_leader(local, Some(caller), found.id, offset, wanted.bytes_max);
            let (mut fetched, unstable) = match fetching.await? {
                Answer::Fetched(fetched) => (fetched, 0),
                Answer::Unstable(fetched, count) => (fetched, count),
                _ => return Err(BrokerError::UnexpectedAnswer),
            };
            private.apply(&mut fetched.batches);
            fetched.stability.last_stable_offset = fetched.high_watermark;
            fetched.stability.high_watermark = fetched.high_watermark.saturating_add(unstable);
            needed = fetched.batches.iter().map(Bytes::len).sum();
            if charge.resize(needed) {
                return Ok(Fetched { charge: Some(Arc::new(charge)), ..fetched });
            }
        }
    }
}

/// Whether another node leads the partition, or may do so soon, and accepts forwarded calls.
fn is_forwarded(local: &ServingNode, found: &ResolvedPartition) -> bool {
    matches!(local.led(found), Err(BrokerError::NotLeader { .. } | BrokerError::NoLeader))
        && local.metadata().level() >= FeatureLevel::TWO
}

/// Finds a partition, even if another node created its topic a moment ago.
async fn find(
    local: &ServingNode,
    topic: &str,
    id: TopicId,
    partition: PartitionId,
) -> Result<ResolvedPartition, BrokerError> {
    if id.is_nil() {
        find_fresh(local, |state| state.topic(topic).map(drop)).await?;
    }
    local.find_for_clients(topic, id, partition)
}
