//! Frames, and the encoding of their contents. Numbers are big-endian.
//!
//! ```text
//! 0      1         3        7           7 + size
//! | type | channel | size   | payload   | 0xCE |
//!
//! method:          | class: 2 | method: 2 | arguments |
//! content header:  | class: 2 | zero: 2   | size of the body: 8 | properties |
//! ```
//!
//! `amq-protocol` gets only complete payloads of a checked size. It rejects tables that are nested
//! more than 64 levels deep.

use amq_protocol::frame::{GenResult, WriteContext};
use amq_protocol::protocol::basic::{self, gen_properties, parse_properties};
use amq_protocol::protocol::{AMQPClass, BasicProperties, gen_class, parse_class};
use amq_protocol::types::generation::gen_field_table;
use amq_protocol::types::parsing::parse_field_table;
use amq_protocol::types::{AMQPValue, FieldTable, ShortString};
use bytes::BufMut as _;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::error::{Code, Failure};
use crate::limits;

/// The first bytes of a connection.
pub(crate) const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\0\0\x09\x01";

const HEAD_BYTES: usize = 7;
const FRAME_END: u8 = 0xCE;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Method = 1,
    Header = 2,
    Body = 3,
    Heartbeat = 8,
}

/// The start of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) kind: Kind,
    pub(crate) channel: u16,
    /// Size of the payload. It is within the limit of the frame's type.
    pub(crate) size: usize,
}

impl Head {
    pub(crate) fn decode(bytes: [u8; HEAD_BYTES]) -> Result<Self, Failure> {
        let [kind, high, low, size @ ..] = bytes;
        let (kind, size_max) = match kind {
            1 => (Kind::Method, limits::METHOD_BYTES_MAX),
            2 => (Kind::Header, limits::FRAME_BYTES_MAX as usize),
            3 => (Kind::Body, limits::FRAME_BYTES_MAX as usize),
            8 => (Kind::Heartbeat, 0),
            _ => return Err(Code::FrameError.because(format_args!("unknown frame type {kind}"))),
        };
        let size = u32::from_be_bytes(size) as usize;
        if size > size_max {
            let reason = format!("the frame has {size} bytes, but the limit is {size_max}");
            return Err(Code::FrameError.because(reason));
        }
        Ok(Self { kind, channel: u16::from_be_bytes([high, low]), size })
    }

    pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Self, Failure> {
        let mut bytes = [0; HEAD_BYTES];
        stream.read_exact(&mut bytes).await.map_err(lost)?;
        Self::decode(bytes)
    }

    /// Reads the rest of the frame, and appends its payload.
    pub(crate) async fn read_payload(
        self,
        stream: &mut (impl AsyncRead + Unpin),
        to: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let start = to.len();
        to.resize(start + self.size, 0);
        stream.read_exact(&mut to[start..]).await.map_err(lost)?;
        match stream.read_u8().await.map_err(lost)? {
            FRAME_END => Ok(()),
            _ => Err(Code::FrameError.because("the frame does not end where its size says")),
        }
    }
}

pub(crate) fn lost(error: std::io::Error) -> Failure {
    Code::ConnectionForced.because(format_args!("the connection was lost: {error}"))
}

/// The numbers of a method and its class.
pub(crate) type MethodId = (u16, u16);

pub(crate) const CHANNEL_OPEN: MethodId = (20, 10);
pub(crate) const CHANNEL_CLOSE: MethodId = (20, 40);
pub(crate) const CHANNEL_CLOSE_OK: MethodId = (20, 41);
pub(crate) const PUBLISH: MethodId = (60, 40);
pub(crate) const GET: MethodId = (60, 70);
pub(crate) const ACK: MethodId = (60, 80);
pub(crate) const REJECT: MethodId = (60, 90);
pub(crate) const NACK: MethodId = (60, 120);

/// Returns the id of an encoded method, or zeros if the payload is too short.
pub(crate) fn method_id(payload: &[u8]) -> MethodId {
    let [a, b, c, d] = payload.first_chunk().copied().unwrap_or_default();
    (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]))
}

/// Whether an encoded `basic.qos` limits bytes. `amq-protocol` skips this field.
pub(crate) fn has_prefetch_size(qos: &[u8]) -> bool {
    qos.get(4..8).is_some_and(|size| size != [0; 4])
}

pub(crate) fn decode_method(payload: &[u8]) -> Result<AMQPClass, Failure> {
    match parse_class(payload) {
        Ok(([], method)) => Ok(method),
        _ => Err(Code::SyntaxError.because("could not decode a method")),
    }
}

