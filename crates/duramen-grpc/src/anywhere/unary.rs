//! Follows the redirects of a unary call.

use bytes::Bytes;
use duramen_broker::limits::LEADER_WAIT;
use duramen_broker::{BrokerError, ErrorCode, SelfMetered};
use duramen_net::Account;
use duramen_net::grpc::{Charged, Encoded, Messages, Outgoing};
use duramen_net::limits::{MEMORY_PER_BYTE, MESSAGE_BYTES_MAX};
use duramen_proto::v1;
use duramen_types::NodeId;
use prost::Message as _;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::{Code, Status};

use super::format::{self, Action, Reply};
use super::{Anywhere, ask};
use crate::error::{of_status, status};
use crate::gate::session_of;
use crate::limits;
use crate::service::{one, only};

/// The unary calls that may need another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Can be repeated if its answer is lost.
    Reading,
    Changing,
    /// Changes state, can be repeated, and has records.
    Large,
    /// Has records. Only the client repeats it, because it must know of every attempt.
    Append,
    /// Starts or ends transactions. Only the client repeats it, because it must know of every attempt.
    Coordinating,
    Offsets,
    Groups,
}

impl Kind {
    pub(super) fn of(path: &str) -> Option<Self> {
        Some(match path.strip_prefix("/duramen.v1.")? {
            "AdminService/DescribeTopic"
            | "BackupService/DescribePartition"
            | "BackupService/ExportLedger"
            | "BackupService/ExportObjects"
            | "GroupService/FindCoordinator"
            | "GroupService/DescribeGroup" => Self::Reading,
            "AdminService/DeleteRecords"
            | "GroupService/CommitOffsets"
            | "GroupService/ResetOffsets"
            | "GroupService/DeleteOffsets"
            | "GroupService/DeleteGroup"
            | "GroupService/RemoveMember"
            | "TransactionService/AddOffsets" => Self::Changing,
            "BackupService/RestorePartition"
            | "GroupService/CommitWithOutputs"
            | "TransactionService/AddRecords" => Self::Large,
            "TransactionService/InitTransactions"
            | "TransactionService/CommitTransaction"
            | "TransactionService/RollbackTransaction" => Self::Coordinating,
            "LogService/Append" => Self::Append,
            "LogService/ListOffsets" => Self::Offsets,
            "GroupService/ListGroups" => Self::Groups,
            _ => return None,
        })
    }

    /// Whether the node passes the call on even for a client that finds leaders itself.
    pub(super) fn is_always_routed(self) -> bool {
        matches!(self, Self::Groups | Self::Coordinating)
    }
}

/// One call of a client.
pub(super) struct Unary<'a> {
    pub(super) node: &'a Anywhere,
    pub(super) session: SelfMetered,
    pub(super) account: Account,
    pub(super) path: String,
}

impl Unary<'_> {
    pub(super) async fn serve(
        node: &Anywhere,
        kind: Kind,
        request: http::Request<Body>,
    ) -> Result<Charged<Encoded>, Status> {
        let (session, account) = (session_of(request.extensions()), Account::of(&request));
        let (bytes_max, weight) = match kind {
            Kind::Large | Kind::Append => (limits::BATCH_REQUEST_BYTES_MAX, 1),
            Kind::Offsets => (limits::SMALL_REQUEST_BYTES_MAX, MEMORY_PER_BYTE),
            _ => (limits::SMALL_REQUEST_BYTES_MAX, 1),
        };
        let path = request.uri().path().to_owned();
        // It keeps the request charged to the client, so the execution needs an account of its own.
        let mut requests =
            Messages::of_request(request.into_body(), bytes_max).charged_to(&account, weight);
        let Encoded(message) = only(requests.message().await?)?;
        let call =
            Unary { node, session, account: Account::open(node.broker.client_memory()), path };
        let response = match kind {
            Kind::Offsets => call.list_offsets(message).await?.encode_to_vec().into(),
            Kind::Groups => {
                call.list_groups(format::message(message)?).await?.encode_to_vec().into()
            }
            _ => call.follow(message, kind).await?,
        };
        Charged::to(&account, Encoded(response))
    }

    /// Runs the call until a leader has answered, or the wait for one is over.
    pub(super) async fn follow(&self, message: Bytes, kind: Kind) -> Result<Bytes, Status> {
        let deadline = Instant::now() + LEADER_WAIT;
        let (mut leader, mut is_fresh, mut lost) = (None, false, None);
        loop {
            let failed = match self.at(leader, message.clone()).await {
                Ok(response) => return Ok(response),
                Err(failed) => failed,
            };
            let error = of_status(&failed).unwrap_or_default();
            match error.code() {
                // Another node may have created the topic a moment ago.
                ErrorCode::UnknownTopic if !is_fresh => {
                    if self.node.broker.metadata().refresh().await.is_err() {
                        return Err(lost.unwrap_or(failed));
                    }
                    is_fresh = true;
                }
                ErrorCode::NotLeader | ErrorCode::Unavailable => {}
                ErrorCode::ShuttingDown if leader.is_some() => {}
                ErrorCode::UnknownOutcome
                    if !matches!(kind, Kind::Changing | Kind::Append | Kind::Coordinating) =>
                {
                    lost = Some(failed.clone());
                }
                // These claim that the call had no effect, which a lost attempt may have had.
                ErrorCode::ShuttingDown | ErrorCode::Overloaded | ErrorCode::DiskFull
                    if kind == Kind::Large =>
                {
                    return Err(lost.unwrap_or(failed));
                }
                _ => return Err(failed),
            }
            if Instant::now() >= deadline {
                return Err(lost.unwrap_or(failed));
            }
            if leader.is_some() || error.leader.is_none() {
                sleep(limits::ROUTING_RETRY).await;
            }
            leader = leader_in(&error);
        }
    }

    /// Runs the call once, at a node or else here.
    pub(super) async fn at(&self, node: Option<NodeId>, message: Bytes) -> Result<Bytes, Status> {
        let broker = &self.node.broker;
        let Some(node) = node.filter(|it| *it != broker.peers().node_id()) else {
            return self.here(message).await;
        };
        match ask(broker, &self.session, node, Action::Call(self.path.clone(), message)).await? {
            Reply::Message(response) => Ok(response),
            Reply::Nothing | Reply::End => Err(status(&BrokerError::UnexpectedAnswer)),
        }
    }

    /// Runs the call in this node's services.
    pub(super) async fn here(&self, message: Bytes) -> Result<Bytes, Status> {
        let request = http::Request::post(&self.path)
            .extension(self.session.clone())
            .extension(self.account.clone())
            .body(Body::new(Outgoing::client(one(Encoded(message)))))
            .map_err(|error| Status::internal(error.to_string()))?;
        let Ok(response) = self.node.routes.clone().call(request).await;
        let (head, body) = response.into_parts();
        if let Some(failed) =
            Status::from_header_map(&head.headers).filter(|it| it.code() != Code::Ok)
        {
            return Err(failed);
        }
        let Encoded(response) =
            only(Messages::of_response(body, head.status, MESSAGE_BYTES_MAX).message().await?)?;
        Ok(response)
    }
}

pub(super) fn leader_in(error: &v1::Error) -> Option<NodeId> {
    error.leader.as_ref().map(|node| NodeId::new(node.id))
}
