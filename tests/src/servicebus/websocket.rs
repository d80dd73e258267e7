//! The frames of a WebSocket client. Its masks are zero, so that a run can be repeated byte by byte.

pub(super) const UPGRADE: &[u8] =
    b"GET /$servicebus/websocket HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\n\
Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
Sec-WebSocket-Protocol: AMQPWSB10\r\n\r\n";

const BINARY: u8 = 0x82;
const MASKED: u8 = 0x80;
/// These lengths mean that the true one follows, in two and in eight bytes.
const MEDIUM: u8 = 126;
const LONG: u8 = 127;

/// Returns short messages, so that most frames of AMQP span several.
pub(super) fn wrap(bytes: &[u8]) -> Vec<u8> {
    let mut frames = Vec::new();
    for part in bytes.chunks(usize::from(MEDIUM) - 1) {
        let length = u8::try_from(part.len()).expect("the part is short");
        frames.extend([BINARY, MASKED | length, 0, 0, 0, 0]);
        frames.extend(part);
    }
    frames
}

/// Removes the complete frames, and returns the content of the binary ones.
pub(super) fn unwrap(frames: &mut Vec<u8>) -> Vec<u8> {
    let mut content = Vec::new();
    while let [kind, short, ref rest @ ..] = frames[..] {
        let width = match short {
            MEDIUM => 2,
            LONG => 8,
            _ => 0,
        };
        let Some((digits, rest)) = rest.split_at_checked(width) else { break };
        let length = if width == 0 { usize::from(short) } else { super::format::number(digits) };
        let Some(part) = rest.get(..length) else { break };
        if kind == BINARY {
            content.extend(part);
        }
        frames.drain(..2 + width + length);
    }
    content
}
