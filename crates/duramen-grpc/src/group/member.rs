//! The stream of a group member: it answers requests in order and sends each new assignment.

use std::collections::VecDeque;
use std::sync::Arc;

use duramen_broker::{Assignment, Broker, BrokerError, Done, GroupSession, MemberAction, Session};
use duramen_env::Env;
use duramen_group::MemberEpoch;
use duramen_net::limits::MEMORY_PER_BYTE;
use duramen_net::{Account, Side};
use duramen_proto::v1;
use duramen_proto::v1::member_request::Request;
use duramen_proto::v1::member_response::Response;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::Status;

use super::translate;
use crate::error;
use crate::limits;
use crate::produce::owned;
use crate::service::MessageStream;
use crate::translate::invalid;

type Answer = Result<v1::MemberResponse, Status>;

/// Serves a member's stream.
pub(crate) fn stream(
    env: &Env,
    broker: Arc<Broker>,
    session: Session,
    requests: MessageStream<v1::MemberRequest>,
    account: Account,
) -> MessageStream<v1::MemberResponse> {
    let (out, answers) = mpsc::channel(limits::MEMBER_ANSWERS_WAITING);
    let serving = Side::of_call().scope(serve(broker, session, requests, account, out));
    let task = env.tasks.request("group-member", serving);
    Box::pin(owned(answers, task))
}

/// Returns the last response of a stream.
pub(crate) fn failure(error: &BrokerError) -> Answer {
    answer(Response::Error(error::of_group(error)))
}

fn answer(response: Response) -> Answer {
    Ok(v1::MemberResponse { response: Some(response) })
}

async fn serve(
    broker: Arc<Broker>,
    session: Session,
    mut requests: MessageStream<v1::MemberRequest>,
    account: Account,
    out: mpsc::Sender<Answer>,
) {
    let serving = Box::pin(serve_all(&broker, &session, &mut requests, account, &out));
    if let Err(error) = session.until_ended(serving).await.flatten() {
        // The client may have disconnected.
        drop(out.send(failure(&error)).await);
    }
}

async fn serve_all(
    broker: &Arc<Broker>,
    session: &Session,
    requests: &mut MessageStream<v1::MemberRequest>,
    account: Account,
    out: &mpsc::Sender<Answer>,
) -> Result<(), BrokerError> {
    let Ok(Some(v1::MemberRequest { request: Some(Request::Join(join)) })) =
        requests.try_next().await
    else {
        return Err(invalid("join", "must be the first message"));
    };
    let membership = broker.groups().join_group(session, translate::join(join)?).await?;
    let mut stream = MemberStream {
        broker,
        session,
        membership,
        account,
        out,
        pending: FuturesOrdered::new(),
        leaving: false,
        left: false,
    };
    stream.run(requests).await
}

/// The result of a request.
type Outcome = (Asked, Result<Done, BrokerError>);

/// The kind of response to a request.
#[derive(Clone, Copy, Debug)]
enum Asked {
    /// The next assignment is the response.
    Change,
    /// A commit response with this correlation id.
    Commit(u64),
    Leave,
}

struct MemberStream<'a> {
    broker: &'a Arc<Broker>,
    session: &'a Session,
    membership: GroupSession,
    account: Account,
    out: &'a mpsc::Sender<Answer>,
    pending: FuturesOrdered<BoxFuture<'static, Outcome>>,
    /// The member has requested to leave, so its removal is not an error.
    leaving: bool,
    left: bool,
}

