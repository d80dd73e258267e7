//! Streaming pull. One task per stream reads the client's requests and delivers messages.
//!
//! Leases do not end with their stream: the client may reconnect and acknowledge the messages.

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{BrokerError, Receipt, Received};
use duramen_metadata::Queue;
use duramen_net::Charge;
use duramen_net::grpc::{Charged, Encoded, Messages};
use duramen_queue::{DeliveryId, Outcome, Settled};
use duramen_types::label::is_set;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use crate::call::Call;
use crate::decode::Shape;
use crate::error::CallError;
use crate::format::AckId;
use crate::labels::EXACTLY_ONCE;
use crate::v1::streaming_pull_response::SubscriptionProperties;
use crate::window::{Outstanding, Room, Verdict, Window};
use crate::{acknowledge, limits, pull, settings, time, v1};

type Response = Charged<v1::StreamingPullResponse>;

/// Starts the task of a stream, and returns its responses. Dropping them ends the task.
pub(crate) fn open(call: Call, body: Body) -> BoxStream<'static, Result<Response, Status>> {
    let (responses, receiver) = mpsc::channel(1);
    let tasks = call.node.env.tasks.clone();
    let task = tasks.request("pubsub-stream", async move {
        call.until_ended(Box::pin(run(&call, call.messages(body, Shape::ACK), responses))).await
    });
    let end = futures::stream::once(task.finished()).filter_map(|ended| {
        std::future::ready(match ended {
            Ok(Some(result)) => result.err().map(|error| Err(error.0)),
            Ok(None) | Err(_) => Some(Err(Status::internal("the stream's task failed"))),
        })
    });
    ReceiverStream::new(receiver).map(Ok).chain(end).boxed()
}

/// Serves a stream until the client closes its side.
async fn run(
    call: &Call,
    mut requests: Messages<Encoded>,
    responses: mpsc::Sender<Response>,
) -> Result<(), CallError> {
    let Some(encoded) = requests.message().await? else { return Ok(()) };
    let (first, charge) = call
        .decode::<v1::StreamingPullRequest>(Shape::ACK, encoded, requests.is_compressed())
        .await?;
    pull::open(call, &first.subscription).await?;
    let limit = |limit: i64| usize::try_from(limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
    let limit = Room {
        messages: limit(first.max_outstanding_messages),
        bytes: limit(first.max_outstanding_bytes),
    };
    let stream = Stream {
        call,
        subscription: first.subscription.clone(),
        window: call.node.windows.open(call.node.env.random.next_u64(), limit),
        lease: watch::Sender::new(None),
        answers_pings: first.protocol_version > 0,
        responses,
    };
    stream.handle(first).await?;
    drop(charge);
    tokio::select! {
        biased;
        ended = Box::pin(stream.read(requests)) => ended,
        ended = Box::pin(stream.deliver()) => ended,
    }
}

struct Stream<'a> {
    call: &'a Call,
    subscription: String,
    window: Window<'a>,
    /// The ack deadline of the next messages; `None` for that of the subscription.
    lease: watch::Sender<Option<Duration>>,
    /// Whether the client expects a response to each empty request.
    answers_pings: bool,
    responses: mpsc::Sender<Response>,
}

