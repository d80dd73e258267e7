//! The peer listener of a secured node.

use std::sync::Arc;

use duramen_auth::Mode;
use duramen_env::Env;
use duramen_net::ChannelError;
use duramen_net::tls::Subject;
use duramen_proto::internal::peer_frame::Frame;
use duramen_proto::internal::{
    CheckStopRequest, Hello, JoinRequest, LocateRequest, Member, PeerFrame,
};
use tonic::{Code, Status};

use crate::harness::Node;
use crate::wire::{Wire, code, message};

const PROTO: &str = include_str!("../../../proto/duramen/internal/v1/peer.proto");

/// Each call, and whether it contains the id of its sender.
const CALLS: [(&str, bool); 10] = [
    ("Link", true),
    ("ProposeMetadata", false),
    ("Form", false),
    ("Join", true),
    ("Locate", true),
    ("Bounds", false),
    ("Report", false),
    ("Lead", false),
    ("CheckStop", true),
    ("Forward", false),
];

/// Calls as node 2 of another cluster, so that an admitted call changes nothing.
async fn call(wire: &Wire, name: &str) -> Result<(), Status> {
    let path = format!("/duramen.internal.v1.PeerService/{name}");
    let member = message!(Member: node_id = 2_u64);
    let hello = Frame::Hello(message!(Hello: node_id = 2_u64));
    match name {
        "Link" => wire.call(&path, message!(PeerFrame: frame = hello)).await,
        "Join" => wire.call(&path, message!(JoinRequest: member = member)).await,
        "Locate" => wire.call(&path, message!(LocateRequest: from = member)).await,
        "CheckStop" => wire.call(&path, message!(CheckStopRequest: node_id = 2_u64)).await,
        _ => wire.call(&path, ()).await,
    }
}

#[tokio::test]
async fn every_peer_call_needs_the_certificate_of_its_node() {
    let defined =
        PROTO.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    assert_eq!(defined.collect::<Vec<_>>(), CALLS.map(|(name, _)| name));
    let node = Node::start(Mode::Enforce).await;
    let (_, key) = node.broker.users().create_key(&node.admin, "admin", false).await.unwrap();
    let subject = |id| Subject::Node { id, hosts: vec!["127.0.0.1".into()] };
    let peer = |net| Wire::new(Arc::new(net), &node.peer_address);
    let strangers = [
        ("plaintext", Wire::new(Env::real().net, &node.peer_address)),
        ("no certificate", peer(node.net(None))),
        ("an administrator's key", peer(node.net(None)).with_token(key.expose())),
        ("a client certificate", peer(node.client(Some("admin")))),
        ("another authority", peer(node.foreign_net(subject(2)))),
    ];
    let [own, other] = [2, 3].map(|id| peer(node.net(Some(subject(id)))));
    let client_port = Wire::new(Arc::new(node.net(Some(subject(2)))), &node.grpc_address);
    let mut cells = 0;
    for (name, has_id) in CALLS {
        for (who, wire) in &strangers {
            let status = call(wire, name).await.unwrap_err();
            assert!(ChannelError::of(&status).is_some(), "{name} with {who}: {status}");
            cells += 1;
        }
        let admitted = if name == "Form" { Code::Ok } else { Code::FailedPrecondition };
        let with_other_id = if has_id { Code::PermissionDenied } else { admitted };
        for (wire, expected) in
            [(&own, admitted), (&other, with_other_id), (&client_port, Code::Unimplemented)]
        {
            assert_eq!(code(call(wire, name).await), expected, "{name}");
            cells += 1;
        }
    }
    println!("peers: {} calls, {cells} cells", CALLS.len());
}
