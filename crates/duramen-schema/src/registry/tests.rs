//! Tests of the registry, with a topic in memory.

mod forms;
mod modes;

use std::collections::BTreeMap;

use serde_json::json;

use super::{Change, Deletion, Outcome, Registry, Shown};
use crate::error::RegistryError;
use crate::format::{Entry, Record, StoredVersion};
use crate::level::Level;
use crate::limits::{
    KEYS_MAX, NUMBER_MAX, REFERENCED_BYTES_MAX, REFERENCES_MAX, REGISTRY_BYTES_MAX,
    SCHEMA_BYTES_MAX, SKIPPED_IDS, SUBJECT_BYTES_MAX, SUBJECT_NAME_BYTES_MAX, VERSIONS_MAX,
};
use crate::schema::{Reference, Schema, SchemaId, SchemaType, Version};

type Stored = (Vec<u8>, Option<Vec<u8>>);

#[derive(Default)]
struct Topic {
    registry: Registry,
    records: Vec<Stored>,
}

impl Topic {
    fn change_in(&mut self, cluster: &str, change: Change) -> Result<Outcome, RegistryError> {
        let plan = self.registry.plan(change, cluster, &mut crate::Budget::new())?;
        for record in plan.records {
            self.records.push(record.encode());
            self.registry.apply(record);
        }
        assert!(self.registry.is_complete());
        Ok(plan.outcome)
    }

    fn change(&mut self, change: Change) -> Result<Outcome, RegistryError> {
        self.change_in("one", change)
    }

    fn register(&mut self, subject: &str, schema: Schema) -> Result<u32, RegistryError> {
        match self.change(Change::Register(subject.into(), schema))? {
            Outcome::Registered(id) => Ok(id.0),
            other => panic!("{other:?}"),
        }
    }

    fn delete(
        &mut self,
        subject: &str,
        version: Option<u32>,
        how: Deletion,
    ) -> Option<RegistryError> {
        self.change(Change::Delete(subject.into(), version.map(Version), how)).err()
    }

    fn remove(&mut self, subject: &str) {
        for how in [Deletion::Soft, Deletion::Permanent] {
            assert_eq!(self.delete(subject, None, how), None);
        }
    }

    fn set_level(&mut self, subject: Option<&str>, level: Level) {
        self.change(Change::SetLevel(subject.map(Into::into), Some(level))).unwrap();
    }

    fn versions(&self, subject: &str, shown: Shown) -> Vec<(u32, u32)> {
        self.registry.versions(subject, shown).map(|it| (it.version.0, it.id.0)).collect()
    }

    /// Applies the records from an offset that a compaction keeps if it also drops tombstones.
    fn read_compacted(&self, mut registry: Registry, from: usize) -> Registry {
        let last: BTreeMap<_, _> = self.records.iter().map(|it| &it.0).zip(0..).collect();
        for (offset, (key, value)) in self.records.iter().enumerate().skip(from) {
            if last[key] == offset && value.is_some() {
                registry.apply(Record::decode(key, value.as_deref()).unwrap());
            }
        }
        registry
    }
}

/// Returns a record with fields of type `int`. Those in upper case have a default.
fn avro(fields: &str) -> Schema {
    let field = |name: char| match name.is_uppercase() {
        true => json!({"name": name.to_ascii_lowercase(), "type": "int", "default": 0}),
        false => json!({"name": name, "type": "int"}),
    };
    let fields: Vec<_> = fields.chars().map(field).collect();
    let text = json!({"type": "record", "name": "R", "fields": fields}).to_string();
    Schema { text, ..Schema::default() }
}

/// Returns a schema without types.
fn protobuf(comment: impl std::fmt::Display) -> Schema {
    proto_file(format!("// {comment}"))
}

fn proto_file(text: impl ToString) -> Schema {
    Schema { kind: SchemaType::Protobuf, text: text.to_string(), references: Vec::new() }
}

