//! The state of a replay into a topic: a small file that is replaced atomically.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use duramen_client::transfer::{self, Progress};
use duramen_client::{
    ClusterId, Offset, OffsetLimit, OffsetSelection, PartitionId, ProducerEpoch, ProducerId,
    Sequence, TopicId,
};
use duramen_command::error::CliError;
use duramen_env::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

use super::plan::Plan;

/// The version of the file that this program writes and reads.
const FORMAT: u32 = 2;

/// The same with a filter, which a version that only knows [`FORMAT`] would ignore.
const FILTERED: u32 = 3;

/// The same with the offsets of single partitions.
const WITH_OFFSETS: u32 = 4;

/// The maximum size of a valid file, which contains only a few numbers per partition.
const BYTES_MAX: u64 = 64 << 20;

/// The selected records, as given on the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Selection {
    pub(super) partitions: Vec<u32>,
    pub(super) from_offset: Option<u64>,
    pub(super) to_offset: Option<u64>,
    /// The offsets of single partitions, which replace the two above.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) from_offsets: BTreeMap<u32, u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) to_offsets: BTreeMap<u32, u64>,
    pub(super) since: Option<String>,
    pub(super) until: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) filter: Option<String>,
    pub(super) by_key: bool,
}

impl Selection {
    pub(super) fn offsets(&self) -> OffsetSelection {
        let limit = |others: Option<u64>, named: &BTreeMap<u32, u64>| OffsetLimit {
            others: others.map(Offset::new),
            named: named.iter().map(|(id, it)| (PartitionId::new(*id), Offset::new(*it))).collect(),
        };
        OffsetSelection {
            partitions: self.partitions.iter().copied().map(PartitionId::new).collect(),
            from: limit(self.from_offset, &self.from_offsets),
            to: limit(self.to_offset, &self.to_offsets),
        }
    }

    /// Returns the oldest version of the file that has all of this.
    fn format(&self) -> u32 {
        if !self.from_offsets.is_empty() || !self.to_offsets.is_empty() {
            WITH_OFFSETS
        } else if self.filter.is_some() {
            FILTERED
        } else {
            FORMAT
        }
    }
}

/// What a replay copies, and its [`Progress`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    format: u32,
    cluster: String,
    source: String,
    target: String,
    selection: Selection,
    plan: Plan,
    producer: u64,
    targets: BTreeMap<u32, Target>,
    pub(super) written: u64,
    is_exact: bool,
}

/// The stored form of [`transfer::Target`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Target {
    offset: u64,
    epoch: u16,
    sequence: u32,
    stored: u64,
}

impl State {
    /// Creates the initial state.
    pub(super) fn new(
        cluster: ClusterId,
        (source, target): (TopicId, TopicId),
        selection: Selection,
        plan: Plan,
        producer: ProducerId,
        ends: BTreeMap<u32, u64>,
    ) -> Self {
        let place = |(partition, offset)| (partition, Target { offset, ..Target::default() });
        Self {
            format: selection.format(),
            cluster: cluster.to_string(),
            source: source.to_string(),
            target: target.to_string(),
            selection,
            plan,
            producer: producer.get(),
            targets: ends.into_iter().map(place).collect(),
            written: 0,
            is_exact: true,
        }
    }

    pub(super) fn progress(&self) -> Progress {
        let target = |it: &Target| transfer::Target {
            offset: Offset::new(it.offset),
            epoch: ProducerEpoch::new(it.epoch),
            sequence: Sequence::ZERO.advance(it.sequence),
            stored: it.stored,
        };
        Progress {
            ranges: self.plan.left(),
            producer: ProducerId::new(self.producer),
            targets: self
                .targets
                .iter()
                .map(|(id, it)| (PartitionId::new(*id), target(it)))
                .collect(),
            copied: self.written,
            found: 0,
            is_exact: self.is_exact,
        }
    }

    /// Returns the state after some progress.
    pub(super) fn at(&self, progress: &Progress) -> Self {
        let mut state =
            Self { written: progress.copied, is_exact: progress.is_exact, ..self.clone() };
        for (id, left) in &progress.ranges.offsets {
            state.plan.ranges.entry(id.get()).and_modify(|range| range.next = left.start.get());
        }
        for (id, it) in &progress.targets {
            let (offset, epoch, sequence) = (it.offset.get(), it.epoch.get(), it.sequence.get());
            state.targets.insert(id.get(), Target { offset, epoch, sequence, stored: it.stored });
        }
        state
    }

