//! Tests of Avro's rules, and of hostile schemas.

use serde_json::{Value, json};

use super::{Types, read_problems};
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::{AVRO_NAME_BYTES_MAX, PROBLEMS_MAX};
use crate::schema::Schema;

fn parse(schema: &Value) -> Result<Types, RegistryError> {
    Types::parse([schema.to_string().as_str()].into_iter(), &mut Budget::new())
}

fn problems(reader: &Value, writer: &Value) -> Result<Vec<String>, RegistryError> {
    read_problems(&parse(reader).unwrap(), &parse(writer).unwrap(), &mut Budget::new())
}

fn record(name: &str, fields: Value) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

fn with_field(kind: Value) -> Value {
    record("R", json!([{"name": "a", "type": kind}]))
}

fn enumeration(symbols: &[&str]) -> Value {
    json!({"type": "enum", "name": "E", "symbols": symbols})
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, RegistryError>, part: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(part), "{error}");
}

#[test]
fn readers_follow_the_rules_of_schema_resolution() {
    let fixed = |size| json!({"type": "fixed", "name": "F", "size": size});
    let array = |items| json!({"type": "array", "items": items});
    let map = |values| json!({"type": "map", "values": values});
    let list = |value| {
        record("L", json!([{"name": "v", "type": value}, {"name": "next", "type": ["null", "L"]}]))
    };
    let empty = || record("R", json!([]));
    let in_namespace = |name, kind| record(name, json!([{"name": "a", "type": kind}]));
    // Two schemas, whether the first reads the second, and whether the second reads the first.
    let cases = [
        (json!("long"), json!("int"), true, false),
        (json!("float"), json!("long"), true, false),
        (json!("double"), json!("float"), true, false),
        (json!("bytes"), json!("string"), true, true),
        (json!("boolean"), json!("int"), false, false),
        (json!({"type": "int", "logicalType": "date"}), json!("int"), true, true),
        (json!(["null", "long"]), json!("int"), true, false),
        (json!(["null", "int", "string"]), json!(["string", "null"]), true, false),
        (json!("long"), json!(["int", "long"]), true, true),
        (array("long"), array("int"), true, false),
        (map("long"), map("int"), true, false),
        (array("int"), map("int"), false, false),
        (fixed(4), fixed(8), false, false),
        (enumeration(&["A", "B"]), enumeration(&["B"]), true, false),
        (
            json!({"type": "enum", "name": "E", "symbols": ["A"], "default": "A"}),
            enumeration(&["A", "B"]),
            true,
            true,
        ),
        (empty(), with_field(json!("int")), true, false),
        (empty(), record("R", json!([{"name": "a", "type": "int", "default": 1}])), true, true),
        (
            record("R", json!([{"name": "b", "aliases": ["a"], "type": "int"}])),
            with_field(json!("int")),
            true,
            false,
        ),
        (
            json!({"type": "record", "name": "S", "aliases": ["R"], "fields": []}),
            empty(),
            true,
            false,
        ),
        (record("x.R", json!([])), record("y.R", json!([])), true, true),
        (record("E", json!([])), enumeration(&["A"]), false, false),
        (list("long"), list("int"), true, false),
        (
            json!([in_namespace("x.R", "int"), in_namespace("y.R", "string")]),
            in_namespace("y.R", "string"),
            true,
            false,
        ),
    ];
    for (first, second, reads, is_read) in cases {
        let can_read = |reader, writer| problems(reader, writer).unwrap().is_empty();
        assert!(can_read(&first, &first), "{first}");
        let found = (can_read(&first, &second), can_read(&second, &first));
        assert_eq!(found, (reads, is_read), "{first} and {second}");
    }
}

#[test]
fn type_is_compared_wherever_it_is_defined() {
    let field = |name: &str, kind: Value| json!({"name": name, "type": kind});
    let old = record("R", json!([field("a", enumeration(&["A", "B"])), field("b", json!("E"))]));
    let new = |symbols| record("R", json!([field("b", enumeration(symbols))]));
    assert_eq!(problems(&new(&["A", "B"]), &old).unwrap(), [""; 0]);
    let expected = "field b of R: enum E lacks B and a default";
    assert_eq!(problems(&new(&["A"]), &old).unwrap(), [expected]);
}

#[test]
fn invalid_schemas_are_rejected() {
    let field = json!({"name": "a", "type": "int"});
    for (schema, part) in [
        (json!(7), "a type must be"),
        (json!("Unknown"), "not defined"),
        (json!({"type": "array"}), "\"items\" is missing"),
        (json!({"type": "fixed", "name": "F", "size": -1}), "size"),
        (json!(["int", "int"]), "twice"),
        (json!(["int", ["null"]]), "contain a union"),
        (record("a-b", json!([])), "not a name"),
        (record("int", json!([])), "already defined"),
        (with_field(record("R", json!([]))), "already defined"),
        (record("R", json!([field, field])), "twice"),
        (enumeration(&["A", "A"]), "twice"),
        (json!({"type": "enum", "name": "E", "symbols": ["A"], "default": "B"}), "default"),
    ] {
        assert_invalid(parse(&schema), part);
    }
}