fn largest(number: usize) -> Schema {
    protobuf(format!("{number:08}{}", " ".repeat(SCHEMA_BYTES_MAX - 11)))
}

fn referring(schema: Schema, subjects: impl IntoIterator<Item = impl ToString>) -> Schema {
    let reference =
        |subject: String| Reference { name: subject.clone(), subject, version: Version::LATEST };
    Schema {
        references: subjects.into_iter().map(|it| reference(it.to_string())).collect(),
        ..schema
    }
}

#[test]
fn equal_schemas_share_an_id_and_are_registered_once() {
    let mut topic = Topic::default();
    let ids = [("s", "a"), ("s", "aB"), ("t", "aB"), ("t", "a")]
        .map(|(subject, fields)| topic.register(subject, avro(fields)).unwrap());
    assert_eq!(ids, [1, 2, 2, 1]);
    let (written, spaced) = (topic.records.len(), avro("a").text.replace(',', " ,\n"));
    assert_eq!(topic.register("s", Schema { text: spaced, ..avro("") }), Ok(1));
    assert_eq!(topic.records.len(), written);
    assert_eq!(topic.versions("t", Shown::Live), [(1, 2), (2, 1)]);
    let look_up = |subject, fields| {
        topic
            .registry
            .look_up(subject, avro(fields), Shown::Live, &mut crate::Budget::new())
            .map(|it| it.version.0)
    };
    assert_eq!(look_up("t", "a"), Ok(2));
    assert_eq!(look_up("t", "b"), Err(RegistryError::UnknownSchema));
    assert_eq!(look_up("u", "a"), Err(RegistryError::UnknownSubject));
}

#[test]
fn each_level_checks_its_directions_and_versions() {
    // Earlier versions are `a` and `Ab`. The results are for the new schemas in this order.
    let schemas = ["AB", "Ab_", "b", "A", "aB", "B"];
    for (level, expected) in [
        (Level::None, [true; 6]),
        (Level::Backward, [true, false, true, true, true, true]),
        (Level::BackwardTransitive, [true, false, false, true, true, true]),
        (Level::Forward, [true, true, true, false, true, true]),
        (Level::ForwardTransitive, [true, true, false, false, true, false]),
        (Level::Full, [true, false, true, false, true, true]),
        (Level::FullTransitive, [true, false, false, false, true, false]),
    ] {
        let accepted = schemas.map(|fields| {
            let mut topic = Topic::default();
            topic.set_level(None, Level::None);
            assert_eq!(["a", "Ab"].map(|it| topic.register("s", avro(it))), [Ok(1), Ok(2)]);
            topic.set_level(Some("s"), level);
            let problems = topic
                .registry
                .incompatibilities("s", avro(fields), None, &mut crate::Budget::new())
                .unwrap();
            let result = topic.register("s", avro(fields));
            assert_eq!(result.is_err(), !problems.is_empty());
            result.is_ok()
        });
        assert_eq!(accepted, expected, "{level:?}");
    }
}