    /// Whether this is the state of the same replay.
    ///
    /// # Errors
    /// An error with the difference and a hint.
    pub(super) fn check(
        &self,
        cluster: ClusterId,
        (source, target): (TopicId, TopicId),
        selection: &Selection,
        path: &Path,
    ) -> Result<(), CliError> {
        let same = self.cluster == cluster.to_string()
            && self.source == source.to_string()
            && self.target == target.to_string();
        let path = path.display();
        if !same {
            return Err(CliError::Failed(format!(
                "{path} belongs to a replay of other topics, or of topics that were deleted and \
                 created again: use another --state, or --restart to discard it"
            )));
        }
        if self.selection != *selection {
            return Err(CliError::Failed(format!(
                "a replay between these topics with other options was interrupted (see {path}): \
                 repeat it to finish it, or add --restart to discard it"
            )));
        }
        Ok(())
    }

    /// Reads the state from a file. Returns `None` if the file does not exist.
    pub(super) fn load(disk: &dyn Disk, path: &Path) -> Result<Option<Self>, CliError> {
        let file = match disk.open(path, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(CliError::file("open", path)(error)),
        };
        let len = file.len().map_err(CliError::file("read", path))?.min(BYTES_MAX);
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
        let read = file.read_at(&mut bytes, 0).map_err(CliError::file("read", path))?;
        bytes.truncate(read);
        match serde_json::from_slice::<Format>(&bytes) {
            Ok(Format { format: FORMAT | FILTERED | WITH_OFFSETS }) => {}
            Ok(Format { format }) => return Err(other_version(path, format)),
            Err(error) => return Err(unreadable(path, &error)),
        }
        serde_json::from_slice(&bytes).map(Some).map_err(|error| unreadable(path, &error))
    }

    /// Writes the state durably.
    pub(super) fn save(&self, disk: &dyn Disk, path: &Path) -> Result<(), CliError> {
        let bytes = serde_json::to_vec_pretty(self)
            .map_err(|error| CliError::file("write", path)(error.into()))?;
        let temporary = path.with_extension("new");
        let write = || {
            let file = disk.open(&temporary, OpenMode::OpenOrCreate)?;
            file.set_len(0)?;
            file.write_at(&bytes, 0)?;
            file.sync_data()?;
            disk.rename(&temporary, path)?;
            disk.sync_dir(parent(path))
        };
        write().map_err(CliError::file("write", path))
    }
}

/// The part of a state that every version can read.
#[derive(Deserialize)]
struct Format {
    format: u32,
}

fn other_version(path: &Path, format: u32) -> CliError {
    let version = if format < FORMAT { "an earlier" } else { "a newer" };
    CliError::Failed(format!(
        "{} was written by {version} version of duramen: finish the replay with that version, or \
         add --restart to write all records again",
        path.display()
    ))
}

fn unreadable(path: &Path, why: &serde_json::Error) -> CliError {
    CliError::Failed(format!(
        "{} is not the state of a replay ({why}): use another --state, or --restart",
        path.display()
    ))
}

/// Returns the directory of a file.
pub(super) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Returns the default path: in the user's state directory, with the ids of the cluster and the
/// topics.
pub(super) fn default_path(
    cluster: ClusterId,
    source: TopicId,
    target: TopicId,
) -> Result<PathBuf, CliError> {
    let dir = |name: &str| std::env::var_os(name).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let base = dir("XDG_STATE_HOME").or_else(|| Some(dir("HOME")?.join(".local/state")));
    let base = base.ok_or_else(|| {
        CliError::Usage("HOME is not set: use --state FILE for the replay's state".into())
    })?;
    let name = format!("{source}-{target}.json");
    Ok(base.join("duramen").join("replay").join(cluster.to_string()).join(name))
}

