//! Converts a binary message to JSON text, with the field names of its schema.

use std::io::{self, Write};

use prost::Message as _;
use prost::bytes::BufMut as _;
use prost::encoding::decode_varint;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions, Value,
};
use serde_json::ser::{Formatter, Serializer};

use crate::limits::{
    DECODED_BYTES_MAX, PROTOBUF_DECODED_BYTES, PROTOBUF_DECODED_DEPTH, PROTOBUF_DECODED_WORK,
};
use crate::schema::{Schema, SchemaType};

/// The memory of a descriptor for each byte of its encoding.
const MEMORY_PER_BYTE: usize = 32;

/// `width` is the file's [`super::cost::width`].
pub(crate) fn decode(file: &FileDescriptor, width: usize, mut payload: &[u8]) -> Option<String> {
    if payload.len().saturating_mul(width) > PROTOBUF_DECODED_WORK {
        return None;
    }
    to_json(message_type(file, &mut payload)?, payload, false)
}

fn to_json(kind: MessageDescriptor, payload: &[u8], is_descriptor: bool) -> Option<String> {
    if payload.len() > PROTOBUF_DECODED_BYTES {
        return None;
    }
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(false)
        .skip_default_fields(is_descriptor);
    let mut text = Vec::<u8>::new();
    let mut json =
        Serializer::with_formatter((&mut text).limit(DECODED_BYTES_MAX).writer(), Depth(0));
    DynamicMessage::decode(kind, payload)
        .ok()
        .filter(|it| is_descriptor || is_described(it))?
        .serialize_with_options(&mut json, &options)
        .ok()?;
    String::from_utf8(text).ok()
}

/// Whether the schema has all fields of a message. The JSON would silently lack the others.
fn is_described(message: &DynamicMessage) -> bool {
    let is_whole = |value: &Value| value.as_message().is_none_or(is_described);
    message.unknown_fields().next().is_none()
        && message.fields().all(|(_, value)| match value {
            Value::List(items) => items.iter().all(is_whole),
            Value::Map(items) => items.values().all(is_whole),
            value => is_whole(value),
        })
}

impl Schema {
    /// Returns its text for people. Some clients register a binary Protobuf descriptor, which becomes JSON.
    #[must_use]
    pub fn shown_text(&self) -> String {
        let json = || {
            let bytes = super::descriptor_bytes(&self.text)
                .filter(|_| self.kind == SchemaType::Protobuf)?;
            to_json(
                DescriptorPool::global()
                    .get_message_by_name("google.protobuf.FileDescriptorProto")?,
                &bytes,
                true,
            )
        };
        json().unwrap_or_else(|| self.text.clone())
    }
}

pub(crate) fn memory_bytes(file: &FileDescriptor) -> usize {
    let pool = file.parent_pool();
    let common = DescriptorPool::global();
    let own = pool.file_descriptor_protos().skip(common.files().len());
    // Each field and value has two copies of its full name.
    let messages = pool.all_messages().skip(common.all_messages().len());
    let messages = messages.map(|it| (1 + it.fields().len()) * it.full_name().len());
    let enums = pool.all_enums().skip(common.all_enums().len());
    let enums = enums.map(|it| (1 + it.values().len()) * it.full_name().len());
    own.map(|it| it.encoded_len() * MEMORY_PER_BYTE).sum::<usize>()
        + 2 * messages.chain(enums).sum::<usize>()
}

/// Reads the path to the type: a count and that many indexes, as zigzag numbers. An empty path selects the first type.
fn message_type(file: &FileDescriptor, payload: &mut &[u8]) -> Option<MessageDescriptor> {
    let mut number =
        || usize::try_from(decode_varint(payload).ok().filter(|it| it & 1 == 0)? >> 1).ok();
    let count = number()?;
    let outer = file.messages().nth(if count == 0 { 0 } else { number()? })?;
    (1..count).try_fold(outer, |kind, _| kind.child_messages().nth(number()?))
}

/// Limits the nesting of objects. The content of an `Any` is decoded late, beyond the decoder's own limit.
struct Depth(usize);

impl Formatter for Depth {
    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0 += 1;
        if self.0 > PROTOBUF_DECODED_DEPTH {
            return Err(io::ErrorKind::InvalidData.into());
        }
        writer.write_all(b"{")
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0 -= 1;
        writer.write_all(b"}")
    }
}

#[cfg(test)]
mod tests {
    use prost_types::Any;

    use super::*;
    use crate::{Form, ValueDecoder};

    fn shown(payload: &[u8]) -> Option<String> {
        let text = r#"syntax = "proto3"; import "google/protobuf/any.proto";
            import "google/type/money.proto"; import "google/type/color.proto";
            message A { google.protobuf.Any any = 1; A next = 2; bytes rest = 3;
            google.type.Money price = 4; google.type.Color color = 5; } message B { message C { int64 net_cents = 1; } }"#;
        ValueDecoder::parse(SchemaType::Protobuf, text, &[])
            .unwrap()
            .unwrap()
            .decode(payload, Form::Readable)
    }

    fn field(tag: u8, content: &[u8]) -> Vec<u8> {
        let mut bytes = vec![tag];
        prost::encoding::encode_varint(content.len() as u64, &mut bytes);
        [&bytes, content].concat()
    }

    #[test]
    fn path_selects_the_type() {
        assert_eq!(shown(b"\x04\x02\x00\x08\x07").unwrap(), r#"{"net_cents":7}"#);
        assert_eq!([shown(b"\x02\x04"), shown(b"\x01"), shown(b"")], [None, None, None]);
    }

    #[test]
    fn message_is_limited_in_depth_and_size() {
        let is_shown = |message: Vec<u8>| shown(&[vec![0], message].concat()).is_some();
        let any = |value, _| {
            field(0x0a, &Any { type_url: "type.googleapis.com/A".into(), value }.encode_to_vec())
        };
        let depths = [PROTOBUF_DECODED_DEPTH - 1, PROTOBUF_DECODED_DEPTH, 5_000];
        assert_eq!(depths.map(|it| is_shown((0..it).fold(Vec::new(), any))), [true, false, false]);
        assert!(!is_shown((0..5_000).fold(Vec::new(), |inner, _| field(0x12, &inner))));
        assert_eq!(
            [4, 3].map(|it| is_shown(field(0x1a, &vec![0; PROTOBUF_DECODED_BYTES - it]))),
            [true, false]
        );
    }

    #[test]
    fn no_field_is_dropped() {
        assert!(shown(b"\0\x22\x02\x10\x07").unwrap().contains(r#""units":7"#));
        assert_eq!(shown(b"\0\x2a\x02\x10\x07"), None);
    }
}
