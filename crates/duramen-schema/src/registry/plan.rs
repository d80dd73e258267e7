//! Decides a change of the registry, and returns the records that make it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::forms::Sameness;
use super::{Registered, Registry, Shown};
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::format::{Counters, Entry, Record, StoredSchema, StoredVersion};
use crate::level::Level;
use crate::limits::{
    KEYS_MAX, NUMBER_MAX, REGISTRY_BYTES_MAX, SKIPPED_IDS, SUBJECT_BYTES_MAX,
    SUBJECT_NAME_BYTES_MAX, VERSIONS_MAX,
};
use crate::mode::Mode;
use crate::schema::{Schema, SchemaId, Version};

/// A request to change the registry. Nodes send it to each other, so the order of the variants and
/// fields is part of a format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a schema to a subject, unless the subject has it.
    Register(String, Schema),
    /// Deletes one version of a subject, or all of them.
    Delete(String, Option<Version>, Deletion),
    /// Sets the level of a subject, or that of all subjects without their own. Removing it also removes
    /// the setting `normalize`.
    SetLevel(Option<String>, Option<Level>),
    /// Sets or removes a mode.
    SetMode {
        /// The subject; `None` for all subjects without their own mode.
        subject: Option<String>,
        /// The new mode.
        mode: Option<Mode>,
        /// Whether an import may begin although there are schemas.
        is_forced: bool,
    },
    /// Adds a schema with its id, as the given version or else as the next one.
    Import(String, Schema, SchemaId, Option<Version>),
    /// Adds a version even if the subject has the schema, as Pub/Sub does. The level is `FULL` unless the
    /// subject has its own. Needs feature level 10.
    Revise {
        /// The subject.
        subject: String,
        /// The schema.
        schema: Schema,
        /// Whether the subject must be new. Otherwise it must exist.
        is_first: bool,
    },
    /// Like `Register`, but all spellings of a Protobuf schema count as one. Needs feature level 14.
    RegisterForm {
        /// The subject.
        subject: String,
        /// The schema.
        schema: Schema,
        /// Whether to ignore the order of declarations, even without the setting `normalize`.
        normalize: bool,
    },
    /// Sets `normalize`. Needs feature level 14.
    SetNormalize {
        /// The subject; `None` for all subjects without their own setting.
        subject: Option<String>,
        /// The new value.
        normalize: bool,
        /// A level to set together with it.
        level: Option<Level>,
    },
}

/// How versions are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deletion {
    /// Hides the versions. Their schemas remain readable by id.
    Soft,
    /// Removes soft-deleted versions, and the schemas that no other version has.
    Permanent,
}

/// The result of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The schema's id.
    Registered(SchemaId),
    /// The deleted versions.
    Deleted(Vec<Version>),
    /// The level that applied before.
    LevelSet(Level),
    /// The mode that applied before.
    ModeSet(Mode),
    /// The new version, and the id of its schema.
    Revised(Version, SchemaId),
}

/// A decided change.
#[derive(Debug)]
pub struct Plan {
    /// The records of one batch; empty if nothing changes.
    pub records: Vec<Record>,
    /// The result once the records are committed.
    pub outcome: Outcome,
}

impl Change {
    /// Returns the subject that changes; `None` for a setting of all subjects.
    #[must_use]
    pub fn subject(&self) -> Option<&str> {
        match self {
            Self::Register(subject, _)
            | Self::Delete(subject, ..)
            | Self::Import(subject, ..)
            | Self::Revise { subject, .. }
            | Self::RegisterForm { subject, .. } => Some(subject),
            Self::SetLevel(subject, _)
            | Self::SetMode { subject, .. }
            | Self::SetNormalize { subject, .. } => subject.as_deref(),
        }
    }

    /// Checks the subject's name and the schema's size.
    ///
    /// # Errors
    /// [`RegistryError`].
    pub fn check(&self) -> Result<(), RegistryError> {
        if let Some(subject) = self.subject()
            && (!(1..=SUBJECT_NAME_BYTES_MAX).contains(&subject.len())
                || subject.contains(char::is_control))
        {
            return Err(RegistryError::InvalidSubject);
        }
        if let Self::Register(_, schema)
        | Self::Import(_, schema, ..)
        | Self::Revise { schema, .. }
        | Self::RegisterForm { schema, .. } = self
        {
            schema.check_size()
        } else {
            Ok(())
        }
    }
}

