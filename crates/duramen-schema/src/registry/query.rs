//! Reads the registry.

use std::ops::Bound;
use std::sync::Arc;

use super::forms::Sameness;
use super::{Registry, Versions};
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::format::StoredVersion;
use crate::level::Level;
use crate::schema::{Schema, SchemaId, Version};

/// Selects versions by whether they are soft-deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shown {
    /// Those that are not deleted.
    Live,
    /// All of them.
    All,
    /// Those that are soft-deleted.
    Deleted,
}

impl Shown {
    const fn includes(self, stored: StoredVersion) -> bool {
        match self {
            Self::Live => !stored.deleted,
            Self::All => true,
            Self::Deleted => stored.deleted,
        }
    }
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The subject.
    pub subject: Arc<str>,
    /// The version's number.
    pub version: Version,
    /// The id of its schema.
    pub id: SchemaId,
    /// Its schema.
    pub schema: Arc<Schema>,
    /// Whether it is soft-deleted.
    pub is_deleted: bool,
}

impl Registry {
    /// Returns the subjects with a prefix, in order. A subject is deleted if all its versions are.
    pub fn subjects<'a>(&'a self, prefix: &'a str, shown: Shown) -> impl Iterator<Item = &'a str> {
        let is_shown = move |versions: &Versions| match shown {
            Shown::All => true,
            _ => versions.values().all(|it| it.deleted) == (shown == Shown::Deleted),
        };
        let later = self.subjects.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let found = later.take_while(move |(name, _)| name.starts_with(prefix));
        found.filter(move |(_, versions)| is_shown(versions)).map(|(name, _)| &**name)
    }

    /// Returns the versions of a subject, the oldest first.
    pub fn versions(
        &self,
        subject: &str,
        shown: Shown,
    ) -> impl DoubleEndedIterator<Item = Registered> + use<'_> {
        self.subjects.get_key_value(subject).into_iter().flat_map(move |(subject, versions)| {
            let found = versions.iter().filter(move |(_, stored)| shown.includes(**stored));
            found.filter_map(move |(version, _)| self.registered(subject, *version))
        })
    }

    fn registered(&self, subject: &str, version: Version) -> Option<Registered> {
        let (subject, versions) = self.subjects.get_key_value(subject)?;
        let StoredVersion { id, deleted } = *versions.get(&version)?;
        let (subject, schema) = (Arc::clone(subject), self.schema(id).ok()?);
        Some(Registered { subject, version, id, schema, is_deleted: deleted })
    }

    /// Returns one version of a subject.
    ///
    /// # Errors
    /// [`RegistryError`] if the subject or the version is not shown.
    pub fn version(
        &self,
        subject: &str,
        version: Version,
        shown: Shown,
    ) -> Result<Registered, RegistryError> {
        let latest = self.versions(subject, shown).next_back();
        let latest = latest.ok_or(RegistryError::UnknownSubject)?;
        if version == Version::LATEST {
            return Ok(latest);
        }
        let found = self.registered(subject, version);
        let found =
            found.filter(|it| shown.includes(StoredVersion { id: it.id, deleted: it.is_deleted }));
        found.ok_or(RegistryError::UnknownVersion(version))
    }

    /// Returns a schema, even if its versions are soft-deleted.
    ///
    /// # Errors
    /// [`RegistryError::UnknownSchema`].
    pub fn schema(&self, id: SchemaId) -> Result<Arc<Schema>, RegistryError> {
        self.schemas.get(&id).map(|it| Arc::clone(&it.0)).ok_or(RegistryError::UnknownSchema)
    }

    /// Returns the versions that have a schema, ordered by subject. This includes deleted ones.
    pub fn uses(&self, id: SchemaId) -> impl Iterator<Item = Registered> {
        let later = self.uses.range((id, Arc::from(""), Version(0))..);
        let found = later.take_while(move |(other, ..)| *other == id);
        found.filter_map(|(_, subject, version)| self.registered(subject, *version))
    }

    /// Returns the ids of the schemas that refer to a version and that are not deleted.
    pub fn referrers(&self, subject: &str, version: Version) -> impl Iterator<Item = SchemaId> {
        let found = self.schemas.iter().filter(move |(_, (schema, _))| {
            schema.references.iter().any(|it| it.version == version && it.subject == subject)
        });
        found.map(|(id, _)| *id).filter(|id| self.uses(*id).any(|it| !it.is_deleted))
    }

    /// Finds the latest version of a subject that has a schema. This parses the schema.
    ///
    /// # Errors
    /// [`RegistryError`] if there is none, or if the schema is malformed.
    pub fn look_up(
        &self,
        subject: &str,
        mut schema: Schema,
        shown: Shown,
        budget: &mut Budget,
    ) -> Result<Registered, RegistryError> {
        self.version(subject, Version::LATEST, shown)?;
        self.pin_references(&mut schema, Shown::All)?;
        let fingerprint = schema.fingerprint(budget)?;
        let found =
            self.versions(subject, shown).rfind(|it| self.has_fingerprint(it.id, &fingerprint));
        let found = found.or_else(|| {
            budget.aside(|budget| {
                let versions = self.versions(subject, shown).rev();
                self.find_form(
                    &self.forms(&schema, budget)?,
                    Sameness::Normalized,
                    versions,
                    budget,
                )
            })
        });
        let equivalent =
            || self.find_equivalent(&schema, self.versions(subject, shown).rev(), budget);
        found.or_else(equivalent).ok_or(RegistryError::UnknownSchema)
    }

    /// Returns the level that was set for a subject.
    #[must_use]
    pub fn own_level(&self, subject: &str) -> Option<Level> {
        self.levels.get(subject).copied()
    }

    /// Returns the level that applies to a subject, or to all subjects without their own.
    #[must_use]
    pub fn level(&self, subject: Option<&str>) -> Level {
        let own = subject.and_then(|subject| self.own_level(subject));
        own.or_else(|| self.own_level("")).unwrap_or_default()
    }
}
