//! The decoders of this listener, for the fuzzer.

use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict};
use serde_json::json;

use crate::attributes::to_settings;
use crate::format::Parameters;
use crate::message::Attributes;
use crate::signature::Signature;
use crate::sns::filter::{Filter, Work};
use crate::sns::message::Message;
use crate::sns::query::Request;

/// All decoders.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "sqs-request",
        run: |bytes| request(bytes).map_or(Verdict::Refused, |()| Verdict::Accepted),
        seeds: || {
            let request = json!({
                "QueueUrl": "http://host/0/a%20b",
                "Attributes": {
                    "DelaySeconds": "1",
                    "RedrivePolicy": r#"{"deadLetterTargetArn":"arn:aws:sqs:r:0:d"}"#,
                },
                "MessageAttributes": { "a": { "DataType": "Binary.x", "BinaryValue": "AA==" } },
                "Entries": [{ "Id": "a", "MessageBody": "b", "DelaySeconds": 1 }],
            });
            vec![request.to_string().into_bytes()]
        },
        seal: None,
        // The base covers the most entries that a request can have.
        memory: MemoryLimit { base: 2 << 20, per_byte: 16 },
    },
    Decoder {
        name: "sqs-signature",
        run: |bytes| signature(bytes).map_or(Verdict::Refused, |_| Verdict::Accepted),
        seeds: || {
            vec![
                b"20260131T120000Z AWS4-HMAC-SHA256 Credential=id/20260131/r/sqs/aws4_request, \
                  SignedHeaders=host;x-amz-target, Signature=00ff"
                    .to_vec(),
            ]
        },
        seal: None,
        memory: MemoryLimit::FIELDS,
    },
    Decoder {
        name: "sns-request",
        run: |bytes| publication(bytes).map_or(Verdict::Refused, |()| Verdict::Accepted),
        seeds: || {
            vec![
                b"Action=Publish&TopicArn=arn%3Aaws%3Asns%3Ar%3A0%3At&Tags=&MessageStructure=json\
                  &Message=%7B%22default%22%3A%22a+b%22%7D&PublishBatchRequestEntries.member.1.Id=a\
                  &MessageAttributes.entry.1.Name=a&MessageAttributes.entry.1.Value.DataType=Number\
                  &MessageAttributes.entry.1.Value.StringValue=1"
                    .to_vec(),
            ]
        },
        seal: None,
        // The base covers the most parameters that a request can have.
        memory: MemoryLimit { base: 4 << 20, per_byte: 256 },
    },
    Decoder {
        name: "sns-filter-policy",
        run: |bytes| filter(bytes).map_or(Verdict::Refused, |_| Verdict::Accepted),
        seeds: || {
            let policy = json!({
                "a": { "b": [1, null, { "numeric": [">", 0, "<=", 5] }, { "cidr": "10.0.0.0/8" }] },
                "$or": [{ "c": [{ "wildcard": "a*b" }] }, { "d": [{ "anything-but": { "prefix": "x" } }] }],
            });
            vec![
                format!("{policy}\n{}", json!({ "a": [{ "b": "10.1.1.1" }], "d": "y" }))
                    .into_bytes(),
            ]
        },
        seal: None,
        memory: MemoryLimit { base: 64 << 10, per_byte: 256 },
    },
];

fn request(bytes: &[u8]) -> Option<()> {
    let mut request = Parameters::parse(bytes).ok()?;
    request.queue().ok()?;
    request.take_entries().ok()?;
    to_settings(&request.attributes, true).ok()?;
    Attributes::parse(request.message_attributes).ok().map(drop)
}

fn publication(bytes: &[u8]) -> Option<()> {
    Message::new(Request::parse(bytes).ok()?.message).ok().map(drop)
}

fn filter(bytes: &[u8]) -> Option<bool> {
    let (policy, message) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    Some(
        Filter::parse(policy).ok()?.accepts(&serde_json::from_str(message).ok()?, &Work::default()),
    )
}

fn signature(bytes: &[u8]) -> Option<bool> {
    let (time, authorization) = str::from_utf8(bytes).ok()?.split_once(' ')?;
    let head = http::Request::new(()).into_parts().0;
    Some(Signature::parse(authorization, time)?.verify("secret", &head, b""))
}