impl Registry {
    /// Decides a change in the cluster with this id. This may compute for a second or two.
    ///
    /// # Errors
    /// [`RegistryError`].
    pub fn plan(
        &self,
        change: Change,
        cluster: &str,
        budget: &mut Budget,
    ) -> Result<Plan, RegistryError> {
        change.check()?;
        let mut counters = Counters { cluster: cluster.to_owned(), ..self.counters.clone() };
        if !["", cluster].contains(&self.counters.cluster.as_str()) {
            counters.last_id.0 = counters.last_id.0.saturating_add(SKIPPED_IDS);
        }
        let allowed = self.check_mode(&change);
        let (mut entries, outcome) = match change {
            Change::Register(subject, schema) => {
                self.register(subject, schema, Sameness::Text, &mut counters, budget)?
            }
            Change::RegisterForm { subject, schema, normalize } => {
                let sorts = normalize || self.normalize(Some(&subject)) == Some(true);
                let sameness = if sorts { Sameness::Normalized } else { Sameness::Declarations };
                self.register(subject, schema, sameness, &mut counters, budget)?
            }
            Change::Revise { subject, schema, is_first } => {
                self.revise(subject, schema, is_first, &mut counters, budget)?
            }
            Change::Delete(subject, version, how) => self.delete(&subject, version, how)?,
            Change::SetLevel(subject, None) => self.remove_settings(subject)?,
            Change::SetLevel(subject, level) => self.set_settings(subject, level, None),
            Change::SetNormalize { subject, normalize, level } => {
                self.set_settings(subject, level, Some(normalize))
            }
            Change::SetMode { subject, mode, is_forced } => {
                self.set_mode(subject, mode, is_forced)?
            }
            Change::Import(subject, schema, id, version) => {
                counters.last_id = counters.last_id.max(id);
                (self.import(subject, schema, id, version, budget)?, Outcome::Registered(id))
            }
        };
        if !entries.is_empty() {
            // Serializers register their schemas again at each start, which works in every mode.
            allowed?;
            counters.keys = self.keys_after(&entries);
            if counters.keys > KEYS_MAX.max(self.keys()) {
                return Err(RegistryError::RegistryFull);
            }
            entries.push(Entry::Counters(counters));
        }
        Ok(Plan { records: entries.into_iter().map(Record).collect(), outcome })
    }

    /// Returns the number of keys after entries whose keys are all different.
    fn keys_after(&self, entries: &[Entry]) -> usize {
        entries.iter().fold(self.keys(), |keys, entry| {
            let (before, after) = match entry {
                Entry::Schema(id, new) => (self.schemas.contains_key(id), new.is_some()),
                Entry::Version(subject, version, new) => {
                    let versions = self.subjects.get(subject.as_str());
                    (versions.is_some_and(|it| it.contains_key(version)), new.is_some())
                }
                Entry::Level(subject, new) => (self.own_level(subject).is_some(), new.is_some()),
                Entry::Mode(subject, new) => (self.own_mode(subject).is_some(), new.is_some()),
                Entry::Normalize(subject, new) => {
                    (self.own_normalize(subject).is_some(), new.is_some())
                }
                Entry::Counters(_) => (false, false),
            };
            keys + usize::from(after) - usize::from(before)
        })
    }

