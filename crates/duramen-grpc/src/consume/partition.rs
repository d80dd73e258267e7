//! Reads one partition for a Consume stream: fetches, delivers, and stores the client's commit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_broker::{BrokerError, ErrorCode, Position};
use duramen_env::panics::lock;
use duramen_net::grpc::Charged;
use duramen_net::{Account, Charge};
use duramen_proto::v1;
use duramen_types::{ErrorKind, Offset};
use tokio::sync::{SemaphorePermit, oneshot, watch};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{Client, Consumer};
use crate::error::{status, status_of};
use crate::service::{ChargedFetch, partition_name};
use crate::{fetch, limits};

/// A topic's id, a partition, and the epoch since which the member has it. A reset is a new grant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grant(Bytes, u32, u64);

impl Grant {
    pub(super) fn of(granted: &v1::GrantedPartition) -> Self {
        let partition = granted.partition.clone().unwrap_or_default();
        Self(partition.topic_id, partition.partition, granted.since)
    }
}

/// Why a partition is no longer read.
enum End {
    Stopped,
    Failed(Status),
}

impl From<BrokerError> for End {
    fn from(error: BrokerError) -> Self {
        Self::Failed(status(&error))
    }
}

pub(super) struct Reading<'a> {
    pub(super) consumer: &'a Consumer<'a>,
    pub(super) partition: v1::TopicPartition,
    /// The epoch of an assignment that granted the partition.
    pub(super) epoch: u64,
    /// Closes when the partition must stop. It first waits for the commit of its open response.
    pub(super) stopped: watch::Receiver<()>,
}

