//! Connects a member's stream to its coordinator, on this node or another one.

use std::sync::Arc;

use duramen_broker::limits::LEADER_WAIT;
use duramen_broker::{Broker, BrokerError, ErrorCode, Session};
use duramen_env::Env;
use duramen_net::{Account, Side};
use duramen_proto::v1;
use duramen_proto::v1::member_request::Request;
use duramen_types::NodeId;
use futures::{StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::ask;
use super::format::{self, Action, Reply};
use crate::group::member::{self, failure};
use crate::group::translate::group_name;
use crate::limits;
use crate::produce::owned;
use crate::service::{MessageStream, one};
use crate::translate::invalid;

/// Like [`member::stream`], at any node. The stream ends if the coordinator changes.
pub(crate) fn stream(
    env: &Env,
    broker: Arc<Broker>,
    session: Session,
    requests: MessageStream<v1::MemberRequest>,
    account: Account,
) -> MessageStream<v1::MemberResponse> {
    let (out, responses) = mpsc::channel(limits::MEMBER_ANSWERS_WAITING);
    let link = Link { env: env.clone(), broker, session, out };
    let serving = async move {
        if let Err(error) = link.serve(requests, account).await {
            drop(link.out.send(failure(&error)).await);
        }
    };
    Box::pin(owned(responses, env.tasks.request("routed-member", Side::of_call().scope(serving))))
}

struct Link {
    env: Env,
    broker: Arc<Broker>,
    session: Session,
    out: mpsc::Sender<Result<v1::MemberResponse, Status>>,
}

impl Link {
    async fn serve(
        &self,
        mut requests: MessageStream<v1::MemberRequest>,
        account: Account,
    ) -> Result<(), BrokerError> {
        let first = requests.try_next().await.ok().flatten().unwrap_or_default();
        let Some(Request::Join(join)) = &first.request else {
            return Err(invalid("join", "must be the first message"));
        };
        let node = self.coordinator(&join.group).await?;
        let requests = Box::pin(one(first).chain(requests));
        if node == self.broker.peers().node_id() {
            let mut responses = member::stream(
                &self.env,
                Arc::clone(&self.broker),
                self.session.clone(),
                requests,
                account,
            );
            while let Some(response) = responses.next().await {
                drop(self.out.send(response).await);
            }
            return Ok(());
        }
        tokio::select! {
            biased;
            () = self.broker.stopping() => Err(BrokerError::ShuttingDown),
            relayed = self.relay(node, requests) => relayed.map_err(|_| BrokerError::NoLeader),
        }
    }

    async fn coordinator(&self, group: &str) -> Result<NodeId, BrokerError> {
        let (group, deadline) = (group_name(group)?, Instant::now() + LEADER_WAIT);
        loop {
            match self.broker.groups().find_coordinator(&self.session, &group).await {
                Err(error)
                    if error.code() == ErrorCode::Unavailable && Instant::now() < deadline =>
                {
                    sleep(limits::ROUTING_RETRY).await
                }
                found => return Ok(found?.node.id),
            }
        }
    }

    async fn relay(
        &self,
        node: NodeId,
        mut requests: MessageStream<v1::MemberRequest>,
    ) -> Result<(), Status> {
        let id = self.env.random.next_u64();
        let ask = |action| ask(&self.broker, &self.session, node, action);
        ask(Action::Open(id)).await?;
        let sending = async {
            while let Ok(Some(request)) = requests.try_next().await {
                ask(Action::Send(id, Some(request.encode_to_vec().into()))).await?;
            }
            ask(Action::Send(id, None)).await
        };
        let polling = async {
            loop {
                match ask(Action::Poll(id)).await? {
                    Reply::Message(response) => {
                        drop(self.out.send(format::message(response)).await)
                    }
                    Reply::Nothing => {}
                    Reply::End => return Ok(()),
                }
            }
        };
        tokio::select! {
            biased;
            ended = polling => ended,
            Err(failed) = sending => Err(failed),
        }
    }
}
