//! Tests of modes and imports.

use super::*;
use crate::mode::Mode;

fn set(subject: Option<&str>, mode: Mode, is_forced: bool) -> Change {
    Change::SetMode { subject: subject.map(Into::into), mode: Some(mode), is_forced }
}

fn import(schema: Schema, id: u32, version: u32) -> Change {
    Change::Import("s".into(), schema, SchemaId(id), Some(Version(version)))
}

#[test]
fn import_keeps_numbers_and_never_replaces_a_schema() {
    let mut topic = Topic::default();
    for (change, is_accepted) in [
        (import(avro("a"), 70, 3), false),
        (set(None, Mode::Import, false), true),
        (import(avro("a"), 70, 3), true),
        (import(avro("a"), 70, 3), true),
        (import(avro("b"), 70, 4), false),
        (import(avro("b"), 71, 3), false),
        (import(avro("b"), NUMBER_MAX + 1, 4), false),
        (import(avro("b"), 7, 1), true),
        (import(avro("a"), 9, 5), true),
        (Change::Register("t".into(), avro("c")), false),
        (set(None, Mode::ReadWrite, false), true),
        (set(Some("s"), Mode::Import, false), false),
        (set(Some("s"), Mode::Import, true), true),
    ] {
        assert_eq!(topic.change(change.clone()).is_ok(), is_accepted, "{change:?}");
    }
    assert_eq!(topic.versions("s", Shown::Live), [(1, 7), (3, 70), (5, 9)]);
    for how in [Deletion::Soft, Deletion::Permanent] {
        assert_eq!(topic.delete("s", Some(5), how), None);
    }
    assert_eq!(["a", "aB"].map(|it| topic.register("t", avro(it))), [Ok(70), Ok(71)]);
    assert_eq!(topic.read_compacted(Registry::default(), 0), topic.registry);
    topic.remove("s");
    assert_eq!(topic.registry.mode(Some("s")), Mode::ReadWrite);
}

#[test]
fn read_only_subject_still_serves_its_serializers() {
    let mut topic = Topic::default();
    topic.register("s", avro("a")).unwrap();
    topic.change(set(Some("s"), Mode::ReadOnly, false)).unwrap();
    let refused = RegistryError::NotPermitted("the mode is READONLY".into());
    assert_eq!(["a", "aB"].map(|it| topic.register("s", avro(it))), [Ok(1), Err(refused.clone())]);
    assert_eq!(topic.delete("s", None, Deletion::Soft), Some(refused));
    assert_eq!(topic.register("t", avro("b")), Ok(2));
}

#[test]
fn stored_schema_that_does_not_parse_keeps_its_id_and_can_be_followed() {
    let (mut topic, broken) = (Topic::default(), proto_file("this is no schema"));
    for change in [
        set(None, Mode::Import, false),
        import(broken.clone(), 1, 1),
        set(None, Mode::ReadWrite, false),
    ] {
        topic.change(change).unwrap();
    }
    assert_eq!(
        *topic.registry.serialize(broken.clone().into(), &mut crate::Budget::new()).unwrap(),
        broken
    );
    assert_eq!(topic.register("s", broken), Ok(1));
    assert_eq!(topic.register("s", proto_file("message M {}")), Ok(2));
}

#[test]
fn modes_and_imports_have_fixed_bytes() {
    let (mut topic, changes) =
        (Topic::default(), [set(Some("s"), Mode::Import, true), import(proto_file("t"), 7, 8)]);
    assert_eq!(
        postcard::to_vec(&changes).unwrap(),
        b"\x03\x01\x01s\x01\x02\x01\x04\x01s\x02\x01t\0\x07\x01\x08"
    );
    let results =
        [topic.change(changes[0].clone()), Err(RegistryError::NotPermitted(String::new()))];
    assert_eq!(postcard::to_vec(&results).unwrap(), [0, 3, 0, 1, 16, 0]);
    assert_eq!(topic.records[0], ("mode/s".into(), Some("\"IMPORT\"".into())));
}