impl Reading<'_> {
    pub(super) async fn run(
        self,
        committed: Option<u64>,
        position: Position,
    ) -> Result<(), Status> {
        match self.read(committed, position).await {
            Err(End::Failed(status)) => Err(status),
            Ok(()) | Err(End::Stopped) => Ok(()),
        }
    }

    async fn read(&self, committed: Option<u64>, position: Position) -> Result<(), End> {
        // A large record needs a connection that holds no other memory.
        let mut charge = Account::open(self.consumer.client.broker.client_memory()).empty();
        if !charge.resize(limits::CONSUMED_PARTITION_BYTES) {
            return Err(BrokerError::Overloaded.into());
        }
        let mut offset = match committed {
            Some(offset) => offset,
            None => {
                let (offset, _) = self.persist(|| self.locate(position, Duration::ZERO)).await?;
                // The next member must not look for the end of the partition again.
                self.commit(offset.get()).await?
            }
        };
        loop {
            let (_turn, fetched) = self.persist(|| Box::pin(self.fetch(offset))).await?;
            offset = self.deliver_all(fetched, offset).await?;
        }
    }

    /// Delivers and commits fetched records in parts. Returns the next offset to fetch.
    async fn deliver_all(
        &self,
        Charged { message, mut charge }: ChargedFetch,
        from: u64,
    ) -> Result<u64, End> {
        let mut deleted = message.start_offset.saturating_sub(from);
        let mut rest = match message.data {
            Some(v1::fetch_response::Data::Records(list)) => list.records.into_iter(),
            _ => Vec::new().into_iter(),
        };
        loop {
            let part: Vec<_> = rest.by_ref().take(self.consumer.start.records_max).collect();
            let next = rest.as_slice().first().map_or(message.next_offset, |it| it.offset);
            if !part.is_empty() {
                let share = if rest.len() == 0 { charge.take() } else { charge.clone() };
                let mut delivering =
                    std::pin::pin!(self.deliver(part, std::mem::take(&mut deleted), share));
                match timeout(limits::CONSUME_HOLD, &mut delivering).await {
                    Ok(processed) => processed?,
                    Err(_) => {
                        (rest, charge) = Default::default();
                        delivering.await?;
                    }
                }
            }
            self.commit(next).await?;
            if rest.len() == 0 {
                return Ok(next);
            }
        }
    }

    fn request(&self, offset: Offset) -> v1::FetchRequest {
        v1::FetchRequest {
            topic: self.partition.topic.clone(),
            topic_id: self.partition.topic_id.clone(),
            partition: self.partition.partition,
            position: Some(v1::FetchPosition {
                position: Some(v1::fetch_position::Position::Offset(offset.get())),
            }),
            max_bytes: limits::CONSUME_FETCH_BYTES,
            format: v1::FetchFormat::Records.into(),
            ..v1::FetchRequest::default()
        }
    }

    /// A position before the first retained record means that record.
    async fn locate(
        &self,
        position: Position,
        wait: Duration,
    ) -> Result<(Offset, bool), BrokerError> {
        let Client { broker, session, .. } = self.consumer.client;
        let name = partition_name(&self.request(Offset::ZERO))?;
        match broker.log().locate_anywhere(session, (&name, position), wait).await {
            Err(error) if is_trimmed(&error) => {
                broker.log().locate_anywhere(session, (&name, Position::First), wait).await
            }
            located => located,
        }
    }

    /// Waits for records and for the partition's turn.
    async fn fetch(&self, offset: u64) -> Result<(SemaphorePermit<'_>, ChargedFetch), BrokerError> {
        let Client { broker, session, account, .. } = self.consumer.client;
        let position = Position::Offset(Offset::new(offset));
        loop {
            let (first, true) = self.locate(position, limits::CONSUME_WAIT).await? else {
                continue;
            };
            let turn =
                self.consumer.turns.acquire().await.map_err(|_| BrokerError::ShuttingDown)?;
            let fetched = fetch::once(broker, session, &self.request(first), account).await?;
            // A new leader may not have applied the records yet.
            return if fetched.message.next_offset > offset {
                Ok((turn, fetched))
            } else {
                Err(BrokerError::NoLeader)
            };
        }
    }

    /// Repeats a read while its error can pass, or while a new assignment is on its way.
    async fn persist<T, F: Future<Output = Result<T, BrokerError>>>(
        &self,
        read: impl Fn() -> F,
    ) -> Result<T, End> {
        loop {
            let error = match self.unless_stopped(read()).await? {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let is_changing = matches!(
                error.code(),
                ErrorCode::UnknownTopic
                    | ErrorCode::UnknownTopicId
                    | ErrorCode::UnknownPartition
                    | ErrorCode::OffsetOutOfRange
            );
            if !(is_changing || matches!(error.kind(), ErrorKind::Retry | ErrorKind::Corrupt)) {
                return Err(error.into());
            }
            self.unless_stopped(sleep(error.retry_after().max(limits::ROUTING_RETRY))).await?;
        }
    }

    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, End> {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            biased;
            _ = stopped.changed() => Err(End::Stopped),
            done = work => Ok(done),
        }
    }

    /// Sends records, and waits until the client has processed them.
    async fn deliver(
        &self,
        records: Vec<v1::Record>,
        deleted_offsets: u64,
        charge: Option<Arc<Charge>>,
    ) -> Result<(), End> {
        let Consumer { membership, start, open, out, .. } = self.consumer;
        let place = self.unless_stopped(out.reserve()).await?.map_err(|_| End::Stopped)?;
        self.unless_stopped(membership.sure()).await?;
        let (sender, committed) = oneshot::channel();
        let id = {
            let open = &mut *lock(open);
            open.last_id += 1;
            open.waiting.insert(open.last_id, sender);
            open.last_id
        };
        let (topic, partition) = (self.partition.topic.clone(), self.partition.partition);
        place.send(Charged {
            message: v1::ConsumeResponse { id, topic, partition, records, deleted_offsets },
            charge,
        });
        let late = |_| {
            let message = format!(
                "response {id} got no commit within max_processing_ms = {}",
                start.processing.as_millis()
            );
            End::Failed(status_of(v1::Error {
                code: ErrorCode::Deadline.into(),
                message,
                ..v1::Error::default()
            }))
        };
        timeout(start.processing, committed).await.map_err(late)?.map_err(|_| End::Stopped)
    }

    /// Stores the next offset to read, and returns it.
    async fn commit(&self, offset: u64) -> Result<u64, End> {
        let commit = v1::OffsetCommit {
            partition: Some(self.partition.clone()),
            offset,
            ..v1::OffsetCommit::default()
        };
        if self.consumer.membership.commit(self.epoch, commit).await.map_err(End::Failed)? {
            return Ok(offset);
        }
        self.unless_stopped(std::future::pending()).await
    }
}

fn is_trimmed(error: &BrokerError) -> bool {
    matches!(error, BrokerError::OffsetOutOfRange { offset, log_start_offset, .. } if offset < log_start_offset)
}
