//! The state of the registry: the last value of each key, and indexes of them.

mod check;
mod forms;
mod modes;
mod plan;
mod query;
mod sources;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use self::plan::{Change, Deletion, Outcome, Plan};
pub use self::query::{Registered, Shown};
use crate::format::{Counters, Entry, Forms, Record, StoredVersion};
use crate::level::Level;
use crate::mode::Mode;
use crate::schema::{Schema, SchemaId, Version};

type Versions = BTreeMap<Version, StoredVersion>;

/// All schemas, subjects and levels. Clones share the schemas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registry {
    /// Each schema with its fingerprint.
    schemas: BTreeMap<SchemaId, (Arc<Schema>, Arc<str>)>,
    /// Every subject has at least one version.
    subjects: BTreeMap<Arc<str>, Versions>,
    /// The empty subject stands for all subjects.
    levels: BTreeMap<Arc<str>, Level>,
    modes: BTreeMap<Arc<str>, Mode>,
    normalized: BTreeMap<Arc<str>, bool>,
    forms: BTreeMap<SchemaId, Arc<Forms>>,
    counters: Counters,
    /// An import can give equal schemas several ids.
    ids_by_fingerprint: BTreeSet<(Arc<str>, SchemaId)>,
    /// All versions, ordered by their schemas.
    uses: BTreeSet<(SchemaId, Arc<str>, Version)>,
    /// The size of all schemas.
    bytes: usize,
}

impl Registry {
    /// Applies the next record of the topic. Compaction may have removed earlier ones, so the state
    /// is meaningful only at the end of the topic, and only if it [is complete](Self::is_complete).
    pub fn apply(&mut self, record: Record) {
        match record.0 {
            Entry::Schema(id, stored) => {
                if let Some((old, fingerprint)) = self.schemas.remove(&id) {
                    self.bytes -= old.bytes();
                    self.ids_by_fingerprint.remove(&(fingerprint, id));
                }
                self.forms.remove(&id);
                let Some(stored) = stored else { return };
                self.forms.extend(stored.forms.map(|it| (id, Arc::new(it))));
                let fingerprint = Arc::<str>::from(stored.fingerprint);
                self.bytes += stored.schema.bytes();
                self.ids_by_fingerprint.insert((Arc::clone(&fingerprint), id));
                self.schemas.insert(id, (Arc::new(stored.schema), fingerprint));
            }
            Entry::Version(subject, version, stored) => self.set_version(&subject, version, stored),
            Entry::Level(subject, Some(level)) => drop(self.levels.insert(subject.into(), level)),
            Entry::Level(subject, None) => drop(self.levels.remove(subject.as_str())),
            Entry::Mode(subject, Some(mode)) => drop(self.modes.insert(subject.into(), mode)),
            Entry::Mode(subject, None) => drop(self.modes.remove(subject.as_str())),
            Entry::Normalize(subject, Some(it)) => drop(self.normalized.insert(subject.into(), it)),
            Entry::Normalize(subject, None) => drop(self.normalized.remove(subject.as_str())),
            Entry::Counters(counters) => self.counters = counters,
        }
    }

    fn set_version(&mut self, subject: &str, version: Version, stored: Option<StoredVersion>) {
        let (subject, mut versions) = self
            .subjects
            .remove_entry(subject)
            .unwrap_or_else(|| (subject.into(), Versions::new()));
        if let Some(old) = versions.remove(&version) {
            self.uses.remove(&(old.id, Arc::clone(&subject), version));
        }
        if let Some(stored) = stored {
            versions.insert(version, stored);
            self.uses.insert((stored.id, Arc::clone(&subject), version));
        }
        if !versions.is_empty() {
            self.subjects.insert(subject, versions);
        }
    }

    /// Whether the state has exactly the keys that the last writer had. If compaction removed a
    /// tombstone before it was applied here, the state has too many, and must be built again.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.keys() == self.counters.keys
    }

    /// Accepts an incomplete state that was read from the start, unless this cluster wrote it. A
    /// recovery can continue with a part of a compacted log, which lacks the counters.
    pub fn accept_recovered(&mut self, cluster: &str) {
        if self.is_complete() || self.counters.cluster == cluster {
            return;
        }
        let highest = self.schemas.keys().next_back().copied().unwrap_or_default();
        let last_id = self.counters.last_id.max(highest);
        // The next change skips ids, as after every change of the cluster.
        self.counters = Counters { cluster: "unknown".to_owned(), last_id, keys: self.keys() };
    }

    fn has_fingerprint(&self, id: SchemaId, fingerprint: &str) -> bool {
        self.schemas.get(&id).is_some_and(|(_, own)| **own == *fingerprint)
    }

    fn lowest_id(&self, fingerprint: &str) -> Option<SchemaId> {
        let (found, id) =
            self.ids_by_fingerprint.range((Arc::from(fingerprint), SchemaId(0))..).next()?;
        (**found == *fingerprint).then_some(*id)
    }

    fn keys(&self) -> usize {
        let settings = self.levels.len() + self.modes.len() + self.normalized.len();
        self.schemas.len() + self.uses.len() + settings
    }
}
