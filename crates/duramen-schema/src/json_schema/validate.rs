//! Validates a document against the schema of its draft.

use std::sync::LazyLock;

use boon::{Compiler, SchemaIndex, Schemas};
use serde_json::Value;

use super::point;
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::VALIDATOR_STACK_BYTES;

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

pub(super) fn check(document: &Value, budget: &mut Budget) -> Result<(), RegistryError> {
    check_pointers(document, document, document)?;
    let mut relaxed = document.clone();
    budget.spend(relax(&mut relaxed, 0))?;
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("json-schema".into())
            .stack_size(VALIDATOR_STACK_BYTES)
            .spawn_scoped(scope, || check_draft(&relaxed));
        let thread = thread.map_err(|error| {
            RegistryError::invalid(format_args!("the node cannot check it now: {error}"))
        })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn check_draft(document: &Value) -> Result<(), RegistryError> {
    let (schemas, [draft_4, draft_7, draft_2019, draft_2020]) = &*DRAFTS;
    let validate = |draft: &SchemaIndex| schemas.validate(document, *draft);
    let validated = match document["$schema"].as_str().unwrap_or_default() {
        draft if draft.contains("2020-12") => validate(draft_2020),
        draft if draft.contains("2019-09") => validate(draft_2019),
        _ => validate(draft_7).or_else(|error| validate(draft_4).map_err(|_| error)),
    };
    validated.map_err(|mut error| {
        while !error.causes.is_empty() {
            error = error.causes.swap_remove(0);
        }
        RegistryError::invalid(format_args!("at #{}: {}", error.instance_location, error.kind))
    })
}

/// Empties patterns and addresses, because clients accept more of their syntax than the validator,
/// such as lookaheads. Returns the steps of the validation, whose errors have their paths.
fn relax(value: &mut Value, depth: usize) -> usize {
    let member = |(key, value): (&String, &mut Value)| {
        match (key.as_str(), &mut *value) {
            ("pattern" | "$ref" | "$id", Value::String(text)) => text.clear(),
            ("patternProperties", Value::Object(all)) => {
                let schemas = std::mem::take(all).into_values().enumerate();
                *all = schemas.map(|(number, schema)| (number.to_string(), schema)).collect();
            }
            _ => {}
        }
        relax(value, depth + 1)
    };
    VALUE_STEPS
        + depth
        + match value {
            Value::Array(all) => all.iter_mut().map(|it| relax(it, depth + 1)).sum(),
            Value::Object(all) => all.iter_mut().map(member).sum(),
            _ => 0,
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