#[test]
fn other_types_are_checked_and_do_not_follow_avro() {
    let mut topic = Topic::default();
    let json = |text: &str| Schema { kind: SchemaType::Json, ..proto_file(text) };
    assert_eq!(topic.register("j", json(r#"{"type":"string","title":"t"}"#)), Ok(1));
    assert_eq!(topic.register("j", json(r#"{"title": "t", "type": "string"}"#)), Ok(1));
    assert!(matches!(
        topic.register("j", json(r#"{"type":"integer"}"#)),
        Err(RegistryError::Incompatible(_))
    ));
    for invalid in [json("{"), json("7"), proto_file(" "), proto_file("this is no schema")] {
        assert!(matches!(topic.register("k", invalid), Err(RegistryError::InvalidSchema(_))));
    }
    assert!(matches!(topic.register("j", avro("a")), Err(RegistryError::Incompatible(_))));
}

#[test]
fn deletion_is_first_soft_and_then_permanent() {
    use Deletion::{Permanent, Soft};
    let mut topic = Topic::default();
    assert_eq!(["a", "aB"].map(|it| topic.register("s", avro(it))), [Ok(1), Ok(2)]);
    topic.register("t", avro("a")).unwrap();
    topic.set_level(Some("s"), Level::Full);
    assert_eq!(
        topic.delete("s", Some(2), Permanent),
        Some(RegistryError::VersionNotDeleted(Version(2)))
    );
    assert_eq!(topic.delete("s", Some(Version::LATEST.0), Soft), None);
    assert_eq!(topic.delete("s", Some(2), Soft), Some(RegistryError::VersionDeleted(Version(2))));
    assert_eq!(topic.delete("s", Some(3), Soft), Some(RegistryError::UnknownVersion(Version(3))));
    assert_eq!(topic.versions("s", Shown::Deleted), [(2, 2)]);
    assert_eq!(topic.register("s", avro("aB")), Ok(2));
    assert_eq!(topic.versions("s", Shown::Live), [(1, 1), (3, 2)]);

    assert_eq!(topic.delete("s", None, Permanent), Some(RegistryError::SubjectNotDeleted));
    assert_eq!(topic.delete("s", None, Soft), None);
    assert_eq!(topic.delete("s", None, Soft), Some(RegistryError::SubjectDeleted));
    let subjects = |shown| topic.registry.subjects("", shown).collect::<String>();
    assert_eq!([Shown::Live, Shown::All, Shown::Deleted].map(subjects), ["t", "st", "s"]);
    topic.registry.schema(SchemaId(2)).unwrap();

    assert_eq!(topic.delete("s", None, Permanent), None);
    assert_eq!(topic.delete("s", None, Permanent), Some(RegistryError::UnknownSubject));
    assert_eq!([1, 2].map(|id| topic.registry.schema(SchemaId(id)).is_ok()), [true, false]);
    assert_eq!(topic.registry.own_level("s"), None);
}

#[test]
fn references_are_resolved_checked_and_protected() {
    let mut topic = Topic::default();
    let user = |text: &str| Schema { text: text.into(), ..Schema::default() };
    let list = || referring(user(r#"{"type":"array","items":"R"}"#), ["part"]);
    assert!(matches!(topic.register("s", list()), Err(RegistryError::InvalidSchema(_))));
    topic.set_level(Some("part"), Level::None);
    topic.register("part", avro("a")).unwrap();
    assert_eq!(topic.register("s", list()), Ok(2));
    assert_eq!(topic.registry.referrers("part", Version(1)).collect::<Vec<_>>(), [SchemaId(2)]);
    topic.register("part", avro("b")).unwrap();
    assert!(matches!(topic.register("s", list()), Err(RegistryError::Incompatible(_))));

    let referenced = Some(RegistryError::Referenced(Version(1)));
    assert_eq!(topic.delete("part", None, Deletion::Soft), referenced);
    assert_eq!(topic.delete("s", None, Deletion::Soft), None);
    assert_eq!(topic.delete("part", None, Deletion::Soft), None);
    assert_eq!(topic.delete("part", None, Deletion::Permanent), referenced);
    assert_eq!(topic.delete("s", None, Deletion::Permanent), None);
    assert_eq!(topic.delete("part", None, Deletion::Permanent), None);
}

#[test]
fn compaction_keeps_the_state_and_the_last_id() {
    let mut topic = Topic::default();
    topic.register("kept", avro("a")).unwrap();
    topic.register("gone", avro("b")).unwrap();
    let (stale, offset) = (topic.registry.clone(), topic.records.len());
    topic.remove("gone");
    topic.set_level(None, Level::Full);
    assert!(!topic.read_compacted(stale, offset).is_complete(), "it has missed tombstones");
    let rebuilt = topic.read_compacted(Registry::default(), 0);
    assert_eq!(rebuilt, topic.registry);
    topic.registry = rebuilt;
    assert_eq!(topic.register("gone", avro("b")), Ok(3));
}

#[test]
fn another_cluster_skips_ids_once() {
    let mut topic = Topic::default();
    topic.register("s", protobuf(0)).unwrap();
    topic.change_in("two", Change::SetLevel(None, Some(Level::Full))).unwrap();
    for (number, id) in [(0, 1), (1, SKIPPED_IDS + 2), (2, SKIPPED_IDS + 3)] {
        let outcome = topic.change_in("two", Change::Register("s".into(), protobuf(number)));
        assert_eq!(outcome, Ok(Outcome::Registered(SchemaId(id))));
    }
}

#[test]
fn records_have_fixed_bytes() {
    let mut topic = Topic::default();
    topic
        .register("a/b", Schema { text: r#"{"type": "int"}"#.into(), ..Schema::default() })
        .unwrap();
    topic.set_level(None, Level::FullTransitive);
    topic.remove("a/b");
    let line = |(key, value): &Stored| {
        let record = Record::decode(key, value.as_deref()).unwrap();
        assert_eq!(record.encode(), (key.clone(), value.clone()));
        String::from_utf8([key, &b" "[..], value.as_deref().unwrap_or(b"-")].concat()).unwrap()
    };
    let schema = concat!(
        r#"schema/1 {"fingerprint":"9d1389243ffaa5dfa3f193852f39b6359b33f54d3e0361e626461962dc61f728","#,
        r#""schema":{"type":"AVRO","text":"{\"type\": \"int\"}","references":[]}}"#
    );
    let expected = [
        schema,
        r#"version/1/a/b {"id":1,"deleted":false}"#,
        r#"counters {"cluster":"one","last_id":1,"keys":2}"#,
        r#"level/ "FULL_TRANSITIVE""#,
        r#"counters {"cluster":"one","last_id":1,"keys":3}"#,
        r#"version/1/a/b {"id":1,"deleted":true}"#,
        r#"counters {"cluster":"one","last_id":1,"keys":3}"#,
        "version/1/a/b -",
        "schema/1 -",
        r#"counters {"cluster":"one","last_id":1,"keys":1}"#,
    ];
    assert_eq!(topic.records.iter().map(line).collect::<Vec<_>>(), expected);
    for key in ["counters", "other", "schema/x", "version/1"] {
        Record::decode(key.as_bytes(), None).unwrap_err();
    }
}

#[test]
fn changes_and_their_results_have_fixed_bytes() {
    let schema = Schema {
        references: vec![Reference { name: "n".into(), subject: "r".into(), version: Version(7) }],
        ..proto_file("t")
    };
    let changes = [
        Change::Register("s".into(), schema),
        Change::Delete("s".into(), Some(Version(7)), Deletion::Permanent),
        Change::SetLevel(None, Some(Level::FullTransitive)),
    ];
    let expected = b"\0\x01s\x02\x01t\x01\x01n\x01r\x07\x01\x01s\x01\x07\x01\x02\0\x01\x06";
    assert_eq!(postcard::to_vec(&changes).unwrap(), expected);
    let results = [
        Ok(Outcome::Registered(SchemaId(7))),
        Ok(Outcome::Deleted(vec![Version(7)])),
        Ok(Outcome::LevelSet(Level::Backward)),
        Err(RegistryError::NumbersUsed),
    ];
    assert_eq!(postcard::to_vec(&results).unwrap(), [0, 0, 7, 0, 1, 1, 7, 0, 2, 1, 1, 15]);
}

#[test]
fn subjects_schemas_and_references_have_limits() {
    let mut topic = Topic::default();
    topic.register(&"s".repeat(SUBJECT_NAME_BYTES_MAX), largest(0)).unwrap();
    for subject in ["", "a\n", &"s".repeat(SUBJECT_NAME_BYTES_MAX + 1)] {
        assert_eq!(topic.register(subject, avro("a")), Err(RegistryError::InvalidSubject));
    }
    assert_eq!(
        topic.register("s", proto_file(largest(0).text + " ")),
        Err(RegistryError::TooLarge)
    );

    topic.register("0", protobuf("link")).unwrap();
    for link in 1..=REFERENCES_MAX + 1 {
        let result = topic.register(&link.to_string(), referring(protobuf("link"), [link - 1]));
        assert_eq!(result.is_ok(), link <= REFERENCES_MAX, "{link}");
    }
    let fitting = REFERENCED_BYTES_MAX / SCHEMA_BYTES_MAX;
    for count in 1..=fitting + 1 {
        topic.register(&format!("large{count}"), largest(count)).unwrap();
        let schema = referring(protobuf("all"), (1..=count).map(|it| format!("large{it}")));
        assert_eq!(topic.register("all", schema).is_ok(), count <= fitting, "{count}");
    }
}

#[test]
fn full_subject_is_rebuilt_and_can_be_deleted() {
    let mut topic = Topic::default();
    for number in 0..VERSIONS_MAX {
        topic.register("many", protobuf(number)).unwrap();
    }
    for number in 0..SUBJECT_BYTES_MAX / SCHEMA_BYTES_MAX {
        topic.register("large", largest(number)).unwrap();
    }
    topic.registry = topic.read_compacted(Registry::default(), 0);
    for subject in ["many", "large"] {
        assert_eq!(topic.register(subject, protobuf("more")), Err(RegistryError::SubjectFull));
        topic.remove(subject);
    }
    assert_eq!((topic.registry.keys(), topic.registry.bytes), (0, 0));
}

#[test]
fn full_registry_accepts_only_changes_that_need_no_room() {
    let mut topic = Topic::default();
    topic.registry.bytes = REGISTRY_BYTES_MAX - protobuf("a").bytes();
    topic.register("s", protobuf("a")).unwrap();
    assert_eq!(topic.register("s", protobuf("b")), Err(RegistryError::RegistryFull));
    let stored = Some(StoredVersion { id: SchemaId(1), deleted: false });
    for number in 3..KEYS_MAX {
        topic.registry.apply(Record(Entry::Version(number.to_string(), Version(1), stored)));
    }
    assert_eq!(topic.register("t", protobuf("a")), Ok(1));
    assert_eq!(topic.register("u", protobuf("a")), Err(RegistryError::RegistryFull));
    topic.remove("t");

    let mut topic = Topic::default();
    topic.registry.counters.last_id = SchemaId(NUMBER_MAX - 1);
    assert_eq!(topic.register("s", protobuf("a")), Ok(NUMBER_MAX));
    assert_eq!(topic.register("s", protobuf("b")), Err(RegistryError::NumbersUsed));
}

#[test]
fn recovered_part_of_a_compacted_log_is_served_and_its_ids_are_not_reused() {
    let mut topic = Topic::default();
    for number in 0..3 {
        topic.register("s", protobuf(number)).unwrap();
    }
    let mut recovered = Topic::default();
    for (key, value) in topic.records.iter().filter(|(key, _)| !key.starts_with(b"counters")) {
        recovered.registry.apply(Record::decode(key, value.as_deref()).unwrap());
    }
    assert!(!recovered.registry.is_complete());
    recovered.registry.accept_recovered("one");
    assert!(recovered.registry.is_complete());
    assert_eq!(recovered.register("s", protobuf(3)), Ok(SKIPPED_IDS + 4));
}

#[test]
fn nearest_reference_counts_and_none_stands_in_for_the_schema() {
    let mut topic = Topic::default();
    topic.register("default", proto_file("message A {}")).unwrap();
    topic.register("a", referring(protobuf("a"), ["default"])).unwrap();
    topic.register("default", proto_file("message A {} message B {}")).unwrap();
    let own = |kind| {
        referring(
            proto_file(format!("import 'default'; message M {{ optional {kind} a = 1; }}")),
            ["a", "default"],
        )
    };
    topic.register("s", own("B")).unwrap();
    for schema in [own("A"), proto_file("edition = '2023';")] {
        assert!(matches!(topic.register("s", schema), Err(RegistryError::Incompatible(_))));
    }
}
