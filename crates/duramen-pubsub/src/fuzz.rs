//! Fuzzing of the requests of Pub/Sub that the listener interprets.

use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict, round_trip};
use duramen_queue::Policy;
use duramen_types::{FeatureLevel, Timestamp};
use prost::Message;

use crate::decode::Shape;
use crate::format::Snapshot;
use crate::rest::{Binding, json_memory};
use crate::{labels, message, settings, stream, v1};

/// The decoders of client requests and of stored snapshots.
pub const DECODERS: &[Decoder] = &[
    Decoder { name: "pubsub-request", run, seeds, seal: None, memory: MemoryLimit::MESSAGES },
    Decoder {
        name: "pubsub-rest",
        run: run_rest,
        seeds: rest_seeds,
        seal: None,
        // The first input also builds the descriptors.
        memory: MemoryLimit { base: 8 << 20, ..MemoryLimit::MESSAGES },
    },
];

/// An input is a method, a target and a body, with a space between them.
fn run_rest(bytes: &[u8]) -> Verdict {
    let translate = || {
        let mut parts = bytes.splitn(3, |byte| *byte == b' ');
        let method = str::from_utf8(parts.next()?).ok()?;
        let binding = Binding::new(method, &parts.next()?.try_into().ok()?).ok()?;
        let body = parts.next().unwrap_or_default();
        json_memory(body, Shape::SMALL).ok()?;
        binding.request(body).ok()
    };
    translate().map_or(Verdict::Refused, |_| Verdict::Accepted)
}

fn rest_seeds() -> Vec<Vec<u8>> {
    let seeds = [
        r#"POST /v1/projects/p/topics/t:publish {"messages":[{"data":"aGk=","attributes":{"a":"b"}}]}"#,
        r#"PUT /v1/projects/p/subscriptions/s%2B {"retryPolicy":{"minimumBackoff":"1.5s"},"bigqueryConfig":{}}"#,
        r#"PATCH /v1/projects/p/topics/t?updateMask=labels,schemaSettings.encoding {"topic":{}}"#,
        r#"POST /v1/projects/p/subscriptions/s:seek {"time":"2026-01-02T03:04:05.678+01:00"}"#,
        r#"POST /v1/projects/p/schemas?schemaId=s {"type":"AVRO","definition":"\"int\""}"#,
        "GET /v1/projects/p/schemas?view=2&pageSize=1&$alt=json%3Benum-encoding=int",
    ];
    seeds.map(Vec::from).into()
}

/// The first byte of an input selects its kind.
fn run(bytes: &[u8]) -> Verdict {
    let verdict = match bytes.split_first() {
        Some((0, rest)) => decode(Shape::PUBLISH, rest).and_then(publish),
        Some((1, rest)) => decode(Shape::SMALL, rest).and_then(|it| subscription(&it)),
        Some((2, rest)) => decode(Shape::ACK, rest)
            .and_then(|it| stream::verdicts(&it).ok())
            .map(|_| Verdict::Accepted),
        Some((3, rest)) => Some(round_trip(
            rest,
            |it| Snapshot::decode(str::from_utf8(it).ok()?),
            Snapshot::encode,
        )),
        _ => None,
    };
    verdict.unwrap_or(Verdict::Refused)
}

fn decode<T: Message + Default>(shape: Shape, bytes: &[u8]) -> Option<T> {
    shape.memory(bytes).ok().and_then(|_| T::decode(bytes).ok())
}

fn publish(request: v1::PublishRequest) -> Option<Verdict> {
    let mut records =
        request.messages.into_iter().map(|it| message::to_record(it, "id", Timestamp::EPOCH));
    records.all(|record| record.is_ok()).then_some(Verdict::Accepted)
}

fn subscription(wanted: &v1::Subscription) -> Option<Verdict> {
    let (settings, _) = labels::split(settings::initial(wanted, FeatureLevel::NEWEST).ok()?);
    Some(Policy::parse("queue", &settings).map_or(Verdict::Refused, |_| Verdict::Accepted))
}

fn seeds() -> Vec<Vec<u8>> {
    let attributes = [("ttl".to_owned(), "5".to_owned())].into();
    let message = v1::PubsubMessage { data: "data".into(), attributes, ..Default::default() };
    let subscription = v1::Subscription {
        filter:
            r#"attributes:a AND NOT (hasPrefix(attributes."b", "\u00e9") OR attributes.c != "d")"#
                .to_owned(),
        retry_policy: Some(v1::RetryPolicy {
            minimum_backoff: Some(Default::default()),
            maximum_backoff: None,
        }),
        ..Default::default()
    };
    let stream = v1::StreamingPullRequest {
        modify_deadline_ack_ids: vec!["A".repeat(70)],
        modify_deadline_seconds: vec![10],
        ..Default::default()
    };
    let seeds = [
        v1::PublishRequest { topic: "topic".to_owned(), messages: vec![message] }.encode_to_vec(),
        subscription.encode_to_vec(),
        stream.encode_to_vec(),
        b"99;7,0;a=b".to_vec(),
    ];
    (0..).zip(seeds).map(|(kind, seed)| [vec![kind], seed].concat()).collect()
}
