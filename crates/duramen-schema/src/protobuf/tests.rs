//! Tests of Protobuf's parsing and compatibility.

use super::*;
use crate::limits::{PROTOBUF_NAME_BYTES_MAX, PROTOBUF_RANGES_MAX};

fn parsed(text: &str) -> Result<Option<FileDescriptor>, RegistryError> {
    parse(&[Source { name: "own.proto", text }], &mut Budget::new())
}

fn file(text: &str) -> FileDescriptor {
    parsed(text).unwrap().unwrap()
}

fn message(fields: &str) -> FileDescriptor {
    let syntax = if fields.contains("required") { 2 } else { 3 };
    file(&format!(
        "syntax = 'proto{syntax}'; message M {{ {fields} }} message N {{}} enum E {{ A = 0; }}"
    ))
}

#[test]
fn fields_are_compared_by_number_and_encoding() {
    // Whether the second can read the first, and the reverse.
    for (first, second, expected) in [
        ("int32 a = 1;", "int64 b = 1; M c = 2;", [true, true]),
        ("int32 a = 1;", "optional E a = 1;", [true, true]),
        ("int32 a = 1;", "sint32 a = 1;", [false, false]),
        ("float a = 1;", "double a = 1;", [false, false]),
        ("int32 a = 1;", "repeated int32 a = 1;", [true, false]),
        ("string a = 1;", "repeated bytes a = 1;", [true, true]),
        ("M a = 1;", "N a = 1;", [false, false]),
        ("map<string, M> a = 1;", "map<string, M> b = 1;", [true, true]),
        ("map<string, M> a = 1;", "map<int32, M> a = 1;", [false, false]),
        ("map<string, M> a = 1; optional bool b = 2;", "", [true, true]),
        ("", "message Inner {}", [true, false]),
        ("", "required bool a = 1;", [false, true]),
        ("bool a = 1;", "oneof o { bool a = 1; bool b = 2; }", [true, true]),
        ("bool a = 1; bool b = 2;", "oneof o { bool a = 1; bool b = 2; }", [false, true]),
        ("oneof o { bool a = 1; }", "oneof o { bool a = 1; bool b = 2; }", [true, false]),
    ] {
        let (old, new) = (message(first), message(second));
        let found = [read_problems(&new, &old), read_problems(&old, &new)];
        assert_eq!(found.each_ref().map(Vec::is_empty), expected, "{first} {second} {found:?}");
    }
    assert_eq!(
        read_problems(&file("package b; message M {}"), &file("package a; message M {}")),
        ["message a.M is missing"]
    );
}

#[test]
fn change_in_an_imported_file_is_found() {
    let [old, new] = ["bool", "string"].map(|kind| {
        let part = format!("message P {{ optional {kind} a = 1; }}");
        let own = Source { name: "own", text: "import 'p'; message M { map<bool, P> p = 1; }" };
        parse(&[Source { name: "p", text: &part }, own], &mut Budget::new()).unwrap().unwrap()
    });
    assert_eq!(read_problems(&new, &old), ["field 1 of P has another type"]);
}

#[test]
fn invalid_file_is_rejected_with_its_cause() {
    for (text, cause) in [
        ("this is no schema", "own.proto:1:1"),
        ("word", "failed to decode"),
        ("message M { optional Missing a = 1; }", "Missing"),
        ("message M { optional M a = 1; optional M b = 1; }", "'1'"),
        ("import 'own.proto';", "no reference is named"),
    ] {
        let error = parsed(text).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn common_imports_custom_options_and_editions_need_no_reference() {
    let text = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto'; import 'google/type/money.proto';
        import 'confluent/meta.proto'; option java_package = 'a'; option (own) = 1;
        message M { google.protobuf.Timestamp a = 1; google.type.Money b = 2 [(confluent.field_meta) = { doc: 'b' }]; }";
    assert!(has_same_messages(&file(text), &file(&serialize(&file(text)))));
    assert!(!has_same_messages(&file(text), &file(&text.replace("b = 2", "c = 2"))));
    assert_eq!(parsed("edition = \"2023\"; message M { bool a = 1; }"), Ok(None));
}

#[test]
fn protobuf_schemas_have_limits() {
    for extra in [0, 1] {
        let numbers: Vec<_> = (1..=PROTOBUF_RANGES_MAX + extra).map(|it| it.to_string()).collect();
        for text in [
            ";".repeat(PROTOBUF_PARTS_MAX + extra),
            format!("package p; message {} {{}}", "M".repeat(PROTOBUF_NAME_BYTES_MAX - 2 + extra)),
            format!("message M {{ reserved {}; }}", numbers.join(",")),
        ] {
            assert_eq!(parsed(&text).is_ok(), extra == 0, "{text:.30}");
        }
    }
    let nested = |open: &str| open.repeat(20_000) + &"}".repeat(20_000);
    parsed(&nested("message M {")).unwrap_err();
    parsed(&format!("message M {{ {} }}", nested("optional group G = 1 {"))).unwrap_err();
    parsed(&format!("option (a) = {{ {} }};", nested("a {"))).unwrap();
}