/// Access to the state file for the fuzzer.
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz {
    use duramen_env::{Disk as _, OpenMode, SimDisk};

    use super::super::plan::Range;
    use super::{ClusterId, Path, Plan, ProducerId, Selection, State, TopicId};

    /// Loads a file with these bytes. If it is valid, updates, saves and reloads it. Returns
    /// whether the reloaded state is the same, or `None` if the file was invalid.
    pub(crate) fn reload(bytes: &[u8]) -> Option<bool> {
        let (disk, path) = (SimDisk::new(1), Path::new("/replay.json"));
        let file = disk.open(path, OpenMode::CreateNew).ok()?;
        file.write_at(bytes, 0).ok()?;
        let state = State::load(&disk, path).ok()??;
        let state = state.at(&state.progress());
        let saved = state.save(&disk, path).and_then(|()| State::load(&disk, path));
        Some(saved.is_ok_and(|again| again.as_ref() == Some(&state)))
    }

    /// Returns a valid state file.
    pub(crate) fn seed() -> Vec<u8> {
        let range = Range { start: 10, end: 20, next: 10 };
        let plan = Plan { ranges: [(3, range)].into(), since_ms: Some(5), until_ms: None };
        let topics = (TopicId::NIL, TopicId::NIL);
        let selection = Selection::default();
        let producer = ProducerId::new(9);
        let ends = [(3, 100)].into();
        let state = State::new(ClusterId::NIL, topics, selection, plan, producer, ends);
        serde_json::to_vec_pretty(&state).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use duramen_env::RealDisk;

    use super::super::plan::Range;
    use super::*;

    fn state() -> State {
        let range = Range { start: 10, end: 20, next: 10 };
        let plan = Plan { ranges: [(3, range)].into(), ..Plan::default() };
        State::new(
            ClusterId::NIL,
            (TopicId::NIL, TopicId::NIL),
            Selection::default(),
            plan,
            ProducerId::new(9),
            [(3, 100)].into(),
        )
    }

    #[test]
    fn saved_state_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("replay.json");
        assert_eq!(State::load(&RealDisk, &path).unwrap(), None);
        let (state, id) = (state(), PartitionId::new(3));
        state.save(&RealDisk, &path).unwrap();
        let mut progress = Progress { copied: 2, is_exact: false, ..state.progress() };
        progress.ranges.offsets.get_mut(&id).unwrap().start = Offset::new(12);
        let (epoch, sequence) = (ProducerEpoch::new(1), Sequence::new(6));
        progress
            .targets
            .insert(id, transfer::Target { offset: Offset::new(105), epoch, sequence, stored: 4 });
        state.at(&progress).save(&RealDisk, &path).unwrap();
        assert_eq!(State::load(&RealDisk, &path).unwrap().unwrap().progress(), progress);
    }

    #[test]
    fn error_for_the_state_of_another_version_names_the_version() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("replay.json");
        for (format, version) in [(1, "an earlier version"), (5, "a newer version")] {
            std::fs::write(&path, format!("{{\"format\":{format},\"other\":0}}")).unwrap();
            let error = State::load(&RealDisk, &path).unwrap_err().full_text();
            assert!(error.contains(version), "{error}");
        }
    }

    #[test]
    fn state_of_another_replay_is_rejected() {
        let (state, path, topics) = (state(), Path::new("s"), (TopicId::NIL, TopicId::NIL));
        let same = Selection::default();
        state.check(ClusterId::NIL, topics, &same, path).unwrap();
        let other = Selection { by_key: true, ..same.clone() };
        assert!(state.check(ClusterId::NIL, topics, &other, path).is_err());
        let filtered = Selection { filter: Some("key == a".into()), ..same.clone() };
        assert!(state.check(ClusterId::NIL, topics, &filtered, path).is_err());
        let again = (TopicId::NIL, TopicId::from_bytes([1; 16]));
        assert!(state.check(ClusterId::NIL, again, &same, path).is_err());
    }

    #[test]
    fn invalid_state_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("replay.json");
        for bytes in ["", "{}", "null", "{\"format\":2}"] {
            std::fs::write(&path, bytes).unwrap();
            assert!(State::load(&RealDisk, &path).is_err(), "{bytes}");
        }
    }

    #[test]
    fn filtered_replay_has_a_format_that_older_versions_refuse() {
        let (disk, path) = (duramen_env::SimDisk::new(1), Path::new("/replay.json"));
        let selection = Selection { filter: Some("key == a".into()), ..Selection::default() };
        let plan = Plan { ranges: BTreeMap::new(), since_ms: None, until_ms: None };
        let state = State::new(
            ClusterId::NIL,
            (TopicId::NIL, TopicId::NIL),
            selection,
            plan,
            ProducerId::new(9),
            BTreeMap::new(),
        );
        state.save(&disk, path).unwrap();
        assert_eq!(State::load(&disk, path).unwrap().unwrap().format, 3);
    }
}
