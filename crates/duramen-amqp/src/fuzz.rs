//! The decoders of this crate, for the fuzzer.

use amq_protocol::protocol::{AMQPClass, BasicProperties, basic, queue};
use amq_protocol::types::{AMQPValue, FieldTable};
use bytes::Bytes;
use duramen_broker::{Addressed, PlainRecord};
use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict};
use duramen_topology::hashing::Hashed;
use duramen_topology::{
    ApplyTo, Binding, Change, Destination, Policy, PolicyId, PolicyRole, Topology,
};
use serde_json::Value;

use crate::arguments::{self, stream::Reading};
use crate::format::{
    Head, decode_method, decode_properties, encode_properties, put_method, table, text_value,
};
use crate::management::policies::Body as PolicyBody;
use crate::message::Message;
use crate::routing::addressed::message_of;
use crate::{hashing, headers};

/// The decoders.
pub const DECODERS: &[Decoder] = &[
    decoder("amqp-method", method, || {
        let declare = queue::Declare { arguments: sample(), ..Default::default() };
        let mut frame = Vec::new();
        put_method(&mut frame, 1, &AMQPClass::Queue(queue::AMQPMethod::Declare(declare)));
        let arguments =
            table([("x-stream-offset", text_value("1h")), ("x-stream-filter", text_value("a"))]);
        let consume = basic::Consume { arguments, ..Default::default() };
        let mut second = Vec::new();
        put_method(&mut second, 1, &AMQPClass::Basic(basic::AMQPMethod::Consume(consume)));
        let arguments =
            table([("x-queue-type", text_value("stream")), ("x-max-age", text_value("7D"))]);
        let declare = queue::Declare { arguments, ..Default::default() };
        let mut stream = Vec::new();
        put_method(&mut stream, 1, &AMQPClass::Queue(queue::AMQPMethod::Declare(declare)));
        vec![frame, second, stream]
    }),
    decoder("amqp-properties", properties, || {
        let all = BasicProperties::default().with_headers(sample()).with_message_id("m".into());
        encode_properties(&all.with_priority(3)).into_iter().collect()
    }),
    decoder("amqp-binding", binding, || {
        let binding = |arguments| Binding {
            source: "amq.topic".into(),
            key: "a.#.*".into(),
            destination: Destination::Queue("jobs".into()),
            arguments,
        };
        let bindings = headers::encode_arguments(&sample()).into_iter();
        let mut seeds: Vec<_> = bindings.map(|it| Change::Bind(binding(it)).encode()).collect();
        let policy = Policy {
            id: policy_id(),
            pattern: "^a".into(),
            target: ApplyTo::Streams,
            priority: 1,
            definition: "{}".into(),
        };
        seeds.push(Change::SetPolicies(vec![policy]).encode());
        seeds
    }),
    decoder("amqp-addressed", addressed, || vec![br#"x key reply {"a":1,"b":[true]}"#.into()]),
    Decoder {
        // A short pattern can compile to several automata of their largest size.
        memory: MemoryLimit { base: 16 << 20, per_byte: 512 },
        ..decoder("amqp-policy", policy, || {
            let json =
                r#"{"pattern":"^(?!amq[.]).*","definition":{"max-length":5,"max-age":"1D"}}"#;
            vec![json.into()]
        })
    },
];

const fn decoder(
    name: &'static str,
    run: fn(&[u8]) -> Verdict,
    seeds: fn() -> Vec<Vec<u8>>,
) -> Decoder {
    Decoder { name, run, seeds, seal: None, memory: MemoryLimit::MESSAGES }
}

fn sample() -> FieldTable {
    let inner = AMQPValue::FieldTable(table([("flag", AMQPValue::Boolean(true))]));
    table([
        ("x-message-ttl", AMQPValue::LongInt(5)),
        ("text", text_value("value")),
        ("list", AMQPValue::FieldArray(vec![inner, AMQPValue::Void].into())),
    ])
}

fn method(frame: &[u8]) -> Verdict {
    let Some((head, rest)) = frame.split_first_chunk() else { return Verdict::Refused };
    let payload = Head::decode(*head).ok().and_then(|head| rest.get(..head.size));
    match payload.map(decode_method) {
        Some(Ok(AMQPClass::Queue(queue::AMQPMethod::Declare(declare)))) => {
            arguments::of_queue(&declare.arguments).map_or(Verdict::Refused, |_| Verdict::Accepted)
        }
        Some(Ok(AMQPClass::Basic(basic::AMQPMethod::Consume(consume)))) => {
            Reading::parse(&consume.arguments).map_or(Verdict::Refused, |_| Verdict::Accepted)
        }
        Some(Ok(_)) => Verdict::Accepted,
        Some(Err(_)) | None => Verdict::Refused,
    }
}

fn properties(bytes: &[u8]) -> Verdict {
    let Ok(all) = decode_properties(bytes) else { return Verdict::Refused };
    let message = Message::new("jobs", &all, Bytes::new());
    let (Ok(sent), Ok(record)) = (message.encode_properties(), message.to_record()) else {
        return Verdict::Refused;
    };
    if Message::from_record(&record, "jobs", String::new).encode_properties() == Ok(sent) {
        Verdict::Accepted
    } else {
        Verdict::Broken("the properties change when they are stored")
    }
}

fn policy(json: &[u8]) -> Verdict {
    let Ok(body) = serde_json::from_slice::<PolicyBody>(json) else { return Verdict::Refused };
    body.to_policy(policy_id()).map_or(Verdict::Refused, |_| Verdict::Accepted)
}

fn policy_id() -> PolicyId {
    PolicyId { host: "/".into(), role: PolicyRole::User, name: "p".into() }
}

/// Reads an exchange, a key, an address for replies and headers in JSON, with spaces between them.
fn addressed(bytes: &[u8]) -> Verdict {
    let text = String::from_utf8_lossy(bytes);
    let parts: Vec<&str> = text.splitn(4, ' ').collect();
    let [exchange, key, reply_to, json] = parts[..] else { return Verdict::Refused };
    let Ok(Value::Object(headers)) = serde_json::from_str(json) else { return Verdict::Refused };
    let sent = Addressed {
        exchange: exchange.into(),
        routing_key: key.into(),
        record: PlainRecord::default(),
        headers: headers.into_iter().collect(),
        priority: None,
        ttl_ms: None,
        content_encoding: None,
        created_ms: None,
        reply_to: Some(reply_to.into()),
    };
    let Ok(message) = message_of(&sent) else { return Verdict::Refused };
    hashing::value(&Hashed::Header("b".into()), &message);
    message.to_record().map_or(Verdict::Refused, |_| Verdict::Accepted)
}

fn binding(bytes: &[u8]) -> Verdict {
    let Some(topology) = Topology::decode(bytes) else { return Verdict::Refused };
    for binding in topology.exchanges().flat_map(|it| it.matching("a.b.c")).flatten().flatten() {
        headers::matches(&binding.arguments, &Message::default());
    }
    Verdict::Accepted
}