/// Splits the payload of a content header into the size of the body and the encoded properties.
pub(crate) fn split_header(payload: &[u8]) -> Result<(u64, &[u8]), Failure> {
    match payload.split_first_chunk::<12>() {
        Some(([0, 60, _, _, size @ ..], properties)) => Ok((u64::from_be_bytes(*size), properties)),
        _ => Err(Code::FrameError.because("the content header is invalid")),
    }
}

pub(crate) fn decode_properties(bytes: &[u8]) -> Result<BasicProperties, Failure> {
    match parse_properties(bytes) {
        Ok(([], properties)) => Ok(properties),
        _ => Err(Code::SyntaxError.because("could not decode the properties of a message")),
    }
}

/// Returns an upper bound of the memory for the tables, arrays and empty values in a payload, which
/// take up to a hundred times their size. It counts all bytes that look like their tags. The length
/// after a tag starts with a zero, and a nested table has at least six bytes.
pub(crate) fn nested_memory(payload: &[u8]) -> usize {
    let parts = payload.windows(2).map(|pair| match pair {
        [b'F', 0] => limits::TABLE_BYTES,
        [b'A', 0] => 2 * limits::VALUE_BYTES,
        [_, b'V'] => limits::VALUE_BYTES,
        _ => 0,
    });
    parts.sum::<usize>().min(payload.len() * limits::TABLE_BYTES / 6)
}

pub(crate) fn decode_table(bytes: &[u8]) -> Option<FieldTable> {
    parse_field_table(bytes).ok().map(|(_, table)| table)
}

pub(crate) fn encode_properties(properties: &BasicProperties) -> Result<Vec<u8>, Failure> {
    encoded(gen_properties(properties)(WriteContext::from(Vec::new())))
}

pub(crate) fn encode_table(table: &FieldTable) -> Result<Vec<u8>, Failure> {
    encoded(gen_field_table(table)(WriteContext::from(Vec::new())))
}

fn encoded(result: GenResult<Vec<u8>>) -> Result<Vec<u8>, Failure> {
    let invalid = |_| Code::PreconditionFailed.because("a name or property contains a zero byte");
    result.map(|context| context.write).map_err(invalid)
}

/// Appends a method. Its strings must come from [`short`].
pub(crate) fn put_method(to: &mut Vec<u8>, channel: u16, method: &AMQPClass) {
    let payload = encoded(gen_class(method)(WriteContext::from(Vec::new())));
    put_frame(to, Kind::Method, channel, &[&payload.expect("short strings can be encoded")]);
}

/// The encoded properties and the body of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Content<'a> {
    pub(crate) properties: &'a [u8],
    pub(crate) body: &'a [u8],
}

/// Appends a content header, and the body in frames of at most `frame_bytes`.
pub(crate) fn put_content(to: &mut Vec<u8>, channel: u16, content: Content<'_>, frame_bytes: u32) {
    let (class, size) = (basic::CLASS_ID.to_be_bytes(), (content.body.len() as u64).to_be_bytes());
    put_frame(to, Kind::Header, channel, &[&class, &[0; 2], &size, content.properties]);
    for part in content.body.chunks(frame_bytes as usize - HEAD_BYTES - 1) {
        put_frame(to, Kind::Body, channel, &[part]);
    }
}

pub(crate) fn put_frame(to: &mut Vec<u8>, kind: Kind, channel: u16, payload: &[&[u8]]) {
    let size: usize = payload.iter().map(|part| part.len()).sum();
    to.put_u8(kind as u8);
    to.put_u16(channel);
    to.put_u32(u32::try_from(size).expect("a record is smaller than 4 GiB"));
    payload.iter().for_each(|part| to.put_slice(part));
    to.put_u8(FRAME_END);
}

/// Returns a text as a short string, if it can be sent as one.
pub(crate) fn exact_short(text: &str) -> Option<ShortString> {
    ShortString::try_new(text).ok().filter(|_| !text.contains('\0'))
}

/// Returns as much of a text as can be sent as a short string.
pub(crate) fn short(text: &str) -> ShortString {
    ShortString::truncated(text.split('\0').next().unwrap_or_default())
}

pub(crate) fn text_value(text: &str) -> AMQPValue {
    AMQPValue::LongString(text.into())
}

pub(crate) fn as_text(value: &AMQPValue) -> Option<&str> {
    match value {
        AMQPValue::LongString(text) => str::from_utf8(text.as_bytes()).ok(),
        _ => None,
    }
}

