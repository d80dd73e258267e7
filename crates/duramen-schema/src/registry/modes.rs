//! The modes of subjects, and imports of schemas with their numbers.

use super::{Change, Outcome, Registry, Shown};
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::format::{Entry, StoredSchema};
use crate::limits::NUMBER_MAX;
use crate::mode::Mode;
use crate::schema::{Schema, SchemaId, Version};

impl Registry {
    pub(super) fn own_mode(&self, subject: &str) -> Option<Mode> {
        self.modes.get(subject).copied()
    }

    /// Returns the mode that applies to a subject, or to all subjects without their own.
    #[must_use]
    pub fn mode(&self, subject: Option<&str>) -> Mode {
        let own = subject.and_then(|subject| self.own_mode(subject));
        own.or_else(|| self.own_mode("")).unwrap_or_default()
    }

    pub(super) fn check_mode(&self, change: &Change) -> Result<(), RegistryError> {
        match (self.mode(change.subject()), change) {
            (_, Change::SetMode { .. }) => Ok(()),
            (Mode::ReadOnly, _) => refuse("the mode is READONLY"),
            (
                Mode::Import,
                Change::Register(..) | Change::RegisterForm { .. } | Change::Revise { .. },
            ) => refuse("in mode IMPORT, a schema needs an id"),
            (Mode::ReadWrite, Change::Import(..)) => refuse("only mode IMPORT accepts an id"),
            _ => Ok(()),
        }
    }

    pub(super) fn set_mode(
        &self,
        subject: Option<String>,
        mode: Option<Mode>,
        is_forced: bool,
    ) -> Result<(Vec<Entry>, Outcome), RegistryError> {
        let before = self.mode(subject.as_deref());
        let has_schemas = match &subject {
            Some(subject) => self.versions(subject, Shown::Live).next().is_some(),
            None => self.subjects("", Shown::Live).next().is_some(),
        };
        if mode == Some(Mode::Import) && before != Mode::Import && has_schemas && !is_forced {
            return refuse(
                "there are schemas already: use force=true or --force to import beside them",
            );
        }
        let subject = subject.unwrap_or_default();
        let entry = (self.own_mode(&subject) != mode).then_some(Entry::Mode(subject, mode));
        Ok((Vec::from_iter(entry), Outcome::ModeSet(before)))
    }

    /// Records carry the id already, so the schema is stored even if it does not pass the checks.
    pub(super) fn import(
        &self,
        subject: String,
        mut schema: Schema,
        id: SchemaId,
        version: Option<Version>,
        budget: &mut Budget,
    ) -> Result<Vec<Entry>, RegistryError> {
        if ![id.0, version.map_or(1, |it| it.0)].iter().all(|it| (1..=NUMBER_MAX).contains(it)) {
            return refuse(format!("ids and versions must be 1 to {NUMBER_MAX}"));
        }
        self.pin_references(&mut schema, Shown::All)?;
        let fingerprint = schema.fingerprint(budget)?;
        // A copy of a registry has the text of a stored descriptor.
        let has_same_form = |budget: &mut Budget| {
            let both = self.forms(&schema, budget).zip(self.forms_of(id, budget));
            both.is_some_and(|(new, stored)| new == *stored)
        };
        if self.schemas.contains_key(&id)
            && !self.has_fingerprint(id, &fingerprint)
            && !budget.aside(has_same_form)
        {
            return refuse(format!("id {} belongs to another schema", id.0));
        }
        let existing = match version {
            Some(version) => self.version(&subject, version, Shown::All).ok(),
            None => self.versions(&subject, Shown::Live).find(|it| it.id == id),
        };
        match existing {
            Some(same) if same.id == id => Ok(Vec::new()),
            Some(other) => refuse(format!("version {} has the id {}", other.version, other.id.0)),
            None => self.add_version(
                subject,
                version,
                id,
                StoredSchema { fingerprint, schema, forms: None },
            ),
        }
    }
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, RegistryError> {
    Err(RegistryError::NotPermitted(reason.into()))
}
