//! The calls between nodes that form a cluster.

use bytes::Bytes;
use duramen_env::Env;
use duramen_net::Channel;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_proto::v1::discovery_service_client::DiscoveryServiceClient;
use duramen_proto::{internal as pb, v1};
use duramen_types::{ClusterId, FeatureLevel};
use tonic::Status;

use crate::identity::Founder;
use crate::limits;

/// Asks the node at a client address for its identity.
pub async fn identify(env: &Env, seed: &str) -> Result<v1::IdentifyResponse, Status> {
    let mut client = DiscoveryServiceClient::new(Channel::new(env, seed));
    let asked = client.identify(v1::IdentifyRequest {});
    match tokio::time::timeout(limits::BOOTSTRAP_CALL, asked).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("no response in time")),
    }
}

pub(crate) fn member_to_wire(founder: &Founder) -> pb::Member {
    pb::Member {
        node_id: founder.node,
        incarnation: founder.incarnation,
        peer_address: founder.peer_address.clone(),
    }
}

pub(crate) fn member_from_wire(member: pb::Member) -> Founder {
    Founder {
        node: member.node_id,
        incarnation: member.incarnation,
        peer_address: member.peer_address,
    }
}

/// Asks a founder to agree to a new cluster.
pub(super) async fn form(
    env: &Env,
    (cluster, level): (ClusterId, FeatureLevel),
    founder: &Founder,
    founders: &[Founder],
) -> Result<(), String> {
    let mut client = PeerServiceClient::new(Channel::new(env, &founder.peer_address));
    let request = pb::FormRequest {
        cluster_id: Bytes::copy_from_slice(cluster.as_bytes()),
        seeds: Vec::new(),
        members: founders.iter().map(member_to_wire).collect(),
        level: level.get(),
    };
    let asked = client.form(request);
    let node = founder.node;
    match tokio::time::timeout(limits::BOOTSTRAP_CALL, asked).await {
        Ok(Ok(answer)) => {
            let answer = answer.into_inner();
            if answer.accepted {
                return Ok(());
            }
            Err(format!("node {node} does not agree to form the cluster: {}", answer.reason))
        }
        Ok(Err(status)) => Err(format!("node {node} is unreachable: {}", status.message())),
        Err(_) => Err(format!("node {node} did not respond in time")),
    }
}
