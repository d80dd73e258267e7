//! Tests the listeners of a secured node.

#[path = "security/audit.rs"]
mod audit;
#[path = "security/grpc.rs"]
mod grpc;
#[path = "security/harness.rs"]
mod harness;
#[path = "security/kafka.rs"]
mod kafka;
#[path = "security/peers.rs"]
mod peers;
#[path = "security/schemas.rs"]
mod schemas;
#[path = "security/session.rs"]
mod session;
#[path = "security/wire.rs"]
mod wire;
