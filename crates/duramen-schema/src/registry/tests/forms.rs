//! Tests of the spellings of Protobuf schemas, and of `normalize`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;
use prost_types::FileDescriptorProto;

use super::*;
use crate::Budget;

const FILE: &str = "syntax = 'proto3'; package p; import 'google/type/date.proto';
import public 'google/protobuf/empty.proto'; option java_package = 'a\"ä'; option optimize_for = SPEED;
message M { reserved 20 to 22, 30; reserved 'old'; message First {} map<string, E> a = 1; message N {}
optional N b_c = 2 [deprecated = true, json_name = 'x']; repeated int32 d = 3 [packed = false];
oneof o { google.type.Date e = 4; bytes f = 5; } map<bool, N> g = 6; enum E { Z = 0; A = -1; reserved 7; } }
service S { rpc Get(stream M) returns (M); }";

const PROTO2: &str = r"message M { required string a = 1 [default = 'a\n']; extensions 100 to max;
optional bytes b = 2 [default = 'b']; optional E c = 3 [default = B]; optional double d = 4 [default = -1.5]; }
enum E { option allow_alias = true; A = 1; B = 1 [deprecated = true]; } extend M { optional M e = 100; }";

impl Topic {
    fn register_form(&mut self, subject: &str, schema: Schema, normalize: bool) -> u32 {
        match self.change(Change::RegisterForm { subject: subject.into(), schema, normalize }) {
            Ok(Outcome::Registered(id)) => id.0,
            other => panic!("{other:?}"),
        }
    }

    fn set_normalize(&mut self, subject: Option<&str>, normalize: bool) {
        let subject = subject.map(Into::into);
        self.change(Change::SetNormalize { subject, normalize, level: None }).unwrap();
    }
}

fn descriptor(text: &str) -> Schema {
    let schema = Registry::default().serialize(proto_file(text).into(), &mut Budget::new());
    Schema::clone(&schema.unwrap())
}

fn as_text(schema: Schema) -> Schema {
    Schema::clone(&Registry::default().as_text(schema.into(), &mut Budget::new()))
}

#[test]
fn text_and_descriptor_get_one_id_in_all_subjects() {
    for text in [FILE, PROTO2] {
        let mut topic = Topic::default();
        let printed = as_text(descriptor(text));
        assert!(printed.text.starts_with("syntax = "), "{}", printed.text);
        let spaced = proto_file(text.replace(';', " ; // a comment\n"));
        for schema in [descriptor(text), proto_file(text), spaced, printed] {
            let ids = ["s", "t"].map(|it| topic.register_form(it, schema.clone(), false));
            assert_eq!(ids, [1, 1], "{}", schema.text);
        }
        assert_eq!(topic.versions("s", Shown::All), [(1, 1)]);
        assert_eq!(topic.read_compacted(Registry::default(), 0), topic.registry);
        ["s", "t"].into_iter().for_each(|it| topic.remove(it));
        assert_eq!(topic.register_form("s", proto_file(text), false), 2);
    }
}

/// In each line, `=` means one id, `~` one id only with `normalize`, and `!` two ids.
const PAIRS: &str = "\
message M { M a = 1; } <=> message M { .M a = 0x1 [json_name = 'a']; }
option go_package = 'a'; option (b) = 1; <=> option (b)=1; option go_package = \"a\";
option (b) = { c: 1 }; <=> option (b) = {c:1};
message M { bool a = 1; bool b = 2; } <~> message M { bool b = 2; bool a = 1; }
message M { oneof x { M a = 1; } oneof y { M b = 2; } } <~> message M { oneof y { M b = 2; } oneof x { M a = 1; } }
message M { map<bool, M> a = 1; map<bool, M> b = 2; } <~> message M { map<bool, M> b = 2; map<bool, M> a = 1; }
enum E { A = 0; B = 1; C = 2; } enum F { D = 0; } <~> enum F { D = 0; } enum E { A = 0; C = 2; B = 1; }
import public 'google/type/date.proto'; import 'google/type/money.proto'; <~> import 'google/type/money.proto'; import public 'google/type/date.proto';
message M { oneof x { M a = 1; } oneof y { M b = 2; } } <!> message M { oneof y { M a = 1; } oneof x { M b = 2; } }
message M {} message N {} <!> message N {} message M {}
message M { message A {} message B {} } <!> message M { message B {} message A {} }
message M { bool a = 1; } <!> message M { optional bool a = 1; }
message M { bool a = 1 [(tag) = 'secret']; } <!> message M { bool a = 1; }
option (b) = { c: 1 }; <!> option (b) = { c: 2 };
option go_package = 'a'; <!> option go_package = 'b';";

#[test]
fn normalize_ignores_only_the_order_that_records_do_not_depend_on() {
    for line in PAIRS.lines() {
        let relations = [(" <=> ", [1, 1]), (" <~> ", [2, 1]), (" <!> ", [2, 2])];
        let (sign, expected) = relations.into_iter().find(|it| line.contains(it.0)).unwrap();
        let [one, other] = <[_; 2]>::from(line.split_once(sign).unwrap())
            .map(|it| proto_file(format!("syntax = 'proto3'; {it}")));
        for subject in ["s", "t"] {
            let ids = [false, true].map(|normalize| {
                let mut topic = Topic::default();
                topic.set_level(None, Level::None);
                topic.register_form("s", one.clone(), false);
                topic.register_form(subject, other.clone(), normalize)
            });
            assert_eq!(ids, expected, "{line}");
        }
    }
}

