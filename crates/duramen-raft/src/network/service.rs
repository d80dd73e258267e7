//! The peer service: accepts links and the few other calls between nodes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use async_trait::async_trait;
use duramen_env::{Env, TaskHandle};
use duramen_net::Remote;
use duramen_net::grpc::{Beside, Direct, Messages, gathered, respond};
use duramen_net::limits::MESSAGE_BYTES_MAX;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_frame::Frame;
use duramen_proto::internal::peer_service_server::{PeerService, PeerServiceServer};
use duramen_types::NodeId;
use futures::Stream;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::handshake::{LINK_PATH, NodeIdentity};
use super::receiver;
use crate::condition::NodeCondition;
use crate::limits;
use crate::registry::RaftGroups;

type HttpRequest = http::Request<Body>;
type Served = Result<Direct, Box<HttpRequest>>;

/// Handles the calls that are not part of Raft. Implemented by the broker.
#[async_trait]
pub trait PeerHandler: Send + Sync + 'static {
    /// Proposes a metadata command, if this node leads the metadata group.
    async fn propose(&self, request: pb::ProposeMetadataRequest) -> pb::ProposeMetadataResponse;

    /// Returns whether this node still agrees to the creation of a new cluster.
    async fn form(&self, request: pb::FormRequest) -> pb::FormResponse;

    /// Adds a node with a new incarnation to the metadata group.
    async fn join(&self, request: pb::JoinRequest) -> pb::JoinResponse;

    /// Returns the addresses of the cluster's nodes to a node that cannot find them.
    async fn locate(&self, request: pb::LocateRequest) -> pb::LocateResponse;

    /// Whether this incarnation of a node has left the cluster for good.
    fn is_retired(&self, _incarnation: u64) -> bool {
        false
    }

    /// Called when a node of another cluster considers this node a member of its cluster.
    fn claimed(&self, hello: &pb::Hello);

    /// Returns the readable offsets of partitions that this node leads.
    async fn bounds(&self, request: pb::BoundsRequest) -> pb::BoundsResponse;

    /// Returns the load of this node.
    fn report(&self) -> pb::ReportResponse;

    /// Transfers the leadership of a partition that this node leads.
    async fn lead(&self, request: pb::LeadRequest) -> pb::LeadResponse;

    /// Counts the groups that this node leads and that need a stopping node for their majority.
    fn check_stop(&self, node: NodeId) -> pb::CheckStopResponse;

    /// Executes a call that another node received from a client.
    async fn forward(&self, request: pb::ForwardRequest) -> pb::ForwardResponse;
}

/// The peer service of a node that belongs to a cluster.
pub(crate) struct PeerServer {
    env: Env,
    local: NodeIdentity,
    groups: Arc<RaftGroups>,
    condition: watch::Receiver<NodeCondition>,
    handler: Arc<dyn PeerHandler>,
}

impl PeerServer {
    pub(crate) fn routes(
        env: &Env,
        local: NodeIdentity,
        groups: Arc<RaftGroups>,
        condition: watch::Receiver<NodeCondition>,
        handler: Arc<dyn PeerHandler>,
    ) -> Routes {
        let server = Arc::new(Self { env: env.clone(), local, groups, condition, handler });
        let generated = PeerServiceServer::from_arc(Arc::clone(&server))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Routes::new(Beside::new(generated, move |request| server.direct(request)))
    }

    /// Serves links without the generated code, which would copy every entry. Returns other
    /// requests.
    fn direct(self: &Arc<Self>, request: HttpRequest) -> Served {
        if request.uri().path() != LINK_PATH {
            return Err(Box::new(request));
        }
        let server = Arc::clone(self);
        Ok(Box::pin(async move {
            let remote = request.extensions().get().cloned();
            let incoming = Messages::of_request(request.into_body(), MESSAGE_BYTES_MAX);
            let answers = server.link(incoming, remote).await;
            respond(answers.map(|answers| Box::pin(gathered(answers))))
        }))
    }

    /// Serves one link.
    async fn link(
        &self,
        mut incoming: Messages<pb::PeerFrame>,
        remote: Option<Arc<Remote>>,
    ) -> Result<LinkAnswers, Status> {
        let hello = match tokio::time::timeout(limits::CALL_TIMEOUT, incoming.message()).await {
            Ok(Ok(Some(pb::PeerFrame { frame: Some(Frame::Hello(hello)) }))) => hello,
            _ => return Err(Status::invalid_argument("a link starts with a greeting")),
        };
        check_node(remote.as_ref(), hello.node_id)?;
        if let Err(refused) = self.check_cluster(&hello.cluster_id) {
            if hello.to_node == self.local.node.get() && !self.handler.is_retired(hello.incarnation)
            {
                self.handler.claimed(&hello);
            }
            return Err(refused);
        }
        tracing::debug!(from = hello.node_id, class = ?hello.class(), "peer link accepted");
        let (out, answers) = mpsc::channel(limits::LINK_QUEUE_FRAMES);
        let greeting = Ok(self.local.hello(hello.class(), NodeId::ZERO));
        out.send(greeting).await.map_err(|_| Status::cancelled("the link was closed"))?;
        let groups = Arc::clone(&self.groups);
        let condition = (hello.class() == pb::LinkClass::Urgent).then(|| self.condition.clone());
        let clock = Arc::clone(&self.env.clock);
        let serving = receiver::serve(groups, clock, incoming, out, condition);
        let task = self.env.tasks.critical("peer-receiver", serving);
        let answers = ReceiverStream::new(answers);
        Ok(LinkAnswers { answers, _task: task })
    }

