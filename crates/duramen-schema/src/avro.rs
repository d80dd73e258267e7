//! Avro schemas, by version 1.12 of the specification.
//!
//! Named types form a graph that may have cycles and long chains, so types are kept in a table and
//! refer to each other by index. Only JSON is walked recursively, because its depth is limited.

mod decode;
mod json;
mod logical;
mod normal;
mod parse;
mod resolve;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::{Map, Value};

pub(crate) use self::decode::AvroDecoder;
pub(crate) use self::normal::normalize;
pub(crate) use self::resolve::read_problems;
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::AVRO_NAME_BYTES_MAX;

/// The primitive types. They are the first entries of every table.
const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// A short name can stand for a long full name, which is why names count as work.
const NAME_BYTES_PER_STEP: usize = 4;

/// The types of a schema and of the schemas that it refers to.
#[derive(Debug)]
pub(crate) struct Types {
    table: Vec<Type>,
    by_name: BTreeMap<String, TypeIndex>,
    root: TypeIndex,
    logical: BTreeMap<TypeIndex, logical::Logical>,
    /// The name of a field whose default does not fit its type.
    pub(crate) unfit_default: Option<String>,
}

/// A position in [`Types::table`].
type TypeIndex = usize;

#[derive(Debug)]
enum Type {
    Primitive(&'static str),
    Array(TypeIndex),
    Map(TypeIndex),
    Union(Vec<TypeIndex>),
    Named(Box<Named>),
}

#[derive(Debug)]
struct Named {
    /// The full name.
    name: String,
    /// The full names that the type may have had for a writer.
    aliases: BTreeSet<String>,
    shape: Shape,
}

#[derive(Debug)]
enum Shape {
    Record(BTreeMap<String, Field>),
    Enum { symbols: BTreeSet<String>, ordered: Vec<String>, has_default: bool },
    Fixed(u64),
}

#[derive(Debug)]
struct Field {
    position: usize,
    aliases: Vec<String>,
    kind: TypeIndex,
    /// Whether the field has a default that fits its type. A reader cannot use any other.
    has_default: bool,
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Primitive(name) => f.write_str(name),
            Self::Array(_) => f.write_str("array"),
            Self::Map(_) => f.write_str("map"),
            Self::Union(_) => f.write_str("union"),
            Self::Named(named) => match named.shape {
                Shape::Record(_) => write!(f, "record {}", named.name),
                Shape::Enum { .. } => write!(f, "enum {}", named.name),
                Shape::Fixed(size) => write!(f, "fixed {} of {size} bytes", named.name),
            },
        }
    }
}

/// Returns the full name for a name that is used in a namespace.
fn qualify(name: &str, namespace: &str, budget: &mut Budget) -> Result<String, RegistryError> {
    let namespace = if name.contains('.') { "" } else { namespace };
    let name = name.strip_prefix('.').unwrap_or(name);
    let full = if namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") };
    check_length(&full)?;
    budget.spend(1 + full.len() / NAME_BYTES_PER_STEP)?;
    Ok(full)
}

fn check_length(name: &str) -> Result<(), RegistryError> {
    if name.len() > AVRO_NAME_BYTES_MAX {
        let reason = format!("a name has more than {AVRO_NAME_BYTES_MAX} bytes");
        return Err(RegistryError::invalid(reason));
    }
    Ok(())
}

/// Returns the full name that the definition of a named type gives it.
fn defined_name(
    definition: &Map<String, Value>,
    enclosing: &str,
    budget: &mut Budget,
) -> Result<String, RegistryError> {
    let namespace = definition.get("namespace").and_then(Value::as_str).unwrap_or(enclosing);
    qualify(text(definition, "name")?, namespace, budget)
}

/// Splits a full name into its namespace and its last part.
fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('.').unwrap_or(("", name))
}

fn text<'a>(object: &'a Map<String, Value>, key: &str) -> Result<&'a str, RegistryError> {
    let missing = || RegistryError::invalid(format_args!("{key:?} is missing or not a string"));
    object.get(key).and_then(Value::as_str).ok_or_else(missing)
}

/// Returns a list of strings. A missing list is empty.
fn texts<'a>(object: &'a Map<String, Value>, key: &str) -> Result<Vec<&'a str>, RegistryError> {
    let Some(list) = object.get(key) else { return Ok(Vec::new()) };
    let all = list.as_array().and_then(|list| list.iter().map(Value::as_str).collect());
    all.ok_or_else(|| RegistryError::invalid(format_args!("{key:?} is not a list of strings")))
}