#[test]
fn setting_applies_by_subject_and_ends_with_the_level_or_the_subject() {
    let mut topic = Topic::default();
    let [ab, ba] = ["optional M a = 1; optional M b = 2;", "optional M b = 2; optional M a = 1;"]
        .map(|it| proto_file(format!("message M {{ {it} }}")));
    topic.set_normalize(None, true);
    assert_eq!(topic.records[0], (b"normalize/".to_vec(), Some(b"true".to_vec())));
    ["t", "u"].into_iter().for_each(|it| topic.set_normalize(Some(it), false));
    topic.register_form("s", ab, false);
    assert_eq!(["s", "t"].map(|it| topic.register_form(it, ba.clone(), false)), [1, 2]);
    assert_eq!(topic.read_compacted(Registry::default(), 0), topic.registry);
    topic.remove("t");
    topic.change(Change::SetLevel(Some("u".into()), None)).unwrap();
    assert_eq!(["t", "u"].map(|it| topic.registry.normalize(Some(it))), [Some(true); 2]);
}

#[test]
fn earlier_schemas_keep_their_ids_and_are_recognized() {
    let mut topic = Topic::default();
    let spellings = [descriptor(FILE), proto_file(FILE)];
    assert_eq!(spellings.clone().map(|it| topic.register("s", it)), [Ok(1), Ok(2)]);
    assert!(topic.registry.forms.is_empty());
    let (written, printed) = (topic.records.len(), as_text(descriptor(FILE)));
    assert_eq!(spellings.map(|it| topic.register_form("s", it, true)), [1, 2]);
    assert_eq!(topic.register_form("s", printed.clone(), false), 2);
    topic.change(Change::Import("s".into(), printed, SchemaId(1), Some(Version(1)))).unwrap();
    assert_eq!(topic.records.len(), written);
}

#[test]
fn search_among_earlier_schemas_is_limited() {
    let mut topic = Topic::default();
    let file =
        |number| proto_file(format!("package p{number};{}", " ".repeat(SCHEMA_BYTES_MAX - 20)));
    for number in 1..=16 {
        topic.register("s", file(number)).unwrap();
    }
    let respelled = |number| proto_file(format!("package  p{number};"));
    assert_eq!([16, 1].map(|it| topic.register_form("s", respelled(it), false)), [16, 17]);
}

#[test]
fn look_up_prefers_the_version_with_the_same_options() {
    let mut topic = Topic::default();
    let file = |name| format!("option go_package = '{name}'; message M {{}}");
    assert_eq!(["a", "b"].map(|it| topic.register_form("s", proto_file(file(it)), false)), [1, 2]);
    let found =
        topic.registry.look_up("s", descriptor(&file("a")), Shown::Live, &mut Budget::new());
    assert_eq!(found.unwrap().id, SchemaId(1));
}

#[test]
fn descriptor_without_an_equal_text_stays_as_it_is() {
    let plain = descriptor("message M { optional M a = 1; }");
    let bytes = BASE64_STANDARD.decode(&plain.text).unwrap();
    // The file's options, with the value 1 for the extension 50,000.
    let custom = [&bytes[..], &[0x42, 4, 0x80, 0xb5, 0x18, 1]].concat();
    let mut misnamed = FileDescriptorProto::decode(&*bytes).unwrap();
    misnamed.message_type[0].field[0].name = Some("b = 2; optional M a".into());
    let [custom, misnamed] =
        [custom, misnamed.encode_to_vec()].map(|it| proto_file(BASE64_STANDARD.encode(it)));
    let group = descriptor("message M { optional group G = 1 {} }");
    for schema in [&custom, &misnamed, &group] {
        assert_eq!(as_text(schema.clone()), *schema);
    }
    let mut topic = Topic::default();
    assert_eq!([plain, custom].map(|it| topic.register_form("s", it, true)), [1, 2]);
}

#[test]
fn forms_and_their_changes_have_fixed_bytes() {
    let mut topic = Topic::default();
    let text = "message M { optional M b = 2; optional M a = 1; }";
    topic.register_form("s", proto_file(text), false);
    let stored: serde_json::Value =
        serde_json::from_slice(topic.records[0].1.as_ref().unwrap()).unwrap();
    let written = "f58936c6fde04432b682bae9268677270ae72f7b7da9b0ab00ee6a25034fbb4c";
    let sorted = "954b6eaf379d808a51c78ae3fe41966e601e9b99e40e099aef96a5544c44eccc";
    assert_eq!(stored["forms"], json!({"written": written, "sorted": sorted}));
    let changes = [
        Change::RegisterForm { subject: "s".into(), schema: proto_file("t"), normalize: true },
        Change::SetNormalize { subject: None, normalize: true, level: Some(Level::Backward) },
    ];
    let expected = b"\x06\x01s\x02\x01t\0\x01\x07\0\x01\x01\x01";
    assert_eq!(postcard::to_vec(&changes).unwrap(), expected);
}
