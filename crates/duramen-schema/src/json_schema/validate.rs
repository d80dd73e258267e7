//! Validates a document against the schema of its draft.
//!
//! The library collects all errors and cannot be interrupted. So it gets one schema at a time,
//! without the schemas in it, and only a few items of a long list.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use boon::{Compiler, ErrorKind, SchemaIndex, Schemas};
use serde_json::{Map, Value};

use super::point;
use crate::budget::Budget;
use crate::error::RegistryError;

/// In the order of [`Draft`].
static DRAFTS: LazyLock<(Schemas, [SchemaIndex; 4])> = LazyLock::new(|| {
    let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
    let drafts = [
        "http://json-schema.org/draft-04/schema",
        "http://json-schema.org/draft-07/schema",
        "https://json-schema.org/draft/2019-09/schema",
        "https://json-schema.org/draft/2020-12/schema",
    ]
    .map(|name| compiler.compile(name, &mut schemas).expect("the library contains the drafts"));
    (schemas, drafts)
});

/// The steps that the validation of one value costs.
const VALUE_STEPS: usize = 8;

/// The leading items of a list that are validated: one more than there are names of types.
const LEADING_ITEMS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Draft {
    V4,
    V7,
    V2019,
    V2020,
}

impl Draft {
    fn has_schema(self, keyword: &str) -> bool {
        match keyword {
            "additionalProperties" | "items" | "not" => true,
            "additionalItems" => self < Self::V2020,
            "contains" | "propertyNames" | "if" | "then" | "else" => self >= Self::V7,
            "contentSchema" | "unevaluatedItems" | "unevaluatedProperties" => self >= Self::V2019,
            _ => false,
        }
    }

    fn has_listed_schemas(self, keyword: &str) -> bool {
        match keyword {
            "allOf" | "anyOf" | "oneOf" => true,
            "items" => self < Self::V2020,
            "prefixItems" => self == Self::V2020,
            _ => false,
        }
    }

    fn has_named_schemas(self, keyword: &str) -> bool {
        match keyword {
            "definitions" | "properties" | "patternProperties" => true,
            "$defs" | "dependentSchemas" => self >= Self::V2019,
            _ => false,
        }
    }
}

pub(super) fn check(document: &Value, budget: &mut Budget) -> Result<(), RegistryError> {
    check_pointers(document, document, document)?;
    let mut validate = |draft| Walk { draft, budget, path: Vec::new() }.schema(document);
    match document["$schema"].as_str().unwrap_or_default() {
        draft if draft.contains("2020-12") => validate(Draft::V2020),
        draft if draft.contains("2019-09") => validate(Draft::V2019),
        _ => validate(Draft::V7).or_else(|error| validate(Draft::V4).map_err(|_| error)),
    }
}

/// Visits the schemas of a document until the first error.
struct Walk<'a> {
    draft: Draft,
    budget: &'a mut Budget,
    path: Vec<String>,
}

