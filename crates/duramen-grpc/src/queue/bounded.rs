//! Decodes requests with nested messages in limited memory. An empty header, output or settlement
//! has two bytes on the wire and about a hundred in memory, so the decoder counts them first.

use bytes::{Buf, BufMut, Bytes};
use duramen_broker::BrokerError;
use duramen_net::{Account, Charge};
use duramen_proto::limits::RECORD_ITEMS_MAX;
use duramen_proto::v1;
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};

use crate::limits::PLAIN_ITEM_BYTES;
use crate::translate::invalid;

/// The numbers and shapes of the fields of a message that contain messages.
pub(crate) struct Shape(&'static [(u32, Self)]);

const FLAT: Shape = Shape(&[]);
const RECORD: Shape = Shape(&[(3, FLAT)]);
const OUTPUT: Shape = Shape(&[(3, RECORD)]);
const SETTLEMENT: Shape = Shape(&[(5, OUTPUT), (6, RECORD)]);
const ADVANCED_OFFSET: Shape = Shape(&[(1, FLAT)]);

impl Shape {
    fn field(&self, number: u32) -> Option<&'static Self> {
        self.0.iter().find(|(known, _)| *known == number).map(|(_, shape)| shape)
    }

    /// Counts a message and all messages in it, without allocating memory.
    fn count(&self, mut message: &[u8]) -> Result<usize, DecodeError> {
        let mut count = 1;
        while !message.is_empty() {
            let (number, wire_type) = encoding::decode_key(&mut message)?;
            let before = message;
            encoding::skip_field(wire_type, number, &mut message, DecodeContext::default())?;
            if let Some(shape) = self.field(number) {
                encoding::check_wire_type(WireType::LengthDelimited, wire_type)?;
                let (mut nested, _) = before.split_at(before.len() - message.len());
                // Skips the length.
                encoding::decode_varint(&mut nested)?;
                count += shape.count(nested)?;
            }
        }
        Ok(count)
    }
}

/// A request with fields that contain messages.
pub(crate) trait Nested: Message + Default {
    /// The name of the largest of these fields.
    const NAME: &'static str;
    /// The shape of the request.
    const SHAPE: Shape;

    /// Decodes one occurrence of a field.
    fn add(&mut self, number: u32, encoded: Bytes) -> Result<(), DecodeError>;
}

impl Nested for v1::SettleRequest {
    const NAME: &'static str = "settlements";
    const SHAPE: Shape = Shape(&[(2, SETTLEMENT)]);

    fn add(&mut self, _: u32, encoded: Bytes) -> Result<(), DecodeError> {
        // One settlement above the limit is enough for the broker to reject the call.
        if self.settlements.len() <= duramen_queue::limits::CALL_MESSAGES_MAX {
            self.settlements.push(v1::Settlement::decode(encoded)?);
        }
        Ok(())
    }
}

impl Nested for v1::PublishRequest {
    const NAME: &'static str = "records";
    const SHAPE: Shape = Shape(&[(2, RECORD)]);

    fn add(&mut self, _: u32, encoded: Bytes) -> Result<(), DecodeError> {
        self.records.push(v1::Record::decode(encoded)?);
        Ok(())
    }
}

impl Nested for v1::RequestRequest {
    const NAME: &'static str = "record";
    const SHAPE: Shape = Shape(&[(2, RECORD)]);

    fn add(&mut self, _: u32, encoded: Bytes) -> Result<(), DecodeError> {
        self.record.get_or_insert_default().merge(encoded)
    }
}

impl Nested for v1::CommitWithOutputsRequest {
    const NAME: &'static str = "outputs";
    const SHAPE: Shape = Shape(&[(3, ADVANCED_OFFSET), (4, OUTPUT)]);

    fn add(&mut self, number: u32, encoded: Bytes) -> Result<(), DecodeError> {
        match number {
            3 => self.offsets.push(v1::AdvancedOffset::decode(encoded)?),
            _ => self.outputs.push(v1::Output::decode(encoded)?),
        }
        Ok(())
    }
}

