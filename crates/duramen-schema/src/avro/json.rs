//! Checks a value in Avro's JSON encoding. The JSON parser has limited its depth.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::{Field, Shape, Type, TypeIndex, Types};
use crate::budget::Budget;

impl Types {
    pub(crate) fn check_json(&self, value: &Value, budget: &mut Budget) -> Result<(), String> {
        self.check_value(self.root, value, budget)
    }

    fn check_value(
        &self,
        kind: TypeIndex,
        value: &Value,
        budget: &mut Budget,
    ) -> Result<(), String> {
        let kind = &self.table[kind];
        let fits = match (kind, value) {
            (Type::Primitive("null"), Value::Null)
            | (Type::Primitive("boolean"), Value::Bool(_))
            | (Type::Primitive("float" | "double"), Value::Number(_))
            | (Type::Primitive("string" | "bytes"), Value::String(_)) => true,
            (Type::Primitive("float" | "double"), Value::String(text)) => {
                matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity")
            }
            (Type::Primitive("long"), _) => value.is_i64(),
            (Type::Primitive("int"), _) => {
                value.as_i64().is_some_and(|it| i32::try_from(it).is_ok())
            }
            (Type::Array(item), Value::Array(all)) => {
                return all.iter().try_for_each(|it| self.check_value(*item, it, budget));
            }
            (Type::Map(item), Value::Object(all)) => {
                return all.values().try_for_each(|it| self.check_value(*item, it, budget));
            }
            (Type::Union(branches), _) => return self.check_branch(branches, value, budget),
            (Type::Named(named), _) => match (&named.shape, value) {
                (Shape::Record(fields), Value::Object(all)) => {
                    return self.check_fields(fields, all, budget);
                }
                (Shape::Enum { symbols, .. }, Value::String(text)) => symbols.contains(text),
                (Shape::Fixed(size), Value::String(text)) => text.chars().count() as u64 == *size,
                _ => false,
            },
            _ => false,
        };
        fits.then_some(()).ok_or_else(|| format!("expected {kind}"))
    }

    fn check_branch(
        &self,
        branches: &[TypeIndex],
        value: &Value,
        budget: &mut Budget,
    ) -> Result<(), String> {
        budget.spend(branches.len()).map_err(|it| it.to_string())?;
        let wrong = || r#"expected a branch of the union, as {"TYPE": VALUE}"#.to_owned();
        let only = value.as_object().filter(|it| it.len() == 1).and_then(|it| it.iter().next());
        let (name, inner) = only
            .map(|(name, it)| (name.as_str(), it))
            .or(value.is_null().then_some(("null", value)))
            .ok_or_else(wrong)?;
        let branch = branches.iter().find(|it| match &self.table[**it] {
            Type::Named(named) => named.name == name,
            other => other.to_string() == name,
        });
        self.check_value(*branch.ok_or_else(wrong)?, inner, budget)
    }

    fn check_fields(
        &self,
        fields: &BTreeMap<String, Field>,
        all: &Map<String, Value>,
        budget: &mut Budget,
    ) -> Result<(), String> {
        budget.spend(fields.len()).map_err(|it| it.to_string())?;
        for (name, value) in all {
            let field =
                fields.get(name).ok_or_else(|| format!("the field {name:.100} is unknown"))?;
            self.check_value(field.kind, value, budget)
                .map_err(|problem| format!("{name}: {problem}"))?;
        }
        let missing =
            fields.iter().find(|(name, field)| !field.has_default && !all.contains_key(*name));
        missing.map_or(Ok(()), |(name, _)| Err(format!("the field {name} is missing")))
    }
}
