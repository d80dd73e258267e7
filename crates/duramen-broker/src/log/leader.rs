//! Sends produce and fetch calls to a partition's leader, and executes them there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_net::{Account, ClientMemory};
use duramen_queue::keys::rejects_overflow;
use duramen_types::{Offset, TopicPartition};

use super::Log;
use super::fetch::{FetchLimits, PrivateBatches, Reader};
use super::partition::WriteQueue;
use crate::access::authorize::Caller;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::{Answer, LeaderCall};
use crate::forward::send::route;
use crate::forward::values::{Position, Produced};
use crate::limits;

impl Log {
    /// Appends batches at their partition's leader. They are not sent again if the outcome is unknown.
    pub(crate) async fn produce_at_leader(
        &self,
        local: &ServingNode,
        caller: Option<&Caller>,
        id: TopicPartition,
        batches: Bytes,
    ) -> Result<Produced, BrokerError> {
        let here = || async { self.append(local, id, batches.clone()).await.map(Answer::Produced) };
        let call = LeaderCall::Produce(batches.clone());
        match route(local, caller, id, &call, limits::LEADER_WAIT, here).await? {
            Answer::Produced(produced) => Ok(produced),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Like [`Self::produce_at_leader`], but a full queue of the partition rejects the batches.
    pub(crate) async fn offer_at_leader(
        &self,
        local: &ServingNode,
        caller: Option<&Caller>,
        id: TopicPartition,
        batches: Bytes,
    ) -> Result<Produced, BrokerError> {
        let is_limited = local
            .metadata()
            .state()
            .queues()
            .of_topic(id.topic)
            .any(|(_, it)| rejects_overflow(&it.settings));
        if !is_limited {
            return self.produce_at_leader(local, caller, id, batches).await;
        }
        let here = || self.offer_here(local, id, batches.clone());
        let call = LeaderCall::Offer(batches.clone());
        match route(local, caller, id, &call, limits::LEADER_WAIT, here).await? {
            Answer::Produced(produced) => Ok(produced),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Executes [`LeaderCall::Offer`].
    #[boxed]
    pub(crate) async fn offer_here(
        &self,
        local: &ServingNode,
        id: TopicPartition,
        batches: Bytes,
    ) -> Result<Answer, BrokerError> {
        let handle = local.led(&local.find_by_id(id)?)?;
        WriteQueue::of(&handle).check_queues()?;
        self.append(local, id, batches).await.map(Answer::Produced)
    }

    /// Finds the offset of a position at the leader, and waits up to `wait` for a record there.
    pub(crate) async fn locate_at_leader(
        &self,
        local: &Arc<ServingNode>,
        caller: &Caller,
        id: TopicPartition,
        position: Position,
        wait: Duration,
    ) -> Result<Answer, BrokerError> {
        let call = LeaderCall::Locate(position, wait);
        let here = || self.locate_here(local, id, position, wait);
        route(local, Some(caller), id, &call, limits::LEADER_WAIT, here).await
    }

    /// Reads about this many bytes at the leader, without waiting.
    pub(crate) async fn fetch_at_leader(
        &self,
        local: &Arc<ServingNode>,
        caller: Option<&Caller>,
        id: TopicPartition,
        offset: Offset,
        bytes_max: u64,
    ) -> Result<Answer, BrokerError> {
        let call = LeaderCall::Fetch(offset, bytes_max);
        let here = || self.fetch_here(local, id, offset, bytes_max);
        route(local, caller, id, &call, limits::LEADER_WAIT, here).await
    }

    /// Executes [`LeaderCall::Locate`].
    #[boxed]
    pub(crate) async fn locate_here(
        &self,
        local: &Arc<ServingNode>,
        id: TopicPartition,
        position: Position,
        wait: Duration,
    ) -> Result<Answer, BrokerError> {
        let reader = self.reader_of(local, id)?;
        let offset = reader.locate(position).await?.offset;
        reader.check_range(offset, reader.progress())?;
        let mut progress = reader.group().progress();
        let arrival = progress.wait_for(|progress| progress.last_stable_offset > offset);
        let has_records = tokio::time::timeout(wait, arrival).await.is_ok();
        Ok(Answer::Located { offset, has_records })
    }

    /// Executes [`LeaderCall::Fetch`].
    #[boxed]
    pub(crate) async fn fetch_here(
        &self,
        local: &Arc<ServingNode>,
        id: TopicPartition,
        offset: Offset,
        bytes_max: u64,
    ) -> Result<Answer, BrokerError> {
        let wanted = FetchLimits { bytes_max, ..FetchLimits::default() };
        // The calling node has charged the memory to its client.
        let account = Account::open(&ClientMemory::new(usize::MAX));
        // The calling node knows whether its client may see private batches.
        let reader = self.reader_of(local, id)?.with_private(PrivateBatches::Shown);
        let fetched = reader.fetch(offset, wanted, &account).await?;
        let (fetched, _) = fetched.cut(wanted.most_bytes())?;
        Ok(match fetched.unstable_offsets() {
            0 => Answer::Fetched(fetched),
            count => Answer::Unstable(fetched, count),
        })
    }

    /// Opens a partition that this node leads, for a call that is authorized already.
    pub(crate) fn reader_of(
        &self,
        local: &Arc<ServingNode>,
        id: TopicPartition,
    ) -> Result<Reader, BrokerError> {
        Reader::open(self, local, &local.find_by_id(id)?)
    }
}
