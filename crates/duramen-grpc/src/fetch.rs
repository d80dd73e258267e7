//! Fetching over gRPC, with a unary call or a stream with flow control.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use duramen_broker::Meter;
use duramen_broker::{
    Broker, BrokerError, FetchLimits, Fetched, PartitionName, Position, PrivateBatches, Reader,
    SelfMetered,
};
use duramen_env::Env;
use duramen_net::grpc::Charged;
use duramen_net::{Account, Side};
use duramen_proto::v1;
use duramen_types::Offset;
use futures::{Stream, TryStreamExt as _};
use tokio::sync::mpsc;
use tonic::Status;

use crate::pacing::size;
use crate::produce::owned;
use crate::service::{ChargedFetch, MessageStream, fetch_limits, partition_name};
use crate::{error, limits, translate};

/// Handles a single fetch request.
pub(crate) async fn once(
    broker: &Broker,
    session: &SelfMetered,
    request: &v1::FetchRequest,
    account: &Account,
) -> Result<ChargedFetch, BrokerError> {
    let mut position = translate::position(request.position)?;
    let name = partition_name(request)?;
    let limits = fetch_limits(request);
    let private = if request.for_backup { PrivateBatches::Shown } else { PrivateBatches::Hidden };
    let meter = session.reads();
    meter.check()?;
    loop {
        let start = (&name, position);
        let fetched = broker.log().fetch_anywhere(session, start, limits, private, account).await?;
        position = Position::Offset(fetched.start_offset);
        let form = (request.partition, request.format());
        if let Some(answer) = answer(broker, form, fetched, account).await? {
            meter.admit(counted_bytes(meter, &answer)).await?;
            return Ok(answer);
        }
    }
}

/// Returns the bytes that count for the quota. A response without records is free.
fn counted_bytes(meter: Meter<'_>, Charged { message, .. }: &ChargedFetch) -> usize {
    if message.next_offset == message.start_offset { 0 } else { size(meter, message) }
}

/// Delays a response of a stream for the caller's quota, or until the node stops.
async fn pace(broker: &Broker, session: &SelfMetered, answer: &ChargedFetch) {
    let meter = session.reads();
    if let bytes @ 1.. = counted_bytes(meter, answer) {
        tokio::select! {
            biased;
            _ = meter.pace(bytes, Duration::MAX) => {}
            () = broker.stopping() => {}
        }
    }
}

/// Creates the response to a fetch. Returns `None` if there was no memory for plain records. They
/// must then be read again.
async fn answer(
    broker: &Broker,
    (partition, format): (u32, v1::FetchFormat),
    fetched: Fetched,
    account: &Account,
) -> Result<Option<ChargedFetch>, BrokerError> {
    use v1::fetch_response::Data;
    let unstable_offsets = fetched.unstable_offsets();
    let (mut next_offset, mut charge) = (fetched.next_offset, fetched.charge.clone());
    let data = match format {
        v1::FetchFormat::Default | v1::FetchFormat::Batches => {
            Data::Batches(joined(&fetched.batches))
        }
        v1::FetchFormat::Records => {
            let plain = broker.log().plain_records(&fetched).await?;
            next_offset = plain.next_offset;
            // Plain records can need many times the memory of their batches.
            drop((charge, fetched.charge, fetched.batches));
            let bytes = plain.bytes + plain.items * limits::PLAIN_ITEM_BYTES;
            let Some(taken) = account.take_now(bytes) else {
                drop(plain);
                // Waits until the client has read earlier responses.
                drop(account.take(bytes, bytes).await);
                return Ok(None);
            };
            charge = Some(Arc::new(taken));
            let records = plain.records.into_iter().map(translate::record_to_wire).collect();
            Data::Records(v1::RecordList::new(records))
        }
    };
    let message = v1::FetchResponse {
        topic_id: translate::topic_id_to_wire(fetched.topic_id),
        partition,
        leader_epoch: fetched.leader_epoch.get(),
        log_start_offset: fetched.log_start_offset.get(),
        high_watermark: fetched.high_watermark.get(),
        start_offset: fetched.start_offset.get(),
        next_offset: next_offset.get(),
        data: Some(data),
        unstable_offsets,
        nearer_node: None,
    };
    Ok(Some(Charged { message, charge }))
}

/// Concatenates batches. A single one is not copied.
fn joined(batches: &[Bytes]) -> Bytes {
    match batches {
        [] => Bytes::new(),
        [only] => only.clone(),
        many => {
            let mut all = BytesMut::with_capacity(many.iter().map(Bytes::len).sum());
            for batch in many {
                all.extend_from_slice(batch);
            }
            all.freeze()
        }
    }
}

