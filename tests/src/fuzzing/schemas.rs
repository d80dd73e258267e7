//! Decoders of the schema registry: requests, schemas, Avro values, and the records of its topic.
//! Also the searches of the JSON API, which shares its crate.

use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict, round_trip};
use duramen_schema::{Budget, Change, Record, Registry, Schema, SchemaType, Shown, Version};
use serde_json::json;

use super::queue::verdict;

const AVRO: &str = r#"{"type":"record","name":"R","namespace":"n","aliases":["Q"],"fields":[
    {"name":"a","type":["null","R"],"default":null,"aliases":["z"],"order":"ascending"},
    {"name":"b","type":{"type":"enum","name":"E","symbols":["A","B"],"default":"A"},"default":"B"},
    {"name":"c","type":{"type":"map","values":{"type":"array","items":"long"}},"default":{"k":[1]}},
    {"name":"d","type":{"type":"fixed","name":"m.F","size":4}}]}"#;

const JSON: &str = r##"{"type":"object","required":["a"],"patternProperties":{"^x":{"minimum":1}},"properties":{
"a":{"oneOf":[{"enum":[1,"b"]},{"items":{"$ref":"#"}}]},"b":{"allOf":[{"items":[false]}]}}}"##;

const PROTOBUF: &str = "package p; import 'google/type/date.proto'; enum E { A = 0; }
message M { reserved 9; required E a = 1 [default = A]; map<bool, M> b = 2;
oneof o { google.type.Date c = 3 [(d) = { e: 1 }]; } }";

/// The parsers have their own schemas.
const PARSER_MEMORY: MemoryLimit = MemoryLimit { base: 16 << 20, per_byte: 4 << 10 };

pub(super) const DECODERS: &[Decoder] = &[
    Decoder {
        name: "schema-request",
        run: |bytes| verdict(duramen_http::read_schema(bytes).is_some()),
        seeds: || {
            let references = json!([{"name": "n", "subject": "s", "version": -1}]);
            let request = json!({"schema": "{}", "schemaType": "JSON", "references": references});
            vec![request.to_string().into_bytes()]
        },
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "schema-json",
        run: |bytes| check(SchemaType::Json, JSON, bytes),
        seeds: || vec![JSON.into()],
        seal: None,
        memory: PARSER_MEMORY,
    },
    Decoder {
        name: "schema-protobuf",
        run: |bytes| check(SchemaType::Protobuf, PROTOBUF, bytes),
        seeds: || {
            let descriptor = Registry::default()
                .serialize(schema(SchemaType::Protobuf, PROTOBUF).into(), &mut Budget::new());
            descriptor.iter().map(|it| it.text.as_str()).chain([PROTOBUF]).map(Into::into).collect()
        },
        seal: None,
        memory: PARSER_MEMORY,
    },
    Decoder {
        name: "schema-avro",
        run: |bytes| check(SchemaType::Avro, AVRO, bytes),
        seeds: || vec![AVRO.into()],
        seal: None,
        // A name of one letter can stand for a full name of 512 bytes.
        memory: MemoryLimit { base: 128 << 10, per_byte: 1 << 10 },
    },
    Decoder {
        name: "schema-value",
        run: value,
        seeds: || vec![b"\x00\x02\x02\x02k\x02\x02\x00\x00abcd".into()],
        seal: None,
        // A byte can stand for a field with its name.
        memory: MemoryLimit { base: 128 << 10, per_byte: 1 << 10 },
    },
    Decoder {
        name: "http-search",
        run: |bytes| verdict(duramen_http::read_search(bytes)),
        seeds: || {
            vec!["partition=0,2-4&position=0:7&filter=value.a.0.b+contains+1||!key+exists".into()]
        },
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "schema-record",
        run: |bytes| round_trip(bytes, decode, encode),
        seeds: || register(SchemaType::Avro, AVRO).unwrap_or_default().iter().map(encode).collect(),
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
];

fn schema(kind: SchemaType, text: &str) -> Schema {
    Schema { kind, text: text.to_owned(), ..Schema::default() }
}

fn register(kind: SchemaType, text: &str) -> Option<Vec<Record>> {
    let plan = Registry::default().plan(
        Change::RegisterForm { subject: "s".into(), schema: schema(kind, text), normalize: true },
        "cluster",
        &mut Budget::new(),
    );
    plan.ok().map(|plan| plan.records)
}

/// An accepted schema must be found again, and must be able to read its own data.
fn check(kind: SchemaType, other: &str, bytes: &[u8]) -> Verdict {
    let (text, mut registry) = (String::from_utf8_lossy(bytes), Registry::default());
    let Some(records) = register(kind, &text) else { return Verdict::Refused };
    records.into_iter().for_each(|record| registry.apply(record));
    let problems = |text| {
        registry.incompatibilities(
            "s",
            schema(kind, text),
            Some(Version::LATEST),
            &mut Budget::new(),
        )
    };
    drop(problems(other));
    if !registry.is_complete()
        || registry.look_up("s", schema(kind, &text), Shown::Live, &mut Budget::new()).is_err()
    {
        return Verdict::Broken("a registered schema is not found");
    }
    let served = registry.as_text(schema(kind, &text).into(), &mut Budget::new());
    if registry.look_up("s", Schema::clone(&served), Shown::Live, &mut Budget::new()).is_err() {
        return Verdict::Broken("the text of a descriptor is not found");
    }
    match problems(&text) {
        Ok(found) if !found.is_empty() => Verdict::Broken("a schema does not fit itself"),
        _ => Verdict::Accepted,
    }
}

/// A decoded value must be JSON.
fn value(bytes: &[u8]) -> Verdict {
    let Ok(Some(decoder)) =
        Registry::default().decoder(&schema(SchemaType::Avro, AVRO), &mut Budget::new())
    else {
        return Verdict::Broken("the schema has no decoder");
    };
    match decoder
        .decode(bytes, duramen_schema::Form::Readable)
        .map(|text| serde_json::from_str::<serde_json::Value>(&text))
    {
        Some(Ok(_)) => Verdict::Accepted,
        Some(Err(_)) => Verdict::Broken("a decoded value is not JSON"),
        None => Verdict::Refused,
    }
}

/// The input is a key, and optionally a line feed and a value.
fn decode(bytes: &[u8]) -> Option<Record> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    Record::decode(parts.next()?, parts.next()).ok()
}

fn encode(record: &Record) -> Vec<u8> {
    let (key, value) = record.encode();
    [key].into_iter().chain(value).collect::<Vec<_>>().join(&b'\n')
}