impl Walk<'_> {
    fn schema(&mut self, schema: &Value) -> Result<(), RegistryError> {
        self.budget.spend(VALUE_STEPS)?;
        let keywords = match schema {
            Value::Object(keywords) => keywords,
            Value::Bool(_) if self.draft > Draft::V4 => return Ok(()),
            _ => return self.validate(schema),
        };
        let mut own = Map::new();
        for (keyword, value) in keywords {
            match (keyword.as_str(), value) {
                // Clients accept more of their syntax than the library, such as lookaheads.
                ("pattern" | "$ref" | "$id", Value::String(_)) => {}
                (_, Value::Object(_)) if self.draft.has_schema(keyword) => {
                    self.child(keyword.clone(), value)?;
                }
                (_, Value::Array(all))
                    if !all.is_empty() && self.draft.has_listed_schemas(keyword) =>
                {
                    for (index, child) in all.iter().enumerate() {
                        self.child(format!("{keyword}/{index}"), child)?;
                    }
                }
                (_, Value::Object(all)) if self.draft.has_named_schemas(keyword) => {
                    for (name, child) in all {
                        self.child(format!("{keyword}/{name:.100}"), child)?;
                    }
                }
                ("dependencies" | "dependentRequired" | "$vocabulary", Value::Object(all)) => {
                    all.iter().try_for_each(|(name, it)| self.member(keyword, name, it))?;
                }
                _ => drop(own.insert(keyword.clone(), self.shortened(value)?)),
            }
        }
        if own.is_empty() { Ok(()) } else { self.validate(&own.into()) }
    }

    fn child(&mut self, place: String, schema: &Value) -> Result<(), RegistryError> {
        self.path.push(place);
        self.schema(schema)?;
        self.path.pop();
        Ok(())
    }

    /// Validates one member of a keyword's object, which need not be a schema.
    fn member(&mut self, keyword: &str, name: &str, value: &Value) -> Result<(), RegistryError> {
        if keyword == "dependencies" && value.is_object() {
            return self.child(format!("{keyword}/{name:.100}"), value);
        }
        let member = Value::from_iter([(name, self.shortened(value)?)]);
        self.validate(&Value::from_iter([(keyword, member)]))
    }

    /// Copies a value. Of a long list, it keeps what can make the list invalid: the leading items,
    /// one that is not a string, and two equal ones.
    fn shortened(&mut self, value: &Value) -> Result<Value, RegistryError> {
        let items = value.as_array().map_or(&[][..], Vec::as_slice);
        self.budget.spend(VALUE_STEPS * (1 + items.len()))?;
        let Some((leading, rest)) = items.split_at_checked(LEADING_ITEMS) else {
            return Ok(value.clone());
        };
        let mut seen = BTreeSet::new();
        let repeated = items.iter().find(|it| !seen.insert(it.to_string()));
        let other = rest.iter().find(|it| !it.is_string());
        Ok(leading.iter().chain(other).chain(repeated).chain(repeated).cloned().collect())
    }

    fn validate(&self, schema: &Value) -> Result<(), RegistryError> {
        let (schemas, drafts) = &*DRAFTS;
        let Err(mut error) = schemas.validate(schema, drafts[self.draft as usize]) else {
            return Ok(());
        };
        while !error.causes.is_empty() {
            error = error.causes.swap_remove(0);
        }
        // The indexes in a shortened list would mislead.
        error.instance_location.tokens.retain(|it| matches!(it, boon::InstanceToken::Prop(_)));
        let cause = match error.kind {
            ErrorKind::UniqueItems { .. } => "two items are equal".to_owned(),
            kind => kind.to_string(),
        };
        let path: String = self.path.iter().flat_map(|it| ["/", it]).collect();
        Err(RegistryError::invalid(format_args!("at #{path}{}: {cause}", error.instance_location)))
    }
}

/// Checks that pointers lead to a value of the document, or of the nearest part with an `$id`.
fn check_pointers(value: &Value, part: &Value, document: &Value) -> Result<(), RegistryError> {
    let part = if value["$id"].is_string() { value } else { part };
    if let Some(pointer) = value["$ref"].as_str().and_then(|it| it.strip_prefix('#'))
        && pointer.len() > 1
        && pointer.starts_with('/')
        && point(part, pointer).or(point(document, pointer)).is_none()
    {
        return Err(RegistryError::invalid(format_args!("$ref {} does not exist", value["$ref"])));
    }
    let members = value.as_object().into_iter().flatten();
    let schemas = members
        .filter(|(key, _)| !["const", "default", "enum", "examples"].contains(&key.as_str()));
    let mut children = schemas.map(|(_, it)| it).chain(value.as_array().into_iter().flatten());
    children.try_for_each(|child| check_pointers(child, part, document))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const KEYWORDS: &str = "additionalProperties items not additionalItems contains propertyNames \
        if then else contentSchema unevaluatedItems unevaluatedProperties allOf anyOf oneOf \
        prefixItems definitions properties patternProperties $defs dependentSchemas dependencies \
        dependentRequired $vocabulary required type enum examples const pattern unknown";

    #[test]
    fn verdict_is_that_of_validating_the_whole_document() {
        let long = |last| (0..30).map(|it| json!(it.to_string())).chain([last]).collect::<Value>();
        let mut values = vec![json!(true), json!(1), json!("null"), json!([]), json!({})];
        values.extend([json!({"type": 1}), json!({"minimum": 1, "exclusiveMinimum": true})]);
        values.extend([json!("new"), json!("20"), json!(1)].map(long));
        let (schemas, drafts) = &*DRAFTS;
        for value in values.iter().flat_map(|it| [json!(it), json!([it]), json!({"a": it})]) {
            for keyword in KEYWORDS.split(' ') {
                let document = json!({keyword: value});
                for draft in [Draft::V4, Draft::V7, Draft::V2019, Draft::V2020] {
                    let mut walk = Walk { draft, budget: &mut Budget::new(), path: Vec::new() };
                    let whole = schemas.validate(&document, drafts[draft as usize]);
                    assert_eq!(walk.schema(&document).is_ok(), whole.is_ok(), "{document}");
                }
            }
        }
    }
}
