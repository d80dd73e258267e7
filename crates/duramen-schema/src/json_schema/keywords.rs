//! Compares the keywords that can be decided without descending into other schemas.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Node;

/// A set of types, with a bit for each.
pub(super) type Types = u8;

pub(super) const ANY: Types = 0x7f;
const NULL: Types = 1;
const BOOLEAN: Types = 2;
const INTEGER: Types = 4;
const NUMBER: Types = INTEGER | 8;
const STRING: Types = 16;
pub(super) const ARRAY: Types = 32;
pub(super) const OBJECT: Types = 64;

/// Returns the types that a schema's own keywords allow.
pub(super) fn types(schema: &Value) -> Types {
    let listed = listed(schema).map(|all| all.iter().fold(0, |types, it| types | type_of(it)));
    if *schema == false { 0 } else { named_types(&schema["type"]) & listed.unwrap_or(ANY) }
}

fn named_types(names: &Value) -> Types {
    match (names.as_array(), names.as_str()) {
        (Some(all), _) => all.iter().fold(0, |types, it| types | named_types(it)),
        (_, Some("null")) => NULL,
        (_, Some("boolean")) => BOOLEAN,
        (_, Some("integer")) => INTEGER,
        (_, Some("number")) => NUMBER,
        (_, Some("string")) => STRING,
        (_, Some("array")) => ARRAY,
        (_, Some("object")) => OBJECT,
        _ => ANY,
    }
}

fn type_of(value: &Value) -> Types {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOLEAN,
        Value::Number(number) if number.as_f64().is_some_and(|it| it.fract() == 0.0) => INTEGER,
        Value::Number(_) => NUMBER & !INTEGER,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

fn listed(schema: &Value) -> Option<&[Value]> {
    schema.get("const").map(std::slice::from_ref).or(schema["enum"].as_array().map(Vec::as_slice))
}

/// Returns the types of the values that a keyword restricts; none if it is not compared here.
fn restricted(keyword: &str) -> Types {
    match keyword {
        "const" | "enum" | "not" | "if" | "$ref" | "$dynamicRef" => ANY,
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => NUMBER,
        "minLength" | "maxLength" | "pattern" => STRING,
        "minItems" | "maxItems" | "uniqueItems" | "contains" | "minContains" | "maxContains"
        | "unevaluatedItems" => ARRAY,
        "minProperties"
        | "maxProperties"
        | "required"
        | "dependencies"
        | "dependentRequired"
        | "dependentSchemas"
        | "propertyNames"
        | "unevaluatedProperties" => OBJECT,
        _ => 0,
    }
}

/// Returns the steps that it takes to compare a schema's own keywords.
pub(super) fn steps(schema: &Value) -> usize {
    let keywords = schema.as_object().into_iter().flatten();
    let steps = keywords.map(|(key, value)| match (key.as_str(), value) {
        // Each part of a pointer is copied and looked up.
        ("$ref", Value::String(pointer)) => 1 + pointer.len() / 8,
        _ if key == "type" || restricted(key) != 0 => size(value),
        _ => 1,
    });
    1 + steps.sum::<usize>()
}

fn size(value: &Value) -> usize {
    1 + match value {
        Value::String(text) => text.len() / 64,
        Value::Array(all) => all.iter().map(size).sum(),
        Value::Object(all) => all.iter().map(|(key, it)| key.len() / 64 + size(it)).sum(),
        _ => 0,
    }
}

/// Returns why a reader may reject a value that has one of the types and fits all the writers.
pub(super) fn problem(reader: Node<'_>, writers: &[Node<'_>], written: Types) -> Option<String> {
    if written & !types(reader.value) != 0 {
        let problem = match writers {
            _ if *reader.value == false => "it is not allowed",
            [] => "any value may have been written here; see additionalProperties",
            _ => "it allows fewer types",
        };
        return Some(problem.to_owned());
    }
    let mut keywords =
        reader.value.as_object()?.iter().filter(|(key, _)| restricted(key) & written != 0);
    keywords.find_map(|(keyword, value)| {
        let is_met = match keyword.as_str() {
            "required" => return missing_property(reader, writers),
            "$ref" if reader.target().is_some() => true,
            "uniqueItems" | "exclusiveMinimum" | "exclusiveMaximum" if *value == false => true,
            "minLength" | "minItems" | "minProperties" if *value == 0 => true,
            _ => writers.iter().any(|it| {
                it.value.get(keyword) == Some(value)
                    || is_wider(keyword, reader.value, it.value, written) == Some(true)
            }),
        };
        (!is_met).then(|| format!("its {keyword:?} may reject a written value"))
    })
}

/// A reader can use a property's default instead.
fn missing_property(reader: Node<'_>, writers: &[Node<'_>]) -> Option<String> {
    let written = writers.iter().filter_map(|it| it.get("required")).flat_map(Node::elements);
    let written: BTreeSet<_> = written.filter_map(|it| it.value.as_str()).collect();
    let mut required = reader.get("required")?.elements().filter_map(|it| it.value.as_str());
    let lacks_default = |name: &str| reader.value["properties"][name].get("default").is_none();
    let name = required.find(|name| !written.contains(name) && lacks_default(name))?;
    Some(format!("property \"{name:.100}\" is required, but may be missing"))
}

/// Whether a keyword of a reader allows all that a writer allows, if that is known.
fn is_wider(keyword: &str, reader: &Value, writer: &Value, types: Types) -> Option<bool> {
    let (read, written) = (&reader[keyword], &writer[keyword]);
    Some(match keyword {
        "const" | "enum" => {
            let allowed: BTreeSet<_> = listed(reader)?.iter().map(Value::to_string).collect();
            listed(writer)?
                .iter()
                .all(|it| type_of(it) & types == 0 || allowed.contains(&it.to_string()))
        }
        "minimum" | "exclusiveMinimum" => {
            let [read, written] =
                [reader, writer].map(|it| bound(&it["minimum"], &it["exclusiveMinimum"], 1.0));
            read <= written
        }
        "maximum" | "exclusiveMaximum" => {
            let [read, written] =
                [reader, writer].map(|it| bound(&it["maximum"], &it["exclusiveMaximum"], -1.0));
            read <= written
        }
        // The writer excludes whole types, and the reader only values of those.
        "not" if written.as_object()?.keys().eq(["type"]) && read.get("$ref").is_none() => {
            named_types(&read["type"]) & !named_types(&written["type"]) == 0
        }
        "multipleOf" => {
            let ratio = written.as_f64()? / read.as_f64()?;
            (ratio - ratio.round()).abs() <= 4.0 * f64::EPSILON * ratio
        }
        "dependencies" | "dependentRequired" | "dependentSchemas" => {
            read.as_object()?.iter().all(|(name, needs)| written[name] == *needs)
        }
        _ if keyword.starts_with("min") => read.as_f64()? <= written.as_f64()?,
        _ if keyword.starts_with("max") => read.as_f64()? >= written.as_f64()?,
        _ => return None,
    })
}

/// Returns a bound of numbers and whether it is exclusive, so that a stricter one is greater. In
/// draft 4, `exclusive` is a flag.
fn bound(inclusive: &Value, exclusive: &Value, sign: f64) -> Option<(f64, bool)> {
    let one = inclusive.as_f64().map(|it| (sign * it, *exclusive == true));
    let other = exclusive.as_f64().map(|it| (sign * it, true));
    if one < other { other } else { one }
}
