//! Removes the differences that Avro's libraries make when they read and print a schema.
//!
//! A serializer must find the schema that was registered from a file. Unlike Avro's "Parsing
//! Canonical Form", this keeps defaults, documentation and other attributes.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::{PRIMITIVES, defined_name, qualify, split, text, texts};
use crate::budget::Budget;
use crate::error::RegistryError;

/// Rewrites a type with full names, sorted aliases, and without attributes that have no effect.
pub(crate) fn normalize(
    value: &mut Value,
    namespace: &str,
    budget: &mut Budget,
) -> Result<(), RegistryError> {
    match value {
        Value::String(name) if PRIMITIVES.contains(&name.as_str()) => {}
        Value::String(name) => *name = qualify(name, namespace, budget)?,
        Value::Array(branches) => {
            branches.iter_mut().try_for_each(|branch| normalize(branch, namespace, budget))?;
        }
        Value::Object(object) => match text(object, "type")? {
            "record" | "error" | "enum" | "fixed" => named(object, namespace, budget)?,
            "array" => child(object, "items", namespace, budget)?,
            "map" => child(object, "values", namespace, budget)?,
            name if object.len() == 1 => {
                *value = Value::from(name);
                normalize(value, namespace, budget)?;
            }
            _ => child(object, "type", namespace, budget)?,
        },
        _ => {}
    }
    Ok(())
}

fn child(
    object: &mut Map<String, Value>,
    key: &str,
    namespace: &str,
    budget: &mut Budget,
) -> Result<(), RegistryError> {
    object.get_mut(key).map_or(Ok(()), |value| normalize(value, namespace, budget))
}

fn named(
    object: &mut Map<String, Value>,
    enclosing: &str,
    budget: &mut Budget,
) -> Result<(), RegistryError> {
    let name = defined_name(object, enclosing, budget)?;
    let namespace = split(&name).0;
    sort_aliases(object, namespace, budget)?;
    let fields = object.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten();
    for field in fields.filter_map(Value::as_object_mut) {
        child(field, "type", namespace, budget)?;
        sort_aliases(field, "", budget)?;
        if field.get("order").is_some_and(|order| order == "ascending") {
            field.remove("order");
        }
    }
    object.remove("namespace");
    object.insert("name".to_owned(), name.into());
    Ok(())
}

fn sort_aliases(
    object: &mut Map<String, Value>,
    namespace: &str,
    budget: &mut Budget,
) -> Result<(), RegistryError> {
    let aliases = texts(object, "aliases")?.into_iter().map(|it| qualify(it, namespace, budget));
    let aliases = aliases.collect::<Result<BTreeSet<_>, _>>()?;
    object.remove("aliases");
    if !aliases.is_empty() {
        object.insert("aliases".to_owned(), aliases.into_iter().collect());
    }
    Ok(())
}
