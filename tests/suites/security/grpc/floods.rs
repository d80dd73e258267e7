//! HTTP/2 floods from clients without an identity.

use duramen_env::Net as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink, split};

use super::*;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

/// The HPACK headers of a call that needs no identity, so the node reads its body.
const HEALTH: &[u8] = b"\x83\x87\x04\x1c/grpc.health.v1.Health/Check";

/// More than the buffers of two sockets.
const BUFFERED_BYTES: usize = 64 << 20;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the start of a connection that opens stream 1 with `flags`.
fn open_health_check(flags: u8) -> Vec<u8> {
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    [preface, frame(SETTINGS, 0, 0, &[]), frame(HEADERS, flags, 1, HEALTH)].concat()
}

/// Opens stream 1 with `flags`, and sends frames until the node closes the connection.
async fn flood(node: &Node, flags: u8, frames: impl Fn(u32) -> Vec<u8>) {
    let (mut reader, mut writer) =
        split(node.client(None).connect(&node.grpc_address).await.unwrap());
    let mut bytes = open_health_check(flags);
    let (mut streams, mut sent, mut ignored) = ((3..).step_by(2), 0, sink());
    let sending = async {
        while writer.write_all(&bytes).await.is_ok() {
            sent += bytes.len();
            assert!(sent < BUFFERED_BYTES, "the node keeps reading");
            bytes = streams.by_ref().take(200).map(&frames).collect::<Vec<_>>().concat();
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = sending => {}
        _ = copy(&mut reader, &mut ignored) => {}
    }
}

#[tokio::test]
async fn floods_are_disconnected_while_users_are_served() {
    let GrpcNode { node, ada, .. } = GrpcNode::start(Mode::Enforce).await;
    let cancel = 8_u32.to_be_bytes();
    let reset =
        |id| [frame(HEADERS, END_HEADERS, id, HEALTH), frame(RESET, 0, id, &cancel)].concat();
    let floods = futures::future::join3(
        flood(&node, END_HEADERS, reset),
        flood(&node, 0, |_| frame(CONTINUATION, 0, 1, &[])),
        flood(&node, END_HEADERS, |_| frame(DATA, 0, 1, &[])),
    );
    let mut floods = Box::pin(floods);
    let (end, mut ticks) = (Instant::now() + WAIT, interval(Duration::from_millis(50)));
    let mut is_open = true;
    while is_open {
        tokio::select! {
            _ = &mut floods => is_open = false,
            _ = ticks.tick() => assert!(Instant::now() < end, "a flood is still connected"),
        }
        assert_eq!(ada.code("Security/WhoAmI", ()).await, Code::Ok);
    }
}

#[tokio::test]
async fn unfinished_health_checks_take_no_memory_from_producers() {
    let GrpcNode { node, admin, .. } = GrpcNode::start(Mode::Enforce).await;
    // Five zero bytes are an empty message.
    let messages = frame(DATA, 0, 1, &[0; 15_000]).repeat(4);
    let bytes = [open_health_check(END_HEADERS), messages, frame(PING, 0, 0, b"received")].concat();
    let mut strangers = Vec::new();
    for _ in 0..60 {
        let mut stranger = node.client(None).connect(&node.grpc_address).await.unwrap();
        stranger.write_all(&bytes).await.unwrap();
        stranger.flush().await.unwrap();
        let mut read = Vec::new();
        while !read.ends_with(b"received") {
            read.push(stranger.read_u8().await.unwrap());
        }
        strangers.push(stranger);
    }
    assert_eq!(admin.code("Log/Produce", produce(record(900_000))).await, Code::Ok);
}
