//! Validates a schema with its references, and compares it with earlier versions.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Registered, Registry, Shown};
use crate::avro::Types;
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::level::Level;
use crate::limits::PROBLEMS_MAX;
use crate::parsed::Parsed;
use crate::protobuf;
use crate::schema::{Reference, Schema, SchemaType, Version};
use crate::value::ValueDecoder;

impl Registry {
    /// Returns how a schema violates the subject's level. Compares it with one version, or else
    /// with those that a registration would use.
    ///
    /// # Errors
    /// [`RegistryError`] if the schema is invalid, or if the version does not exist.
    pub fn incompatibilities(
        &self,
        subject: &str,
        mut schema: Schema,
        version: Option<Version>,
        budget: &mut Budget,
    ) -> Result<Vec<String>, RegistryError> {
        let earlier = match version {
            None => self.compared_versions(subject),
            Some(Version::LATEST) => self.versions(subject, Shown::Live).rev().take(1).collect(),
            Some(version) => vec![self.version(subject, version, Shown::Live)?],
        };
        self.pin_references(&mut schema, Shown::Live)?;
        schema.fingerprint(budget)?;
        self.compare(&schema, &earlier, self.level(Some(subject)), budget)
    }

    /// Checks that each default in an Avro schema fits its type. Nodes below feature level 7 cannot
    /// use any other schema.
    ///
    /// # Errors
    /// [`RegistryError`].
    pub fn check_defaults(
        &self,
        mut schema: Schema,
        budget: &mut Budget,
    ) -> Result<(), RegistryError> {
        if schema.kind != SchemaType::Avro {
            return Ok(());
        }
        self.pin_references(&mut schema, Shown::All)?;
        schema.fingerprint(budget)?;
        match self.parse(&schema, budget)? {
            Parsed::Avro(Types { unfit_default: Some(field), .. }) => {
                Err(RegistryError::invalid(format_args!(
                    "the default of field {field:?} does not fit its type, which is accepted only after \
                 `duramen cluster finalize`"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the versions that a new schema must fit, the latest first.
    pub(super) fn compared_versions(&self, subject: &str) -> Vec<Registered> {
        let count = if self.level(Some(subject)).is_transitive() { usize::MAX } else { 1 };
        self.versions(subject, Shown::Live).rev().take(count).collect()
    }

    /// Checks the size of a schema and that its references exist, and replaces "latest" in them.
    pub(super) fn pin_references(
        &self,
        schema: &mut Schema,
        shown: Shown,
    ) -> Result<(), RegistryError> {
        schema.check_size()?;
        for reference in &mut schema.references {
            reference.version = self.follow(reference, shown)?.version;
        }
        Ok(())
    }

    pub(super) fn follow(
        &self,
        reference: &Reference,
        shown: Shown,
    ) -> Result<Registered, RegistryError> {
        let Reference { subject, version, .. } = reference;
        self.version(subject, *version, shown).map_err(|_| {
            RegistryError::invalid(format_args!("subject {subject:?} has no version {version}"))
        })
    }

    /// Validates a schema. Returns its problems with the first of the versions that it does not fit.
    pub(super) fn compare(
        &self,
        schema: &Schema,
        earlier: &[Registered],
        level: Level,
        budget: &mut Budget,
    ) -> Result<Vec<String>, RegistryError> {
        let new = self.parse(schema, budget)?;
        for Registered { version, schema: old, .. } in
            earlier.iter().filter(|_| level != Level::None)
        {
            if old.kind != schema.kind {
                return Ok(vec![format!("version {version} has another schema type")]);
            }
            let old = self.parse_stored(old, budget)?;
            if matches!((&new, &old), (Parsed::Unchecked, Parsed::Protobuf(_))) {
                return Ok(vec![format!(
                    "it cannot be compared with version {version}, which needs the level NONE"
                )]);
            }
            let mut problems = Vec::new();
            if level.is_backward() {
                let found = new.read_problems(&old, budget)?.into_iter();
                problems.extend(
                    found.map(|it| format!("the new schema cannot read version {version}: {it}")),
                );
            }
            if level.is_forward() {
                let found = old.read_problems(&new, budget)?.into_iter();
                problems.extend(
                    found.map(|it| format!("version {version} cannot read the new schema: {it}")),
                );
            }
            if !problems.is_empty() {
                problems.truncate(PROBLEMS_MAX);
                return Ok(problems);
            }
        }
        Ok(Vec::new())
    }

    /// Returns the decoder for values with a schema, or `None` if it needs a newer parser.
    ///
    /// # Errors
    /// [`RegistryError`] if a reference is missing.
    pub fn decoder(
        &self,
        schema: &Schema,
        budget: &mut Budget,
    ) -> Result<Option<ValueDecoder>, RegistryError> {
        ValueDecoder::new(schema.kind, || self.parse(schema, budget))
    }

    /// Replaces the text of a stored Protobuf schema with its descriptor in Base64, if it parses
    /// within the budget.
    ///
    /// # Errors
    /// [`RegistryError`].
    pub fn serialize(
        &self,
        mut schema: Arc<Schema>,
        budget: &mut Budget,
    ) -> Result<Arc<Schema>, RegistryError> {
        if schema.kind == SchemaType::Protobuf
            && !schema.is_descriptor()
            && let Ok(Parsed::Protobuf(file)) = self.parse(&schema, budget)
        {
            Arc::make_mut(&mut schema).text = protobuf::serialize(&file, &schema.text)?;
        }
        Ok(schema)
    }

    /// Finds a Protobuf schema in another spelling. Serializers send what they derive from generated
    /// code, and not the text that was registered.
    pub(super) fn find_equivalent(
        &self,
        schema: &Schema,
        versions: impl Iterator<Item = Registered>,
        budget: &mut Budget,
    ) -> Option<Registered> {
        let parsed = (schema.kind == SchemaType::Protobuf).then(|| self.parse(schema, budget))?;
        let Ok(Parsed::Protobuf(wanted)) = parsed else { return None };
        let imports = |schema: &Schema| -> BTreeSet<_> {
            schema
                .references
                .iter()
                .flat_map(|it| self.follow(it, Shown::All))
                .map(|it| it.id)
                .collect()
        };
        let own = imports(schema);
        let steps = protobuf::cost::comparison_steps(wanted.parent_pool());
        versions.filter(|it| imports(&it.schema) == own).find(|it| {
            match self.parse(&it.schema, budget) {
                Ok(Parsed::Protobuf(file)) => {
                    budget.spend(steps).is_ok() && protobuf::has_same_messages(&wanted, &file)
                }
                _ => false,
            }
        })
    }

    /// Imported schemas and those of older versions of Duramen may not parse.
    fn parse_stored(&self, schema: &Schema, budget: &mut Budget) -> Result<Parsed, RegistryError> {
        let parsed = self.parse(schema, budget);
        // This fails if the cause was the budget.
        budget.spend(1)?;
        Ok(parsed.unwrap_or(Parsed::Unchecked))
    }
}