impl Stream<'_> {
    async fn read(&self, mut requests: Messages<Encoded>) -> Result<(), CallError> {
        while let Some(encoded) = requests.message().await? {
            self.call.session.requests().admit_urgent(1)?;
            let (request, _charge) =
                self.call.decode(Shape::ACK, encoded, requests.is_compressed()).await?;
            self.handle(request).await?;
        }
        Ok(())
    }

    async fn handle(&self, request: v1::StreamingPullRequest) -> Result<(), CallError> {
        let seconds = request.stream_ack_deadline_seconds;
        if let Some(lease) = time::deadline("stream_ack_deadline_seconds", seconds)? {
            self.lease.send_replace(Some(lease));
        }
        let verdicts = verdicts(&request)?;
        if !verdicts.is_empty() {
            let results = acknowledge::settle(self.call, &self.subscription, &verdicts).await?;
            if !results.is_empty() {
                let message = acknowledge::confirmation(&verdicts, results);
                let charge = self
                    .call
                    .account
                    .take_now(message.encoded_len())
                    .ok_or(BrokerError::Overloaded)?;
                self.send(response(&*self.queue().await?, message, Some(Arc::new(charge)))).await?;
            }
        } else if self.answers_pings {
            // If the channel is full, the waiting response answers the ping.
            drop(self.responses.try_send(response(
                &*self.queue().await?,
                Default::default(),
                None,
            )));
        }
        Ok(())
    }

    async fn deliver(&self) -> Result<(), CallError> {
        let mut checks = Checks { interval: *limits::CHECK_INTERVALS.start(), due: None };
        loop {
            // Nothing is leased while the client has not read the previous response.
            drop(self.responses.reserve().await.map_err(|_| BrokerError::ShuttingDown)?);
            let room = self.wait_for_room(&mut checks).await?;
            self.call.session.reads().wait().await;
            let lease = *self.lease.borrow();
            let leasing =
                pull::lease(self.call, &self.subscription, room, limits::PULL_WAIT, lease);
            let Some((queue, received)) = leasing.await? else {
                self.window.expire();
                continue;
            };
            self.window.add(outstanding(&received));
            let Charged { message: received_messages, charge } =
                pull::convert(self.call, &queue, received, self.window.id)?;
            self.send(response(
                &queue,
                v1::StreamingPullResponse { received_messages, ..Default::default() },
                charge,
            ))
            .await?;
        }
    }

    async fn wait_for_room(&self, checks: &mut Checks) -> Result<Room, CallError> {
        loop {
            if let Some(room) = self.window.room() {
                return Ok(room);
            }
            let due = *checks.due.get_or_insert_with(|| Instant::now() + checks.interval);
            if timeout_at(due, self.window.freed.notified()).await.is_err() {
                let (min, max) = limits::CHECK_INTERVALS.into_inner();
                let interval =
                    if self.remove_ended().await? { min } else { (checks.interval * 2).min(max) };
                *checks = Checks { interval, due: None };
            }
        }
    }

    /// Removes the messages that have expired or were acknowledged at another node. Returns whether
    /// any was acknowledged.
    async fn remove_ended(&self) -> Result<bool, CallError> {
        let receipts = self.window.expire();
        // No delivery has the number 0. Settling it changes nothing, but reports an ended message.
        let probe =
            |it: &Receipt| Receipt { delivery: DeliveryId { number: 0, ..it.delivery }, ..*it };
        let probes = receipts.iter().map(|receipt| (probe(receipt), Outcome::Release)).collect();
        let results = self
            .call
            .broker()
            .queues()
            .settle(&self.call.session, &self.queue().await?.name, probes)
            .await?;
        let ended =
            receipts.into_iter().zip(results).filter(|(_, it)| *it == Settled::AlreadyEnded);
        let stream = self.window.id;
        let ended: Vec<_> =
            ended.map(|(receipt, _)| (AckId { receipt, stream }, Verdict::Ack)).collect();
        self.call.node.windows.record(&ended);
        Ok(!ended.is_empty())
    }

    async fn queue(&self) -> Result<Arc<Queue>, CallError> {
        pull::open(self.call, &self.subscription).await
    }

    async fn send(&self, response: Response) -> Result<(), CallError> {
        Ok(self.responses.send(response).await.map_err(|_| BrokerError::ShuttingDown)?)
    }
}

fn response(
    queue: &Queue,
    mut message: v1::StreamingPullResponse,
    charge: Option<Arc<Charge>>,
) -> Response {
    message.subscription_properties = Some(SubscriptionProperties {
        exactly_once_delivery_enabled: is_set(&queue.settings, EXACTLY_ONCE),
        message_ordering_enabled: settings::is_ordered(&queue.settings),
    });
    Charged { message, charge }
}

/// When a full stream next asks the broker about its messages.
struct Checks {
    interval: Duration,
    /// `None` until the stream is full again.
    due: Option<Instant>,
}

fn outstanding(received: &Received) -> impl Iterator<Item = Outstanding> {
    let deadline = Instant::now() + received.taken.lease;
    received.taken.deliveries.iter().map(move |delivery| Outstanding {
        receipt: received.receipt(delivery.id),
        bytes: delivery.record.memory_bytes(),
        deadline,
    })
}

/// Returns the acknowledgements and the new deadlines in a request.
pub(crate) fn verdicts(
    request: &v1::StreamingPullRequest,
) -> Result<Vec<(AckId, Verdict)>, CallError> {
    let (field, seconds) = ("modify_deadline_seconds", &request.modify_deadline_seconds);
    if seconds.len() != request.modify_deadline_ack_ids.len() {
        return Err(CallError::invalid(field, "must be as long as modify_deadline_ack_ids"));
    }
    let modified = seconds.iter().map(|seconds| Verdict::of_deadline(field, *seconds));
    let modified =
        request.modify_deadline_ack_ids.iter().zip(modified.collect::<Result<Vec<_>, _>>()?);
    acknowledge::parse(request.ack_ids.iter().map(|id| (id, Verdict::Ack)).chain(modified))
}