impl MemberStream<'_> {
    async fn run(
        &mut self,
        requests: &mut MessageStream<v1::MemberRequest>,
    ) -> Result<(), BrokerError> {
        let broker = self.broker;
        let stopping = broker.stopping();
        tokio::pin!(stopping);
        let mut waiting: VecDeque<Response> = VecDeque::new();
        let mut open = true;
        loop {
            if let Some(response) = waiting.pop_front() {
                if self.out.send(answer(response)).await.is_err() {
                    return Ok(());
                }
                continue;
            }
            if self.left || (!open && self.pending.is_empty()) {
                return Ok(());
            }
            let room = self.pending.len() < duramen_broker::limits::MEMBER_REQUESTS_MAX;
            tokio::select! {
                biased;
                () = &mut stopping => return Err(BrokerError::ShuttingDown),
                Some((asked, done)) = self.pending.next() => {
                    waiting.extend(self.settle(asked, done)?);
                }
                told = self.membership.assignment(), if open && !self.leaving => {
                    waiting.push_back(assigned(&told?));
                }
                request = requests.try_next(), if open && room && !self.leaving => match request {
                    Ok(Some(request)) => waiting.extend(self.take(request).await?),
                    // The session continues, because the member may reconnect.
                    Ok(None) | Err(_) => open = false,
                },
            }
        }
    }

    /// Handles a request. Responses that require a group command are sent later.
    async fn take(&mut self, request: v1::MemberRequest) -> Result<Option<Response>, BrokerError> {
        // A member can have many pending requests.
        let bytes = request.encoded_len().saturating_mul(MEMORY_PER_BYTE);
        let charge = self.account.charge(bytes).ok_or(BrokerError::Overloaded)?;
        let request = request.request.ok_or_else(|| invalid("request", "must be set"))?;
        let (asked, action) = match request {
            Request::Join(_) => {
                return Err(invalid("join", "is allowed only in the first message"));
            }
            Request::Heartbeat(heartbeat) => {
                let beat = self.membership.heartbeat(MemberEpoch::new(heartbeat.epoch))?;
                return Ok(Some(Response::Heartbeat(v1::HeartbeatReply {
                    sequence: heartbeat.sequence,
                    epoch: beat.epoch.get(),
                    unsure_ms: u32::try_from(beat.unsure.as_millis()).unwrap_or(u32::MAX),
                })));
            }
            Request::Acknowledge(acknowledge) => {
                (Asked::Change, MemberAction::Acknowledge(MemberEpoch::new(acknowledge.epoch)))
            }
            Request::Subscribe(subscribe) => {
                let epoch = MemberEpoch::new(subscribe.epoch);
                let subscription = translate::subscription(subscribe.subscription)?;
                (Asked::Change, MemberAction::Subscribe(epoch, subscription))
            }
            Request::Leave(leave) => {
                let epoch = MemberEpoch::new(leave.epoch);
                self.leaving = true;
                (Asked::Leave, MemberAction::Leave(epoch, leave.returns))
            }
            Request::Commit(commit) => {
                let offsets = match translate::commits(self.broker, self.session, commit.offsets) {
                    Ok(offsets) => offsets,
                    Err(error) => return Ok(Some(refused(commit.correlation_id, &error))),
                };
                let asked = Asked::Commit(commit.correlation_id);
                (asked, MemberAction::Commit(MemberEpoch::new(commit.epoch), offsets))
            }
        };
        // A delay would hold up the heartbeats behind this request.
        if !self.leaving
            && let Err(error) = self.session.requests().admit_urgent(1)
        {
            return self.settle(asked, Err(error));
        }
        let done = self.membership.submit(action).await?;
        let pending = async move {
            let done = done.await;
            drop(charge);
            (asked, done)
        };
        self.pending.push_back(pending.boxed());
        Ok(None)
    }

    fn settle(
        &mut self,
        asked: Asked,
        done: Result<Done, BrokerError>,
    ) -> Result<Option<Response>, BrokerError> {
        match (asked, done) {
            (Asked::Commit(correlation_id), Ok(Done::Committed(partitions))) => {
                let refused = translate::refused(self.broker, &partitions);
                Ok(Some(Response::Commit(v1::CommitReply { correlation_id, refused, error: None })))
            }
            (Asked::Commit(correlation_id), Err(error)) => {
                Ok(Some(refused(correlation_id, &error)))
            }
            (Asked::Leave, Ok(_)) => {
                self.left = true;
                Ok(Some(Response::Left(v1::Left {})))
            }
            (_, Ok(_)) => Ok(None),
            (_, Err(error)) => Err(error),
        }
    }
}

fn refused(correlation_id: u64, error: &BrokerError) -> Response {
    let error = Some(error::of_group(error));
    Response::Commit(v1::CommitReply { correlation_id, refused: Vec::new(), error })
}

fn assigned(assignment: &Assignment) -> Response {
    Response::Assignment(translate::assignment(assignment))
}
