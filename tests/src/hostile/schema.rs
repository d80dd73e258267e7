//! Random requests, generated from the descriptors of the public API. New calls and fields are
//! therefore covered automatically.
//!
//! About two of three values are plausible, so that many requests pass the first checks. The others are
//! at the limits of their type.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_env::{Random, SeededRandom};
use duramen_proto::v1;
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use super::batches::lying_batches;
use super::queues::{QUEUE_TOPIC, QUEUES};
use crate::processes::Outcome;

/// The topics that hostile clients create, use and delete.
pub(super) const TOPICS: [&str; 3] = ["hostile-0", "hostile-1", "hostile-2"];

/// Maximum depth of nested messages.
const DEPTH_MAX: usize = 6;

/// Maximum number of attempts to draw a message that starts a stream.
const DRAWS_MAX: usize = 50;

/// Lengths of lists: usually small, sometimes large.
const ELEMENTS: [u64; 10] = [0, 1, 1, 1, 2, 2, 3, 5, 17, 2_000];

/// A list ends when its message exceeds this size, which is the limit of most requests. Nested lists
/// would otherwise reach gigabytes, and drawing them would leave little time to send requests.
const LIST_BYTES_MAX: usize = 1 << 20;

/// Numbers at the limits of lengths, counts, offsets and ids.
const EDGES: [u64; 13] = [
    0,
    1,
    0x7f,
    0xffff,
    0x7fff_fffe,
    0x7fff_ffff,
    0x8000_0000,
    0xffff_fffe,
    0xffff_ffff,
    0x7fff_ffff_ffff_ffff,
    0x8000_0000_0000_0000,
    0xffff_ffff_ffff_fffe,
    0xffff_ffff_ffff_ffff,
];

/// A method of the API.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The path, such as `/duramen.v1.LogService/Produce`.
    pub(super) path: String,
    input: String,
    /// Whether the client sends a stream of messages.
    pub(super) is_stream: bool,
}

/// All methods and messages of the public API.
#[derive(Debug)]
pub(super) struct Schema {
    pub(super) calls: Vec<Call>,
    messages: BTreeMap<String, DescriptorProto>,
    /// Valid receipts of leased messages.
    receipts: Vec<Bytes>,
}

impl Schema {
    /// Reads the descriptors, which the reflection service also uses. Keeps only the methods whose path
    /// contains `only`.
    pub(super) fn read(only: &str, receipts: Vec<Bytes>) -> Outcome<Self> {
        let files = FileDescriptorSet::decode(v1::FILE_DESCRIPTOR_SET)?;
        let mut schema = Self { calls: Vec::new(), messages: BTreeMap::new(), receipts };
        for file in files.file {
            let package = file.package().to_owned();
            for message in file.message_type {
                schema.add(&format!(".{package}"), message);
            }
            for service in file.service {
                let name = service.name().to_owned();
                schema.calls.extend(service.method.into_iter().map(|method| Call {
                    path: format!("/{package}.{name}/{}", method.name()),
                    input: method.input_type().to_owned(),
                    is_stream: method.client_streaming(),
                }));
            }
        }
        schema.calls.retain(|call| call.path.contains(only));
        if schema.calls.is_empty() {
            return Err(format!("no method's path contains {only:?}").into());
        }
        Ok(schema)
    }

    fn add(&mut self, scope: &str, message: DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        for nested in message.nested_type.clone() {
            self.add(&name, nested);
        }
        self.messages.insert(name, message);
    }