/// Serves a stream. Its first message selects the partition and position.
pub(crate) async fn stream(
    env: &Env,
    broker: Arc<Broker>,
    session: SelfMetered,
    mut requests: MessageStream<v1::FetchStreamRequest>,
    account: Account,
    is_routed: bool,
) -> Result<impl Stream<Item = Result<ChargedFetch, Status>> + Send + use<>, Status> {
    let first = requests.try_next().await?;
    let Some(v1::FetchStreamRequest { start: Some(start), credit_bytes }) = first else {
        return Err(error::status(&translate::invalid(
            "start",
            "must be set in the first message",
        )));
    };
    let (out, answers) = mpsc::channel(limits::FETCH_ANSWERS_WAITING);
    let fetching = Fetching { start, credit: credit_bytes, account, is_routed, out };
    let serving = Side::of_call().scope(fetching.serve(broker, session, requests));
    let task = env.tasks.request("fetch-stream", serving);
    Ok(owned(answers, task))
}

struct Fetching {
    start: v1::FetchRequest,
    credit: u64,
    account: Account,
    is_routed: bool,
    out: mpsc::Sender<Result<ChargedFetch, Status>>,
}

impl Fetching {
    async fn serve(
        mut self,
        broker: Arc<Broker>,
        session: SelfMetered,
        requests: MessageStream<v1::FetchStreamRequest>,
    ) {
        let sending = Box::pin(self.send_all(&broker, &session, requests));
        if let Err(error) = session.until_ended(sending).await.flatten() {
            // The client may have disconnected.
            drop(self.out.send(Ok(error_response(self.start.partition, &error))).await);
        }
    }

    async fn send_all(
        &mut self,
        broker: &Broker,
        session: &SelfMetered,
        mut requests: MessageStream<v1::FetchStreamRequest>,
    ) -> Result<(), BrokerError> {
        let position = translate::position(self.start.position)?;
        let name = partition_name(&self.start)?;
        // Only the leader knows the current offset of any other position.
        let rack = &std::mem::take(&mut self.start.rack);
        let rack = if matches!(position, Position::Offset(_)) { rack } else { "" };
        let mut reader = match broker.log().reader_in_rack(session, &name, rack).await {
            Err(error) if self.is_routed && is_elsewhere(&error) => None,
            opened => Some(opened?),
        };
        if let Some(node) = reader.as_ref().and_then(Reader::nearer_node) {
            drop(self.out.send(Ok(referral(self.start.partition, error::node(node)))).await);
            return Ok(());
        }
        let mut offset = self.locate(broker, session, (&name, position), reader.as_mut()).await?;
        let mut last_sent = None;
        let mut open = true;
        let stopping = broker.stopping();
        tokio::pin!(stopping);
        loop {
            if self.credit == 0 {
                if !open {
                    return Ok(());
                }
                open = tokio::select! {
                    request = requests.try_next() => take_credit(&mut self.credit, request),
                    () = &mut stopping => return Err(BrokerError::ShuttingDown),
                };
                continue;
            }
            let wanted = wanted(&self.start, self.credit);
            let fetched = {
                let wanted = (offset, wanted, &self.account);
                let fetching = fetch_routed(
                    broker,
                    session,
                    (&name, rack),
                    (&mut reader, self.is_routed),
                    wanted,
                );
                tokio::pin!(fetching);
                // Additional credit must not restart the pending read.
                loop {
                    tokio::select! {
                        biased;
                        () = &mut stopping => return Err(BrokerError::ShuttingDown),
                        fetched = &mut fetching => break fetched?,
                        request = requests.try_next(), if open => {
                            open = take_credit(&mut self.credit, request);
                        }
                    }
                }
            };
            // A response without records is sent only if the offsets have changed.
            let seen = Some((fetched.high_watermark, fetched.log_start_offset));
            if fetched.batches.is_empty() && last_sent == seen {
                continue;
            }
            last_sent = seen;
            if !self.send(broker, session, fetched, &mut offset).await? {
                return Ok(());
            }
        }
    }
}

/// Returns the last response of a stream that has failed.
pub(crate) fn error_response(partition: u32, error: &BrokerError) -> ChargedFetch {
    let data = Some(v1::fetch_response::Data::Error(error::to_wire(error)));
    let message = v1::FetchResponse { partition, data, ..v1::FetchResponse::default() };
    Charged { message, charge: None }
}

fn referral(partition: u32, node: v1::Node) -> ChargedFetch {
    let message = v1::FetchResponse { partition, nearer_node: Some(node), ..Default::default() };
    Charged { message, charge: None }
}

