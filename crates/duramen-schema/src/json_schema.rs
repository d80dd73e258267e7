//! JSON Schema, from draft 4 to 2020-12. Nothing is loaded from a file or from the network.

mod compare;
mod keywords;
#[cfg(test)]
mod tests;
mod validate;

use percent_encoding::percent_decode_str;
use serde_json::Value;

pub(crate) use self::compare::read_problem;
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::json::JsonSize;
use crate::limits::DOCUMENTS_BYTES_MAX;
use crate::schema::Source;

/// A schema after those that it refers to, each with its name and its `$id`.
#[derive(Debug)]
pub(crate) struct Documents(Vec<(Vec<String>, Value)>);

impl Documents {
    pub(crate) fn parse(
        sources: &[Source<'_>],
        budget: &mut Budget,
    ) -> Result<Self, RegistryError> {
        let trees = sources.iter().map(|it| JsonSize::of(it.text.as_bytes()).tree_bytes());
        if trees.sum::<usize>() > DOCUMENTS_BYTES_MAX {
            let reason = "with its references, it has too many lists, objects and values";
            return Err(budget.exhaust(reason));
        }
        let parsed = sources.iter().map(|it| {
            let document = budget.parse(it.text)?;
            let names = [it.name].into_iter().chain(document["$id"].as_str());
            Ok((
                names.map(|name| name.trim_start_matches(['.', '/']).to_owned()).collect(),
                document,
            ))
        });
        let documents = Self(parsed.collect::<Result<_, RegistryError>>()?);
        validate::check(documents.root().value, budget)?;
        Ok(documents)
    }

    fn root(&self) -> Node<'_> {
        let (_, document) = self.0.last().expect("the sources end with the schema itself");
        Node { all: self, document, value: document }
    }

    /// Finds a document by its name or its `$id`. Either side may be relative to a common base.
    fn find(&self, address: &str) -> Option<&Value> {
        let address = address.trim_start_matches(['.', '/']);
        let ends_with = |long: &str, short: &str| {
            long.strip_suffix(short).is_some_and(|base| base.ends_with('/'))
        };
        let named = || {
            self.0.iter().flat_map(|(names, document)| {
                names.iter().map(move |name| (name.as_str(), document))
            })
        };
        let relative =
            || named().find(|(name, _)| ends_with(name, address) || ends_with(address, name));
        named().find(|(name, _)| *name == address).or_else(relative).map(|(_, document)| document)
    }
}

/// A value in a document.
#[derive(Clone, Copy)]
struct Node<'a> {
    all: &'a Documents,
    document: &'a Value,
    value: &'a Value,
}

impl<'a> Node<'a> {
    fn get(self, index: impl serde_json::value::Index) -> Option<Self> {
        Some(Self { value: self.value.get(index)?, ..self })
    }

    fn elements(self) -> impl Iterator<Item = Self> {
        self.value.as_array().into_iter().flatten().map(move |value| Self { value, ..self })
    }

    /// Returns the members of the object that a keyword has.
    fn members(self, keyword: &'a str) -> impl Iterator<Item = (&'a str, Self)> {
        let members = self.value[keyword].as_object().into_iter().flatten();
        members.map(move |(name, value)| (name.as_str(), Self { value, ..self }))
    }

    /// Follows `$ref`, unless it names an anchor or a document that is not registered.
    fn target(self) -> Option<Self> {
        let reference = self.value["$ref"].as_str()?;
        let (address, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let document = if address.is_empty() { self.document } else { self.all.find(address)? };
        Some(Self { document, value: point(document, fragment)?, ..self })
    }

    /// Identifies the value by its place in memory.
    const fn place(self) -> *const Value {
        self.value
    }
}

fn point<'a>(document: &'a Value, fragment: &str) -> Option<&'a Value> {
    document.pointer(&percent_decode_str(fragment).decode_utf8_lossy())
}