    /// Draws a message of a call. The first message of a stream usually starts it correctly, so that
    /// the others are handled.
    pub(super) fn draw(&self, call: &Call, is_first: bool, random: &SeededRandom) -> Vec<u8> {
        let first_field = self.messages.get(&call.input).and_then(|message| message.field.first());
        let is_start = first_field.is_some_and(|field| field.r#type() == Type::Message);
        let starts = call.is_stream && is_first && is_start && random.below(8) > 0;
        let mut bytes = Vec::new();
        for _ in 0..DRAWS_MAX {
            bytes.clear();
            self.message(&call.input, random, DEPTH_MAX, &mut bytes);
            // The field that starts a stream has the number 1 and a length.
            if !starts || bytes.first() == Some(&0x0a) {
                break;
            }
        }
        bytes
    }

    fn message(&self, name: &str, random: &SeededRandom, depth: usize, into: &mut Vec<u8>) {
        let Some(message) = self.messages.get(name).filter(|_| depth > 0) else { return };
        // In a `oneof`, only one field is set.
        let chosen = |oneof: i32| {
            let is_of = |field: &&FieldDescriptorProto| field.oneof_index == Some(oneof);
            let fields: Vec<_> = message.field.iter().filter(is_of).collect();
            let place = random.below(fields.len() as u64);
            usize::try_from(place).ok().and_then(|place| fields.get(place).map(|f| f.number()))
        };
        let chosen: Vec<_> = (0_i32..).zip(&message.oneof_decl).map(|(at, _)| chosen(at)).collect();
        for field in &message.field {
            let oneof = field.oneof_index.and_then(|at| usize::try_from(at).ok());
            let is_chosen = oneof.is_none_or(|at| chosen.get(at) == Some(&Some(field.number())));
            // These fields make most of their requests invalid.
            let is_rare =
                matches!(field.name(), "outputs" | "reply" | "remove_topics" | "to_topic");
            if !is_chosen || random.below(8) < if is_rare { 6 } else { 1 } {
                continue;
            }
            let count = match field.label() {
                Label::Repeated => pick(random, &ELEMENTS),
                Label::Optional | Label::Required => 1,
            };
            for _ in 0..count {
                self.field(name, field, random, depth, into);
                if into.len() > LIST_BYTES_MAX {
                    break;
                }
            }
        }
    }

    fn field(
        &self,
        message: &str,
        field: &FieldDescriptorProto,
        random: &SeededRandom,
        depth: usize,
        into: &mut Vec<u8>,
    ) {
        let tag = u64::from(field.number().unsigned_abs()) << 3;
        let bytes = match field.r#type() {
            Type::Message => {
                let mut bytes = Vec::new();
                self.message(field.type_name(), random, depth - 1, &mut bytes);
                bytes
            }
            Type::String => text(message, field.name(), random).into_bytes(),
            Type::Fixed64 => {
                varint(tag | 1, into);
                return into.extend(number(message, field.name(), random).to_le_bytes());
            }
            Type::Bytes if field.name() == "receipt" && !self.receipts.is_empty() => {
                receipt(&pick(random, &self.receipts), random)
            }
            Type::Bytes => bytes(field.name(), random),
            _ => {
                varint(tag, into);
                return varint(number(message, field.name(), random), into);
            }
        };
        varint(tag | 2, into);
        varint(bytes.len() as u64, into);
        into.extend(bytes);
    }
}

fn pick<T: Clone>(random: &SeededRandom, from: &[T]) -> T {
    let place = usize::try_from(random.below(from.len() as u64)).unwrap_or(0);
    from[place].clone()
}

