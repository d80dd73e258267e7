//! Replaces keys and values that have a schema in the registry with JSON text.

use std::collections::{BTreeMap, BTreeSet};

use duramen_command::error::CliError;
use duramen_command::output;
use duramen_command::registry::{Registry, segment};
use duramen_schema::limits::REFERENCES_MAX;
use duramen_schema::{Form, Reference, SchemaId, SchemaType, ValueDecoder, framed_value};
use serde::Deserialize;

use crate::limits;

/// A schema as the registry returns it.
#[derive(Deserialize)]
struct Fetched {
    schema: String,
    #[serde(default, rename = "schemaType")]
    kind: SchemaType,
    #[serde(default)]
    references: Vec<Reference>,
}

pub(super) struct Decoder {
    registry: Registry,
    known: BTreeMap<SchemaId, Option<ValueDecoder>>,
    has_warned: bool,
    /// Keys that have only looked as if they had a schema.
    false_keys: usize,
}

impl Decoder {
    pub(super) const fn new(registry: Registry) -> Self {
        Self { registry, known: BTreeMap::new(), has_warned: false, false_keys: 0 }
    }

    /// A number in binary can look like any schema id, also one that the user may not read.
    pub(super) async fn decode_key(
        &mut self,
        key: Option<&[u8]>,
    ) -> Result<Option<Vec<u8>>, CliError> {
        let is_new = key
            .and_then(framed_value)
            .is_some_and(|(id, _)| id.0 > 0 && !self.known.contains_key(&id));
        if is_new && self.false_keys >= limits::FALSE_KEYS {
            return Ok(None);
        }
        let text = self.decode(key).await?;
        self.false_keys += usize::from(is_new && text.is_none());
        Ok(text)
    }

    pub(super) async fn decode(
        &mut self,
        bytes: Option<&[u8]>,
    ) -> Result<Option<Vec<u8>>, CliError> {
        let Some((id, payload)) = bytes.and_then(framed_value).filter(|(id, _)| *id != SchemaId(0))
        else {
            return Ok(None);
        };
        if !self.known.contains_key(&id) {
            if self.known.len() >= limits::CACHED_SCHEMAS {
                self.known.clear();
            }
            let decoder = Box::pin(self.fetch(id)).await?;
            self.known.insert(id, decoder);
        }
        let text = self.known[&id].as_ref().and_then(|it| it.decode(payload, Form::Readable));
        if text.is_none() && !std::mem::replace(&mut self.has_warned, true) {
            let cause = if self.known[&id].is_some() {
                "does not fit a key or value"
            } else {
                "is unknown, hidden or unreadable"
            };
            output::note(&format!(
                "schema {} {cause}; such keys and values are printed as they are stored",
                id.0
            ));
        }
        Ok(text.map(String::into_bytes))
    }

    async fn fetch(&self, id: SchemaId) -> Result<Option<ValueDecoder>, CliError> {
        let Some(own) =
            self.registry.find_visible::<Fetched>(&format!("/schemas/ids/{}", id.0)).await?
        else {
            return Ok(None);
        };
        let mut imports = Vec::new();
        self.import(&own, &mut BTreeSet::new(), &mut imports).await?;
        Ok(ValueDecoder::parse(own.kind, &own.schema, &imports).ok().flatten())
    }

    /// Adds the schemas that one refers to, each after those that it needs.
    async fn import(
        &self,
        schema: &Fetched,
        seen: &mut BTreeSet<String>,
        imports: &mut Vec<(String, String)>,
    ) -> Result<(), CliError> {
        for Reference { name, subject, version } in &schema.references {
            let path = format!("/subjects/{}/versions/{version}?deleted=true", segment(subject));
            // Avro may refer to one schema under the names of several types.
            let identity = if schema.kind == SchemaType::Avro { &path } else { name };
            if seen.len() < REFERENCES_MAX && seen.insert(identity.clone()) {
                let Some(found) = self.registry.find_visible::<Fetched>(&path).await? else {
                    continue;
                };
                Box::pin(self.import(&found, seen, imports)).await?;
                imports.push((name.clone(), found.schema));
            }
        }
        Ok(())
    }
}