/// Adds credit. Returns `false` if the client will not send more.
fn take_credit(credit: &mut u64, request: Result<Option<v1::FetchStreamRequest>, Status>) -> bool {
    match request {
        Ok(Some(request)) => {
            *credit = credit.saturating_add(request.credit_bytes);
            true
        }
        Ok(None) | Err(_) => false,
    }
}

/// Returns the maximum size of a response in bytes.
fn asked(start: &v1::FetchRequest) -> u64 {
    match u64::from(start.max_bytes) {
        0 => limits::FETCH_STREAM_BYTES,
        bytes => bytes,
    }
}

/// Returns the limits for the next read of a stream.
fn wanted(start: &v1::FetchRequest, credit: u64) -> FetchLimits {
    FetchLimits {
        bytes_max: asked(start).min(credit),
        bytes_min: u64::from(start.min_bytes),
        wait_max: Duration::from_millis(limits::FETCH_STREAM_WAIT_MS),
    }
}

/// Reads the next records of a stream, and reopens the reader if the leadership may have changed.
async fn fetch_next(
    broker: &Broker,
    session: &SelfMetered,
    (name, rack): (&PartitionName, &str),
    reader: &mut Reader,
    (offset, wanted, account): (Offset, FetchLimits, &Account),
) -> Result<Fetched, BrokerError> {
    match reader.fetch(offset, wanted, account).await {
        // There is a new leader, the same leader has a later term, or the topic was deleted. Look
        // up the topic again.
        Err(BrokerError::NoLeader) => {
            reader.replace(broker.log().reader(session, name).await?);
            reader.fetch(offset, wanted, account).await
        }
        fetched => {
            // Checks whether the topic still exists and the caller is still authorized.
            if fetched.as_ref().is_ok_and(|fetched| fetched.batches.is_empty()) {
                reader.replace(broker.log().reader_in_rack(session, name, rack).await?);
            }
            fetched
        }
    }
}

impl Fetching {
    /// Sends records and advances the offset. Returns `false` if the client has left.
    async fn send(
        &mut self,
        broker: &Broker,
        session: &SelfMetered,
        fetched: Fetched,
        offset: &mut Offset,
    ) -> Result<bool, BrokerError> {
        let mut rest = Some(fetched);
        while let Some(fetched) = rest {
            let (part, more) = fetched.cut(asked(&self.start))?;
            let bytes: usize = part.batches.iter().map(Bytes::len).sum();
            let (partition, format) = (self.start.partition, self.start.format());
            // Plain records are charged separately, so the rest of the batches is read again.
            let more = more.filter(|_| format != v1::FetchFormat::Records);
            let answer = answer(broker, (partition, format), part, &self.account).await?;
            let Some(answer) = answer else { break };
            pace(broker, session, &answer).await;
            self.credit = self.credit.saturating_sub(bytes as u64);
            *offset = Offset::new(answer.message.next_offset);
            if self.out.send(Ok(answer)).await.is_err() {
                return Ok(false);
            }
            rest = more;
        }
        Ok(true)
    }

    /// Prepares the reader, if this node has one, and returns the first offset.
    async fn locate(
        &self,
        broker: &Broker,
        session: &SelfMetered,
        start: (&PartitionName, Position),
        reader: Option<&mut Reader>,
    ) -> Result<Offset, BrokerError> {
        let Some(reader) = reader else {
            return Ok(broker.log().locate_anywhere(session, start, Duration::ZERO).await?.0);
        };
        // Plain records have no checksum.
        reader.set_verified_by_client(self.start.format() != v1::FetchFormat::Records);
        Ok(reader.locate(start.1).await?.offset)
    }
}

const fn is_elsewhere(error: &BrokerError) -> bool {
    matches!(error, BrokerError::NotLeader { .. } | BrokerError::NoLeader)
}

/// Like [`fetch_next`]. A routed stream drops its reader when another node leads, and asks that node.
async fn fetch_routed(
    broker: &Broker,
    session: &SelfMetered,
    place: (&PartitionName, &str),
    (reader, is_routed): (&mut Option<Reader>, bool),
    (offset, wanted, account): (Offset, FetchLimits, &Account),
) -> Result<Fetched, BrokerError> {
    if let Some(open) = reader {
        match fetch_next(broker, session, place, open, (offset, wanted, account)).await {
            Err(error) if is_routed && is_elsewhere(&error) => *reader = None,
            fetched => return fetched,
        }
    }
    let start = (place.0, Position::Offset(offset));
    broker.log().fetch_anywhere(session, start, wanted, PrivateBatches::Hidden, account).await
}