/// Returns an integer of any width. Clients choose different widths for the same number.
pub(crate) fn as_integer(value: &AMQPValue) -> Option<i64> {
    Some(match *value {
        AMQPValue::ShortShortInt(number) => number.into(),
        AMQPValue::ShortShortUInt(number) => number.into(),
        AMQPValue::ShortInt(number) => number.into(),
        AMQPValue::ShortUInt(number) => number.into(),
        AMQPValue::LongInt(number) => number.into(),
        AMQPValue::LongUInt(number) => number.into(),
        AMQPValue::LongLongInt(number) => number,
        _ => return None,
    })
}

/// Builds a table from names that the code has chosen.
pub(crate) fn table<const N: usize>(entries: [(&str, AMQPValue); N]) -> FieldTable {
    let mut table = FieldTable::default();
    for (name, value) in entries {
        table.insert(short(name), value);
    }
    table
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns properties whose only header is an array that is nested this deep.
    fn nested(depth: usize) -> Vec<u8> {
        let mut bytes = vec![0x20, 0];
        bytes.put_u32(u32::try_from(2 + 5 * depth).unwrap());
        bytes.put_slice(b"\x01k");
        for level in (0..depth).rev() {
            bytes.put_u8(b'A');
            bytes.put_u32(u32::try_from(5 * level).unwrap());
        }
        bytes
    }

    #[test]
    fn content_has_the_bytes_of_the_specification() {
        let mut bytes = Vec::new();
        put_content(&mut bytes, 258, Content { properties: &[0, 0], body: b"abc" }, 10);
        let header = b"\x02\x01\x02\0\0\0\x0e\0\x3c\0\0\0\0\0\0\0\0\0\x03\0\0\xce";
        let body = b"\x03\x01\x02\0\0\0\x02ab\xce\x03\x01\x02\0\0\0\x01c\xce";
        assert_eq!(bytes, [&header[..], body].concat());
        assert_eq!(split_header(&header[7..21]), Ok((3, &[0, 0][..])));
    }

    #[test]
    fn frames_and_methods_have_a_limited_size() {
        let head = |kind, size: usize| {
            let [a, b, c, d] = u32::try_from(size).unwrap().to_be_bytes();
            Head::decode([kind, 0, 1, a, b, c, d]).is_ok()
        };
        let frame = limits::FRAME_BYTES_MAX as usize;
        for (kind, size_max) in [(1, limits::METHOD_BYTES_MAX), (2, frame), (3, frame), (8, 0)] {
            assert_eq!((head(kind, size_max), head(kind, size_max + 1)), (true, false), "{kind}");
        }
        assert!(!head(4, 0));
    }

    #[test]
    fn largest_properties_fill_exactly_one_frame() {
        let (mut bytes, properties) = (Vec::new(), vec![0; limits::PROPERTIES_BYTES_MAX]);
        put_content(&mut bytes, 1, Content { properties: &properties, body: b"" }, 10);
        assert_eq!(bytes.len(), limits::FRAME_BYTES_MAX as usize);
    }

    #[test]
    fn deep_nesting_and_false_lengths_are_rejected() {
        assert!(decode_properties(&nested(63)).is_ok());
        assert!(decode_properties(&nested(65)).is_err());
        assert!(decode_properties(&nested(limits::FRAME_BYTES_MAX as usize / 5)).is_err());
        assert!(decode_properties(b"\x20\0\xff\xff\xff\xff\x01kV").is_err());
        assert!(decode_properties(b"\x20\0\0\0\0\x07\x01kS\xff\xff\xff\xff").is_err());
    }

    proptest! {
        #[test]
        fn decoders_accept_any_bytes(
            class in prop::sample::select(vec![10_u8, 20, 40, 50, 60]),
            method in (0..13_u8).prop_map(|it| it * 10),
            rest in prop::collection::vec(prop_oneof![0..4_u8, any::<u8>()], 0..64),
        ) {
            drop(decode_method(&[&[0, class, 0, method], &rest[..]].concat()));
            drop((decode_properties(&rest), decode_table(&rest), split_header(&rest)));
        }

        #[test]
        fn any_text_can_be_sent_as_a_short_string(text in "(?s)[\0a-zé]{0,300}") {
            let cancel = basic::CancelOk { consumer_tag: short(&text) };
            put_method(&mut Vec::new(), 1, &AMQPClass::Basic(basic::AMQPMethod::CancelOk(cancel)));
        }
    }
}