    fn register(
        &self,
        subject: String,
        mut schema: Schema,
        sameness: Sameness,
        counters: &mut Counters,
        budget: &mut Budget,
    ) -> Result<(Vec<Entry>, Outcome), RegistryError> {
        self.pin_references(&mut schema, Shown::Live)?;
        let fingerprint = schema.fingerprint(budget)?;
        if let Some(same) = self
            .versions(&subject, Shown::Live)
            .find(|it| self.has_fingerprint(it.id, &fingerprint))
        {
            return Ok((Vec::new(), Outcome::Registered(same.id)));
        }
        let (forms, same) = budget.aside(|budget| {
            let forms = if sameness == Sameness::Text { None } else { self.forms(&schema, budget) };
            let versions = self.versions(&subject, Shown::Live).rev();
            let same = forms.as_ref().and_then(|it| self.find_form(it, sameness, versions, budget));
            (forms, same)
        });
        if let Some(same) = same {
            return Ok((Vec::new(), Outcome::Registered(same.id)));
        }
        let (earlier, level) = (self.compared_versions(&subject), self.level(Some(&subject)));
        let problems = self.compare(&schema, &earlier, level, budget)?;
        if !problems.is_empty() {
            return Err(RegistryError::Incompatible(problems));
        }
        let known = self.lowest_id(&fingerprint);
        let known = known.or_else(|| self.lowest_id_of_form(forms.as_ref()?, sameness));
        let id = choose_id(known, counters)?;
        Ok((
            self.add_version(subject, None, id, StoredSchema { fingerprint, schema, forms })?,
            Outcome::Registered(id),
        ))
    }

    fn revise(
        &self,
        subject: String,
        mut schema: Schema,
        is_first: bool,
        counters: &mut Counters,
        budget: &mut Budget,
    ) -> Result<(Vec<Entry>, Outcome), RegistryError> {
        let earlier = self.compared_versions(&subject);
        if earlier.is_empty() != is_first {
            return Err(if is_first {
                RegistryError::SubjectExists
            } else {
                RegistryError::UnknownSubject
            });
        }
        self.pin_references(&mut schema, Shown::Live)?;
        let fingerprint = schema.fingerprint(budget)?;
        let problems = self.compare(
            &schema,
            &earlier,
            self.own_level(&subject).unwrap_or(Level::Full),
            budget,
        )?;
        if !problems.is_empty() {
            return Err(RegistryError::Incompatible(problems));
        }
        let id = choose_id(self.lowest_id(&fingerprint), counters)?;
        let version = Version(next(
            self.versions(&subject, Shown::All).next_back().map_or(0, |it| it.version.0),
        )?);
        Ok((
            self.add_version(
                subject,
                Some(version),
                id,
                StoredSchema { fingerprint, schema, forms: None },
            )?,
            Outcome::Revised(version, id),
        ))
    }

    /// Returns the entries for a new version, by default the next one, if there is room for it.
    pub(super) fn add_version(
        &self,
        subject: String,
        version: Option<Version>,
        id: SchemaId,
        stored: StoredSchema,
    ) -> Result<Vec<Entry>, RegistryError> {
        let all: Vec<Registered> = self.versions(&subject, Shown::All).collect();
        let bytes = all.iter().map(|it| it.schema.bytes()).sum::<usize>() + stored.schema.bytes();
        if all.len() >= VERSIONS_MAX || bytes > SUBJECT_BYTES_MAX {
            return Err(RegistryError::SubjectFull);
        }
        let mut entries = Vec::new();
        if !self.schemas.contains_key(&id) {
            if self.bytes + stored.schema.bytes() > REGISTRY_BYTES_MAX {
                return Err(RegistryError::RegistryFull);
            }
            entries.push(Entry::Schema(id, Some(stored)));
        }
        let version = match version {
            Some(version) => version,
            None => Version(next(all.last().map_or(0, |it| it.version.0))?),
        };
        entries.push(Entry::Version(subject, version, Some(StoredVersion { id, deleted: false })));
        Ok(entries)
    }

