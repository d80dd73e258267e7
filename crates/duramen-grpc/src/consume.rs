//! The Consume stream: this node is a member of a group in its client's name.

mod membership;
mod partition;
mod start;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use duramen_broker::{Broker, BrokerError, SelfMetered};
use duramen_env::Env;
use duramen_env::panics::lock;
use duramen_net::Account;
use duramen_net::grpc::{Charged, Messages};
use duramen_net::limits::MEMORY_PER_BYTE;
use duramen_proto::v1;
use duramen_proto::v1::consume_request::Request;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use self::membership::Membership;
use self::partition::{Grant, Reading};
use self::start::Start;
use crate::anywhere::require_level;
use crate::error::status;
use crate::gate::session_of;
use crate::limits;
use crate::service::MessageStream;
use crate::translate::invalid;

pub(crate) const PATH: &str = "/duramen.v1.ConsumerService/Consume";

type Response = Charged<v1::ConsumeResponse>;

/// Serves a stream. Its task outlives a lost client for a moment, to commit and to leave.
pub(crate) fn stream(
    env: &Env,
    broker: &Arc<Broker>,
    request: http::Request<Body>,
) -> MessageStream<Response> {
    let (session, account) = (session_of(request.extensions()), Account::of(&request));
    let requests = Messages::of_request(request.into_body(), limits::SMALL_REQUEST_BYTES_MAX)
        .charged_to(&account, MEMORY_PER_BYTE);
    let (out, responses) = mpsc::channel(limits::CONSUMED_PARTITIONS_OPEN);
    let (end, ended) = oneshot::channel();
    let client = Client { env: env.clone(), broker: Arc::clone(broker), session, account };
    env.tasks.connection("consume", async move {
        let serving = client.session.until_ended(Box::pin(serve(&client, requests, out)));
        let served = tokio::select! {
            biased;
            () = client.broker.stopping() => Err(BrokerError::ShuttingDown),
            served = serving => served,
        };
        drop(end.send(served.unwrap_or_else(|error| Err(status(&error)))));
    });
    let last = futures::stream::once(ended).filter_map(async |ended| {
        ended
            .unwrap_or_else(|_| Err(Status::internal("the request failed on this node")))
            .err()
            .map(Err)
    });
    Box::pin(ReceiverStream::new(responses).map(Ok).chain(last))
}

/// The client of a stream, and its node.
struct Client {
    env: Env,
    broker: Arc<Broker>,
    session: SelfMetered,
    account: Account,
}

async fn serve(
    client: &Client,
    mut requests: Messages<v1::ConsumeRequest>,
    out: mpsc::Sender<Response>,
) -> Result<(), Status> {
    let start = match requests.message().await?.and_then(|it| it.request) {
        _ if client.broker.peers().is_stopping() => Err(BrokerError::ShuttingDown),
        Some(Request::Start(start)) => {
            require_level(&client.broker).and_then(|()| Start::check(client, start))
        }
        _ => Err(invalid("start", "must be the first message")),
    };
    let (start, join) = start.map_err(|error| status(&error))?;
    let (membership, keeping) = Membership::join(client, join);
    let turns = Semaphore::new(limits::CONSUMED_PARTITIONS_OPEN);
    let consumer = Consumer { client, start, membership, turns, open: Mutex::default(), out };
    tokio::select! {
        biased;
        ended = consumer.run(requests) => ended,
        Err(lost) = keeping => Err(lost),
    }
}

/// What the partitions of a stream share.
struct Consumer<'a> {
    client: &'a Client,
    start: Start,
    membership: Membership,
    /// A partition needs a permit from its fetch until those records are committed.
    turns: Semaphore,
    open: Mutex<OpenResponses>,
    out: mpsc::Sender<Response>,
}

/// The responses that wait for the client's commit.
#[derive(Default)]
struct OpenResponses {
    last_id: u64,
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
}

