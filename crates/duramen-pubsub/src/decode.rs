//! Decodes requests in limited memory. An empty message or attribute has two bytes on the wire and
//! about a hundred in memory, so the fields are counted and charged before they are decoded.

use duramen_broker::BrokerError;
use duramen_net::grpc::Encoded;
use duramen_net::limits::MEMORY_PER_BYTE;
use duramen_net::{Account, Charge};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};

use crate::error::CallError;
use crate::limits;

/// The limits of a kind of request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) bytes_max: usize,
    pub(crate) fields_max: usize,
    /// The number of the field whose own fields are counted, too.
    nested: Option<u32>,
    /// Memory per byte, for the fields that are not counted.
    weight: usize,
}

impl Shape {
    /// A message counts as one field, and has four besides its attributes.
    pub(crate) const PUBLISH: Self = Self {
        bytes_max: limits::PUBLISH_BYTES_MAX,
        fields_max: 1 + limits::PUBLISH_MESSAGES_MAX * (5 + limits::ATTRIBUTES_MAX),
        nested: Some(2),
        weight: 1,
    };

    /// On a stream, an ack id may have a deadline. The ids are copied when they are decoded.
    pub(crate) const ACK: Self = Self {
        bytes_max: limits::ACK_BYTES_MAX,
        fields_max: 10 + 2 * limits::ACK_IDS_MAX,
        nested: None,
        weight: 2,
    };

    /// A schema, and perhaps a message to validate.
    pub(crate) const SCHEMA: Self =
        Self { bytes_max: limits::PUBLISH_BYTES_MAX, fields_max: 10, nested: None, weight: 1 };

    pub(crate) const SMALL: Self = Self {
        bytes_max: limits::SMALL_REQUEST_BYTES_MAX,
        fields_max: 1_000,
        nested: None,
        weight: MEMORY_PER_BYTE,
    };

    /// Returns a request and the charge for its memory.
    pub(crate) fn decode<T: Message + Default>(
        self,
        Encoded(bytes): Encoded,
        account: &Account,
    ) -> Result<(T, Charge), CallError> {
        let charge = account.charge(self.memory(&bytes)?).ok_or(BrokerError::Overloaded)?;
        Ok((T::decode(bytes).map_err(malformed)?, charge))
    }

    /// Returns the memory that a decoded request needs.
    pub(crate) fn memory(self, bytes: &[u8]) -> Result<usize, CallError> {
        let fields = count_fields(bytes, self.nested).map_err(malformed)?;
        if fields > self.fields_max {
            let rule = format_args!("has more than {} fields", self.fields_max);
            return Err(CallError::invalid("request", rule));
        }
        Ok(bytes.len() * self.weight + fields * limits::FIELD_BYTES)
    }
}

fn malformed(error: DecodeError) -> CallError {
    CallError::invalid("request", error)
}

fn count_fields(mut rest: &[u8], nested: Option<u32>) -> Result<usize, DecodeError> {
    let mut count = 0;
    while !rest.is_empty() {
        let (number, wire_type) = encoding::decode_key(&mut rest)?;
        let start = rest;
        encoding::skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
        count += 1;
        if Some(number) == nested && wire_type == WireType::LengthDelimited {
            let mut field = &start[..start.len() - rest.len()];
            encoding::decode_varint(&mut field)?;
            count += count_fields(field, None)?;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use duramen_net::ClientMemory;
    use proptest::prelude::*;
    use tonic::Code;

    use super::*;
    use crate::v1;

    fn decode(bytes: Vec<u8>, account: &Account) -> Result<(v1::PublishRequest, Charge), Code> {
        let encoded = Encoded::decode(bytes.as_slice()).unwrap();
        Shape::PUBLISH.decode(encoded, account).map_err(|error| error.0.code())
    }

    #[tokio::test]
    async fn fields_are_counted_and_charged_before_they_are_decoded() {
        let account = Account::open(&ClientMemory::new(1 << 30));
        let message = v1::PubsubMessage {
            data: "data".into(),
            attributes: (0..limits::ATTRIBUTES_MAX).map(|n| (n.to_string(), "v".into())).collect(),
            message_id: "id".into(),
            publish_time: Some(prost_types::Timestamp::default()),
            ordering_key: "key".into(),
        };
        let messages = vec![message; limits::PUBLISH_MESSAGES_MAX];
        let fullest = v1::PublishRequest { topic: "topic".into(), messages };
        let (decoded, charge) = decode(fullest.encode_to_vec(), &account).unwrap();
        assert!(decoded == fullest && charge.bytes() > 100_000 * limits::FIELD_BYTES);
        assert_eq!(decode(fullest.encode_to_vec(), &account).err(), Some(Code::ResourceExhausted));
        drop(charge);
        let one_more = [fullest.encode_to_vec(), vec![0x12, 0]].concat();
        assert_eq!(decode(one_more, &account).err(), Some(Code::InvalidArgument));
    }

    #[test]
    fn largest_requests_fit_the_memory_of_a_node() {
        let shapes = [Shape::PUBLISH, Shape::ACK, Shape::SMALL];
        let memory =
            shapes.map(|it| it.bytes_max * it.weight + it.fields_max * limits::FIELD_BYTES);
        assert!(memory.iter().all(|bytes| *bytes < duramen_net::limits::CLIENT_BYTES_MAX / 4));
        assert!(Shape::ACK.memory(&[0x12, 0].repeat(limits::ACK_BYTES_MAX / 2)).is_err());
    }

    proptest! {
        #[test]
        fn no_decodable_request_has_uncounted_messages(bytes in prop::collection::vec(0..20_u8, 0..12)) {
            let memory = Shape::PUBLISH.memory(&bytes);
            if let Ok(request) = v1::PublishRequest::decode(bytes.as_slice()) {
                let items: usize = request.messages.iter().map(|it| 1 + it.attributes.len()).sum();
                prop_assert!(memory.unwrap() >= items * limits::FIELD_BYTES);
            }
        }
    }
}