    fn delete(
        &self,
        subject: &str,
        version: Option<Version>,
        how: Deletion,
    ) -> Result<(Vec<Entry>, Outcome), RegistryError> {
        let targets = self.deletable(subject, version, how)?;
        let numbers: BTreeSet<Version> = targets.iter().map(|it| it.version).collect();
        let remains = |it: &Registered| *it.subject != *subject || !numbers.contains(&it.version);
        // A soft-deleted schema is still served by id, so its references must remain stored.
        let needs_references =
            |it: Registered| remains(&it) && (how == Deletion::Permanent || !it.is_deleted);
        for (id, (schema, _)) in &self.schemas {
            let mut references = schema.references.iter();
            if let Some(found) =
                references.find(|it| it.subject == subject && numbers.contains(&it.version))
                && self.uses(*id).any(needs_references)
            {
                return Err(RegistryError::Referenced(found.version));
            }
        }
        let entry = |it: &Registered| {
            let kept =
                (how == Deletion::Soft).then_some(StoredVersion { id: it.id, deleted: true });
            Entry::Version(subject.to_owned(), it.version, kept)
        };
        let mut entries: Vec<Entry> = targets.iter().map(entry).collect();
        if how == Deletion::Permanent {
            let ids: BTreeSet<SchemaId> = targets.iter().map(|it| it.id).collect();
            let unused = ids.into_iter().filter(|id| !self.uses(*id).any(|it| remains(&it)));
            entries.extend(unused.map(|id| Entry::Schema(id, None)));
            let is_last = !self.versions(subject, Shown::All).any(|it| remains(&it));
            if is_last && self.own_mode(subject).is_some() {
                entries.push(Entry::Mode(subject.to_owned(), None));
            }
            if is_last {
                entries.extend(self.removed_settings(subject));
            }
        }
        Ok((entries, Outcome::Deleted(numbers.into_iter().collect())))
    }

    /// Returns the versions that a deletion affects, if they are in the right state for it.
    fn deletable(
        &self,
        subject: &str,
        version: Option<Version>,
        how: Deletion,
    ) -> Result<Vec<Registered>, RegistryError> {
        let Some(version) = version else {
            self.version(subject, Version::LATEST, Shown::All)?;
            let live: Vec<_> = self.versions(subject, Shown::Live).collect();
            return match (how, live.is_empty()) {
                (Deletion::Soft, false) => Ok(live),
                (Deletion::Soft, true) => Err(RegistryError::SubjectDeleted),
                (Deletion::Permanent, false) => Err(RegistryError::SubjectNotDeleted),
                (Deletion::Permanent, true) => Ok(self.versions(subject, Shown::All).collect()),
            };
        };
        let is_latest_live = version == Version::LATEST && how == Deletion::Soft;
        let shown = if is_latest_live { Shown::Live } else { Shown::All };
        let found = self.version(subject, version, shown)?;
        match (how, found.is_deleted) {
            (Deletion::Soft, true) => Err(RegistryError::VersionDeleted(found.version)),
            (Deletion::Permanent, false) => Err(RegistryError::VersionNotDeleted(found.version)),
            _ => Ok(vec![found]),
        }
    }

    /// Changes the settings that are given.
    fn set_settings(
        &self,
        subject: Option<String>,
        level: Option<Level>,
        normalize: Option<bool>,
    ) -> (Vec<Entry>, Outcome) {
        let outcome = Outcome::LevelSet(self.level(subject.as_deref()));
        let subject = subject.unwrap_or_default();
        let mut entries = Vec::new();
        if level.is_some() && level != self.own_level(&subject) {
            entries.push(Entry::Level(subject.clone(), level));
        }
        if normalize.is_some() && normalize != self.own_normalize(&subject) {
            entries.push(Entry::Normalize(subject, normalize));
        }
        (entries, outcome)
    }

    fn remove_settings(
        &self,
        subject: Option<String>,
    ) -> Result<(Vec<Entry>, Outcome), RegistryError> {
        let entries = self.removed_settings(subject.as_deref().unwrap_or_default());
        if entries.is_empty() && subject.is_some() {
            return Err(RegistryError::UnknownSubject);
        }
        Ok((entries, Outcome::LevelSet(self.level(subject.as_deref()))))
    }

    fn removed_settings(&self, subject: &str) -> Vec<Entry> {
        let level = self.own_level(subject).map(|_| Entry::Level(subject.to_owned(), None));
        let normalize =
            self.own_normalize(subject).map(|_| Entry::Normalize(subject.to_owned(), None));
        level.into_iter().chain(normalize).collect()
    }
}

/// Returns the id that the schema has already, or else a new one.
fn choose_id(known: Option<SchemaId>, counters: &mut Counters) -> Result<SchemaId, RegistryError> {
    let id = match known {
        Some(id) => id,
        None => SchemaId(next(counters.last_id.0)?),
    };
    counters.last_id = counters.last_id.max(id);
    Ok(id)
}

fn next(number: u32) -> Result<u32, RegistryError> {
    if number < NUMBER_MAX { Ok(number + 1) } else { Err(RegistryError::NumbersUsed) }
}