    fn check_cluster(&self, cluster: &[u8]) -> Result<(), Status> {
        if cluster == self.local.cluster.as_bytes() {
            return Ok(());
        }
        Err(Status::failed_precondition("this node belongs to another cluster"))
    }
}

/// Checks that a node uses the id in its certificate. The listener decides whether connections
/// without TLS are accepted.
fn check_node(remote: Option<&Arc<Remote>>, claimed: u64) -> Result<(), Status> {
    if remote.is_some_and(|remote| remote.is_encrypted && remote.node() != Some(claimed)) {
        let reason = format!("the certificate does not belong to node {claimed}");
        return Err(Status::permission_denied(reason));
    }
    Ok(())
}

/// The responses of a link, and the task that produces them.
pub(crate) struct LinkAnswers {
    answers: ReceiverStream<Result<pb::PeerFrame, Status>>,
    _task: TaskHandle<()>,
}

impl Stream for LinkAnswers {
    type Item = Result<pb::PeerFrame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.answers).poll_next(context)
    }
}

#[async_trait]
impl PeerService for PeerServer {
    type LinkStream = LinkAnswers;

    async fn link(
        &self,
        _request: Request<Streaming<pb::PeerFrame>>,
    ) -> Result<Response<LinkAnswers>, Status> {
        Err(Status::internal("links are served elsewhere"))
    }

    async fn propose_metadata(
        &self,
        request: Request<pb::ProposeMetadataRequest>,
    ) -> Result<Response<pb::ProposeMetadataResponse>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        Ok(Response::new(self.handler.propose(request).await))
    }

    async fn form(
        &self,
        request: Request<pb::FormRequest>,
    ) -> Result<Response<pb::FormResponse>, Status> {
        let request = request.into_inner();
        if self.check_cluster(&request.cluster_id).is_err() {
            let reason = "this node belongs to another cluster".to_owned();
            return Ok(Response::new(pb::FormResponse { accepted: false, reason }));
        }
        Ok(Response::new(self.handler.form(request).await))
    }

    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let claimed = request.get_ref().member.as_ref().map_or(0, |member| member.node_id);
        check_node(request.extensions().get(), claimed)?;
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        Ok(Response::new(self.handler.join(request).await))
    }

    async fn locate(
        &self,
        request: Request<pb::LocateRequest>,
    ) -> Result<Response<pb::LocateResponse>, Status> {
        let claimed = request.get_ref().from.as_ref().map_or(0, |member| member.node_id);
        check_node(request.extensions().get(), claimed)?;
        let request = request.into_inner();
        // A node that a recovery has declared lost still uses the cluster's earlier id.
        if request.from.as_ref().is_some_and(|from| self.handler.is_retired(from.incarnation)) {
            return Ok(Response::new(pb::LocateResponse { retired: true, ..Default::default() }));
        }
        self.check_cluster(&request.cluster_id)?;
        Ok(Response::new(self.handler.locate(request).await))
    }

    async fn bounds(
        &self,
        request: Request<pb::BoundsRequest>,
    ) -> Result<Response<pb::BoundsResponse>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        Ok(Response::new(self.handler.bounds(request).await))
    }

    async fn check_stop(
        &self,
        request: Request<pb::CheckStopRequest>,
    ) -> Result<Response<pb::CheckStopResponse>, Status> {
        check_node(request.extensions().get(), request.get_ref().node_id)?;
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        Ok(Response::new(self.handler.check_stop(NodeId::new(request.node_id))))
    }

    async fn report(
        &self,
        request: Request<pb::ReportRequest>,
    ) -> Result<Response<pb::ReportResponse>, Status> {
        self.check_cluster(&request.get_ref().cluster_id)?;
        Ok(Response::new(self.handler.report()))
    }

    async fn lead(
        &self,
        request: Request<pb::LeadRequest>,
    ) -> Result<Response<pb::LeadResponse>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        Ok(Response::new(self.handler.lead(request).await))
    }

    async fn forward(
        &self,
        request: Request<pb::ForwardRequest>,
    ) -> Result<Response<pb::ForwardResponse>, Status> {
        let request = request.into_inner();
        self.check_cluster(&request.cluster_id)?;
        Ok(Response::new(self.handler.forward(request).await))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_cannot_claim_the_id_of_another() {
        let own = duramen_net::Certificate { node: Some(2), names: Vec::new(), expires_at_ms: 0 };
        let address = [127, 0, 0, 1].into();
        let accepts = |remote, claimed| check_node(Some(&Arc::new(remote)), claimed).is_ok();
        assert!(accepts(Remote::encrypted(address, Some(own.clone())), 2));
        assert!(!accepts(Remote::encrypted(address, Some(own)), 3));
        assert!(!accepts(Remote::encrypted(address, None), 2));
        assert!(accepts(Remote::plaintext(address), 2));
    }
}
