//! Tests of Protobuf's parsing and compatibility.

use super::*;
use crate::limits::{PROTOBUF_NAME_BYTES_MAX, PROTOBUF_RANGES_MAX, PROTOBUF_SHARED_OPTIONS_MAX};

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
        ("int32 a = 1;", "repeated int32 a = 1 [packed = false];", [true, true]),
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
fn imported_message_may_move_to_another_package() {
    let importing = |package: &str, name: &str, fields: &str| {
        let part = format!("package {package}; message {name} {{ {fields} }}");
        let field = |number| format!("optional {package}.{name} f{number} = {number};");
        let own = format!("import 'p'; message M {{ {} {} }}", field(1), field(2));
        let sources = [Source { name: "p", text: &part }, Source { name: "own", text: &own }];
        parse(&sources, &mut Budget::new()).unwrap().unwrap()
    };
    let fields = "optional bool a = 1; optional P b = 2;";
    let problems = |new| read_problems(&new, &importing("a", "P", fields));
    assert_eq!(problems(importing("b.c", "P", fields)), [""; 0]);
    let changed = problems(importing("b", "P", "optional string a = 1;"));
    assert_eq!(changed, ["field 1 of b.P has another type"]);
    assert_eq!(problems(importing("b", "Q", "optional bool a = 1;")).len(), 2);
    assert_eq!(problems(importing("b", "P", "")).len(), 2);
}

#[test]
fn invalid_file_is_rejected_with_its_cause() {
    for (text, cause) in [
        ("this is no schema", "own.proto:1:1"),
        ("message M { reserved 1 to max, 7; }", "overlap"),
        ("no schema\nedition = '2023';", "own.proto:1:1"),
        (&format!("extend {} {{}}", "a.".repeat(PROTOBUF_NAME_BYTES_MAX)), "too long"),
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
    assert!(has_same_messages(&file(text), &file(&serialize(&file(text), text).unwrap())));
    assert!(!has_same_messages(&file(text), &file(&text.replace("b = 2", "c = 2"))));
    assert_eq!(parsed("edition = \"2023\"; message M { bool a = 1; }"), Ok(None));
}

#[test]
fn protobuf_schemas_have_limits() {
    for extra in [0, 1] {
        let numbers: Vec<_> = (1..=PROTOBUF_RANGES_MAX + extra).map(|it| it.to_string()).collect();
        for text in [
            format!(
                "message M {{ extensions {} [(a) = 1]; }}",
                numbers[..PROTOBUF_SHARED_OPTIONS_MAX + extra].join("/* ; */,")
            ),
            format!(
                "message M {{ optional M {} = 1; }}",
                "a".repeat(PROTOBUF_NAME_BYTES_MAX + extra)
            ),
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

#[test]
fn files_that_protoc_accepts_are_not_rejected() {
    file(
        "import 'google/type/month.proto'; message M { optional google.type.Month a = 1 [default = MAY]; }",
    );
    file("/* a /* b */ option go_package = 'http://a/*'; // it's");
    for syntax in [2, 3] {
        let text = format!(
            "syntax = 'proto{syntax}'; message M {{ optional M a_b = 1; optional M aB = 2; }}"
        );
        assert_eq!(parsed(&text), Ok(None));
    }
}

#[test]
fn public_imports_are_passed_on_without_exponential_work() {
    let imports = |count| (0..count).map(|it| format!("import public '{it}';")).collect::<String>();
    let files: Vec<_> =
        (0..60).map(|it| (it.to_string(), format!("{} message M{it} {{}}", imports(it)))).collect();
    let mut sources: Vec<_> = files.iter().map(|(name, text)| Source { name, text }).collect();
    sources.push(Source { name: "last", text: "import public '59';" });
    sources.push(Source { name: "own", text: "import 'last'; message M { optional M0 a = 1; }" });
    assert!(parse(&sources, &mut Budget::new()).unwrap().is_some());
}

#[test]
fn descriptor_with_an_invalid_escape_is_rejected() {
    let mut descriptor =
        file("message M { optional bytes a = 1; }").file_descriptor_proto().clone();
    for (default, is_valid) in [(r"\377\\7", true), (r"\777", false), (r"\x€", false)] {
        descriptor.message_type[0].field[0].default_value = Some(default.into());
        assert_eq!(parsed(&BASE64_STANDARD.encode(descriptor.encode_to_vec())).is_ok(), is_valid);
    }
}

#[test]
fn declarations_count_with_the_length_of_their_scope() {
    let fields: String = (1..=100).map(|it| format!("optional bool f{it} = {it};")).collect();
    let is_parsed = |bytes| {
        let text = format!("package {}; message M {{ {fields} }}", "p".repeat(bytes));
        parse(&[Source { name: "own", text: &text }], &mut Budget::of(1_000)).is_ok()
    };
    assert_eq!([100, 500].map(is_parsed), [true, false]);
}
