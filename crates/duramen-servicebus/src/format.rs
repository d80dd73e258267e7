//! The frames of AMQP 1.0, and the values in them.
//!
//! ```text
//! 0      4                   5      6         8
//! | size | data offset in 4s | type | channel | … | performative | payload |
//! ```

mod check;
pub(crate) mod ids;
pub(crate) mod xml;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use fe2o3_amqp_types::performatives::Performative;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_amqp::Value;
use serde_amqp::primitives::Timestamp;
use tokio::io::{AsyncRead, AsyncReadExt as _};

pub(crate) use self::check::{Budget, content, length};
use crate::error::{Condition, Failure};
use crate::limits::FRAME_BYTES_MAX;

pub(crate) const AMQP_HEADER: [u8; 8] = *b"AMQP\x00\x01\x00\x00";
pub(crate) const SASL_HEADER: [u8; 8] = *b"AMQP\x03\x01\x00\x00";
pub(crate) const HEARTBEAT: [u8; 8] = [0, 0, 0, 8, 2, 0, 0, 0];

/// The format of a transfer whose data sections are whole messages.
pub(crate) const BATCH_FORMAT: u32 = 0x8001_3700;

/// The most that the header and the performative of one of our transfers take.
pub(crate) const TRANSFER_OVERHEAD: usize = 96;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layer {
    Amqp = 0,
    Sasl = 1,
}

/// Reads frames from a connection.
pub(crate) struct Frames<R> {
    pub(crate) input: R,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input, buffer: BytesMut::new() }
    }

    pub(crate) async fn header(&mut self) -> Result<[u8; 8], Failure> {
        while self.buffer.len() < 8 {
            self.fill().await?;
        }
        Ok(self.buffer.get_u64().to_be_bytes())
    }

    /// Returns the channel and the body of a frame. That of a heartbeat is empty. Cancel-safe.
    pub(crate) async fn next(&mut self, layer: Layer) -> Result<(u16, Bytes), Failure> {
        loop {
            if let Some(frame) = split_frame(&mut self.buffer, layer)? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> Result<(), Failure> {
        self.buffer.reserve(if self.buffer.is_empty() {
            8 << 10
        } else {
            FRAME_BYTES_MAX as usize
        });
        match self.input.read_buf(&mut self.buffer).await? {
            0 => Err(Condition::Forced.because("the client has disconnected")),
            _ => Ok(()),
        }
    }
}

pub(crate) fn split_frame(
    buffer: &mut BytesMut,
    layer: Layer,
) -> Result<Option<(u16, Bytes)>, Failure> {
    let Some(mut head) = buffer.get(..8) else { return Ok(None) };
    let (size, start) = (head.get_u32() as usize, 4 * usize::from(head.get_u8()));
    if size > FRAME_BYTES_MAX as usize {
        return Err(
            Condition::Framing.because(format!("a frame has more than {FRAME_BYTES_MAX} bytes"))
        );
    }
    if !(8..=size).contains(&start) || head.get_u8() != layer as u8 {
        return Err(Condition::Framing.because("the header of a frame is invalid"));
    }
    let channel = head.get_u16();
    Ok((buffer.len() >= size).then(|| (channel, buffer.split_to(size).freeze().slice(start..))))
}

pub(crate) fn put_frame(
    out: &mut Vec<u8>,
    layer: Layer,
    channel: u16,
    performative: &impl Serialize,
    payload: &[u8],
) {
    let start = out.len();
    out.extend([0, 0, 0, 0, 2, layer as u8]);
    out.put_u16(channel);
    put(out, performative);
    out.extend_from_slice(payload);
    let size = u32::try_from(out.len() - start).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&size.to_be_bytes());
}

pub(crate) fn put(out: &mut Vec<u8>, value: &impl Serialize) {
    value
        .serialize(&mut serde_amqp::ser::Serializer::new(out))
        .expect("a vector has room for every value");
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let mut out = Vec::new();
    put(&mut out, value);
    out.into()
}

/// Decodes one value, after checking its lengths and its depth.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], budget: &mut Budget) -> Result<T, Failure> {
    from_checked(&check::checked(bytes, false, budget)?)
}

/// The maps in a performative should have symbols as keys, but Microsoft's clients send strings.
pub(crate) fn performative(bytes: &[u8], budget: &mut Budget) -> Result<Performative, Failure> {
    from_checked(&check::checked(bytes, true, budget)?)
}

fn from_checked<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    serde_amqp::from_slice(bytes).map_err(|error| Condition::Decode.because(error.to_string()))
}

pub(crate) fn as_text(value: &Value) -> Option<&str> {
    match value {
        Value::String(text) => Some(text),
        Value::Symbol(text) => Some(text.as_str()),
        _ => None,
    }
}

/// Clients differ in the types of their numbers.
pub(crate) fn as_integer(value: &Value) -> Option<i64> {
    match value {
        Value::Byte(it) => Some((*it).into()),
        Value::Short(it) => Some((*it).into()),
        Value::Int(it) => Some((*it).into()),
        Value::Ubyte(it) => Some((*it).into()),
        Value::Ushort(it) => Some((*it).into()),
        Value::Uint(it) => Some((*it).into()),
        Value::Long(it) => Some(*it),
        Value::Ulong(it) => i64::try_from(*it).ok(),
        Value::Timestamp(it) => Some(it.milliseconds()),
        _ => None,
    }
}

/// Returns an entry of a map, unless it is null.
pub(crate) fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(map) = map else { return None };
    map.iter()
        .find(|(key, value)| as_text(key) == Some(name) && **value != Value::Null)
        .map(|(_, value)| value)
}

pub(crate) fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    Value::Map(entries.into_iter().map(|(key, value)| (key.into(), value)).collect())
}

/// The end of the year 9999. Clients fail on later times, and on negative ones.
pub(crate) const LAST_MILLIS: i64 = 253_402_300_799_999;

pub(crate) fn time(at: duramen_types::Timestamp) -> Value {
    Value::Timestamp(Timestamp::from_milliseconds(at.as_millis().clamp(0, LAST_MILLIS)))
}