/// The partitions that are being read. Dropping a sender asks its partition to stop.
#[derive(Default)]
struct Readings<'a> {
    stops: BTreeMap<Grant, Option<watch::Sender<()>>>,
    running: FuturesUnordered<BoxFuture<'a, Result<Grant, Status>>>,
}

impl Consumer<'_> {
    async fn run(&self, requests: Messages<v1::ConsumeRequest>) -> Result<(), Status> {
        let mut readings = Readings::default();
        let ended = self.follow(requests, &mut readings).await;
        // Only partitions that are storing a commit go on.
        readings.stops.clear();
        lock(&self.open).waiting.clear();
        let committed =
            timeout(limits::CONSUME_CLOSE, readings.running.try_for_each(async |_| Ok(()))).await;
        drop(timeout(limits::CONSUME_CLOSE, self.membership.leave()).await);
        ended.and(
            committed
                .unwrap_or_else(|_| Err(membership::lost("the last commits may not be stored"))),
        )
    }

    /// Follows the assignments until the client has no more requests.
    async fn follow<'a>(
        &'a self,
        requests: Messages<v1::ConsumeRequest>,
        readings: &mut Readings<'a>,
    ) -> Result<(), Status> {
        let mut commits = pin!(self.take_commits(requests));
        // The member leaves while this node can still reach the coordinator.
        let mut stopping = pin!(async {
            while !self.client.broker.peers().is_stopping() {
                tokio::time::sleep(limits::ROUTING_RETRY).await;
            }
        });
        let mut assignments = self.membership.assignments();
        // The epoch that waits for its revoked partitions to stop.
        let mut revocation = None;
        loop {
            tokio::select! {
                biased;
                ended = &mut commits => return ended,
                () = self.out.closed() => return Ok(()),
                () = &mut stopping => return Err(status(&BrokerError::ShuttingDown)),
                Ok(()) = assignments.changed() => {
                    let assignment = assignments.borrow_and_update().clone();
                    revocation = (!assignment.revoked.is_empty()).then_some(assignment.epoch);
                    self.assign(assignment, readings);
                }
                Some(stopped) = readings.running.next() => drop(readings.stops.remove(&stopped?)),
            }
            if let Some(epoch) =
                revocation.take_if(|_| readings.stops.values().all(Option::is_some))
            {
                self.membership.acknowledge(epoch);
            }
        }
    }

    fn assign<'a>(&'a self, assignment: v1::MemberAssignment, readings: &mut Readings<'a>) {
        let granted: BTreeMap<_, _> =
            assignment.granted.into_iter().map(|it| (Grant::of(&it), it)).collect();
        for (grant, stop) in &mut readings.stops {
            stop.take_if(|_| !granted.contains_key(grant));
        }
        for (grant, granted) in granted {
            readings.stops.entry(grant.clone()).or_insert_with(|| {
                let (stop, stopped) = watch::channel(());
                let position = self.start.position_in(&granted, assignment.group_active_at);
                let partition = granted.partition.unwrap_or_default();
                let reading =
                    Reading { consumer: self, partition, epoch: assignment.epoch, stopped };
                let committed = granted.committed.map(|it| it.offset);
                readings.running.push(Box::pin(async move {
                    reading.run(committed, position).await.map(|()| grant)
                }));
                Some(stop)
            });
        }
    }

    async fn take_commits(&self, mut requests: Messages<v1::ConsumeRequest>) -> Result<(), Status> {
        while let Some(request) = requests.message().await? {
            let Some(Request::Commit(id)) = request.request else {
                return Err(status(&invalid(
                    "commit",
                    "must be set in each message after the first",
                )));
            };
            let mut open = lock(&self.open);
            if !(1..=open.last_id).contains(&id) {
                return Err(status(&invalid(
                    "commit",
                    "must be the id of a response of this stream",
                )));
            }
            if let Some(partition) = open.waiting.remove(&id) {
                partition.send(()).unwrap_or_default();
            }
        }
        Ok(())
    }
}
