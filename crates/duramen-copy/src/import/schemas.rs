//! Copies schemas with their ids and versions. Every step can be repeated.

use std::collections::BTreeSet;

use duramen_command::error::CliError;
use duramen_command::output;
use duramen_command::registry::{Method, Registry, segment};
use duramen_types::plural;
use serde::Deserialize;
use serde_json::{Value, json};

/// A version of a subject, as references name it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Place {
    subject: String,
    version: u32,
}

impl Place {
    fn path(&self) -> String {
        format!("/subjects/{}/versions/{}", segment(&self.subject), self.version)
    }
}

pub(super) struct SchemaCopy {
    from: Registry,
    to: Registry,
    copied: BTreeSet<Place>,
}

impl SchemaCopy {
    pub(super) const fn new(from: Registry, to: Registry) -> Self {
        Self { from, to, copied: BTreeSet::new() }
    }

    /// Copies the versions that are new since the last call. Records may carry the ids of
    /// soft-deleted ones, so these are copied and then hidden.
    pub(super) async fn run(&mut self) -> Result<(), CliError> {
        let mut waiting = Vec::new();
        let subjects: Vec<String> = self.from.get("/subjects?deleted=true").await?;
        // Subjects in other contexts have their own ids.
        for subject in subjects.into_iter().filter(|it| !it.starts_with(":.")) {
            let path = format!("/subjects/{}/versions?deleted=true", segment(&subject));
            let versions: Vec<u32> = self.from.find(&path).await?.unwrap_or_default();
            waiting.extend(
                versions
                    .into_iter()
                    .rev()
                    .map(|version| Place { subject: subject.clone(), version }),
            );
        }
        waiting.retain(|it| !self.copied.contains(it));
        let new = self.copy_after_references(waiting).await?;
        for place in new.iter().rev() {
            let path = place.path();
            if self.from.find::<Value>(&path).await?.is_none()
                && self.to.find::<Value>(&path).await?.is_some()
            {
                self.to
                    .call(Method::DELETE, &path, None)
                    .await
                    .map_err(|error| failed(place, &error))?;
            }
        }
        for subject in BTreeSet::from_iter(new.iter().map(|it| &it.subject)) {
            self.copy_level(subject).await?;
        }
        if !new.is_empty() {
            self.copied.extend(new);
            output::note(&format!(
                "{} in both registries",
                plural(self.copied.len(), "schema version")
            ));
        }
        Ok(())
    }

    /// Returns the versions in the order in which they were copied.
    async fn copy_after_references(&self, mut waiting: Vec<Place>) -> Result<Vec<Place>, CliError> {
        let mut open = BTreeSet::from_iter(waiting.clone());
        let (mut postponed, mut copied) = (BTreeSet::new(), Vec::new());
        while let Some(place) = waiting.pop() {
            if !open.contains(&place) {
                continue;
            }
            let found: Value = self.from.get(&format!("{}?deleted=true", place.path())).await?;
            let needed = Vec::<Place>::deserialize(&found["references"]).unwrap_or_default();
            if needed.iter().any(|it| open.contains(it)) && postponed.insert(place.clone()) {
                waiting.extend([place].into_iter().chain(needed));
                continue;
            }
            self.import(&place, &found).await.map_err(|error| failed(&place, &error))?;
            open.remove(&place);
            copied.push(place);
        }
        Ok(copied)
    }

    async fn import(&self, place: &Place, found: &Value) -> Result<(), CliError> {
        if !found["metadata"].is_null() {
            output::note(&format!(
                "{}: skipped the metadata of version {}",
                place.subject, place.version
            ));
        }
        // The registry rejects rules, which may require encryption.
        let keys = ["id", "version", "schema", "schemaType", "references", "ruleSet"];
        let (body, subject) =
            (Value::from_iter(keys.map(|key| (key, found[key].clone()))), segment(&place.subject));
        let mode = format!("/mode/{subject}?force=true");
        self.to.call(Method::PUT, &mode, Some(&json!({"mode": "IMPORT"}))).await?;
        let imported =
            self.to.call(Method::POST, &format!("/subjects/{subject}/versions"), Some(&body)).await;
        imported.and(self.to.call(Method::DELETE, &mode, None).await).map(drop)
    }

    /// Leaves the level of all other subjects as it is.
    async fn copy_level(&self, subject: &str) -> Result<(), CliError> {
        let path = format!("/config/{}?defaultToGlobal=true", segment(subject));
        let Some(theirs) = self.from.find::<Value>(&path).await? else { return Ok(()) };
        let ours = self.to.get::<Value>(&path).await?;
        let level = &theirs["compatibilityLevel"];
        if level.is_string() && *level != ours["compatibilityLevel"] {
            self.to.call(Method::PUT, &path, Some(&json!({"compatibility": level}))).await?;
        }
        if theirs["normalize"] == true && ours["normalize"] != true {
            // A cluster below feature level 14 lacks the setting, and records do not need it.
            let body = json!({"normalize": true});
            if let Err(error) = self.to.call(Method::PUT, &path, Some(&body)).await {
                output::note(&format!("{subject}: skipped the setting normalize: {error}"));
            }
        }
        Ok(())
    }
}

fn failed(place: &Place, error: &CliError) -> CliError {
    CliError::Failed(format!("version {} of subject {:?}: {error}", place.version, place.subject))
}
