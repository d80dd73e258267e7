//! Finds the schemas that a schema needs, and parses it with them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::{Registry, Shown};
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::{REFERENCED_BYTES_MAX, REFERENCES_MAX};
use crate::parsed::Parsed;
use crate::schema::{Reference, Schema, SchemaType, Source, too_many_references};

type Named = (String, Arc<Schema>);

impl Registry {
    pub(super) fn parse(
        &self,
        schema: &Schema,
        budget: &mut Budget,
    ) -> Result<Parsed, RegistryError> {
        let (mut needed, mut ordered) = (self.needed(schema, budget)?, Vec::new());
        if needed.values().map(|it| it.bytes()).sum::<usize>() > REFERENCED_BYTES_MAX {
            return Err(RegistryError::invalid(format_args!(
                "the schemas that it refers to have more than {REFERENCED_BYTES_MAX} bytes"
            )));
        }
        if needed.values().any(|it| it.kind != schema.kind) {
            return Err(RegistryError::invalid("it refers to a schema of another type"));
        }
        // Errors and descriptors show this name.
        let mut name = "default".to_owned();
        while needed.contains_key(&name) {
            name.push('_');
        }
        self.order(schema, &mut needed, &mut ordered)?;
        let others = ordered.iter().map(|(name, it)| Source { name, text: &it.text });
        let sources: Vec<_> = others.chain([Source { name: &name, text: &schema.text }]).collect();
        Parsed::new(schema.kind, &sources, budget)
    }

    /// Returns the needed schemas by their names. Of several with one name, the nearest counts.
    fn needed(
        &self,
        schema: &Schema,
        budget: &mut Budget,
    ) -> Result<BTreeMap<String, Arc<Schema>>, RegistryError> {
        let (mut needed, mut waiting) =
            (BTreeMap::new(), VecDeque::from(schema.references.clone()));
        while let Some(reference) = waiting.pop_front() {
            budget.read(&reference.name)?;
            let (name, found) = self.named(&reference)?;
            if let Entry::Vacant(entry) = needed.entry(name) {
                waiting.extend(entry.insert(found).references.iter().cloned());
            }
            if needed.len() > REFERENCES_MAX {
                return Err(too_many_references());
            }
        }
        Ok(needed)
    }

    /// Puts each schema after those that it needs. The limit of their number bounds the recursion.
    fn order(
        &self,
        schema: &Schema,
        needed: &mut BTreeMap<String, Arc<Schema>>,
        ordered: &mut Vec<Named>,
    ) -> Result<(), RegistryError> {
        for reference in &schema.references {
            if let Some((name, found)) = needed.remove_entry(&self.named(reference)?.0) {
                self.order(&found, needed, ordered)?;
                ordered.push((name, found));
            }
        }
        Ok(())
    }

    /// Avro's types have their own names, so there, only the id tells references apart.
    fn named(&self, reference: &Reference) -> Result<Named, RegistryError> {
        let found = self.follow(reference, Shown::All)?;
        let name = if found.schema.kind == SchemaType::Avro {
            found.id.0.to_string()
        } else {
            reference.name.clone()
        };
        Ok((name, found.schema))
    }
}
