//! Reads the registry with the permissions of a caller.

use std::sync::Arc;

use duramen_schema::{
    Level, Mode, Registered, Registry, RegistryError, Schema, SchemaId, Shown, Version,
};

use super::SchemaError;
use crate::access::authorize::{Caller, Guard, Operation, Resource, topic_of_subject};
use crate::error::BrokerError;

/// The registry at one moment, as a caller may see it.
#[derive(Debug)]
pub struct SchemaReader<'a> {
    pub(super) guard: &'a Guard,
    pub(super) caller: &'a Caller,
    pub(super) registry: Arc<Registry>,
}

impl SchemaReader<'_> {
    fn is_visible(&self, subject: &str) -> bool {
        self.guard.allows(self.caller, Operation::Describe, topic_of_subject(subject))
    }

    fn authorize(&self, subject: &str) -> Result<(), BrokerError> {
        self.guard.authorize(self.caller, Operation::Describe, topic_of_subject(subject))
    }

    /// Returns the visible subjects with a prefix, in order.
    pub fn subjects<'a>(&'a self, prefix: &'a str, shown: Shown) -> impl Iterator<Item = &'a str> {
        self.registry.subjects(prefix, shown).filter(|subject| self.is_visible(subject))
    }

    /// Returns the versions of the visible subjects with a prefix, or only the latest of each.
    pub fn all_versions<'a>(
        &'a self,
        prefix: &'a str,
        shown: Shown,
        is_latest_only: bool,
    ) -> impl Iterator<Item = Registered> {
        self.subjects(prefix, Shown::All).flat_map(move |subject| {
            let latest = self.registry.versions(subject, shown).next_back().map(|it| it.version);
            let all = self.registry.versions(subject, shown);
            all.filter(move |it| !is_latest_only || Some(it.version) == latest)
        })
    }

    /// Returns the numbers of a subject's versions.
    ///
    /// # Errors
    /// [`SchemaError`], also if there are none.
    pub fn versions(&self, subject: &str, shown: Shown) -> Result<Vec<Version>, SchemaError> {
        self.version(subject, Version::LATEST, shown)?;
        Ok(self.registry.versions(subject, shown).map(|it| it.version).collect())
    }

    /// Returns one version of a subject.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub fn version(
        &self,
        subject: &str,
        version: Version,
        shown: Shown,
    ) -> Result<Registered, SchemaError> {
        self.authorize(subject)?;
        Ok(self.registry.version(subject, version, shown)?)
    }

    /// Returns the ids of the schemas that refer to a version.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub fn referrers(&self, subject: &str, version: Version) -> Result<Vec<SchemaId>, SchemaError> {
        let version = self.version(subject, version, Shown::All)?.version;
        Ok(self.registry.referrers(subject, version).collect())
    }

    /// Returns a schema if one of its subjects is visible.
    ///
    /// # Errors
    /// [`SchemaError`]. A refusal does not name the subject.
    pub fn schema(&self, id: SchemaId) -> Result<Arc<Schema>, SchemaError> {
        let visible = self.registry.uses(id).find(|it| self.is_visible(&it.subject));
        let found = visible.or_else(|| self.registry.uses(id).next());
        let found = found.ok_or(RegistryError::UnknownSchema)?;
        let mut allowed = self.authorize(&found.subject);
        if let Err(BrokerError::Denied { name, .. }) = &mut allowed {
            *name = format!("(a topic of schema {})", id.0);
        }
        allowed?;
        Ok(found.schema)
    }

    /// Returns the visible versions that have a schema, including soft-deleted ones.
    ///
    /// # Errors
    /// As [`Self::schema`].
    pub fn uses(&self, id: SchemaId) -> Result<impl Iterator<Item = Registered>, SchemaError> {
        self.schema(id)?;
        Ok(self.registry.uses(id).filter(|it| self.is_visible(&it.subject)))
    }

    /// Returns the level that applies to a subject, or to all subjects without their own.
    ///
    /// # Errors
    /// [`SchemaError`] if the caller lacks the permission.
    pub fn level(&self, subject: Option<&str>) -> Result<Level, SchemaError> {
        match subject {
            Some(subject) => self.authorize(subject)?,
            None => {
                self.guard.authorize(self.caller, Operation::DescribeConfigs, Resource::Cluster)?
            }
        }
        Ok(self.registry.level(subject))
    }

    /// Like [`Self::level`], together with the setting `normalize` if one applies.
    ///
    /// # Errors
    /// [`SchemaError`] if the caller lacks the permission.
    pub fn settings(&self, subject: Option<&str>) -> Result<(Level, Option<bool>), SchemaError> {
        Ok((self.level(subject)?, self.registry.normalize(subject)))
    }

    /// Returns the settings that were set for a subject.
    ///
    /// # Errors
    /// [`SchemaError`], also if there are none.
    pub fn own_settings(
        &self,
        subject: &str,
    ) -> Result<(Option<Level>, Option<bool>), SchemaError> {
        self.authorize(subject)?;
        match (self.registry.own_level(subject), self.registry.own_normalize(subject)) {
            (None, None) => Err(RegistryError::NoLevel.into()),
            settings => Ok(settings),
        }
    }

    /// Returns the mode that applies to a subject. For a subject that is not visible, returns that of
    /// all subjects without their own.
    #[must_use]
    pub fn mode(&self, subject: Option<&str>) -> Mode {
        self.registry.mode(subject.filter(|it| self.is_visible(it)))
    }
}
