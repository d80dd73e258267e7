//! Recognizes a Protobuf schema in its other spellings, and serves descriptors as text.

use std::sync::Arc;

use prost::Message as _;
use prost_types::FileDescriptorProto;

use super::{Registered, Registry};
use crate::budget::Budget;
use crate::format::Forms;
use crate::limits::SCHEMA_BYTES_MAX;
use crate::parsed::Parsed;
use crate::protobuf;
use crate::schema::{Schema, SchemaId, SchemaType};

/// Which Protobuf schemas count as one. Avro and JSON schemas are always normalized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sameness {
    /// Those with the same text.
    Text,
    /// Those with the same declarations in the same order.
    Declarations,
    /// Those with the same declarations, in any order that has no effect on records.
    Normalized,
}

impl Registry {
    /// Returns the setting `normalize` that was set for a subject.
    #[must_use]
    pub fn own_normalize(&self, subject: &str) -> Option<bool> {
        self.normalized.get(subject).copied()
    }

    /// Returns the setting `normalize` that applies to a subject, or to all subjects without their own.
    #[must_use]
    pub fn normalize(&self, subject: Option<&str>) -> Option<bool> {
        let own = subject.and_then(|subject| self.own_normalize(subject));
        own.or_else(|| self.own_normalize(""))
    }

    /// Replaces a stored descriptor with its text, if a text can express all of it and the budget
    /// is enough.
    pub fn as_text(&self, schema: Arc<Schema>, budget: &mut Budget) -> Arc<Schema> {
        if !schema.is_descriptor() {
            return schema;
        }
        let Some(file) = self.canonical(&schema, budget) else { return schema };
        let references = schema.references.clone();
        let printed = Schema { kind: schema.kind, text: protobuf::print(&file), references };
        if printed.bytes() <= SCHEMA_BYTES_MAX && self.canonical(&printed, budget) == Some(file) {
            Arc::new(printed)
        } else {
            schema
        }
    }

    fn canonical(&self, schema: &Schema, budget: &mut Budget) -> Option<FileDescriptorProto> {
        if schema.kind != SchemaType::Protobuf {
            return None;
        }
        let Ok(Parsed::Protobuf(file)) = self.parse(schema, budget) else { return None };
        protobuf::canonical(&file, &schema.text, budget)
    }

    pub(super) fn forms(&self, schema: &Schema, budget: &mut Budget) -> Option<Forms> {
        let mut file = self.canonical(schema, budget)?;
        let written = schema.hash(&file.encode_to_vec());
        protobuf::sort(&mut file);
        Some(Forms { written, sorted: schema.hash(&file.encode_to_vec()) })
    }

    /// Returns the forms of a stored schema. It lacks them if it was imported, or registered below
    /// feature level 14.
    pub(super) fn forms_of(&self, id: SchemaId, budget: &mut Budget) -> Option<Arc<Forms>> {
        let stored = self.forms.get(&id).cloned();
        stored.or_else(|| self.forms(&self.schemas.get(&id)?.0, budget).map(Arc::new))
    }

    /// Finds the first of the versions with the same declarations, and prefers the same order.
    pub(super) fn find_form(
        &self,
        wanted: &Forms,
        sameness: Sameness,
        versions: impl Iterator<Item = Registered>,
        budget: &mut Budget,
    ) -> Option<Registered> {
        let mut reordered = None;
        for version in versions {
            let Some(forms) = self.forms_of(version.id, budget) else { continue };
            if forms.written == wanted.written {
                return Some(version);
            }
            if sameness == Sameness::Normalized && forms.sorted == wanted.sorted {
                reordered.get_or_insert(version);
            }
        }
        reordered
    }

    /// Like [`Self::find_form`], among all schemas whose forms are stored.
    pub(super) fn lowest_id_of_form(&self, wanted: &Forms, sameness: Sameness) -> Option<SchemaId> {
        let mut found = self.forms.iter().find(|(_, it)| it.written == wanted.written);
        if found.is_none() && sameness == Sameness::Normalized {
            found = self.forms.iter().find(|(_, it)| it.sorted == wanted.sorted);
        }
        found.map(|(id, _)| *id)
    }
}