#[test]
fn default_that_does_not_fit_is_accepted_but_fills_no_missing_field() {
    let default =
        |name, kind, value| record(name, json!([{"name": "a", "type": kind, "default": value}]));
    let inner = || record("S", json!([{"name": "a", "type": "int"}]));
    for (kind, value, fits) in [
        (json!("int"), json!(1_u64 << 31), false),
        (json!("string"), Value::Null, false),
        (json!({"type": "array", "items": "int"}), json!([1, "2"]), false),
        (inner(), json!({}), false),
        (default("S", json!("string"), Value::Null), json!({}), false),
        (json!(["string", "null"]), Value::Null, true),
        (inner(), json!({"a": 1}), true),
    ] {
        let schema = default("R", kind, value);
        assert_eq!(problems(&schema, &schema).unwrap(), [""; 0]);
        assert_eq!(
            problems(&schema, &record("R", json!([]))).unwrap().is_empty(),
            fits,
            "{schema}"
        );
        let sent = Schema { text: schema.to_string(), ..Schema::default() };
        assert_eq!(
            crate::Registry::default().check_defaults(sent, &mut Budget::new()).is_ok(),
            fits,
            "{schema}"
        );
    }
}

#[test]
fn memory_of_a_parsed_schema_is_limited() {
    let fingerprint =
        |text: String| Schema { text, ..Schema::default() }.fingerprint(&mut Budget::new());
    let nested = format!("{}0{}", "[".repeat(100), "]".repeat(100));
    let text = format!(r#"{{"type":"int","x":[{}]}}"#, vec![nested; 5_000].join(","));
    assert_invalid(fingerprint(text), "too many lists");
    let fields = (0..34_000).map(|it| json!({"name": format!("f{it}"), "type": "int"}));
    fingerprint(record("R", fields.collect()).to_string()).unwrap();
}

#[test]
fn fingerprint_ignores_spelling_but_not_defaults_or_documentation() {
    let fingerprint = |text: &str| {
        Schema { text: text.into(), ..Schema::default() }.fingerprint(&mut Budget::new()).unwrap()
    };
    let file = r#"{"namespace": "n", "name": "R", "type": "record", "aliases": ["B", "A"], "fields": [
        {"name": "a", "type": {"type": "string"}, "default": "x", "order": "ascending"},
        {"name": "b", "type": ["null", "R"], "aliases": []}]}"#;
    let printed = r#"{"type":"record","name":"n.R","fields":[{"name":"a","type":"string",
        "default":"x"},{"name":"b","type":["null","n.R"]}],"aliases":["n.A","n.B"]}"#;
    assert_eq!(fingerprint(file), fingerprint(printed));
    for (old, new) in [("\"x\"", "\"y\""), ("\"n\"", "\"m\""), ("\"order\"", "\"doc\"")] {
        assert_ne!(fingerprint(file), fingerprint(&file.replace(old, new)), "{new}");
    }
}

#[test]
fn nesting_and_names_of_avro_schemas_are_limited() {
    let parse_text = |text: String| Types::parse([text.as_str()].into_iter(), &mut Budget::new());
    let nested = |depth| {
        format!("{}\"int\"{}", r#"{"type":"array","items":"#.repeat(depth), "}".repeat(depth))
    };
    parse_text(nested(127)).unwrap();
    assert_invalid(parse_text(nested(40_000)), "recursion limit");
    parse(&record(&"a".repeat(AVRO_NAME_BYTES_MAX), json!([]))).unwrap();
    assert_invalid(parse(&record(&"a".repeat(AVRO_NAME_BYTES_MAX + 1), json!([]))), "a name has");
}

#[test]
fn long_chain_of_types_that_doubles_at_each_link_is_compared() {
    let chain = |end: &str| {
        let link = |number: usize| {
            let next = if number == 0 { end.to_owned() } else { format!("R{}", number - 1) };
            let fields = json!([{"name": "a", "type": next}, {"name": "b", "type": next}]);
            record(&format!("R{number}"), fields)
        };
        let unread = |number| json!({"name": format!("{end}{number}"), "type": ["null", link(number)], "default": null});
        let last = json!({"name": "last", "type": "R4999"});
        record("Top", (0..5_000).map(unread).chain([last]).collect())
    };
    assert_eq!(problems(&chain("long"), &chain("int")).unwrap(), [""; 0]);
    assert_eq!(problems(&chain("int"), &chain("long")).unwrap().len(), 1);
}

#[test]
fn schemas_that_need_too_many_steps_are_rejected() {
    let symbols = |number| json!({"type": "enum", "name": format!("E{number}"), "symbols": []});
    let wide: Value = (0..2_100).map(symbols).collect();
    assert_invalid(problems(&wide, &wide), "too many steps");

    // Both records accept every level of the default but the last.
    let inner = record("B", json!([{"name": "a", "type": ["A", "B"]}]));
    let outer = record("A", json!([{"name": "a", "type": ["A", inner]}]));
    let default = (0..60).fold(json!(1), |value, _| json!({"a": value}));
    let schema = record("R", json!([{"name": "a", "type": outer, "default": default}]));
    assert_invalid(parse(&schema), "too many steps");
}

#[test]
fn only_the_first_incompatibilities_are_reported() {
    let fields = (0..=PROBLEMS_MAX).map(|it| json!({"name": format!("f{it}"), "type": "int"}));
    let found = problems(&record("R", fields.collect()), &record("R", json!([]))).unwrap();
    assert_eq!(found.len(), PROBLEMS_MAX);
}
