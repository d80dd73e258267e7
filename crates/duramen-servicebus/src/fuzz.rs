//! The decoders of this listener, for the fuzzer.

use bytes::{Bytes, BytesMut};
use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict};
use duramen_types::Timestamp;
use fe2o3_amqp_types::performatives::Performative;
use fe2o3_amqp_types::sasl::SaslInit;
use fe2o3_amqp_types::transaction::{Declare, Discharge};
use serde_amqp::Value;
use serde_amqp::primitives::Array;

use crate::error::Failure;
use crate::format::{self, BATCH_FORMAT, Budget, Layer, decode};
use crate::login::Signature;
use crate::message::{Body, Message, Payload};
use crate::rabbit::Address;
use crate::rules::evaluate::Fixed;
use crate::rules::{Evaluation, Rules};
use crate::websocket::{FirstRequest, first_request};

/// A value of one byte takes two hundred in a map, which a message and its record both have.
const VALUES: MemoryLimit = MemoryLimit { base: 1 << 20, per_byte: 1_024 };

/// All decoders.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "servicebus-frame",
        run: |bytes| verdict(frame(bytes).is_ok()),
        seeds: frames,
        seal: None,
        memory: VALUES,
    },
    Decoder {
        name: "servicebus-message",
        run: message,
        seeds: messages,
        seal: None,
        memory: VALUES,
    },
    Decoder {
        name: "servicebus-token",
        run: |bytes| verdict(str::from_utf8(bytes).ok().and_then(Signature::parse).is_some()),
        seeds: || vec![b"sr=sb%3A%2F%2Fh%2Fq&sig=AAAA&se=1&skn=k".to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "servicebus-address",
        run: |bytes| verdict(str::from_utf8(bytes).ok().and_then(Address::parse).is_some()),
        seeds: || vec![b"/exchanges/x/k%20".to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "servicebus-rule",
        run: rule,
        seeds: || vec![RULE.into()],
        seal: None,
        memory: MemoryLimit { base: 16 << 20, ..VALUES },
    },
    Decoder {
        name: "servicebus-websocket",
        run: |bytes| verdict(matches!(first_request(bytes), Some(FirstRequest::WebSocket(_)))),
        seeds: || vec![UPGRADE.into()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "servicebus-xml",
        run: xml,
        seeds: || vec![XML.into()],
        seal: None,
        memory: VALUES,
    },
];

const fn budget() -> Budget {
    Budget::new(crate::limits::VALUES_MAX)
}

const fn verdict(is_accepted: bool) -> Verdict {
    if is_accepted { Verdict::Accepted } else { Verdict::Refused }
}

fn frame(bytes: &[u8]) -> Result<Performative, Failure> {
    let (_, body) =
        format::split_frame(&mut BytesMut::from(bytes), Layer::Amqp)?.unwrap_or_default();
    let value = &body[..format::length(&body)?];
    drop((
        decode::<SaslInit>(value, &mut budget()),
        decode::<Declare>(value, &mut budget()),
        decode::<Discharge>(value, &mut budget()),
        decode::<Value>(value, &mut budget()),
    ));
    format::performative(value, &mut budget())
}

fn described(code: u64, fields: Vec<Value>) -> Value {
    serde_amqp::described::Described {
        descriptor: serde_amqp::descriptor::Descriptor::Code(code),
        value: Value::List(fields),
    }
    .into()
}

fn frames() -> Vec<Vec<u8>> {
    let (null, one) = (|| Value::Null, || Value::Uint(1));
    let symbols = Value::Array(Array(vec![Value::Symbol("a".into())]));
    let fields = || Value::Map([(Value::Symbol("k".into()), "v".into())].into_iter().collect());
    let source = described(
        0x28,
        [vec!["q".into()], vec![null(); 6], vec![fields(), described(0x24, vec![]), symbols]]
            .concat(),
    );
    let error = described(0x1d, vec![Value::Symbol("e".into()), "d".into(), fields()]);
    let in_transaction =
        described(0x34, vec![Value::Binary(vec![1].into()), described(0x25, vec![error])]);
    let all = [
        described(0x10, vec!["c".into(), null(), one()]),
        described(0x11, vec![null(), one(), one(), one()]),
        described(
            0x12,
            vec![
                "l".into(),
                one(),
                true.into(),
                null(),
                null(),
                source,
                described(0x29, vec!["t".into()]),
            ],
        ),
        described(0x13, vec![one(); 7]),
        described(0x14, vec![one(), one(), Value::Binary(vec![1].into())]),
        described(0x15, vec![true.into(), one(), null(), false.into(), in_transaction]),
    ];
    all.iter()
        .map(|it| {
            let mut out = Vec::new();
            format::put_frame(&mut out, Layer::Amqp, 0, it, &[]);
            out
        })
        .collect()
}

fn message(bytes: &[u8]) -> Verdict {
    let bytes = Bytes::copy_from_slice(bytes);
    drop(Payload { format: BATCH_FORMAT, bytes: bytes.clone() }.messages(&mut budget()));
    let Ok(sent) = Message::parse(bytes, &mut budget()) else { return Verdict::Refused };
    drop(sent.body.value().and_then(|it| decode::<Value>(&it, &mut budget())));
    match Message::parse(
        Message::from_record(&sent.to_record(Timestamp::EPOCH, None, false)).encode().into(),
        &mut budget(),
    ) {
        Ok(received) if received.application != sent.application => {
            Verdict::Broken("a property has changed")
        }
        Err(failure) if failure.condition == crate::error::Condition::Decode => {
            Verdict::Broken("a receiver gets a malformed message")
        }
        _ => Verdict::Accepted,
    }
}

fn messages() -> Vec<Vec<u8>> {
    let mut message = Message::default();
    message.properties.subject = Some("s".into());
    message.annotate("x-opt-partition-key", "p");
    let values = [
        Value::Long(7),
        "text".into(),
        1.5_f64.into(),
        Value::Uuid([1; 16].into()),
        described(1, vec![Value::Null]),
        Value::Array(Array(vec![Value::Int(1)])),
    ];
    message.application = ('a'..).map(String::from).zip(values).collect();
    [Body::Data("data".into()), Body::of_value(&format::map([("n", Value::Long(1))]))]
        .map(|body| Message { body, ..message.clone() }.encode())
        .into()
}

const RULE: &str = r#"{"if":{"sql":["'ab' LIKE 'a%' ESCAPE '!' AND -@n * 2.5 NOT IN (1, 2) OR EXISTS([b])",{"@n":["int","7"]}]},"do":["SET a = 'x'; SET a = a + p('a'); SET sys.TimeToLive = '0:2:0'; REMOVE b",{}]}"#;

fn rule(bytes: &[u8]) -> Verdict {
    let label = (crate::rules::default_label().0, String::from_utf8_lossy(bytes).into_owned());
    let rules = Rules::parse(crate::rules::format::texts(&[label].into()));
    let message = Message::default();
    let mut evaluation = Evaluation::new(&Fixed);
    let rule =
        rules.filters.iter().chain(&rules.actions).find(|it| it.matches(&message, &mut evaluation));
    verdict(rule.map(|it| it.copy(&message, &mut evaluation)).is_some())
}

const UPGRADE: &str = "GET https://h/%24servicebus/websocket/?a=1 HTTP/1.1\r\nHost: h\r\n\
                       Origin: https://h\r\nSec-WebSocket-Protocol: chat, amqp\r\n\r\n";

const XML: &str = r#"<entry><content><QueueDescription><LockDuration>PT1M0.5S</LockDuration><UserMetadata>&lt;&#65;</UserMetadata><Filter i:type="CorrelationFilter"><Properties><KeyValueOfstringanyType><Key>k</Key><Value i:type="x:int">1</Value></KeyValueOfstringanyType></Properties></Filter></QueueDescription></content></entry>"#;

fn xml(bytes: &[u8]) -> Verdict {
    verdict(crate::admin::decode(bytes).is_ok())
}