fn varint(mut value: u64, into: &mut Vec<u8>) {
    while value >= 0x80 {
        into.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    into.push(value.to_le_bytes()[0]);
}

fn number(message: &str, field: &str, random: &SeededRandom) -> u64 {
    // Topics with thousands of partitions are valid, but would only slow the machine down.
    let creates =
        message.ends_with(".CreateTopicRequest") || message.ends_with(".AddPartitionsRequest");
    if creates && field == "partitions" {
        return pick(random, &[0, 1, 2, 10_001, 0x7fff_ffff, 0xffff_ffff]);
    }
    // Never remove a node under test.
    if message.ends_with(".RemoveNodeRequest") {
        return pick(random, &[0, 99, u64::MAX]);
    }
    if random.below(3) == 0 {
        return pick(random, &EDGES);
    }
    match field {
        // Calls wait for a metadata index that does not exist yet.
        "metadata_index" => 0,
        "lease_ms" | "duration_ms" => 1_000 * random.below(3),
        "outcome" | "state" => random.below(6),
        "credit_bytes" | "max_bytes" => 1 << random.below(24),
        _ => random.below(4),
    }
}

fn text(message: &str, field: &str, random: &SeededRandom) -> String {
    if random.below(8) == 0 {
        let odd = ["", "\0", "..", "é", "(a*)*b", "__duramen_groups", "18446744073709551616", "-1"];
        return match random.below(9) {
            0 => "x".repeat(1 << random.below(17)),
            _ => pick(random, &odd).to_owned(),
        };
    }
    let is_queue_config = message.contains(".ChangeQueueRequest");
    let is_config = message.ends_with("Entry") || field == "unset";
    match field {
        "queue" if message.ends_with(".DeleteQueueRequest") => QUEUES[2].to_owned(),
        "queue" if message.ends_with(".ResetQueueRequest") => pick(random, &QUEUES[1..]).to_owned(),
        "queue" => pick(random, &QUEUES).to_owned(),
        "key" | "unset" if is_queue_config => {
            pick(random, &["lease", "max.deliveries", "ttl", "dead.letters", "max.in.flight"])
                .to_owned()
        }
        "value" if is_queue_config => {
            pick(random, &["1", "1000", "1s", "drop", TOPICS[0]]).to_owned()
        }
        "key" if message.ends_with(".Header") => {
            pick(random, &["delay", "deliver-at", "ttl", "reply-to"]).to_owned()
        }
        "filter" => {
            pick(random, &["", "", "!exists key", "header.ttl in (1, '2')", "((!"]).to_owned()
        }
        // The receipts refer to the records of the queues' topic.
        "topic" if message.ends_with(".DeleteRecordsRequest") => pick(random, &TOPICS).to_owned(),
        "topic" if message.ends_with(".MessageId") || random.below(4) == 0 => {
            QUEUE_TOPIC.to_owned()
        }
        "topic" | "topics" | "name" | "to_topic" | "remove_topics" | "preferred_topic" => {
            pick(random, &TOPICS).to_owned()
        }
        "pattern" => pick(random, &["", "hostile-.*"]).to_owned(),
        "group" | "member_id" | "instance_id" => format!("hostile-{}", random.below(4)),
        _ if is_config && field != "value" => {
            let keys = ["retention.ms", "retention.bytes", "segment.ms", "max.message.bytes"];
            pick(random, &keys).to_owned()
        }
        "value" => pick(random, &["1", "64KiB", "1d", "1GiB", "-1"]).to_owned(),
        _ => "text".to_owned(),
    }
}

/// Returns a valid receipt, or one with some wrong numbers.
fn receipt(valid: &[u8], random: &SeededRandom) -> Vec<u8> {
    let mut receipt = valid.to_vec();
    for word in receipt.chunks_mut(4).filter(|_| random.below(24) == 0) {
        word.fill(pick(random, &[0, 0x7f, 0xff]));
    }
    receipt
}

fn bytes(field: &str, random: &SeededRandom) -> Vec<u8> {
    match field {
        "batches" => lying_batches(random),
        // Queues read times from the values of headers.
        "value" if random.below(2) == 0 => pick(random, &EDGES).cast_signed().to_string().into(),
        // A topic id has 16 bytes, or none if only the name matters.
        "topic_id" | "id" => match random.below(8) {
            0 => vec![7; 16],
            1 => vec![7; 15],
            _ => Vec::new(),
        },
        _ => vec![b'x'; usize::try_from(1 << random.below(14)).unwrap_or(0)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_of_the_api_gets_messages_that_can_be_read() {
        let schema = Schema::read("", Vec::new()).unwrap();
        let random = SeededRandom::new(1);
        let paths: Vec<_> = schema.calls.iter().map(|call| call.path.as_str()).collect();
        for path in ["/duramen.v1.LogService/Produce", "/duramen.v1.GroupService/Member"] {
            assert!(paths.contains(&path), "{paths:?}");
        }
        let produce = schema.calls.iter().find(|call| call.path.ends_with("/Produce")).unwrap();
        let mut named = 0;
        for _ in 0..1_000 {
            let request = v1::ProduceRequest::decode(&schema.draw(produce, true, &random)[..]);
            // Too many records are refused while they are read.
            named += u32::from(request.is_ok_and(|one| one.topic.starts_with("hostile-")));
        }
        assert!(named > 500, "{named}");
    }

    #[test]
    fn requests_with_fixed_size_numbers_can_be_read() {
        let (schema, random) =
            (Schema::read("StartJob", Vec::new()).unwrap(), SeededRandom::new(1));
        let draw = |_| {
            v1::StartJobRequest::decode(&schema.draw(&schema.calls[0], true, &random)[..]).unwrap()
        };
        assert!((0..100).map(draw).any(|job| job.request_id > 0 && job.queue == QUEUES[0]));
    }
}