/// A request of which at most [`RECORD_ITEMS_MAX`] nested messages are decoded.
#[derive(Debug, Default)]
pub(crate) struct Bounded<T> {
    request: T,
    /// Number of nested messages, including the skipped ones.
    items: usize,
    /// The size on the wire. Decoded payloads are slices of the received data.
    bytes: usize,
}

impl<T: Nested> Bounded<T> {
    /// Returns the request, if it is complete, and a charge for its memory.
    pub(crate) fn charge(self, account: &Account) -> Result<(T, Charge), BrokerError> {
        if self.items > RECORD_ITEMS_MAX {
            let rule = format!("can contain at most {RECORD_ITEMS_MAX} records and headers");
            return Err(invalid(T::NAME, &rule));
        }
        let charge = account.charge(self.bytes + self.items * PLAIN_ITEM_BYTES);
        Ok((self.request, charge.ok_or(BrokerError::Overloaded)?))
    }
}

impl<T: Nested> Message for Bounded<T> {
    fn merge_field(
        &mut self,
        number: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.bytes = self.bytes.max(buf.remaining());
        let Some(shape) = T::SHAPE.field(number) else {
            return self.request.merge_field(number, wire_type, buf, context);
        };
        let mut encoded = Bytes::new();
        encoding::bytes::merge(wire_type, &mut encoded, buf, context)?;
        if self.items <= RECORD_ITEMS_MAX {
            self.items += shape.count(&encoded)?;
        }
        if self.items <= RECORD_ITEMS_MAX { self.request.add(number, encoded) } else { Ok(()) }
    }

    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.request.encode_raw(buf);
    }

    fn encoded_len(&self) -> usize {
        self.request.encoded_len()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use duramen_net::ClientMemory;

    use super::*;

    fn record(headers: usize) -> Option<v1::Record> {
        Some(v1::Record { headers: vec![v1::Header::default(); headers], ..Default::default() })
    }

    /// Returns a request with four nested messages and the given numbers of headers.
    fn settle(in_output: usize, in_reply: usize) -> v1::SettleRequest {
        let outputs = vec![v1::Output { record: record(in_output), ..Default::default() }];
        let settlement =
            v1::Settlement { outputs, reply: record(in_reply).map(Box::new), ..Default::default() };
        v1::SettleRequest { queue: "mail".to_owned(), settlements: vec![settlement] }
    }

    fn decode<T: Nested>(request: &T) -> Bounded<T> {
        Bounded::decode(request.encode_to_vec().as_slice()).unwrap()
    }

    #[tokio::test]
    async fn request_is_charged_for_its_decoded_size() {
        let account = Account::open(&ClientMemory::new(1 << 30));
        let sent = settle(RECORD_ITEMS_MAX - 5, 1);
        let (received, charge) = decode(&sent).charge(&account).unwrap();
        assert!(received == sent && charge.bytes() > RECORD_ITEMS_MAX * PLAIN_ITEM_BYTES);
        assert!(matches!(decode(&sent).charge(&account), Err(BrokerError::Overloaded)));
        assert!(decode(&settle(1, 1)).charge(&account).is_ok(), "small requests still pass");
    }

    #[tokio::test]
    async fn too_many_nested_messages_are_not_decoded() {
        let account = Account::open(&ClientMemory::new(1 << 30));
        let decoded = decode(&settle(RECORD_ITEMS_MAX - 5, 2));
        assert!(decoded.request.settlements.is_empty());
        assert!(matches!(decoded.charge(&account), Err(BrokerError::InvalidRequest { .. })));
        let request = v1::RequestRequest { record: record(RECORD_ITEMS_MAX), ..Default::default() };
        assert!(decode(&request).request.record.is_none());
        let offsets = vec![v1::AdvancedOffset::default(); RECORD_ITEMS_MAX + 1];
        let decoded = decode(&v1::CommitWithOutputsRequest { offsets, ..Default::default() });
        assert_eq!(decoded.request.offsets.len(), RECORD_ITEMS_MAX);
        assert!(matches!(decoded.charge(&account), Err(BrokerError::InvalidRequest { .. })));
    }
}
