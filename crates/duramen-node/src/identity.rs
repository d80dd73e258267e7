//! The node's identity, stored in `identity.json`, which is replaced atomically.
//!
//! ```text
//!            first use                 every seed agreed, or a formed cluster took it in
//!  (nothing) ─────────▶ empty ──┬──▶ forming ──▶ member
//!                               └──▶ joining ──▶ member
//! ```
//! A new directory gets a random incarnation. A wiped directory therefore has a different
//! incarnation, which cannot vote or acknowledge in place of the old one. A member whose metadata
//! or votes are damaged chooses a new incarnation and joins the cluster again.

pub(crate) mod shared;

use std::io;
use std::path::{Path, PathBuf};

use duramen_env::{Disk, OpenMode, Random};
use duramen_types::{ClusterId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

const NAME: &str = "identity.json";
const TEMPORARY: &str = "identity.json.new";
const FORMAT: u32 = 1;
/// The format of an identity with an `origin`.
const FORMAT_RECOVERED: u32 = 2;

/// Files and directories that indicate a lost identity if they exist without one.
const TRACES: [&str; 3] = ["hardstate", "metadata", "partitions"];

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A disk operation has failed.
    #[error("could not {action} {path}")]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the disk.
        #[source]
        source: io::Error,
    },
    /// A newer version of Duramen wrote the file.
    #[error(
        "could not read {path}: written by a newer version of Duramen, in format version {found}; \
         install the version that this node ran before"
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// The version of the file.
        found: u32,
    },
    /// The file cannot be read.
    #[error(
        "could not read {path}: it is damaged; restore it, or move the data directory away and let \
         the node join again"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The problem.
        #[source]
        source: serde_json::Error,
    },
    /// The directory contains data but no identity.
    #[error(
        "{dir} contains data but no {NAME}, so it may be incomplete; restore the file, or move the \
         directory away and let the node join again"
    )]
    Lost {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory was replaced since it was opened.
    #[error(
        "{dir} is not the directory that this node started with: a disk was mounted over it, or it \
         was moved away. Mount the disk and start the node again"
    )]
    Exchanged {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to another node.
    #[error("{dir} belongs to node {found}, but this is node {expected}; check --id and --dir")]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The node that the directory belongs to.
        found: NodeId,
        /// The id of this node.
        expected: NodeId,
    },
}

/// A founding member of the metadata group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    /// The node.
    pub node: u64,
    /// Its incarnation.
    pub incarnation: u64,
    /// The address of its peer listener at that time.
    pub peer_address: String,
}

/// The node's progress towards becoming a member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "snake_case")]
pub enum Phase {
    /// The node does not belong to a cluster.
    Empty,
    /// The node is the first seed, which forms the cluster, or has agreed to be a founder.
    Forming {
        /// The cluster's id.
        cluster: String,
        /// The founders.
        founders: Vec<Founder>,
        /// Whether this is the first seed, which forms the cluster.
        first: bool,
        /// The feature level of a new cluster. Omitted if it is 0, because nodes without feature
        /// levels compute the checksum without it.
        #[serde(default, skip_serializing_if = "is_zero")]
        level: u32,
    },
    /// The node is joining an existing cluster.
    Joining {
        /// The cluster's id.
        cluster: String,
        /// Known members of the cluster.
        founders: Vec<Founder>,
    },
    /// The node belongs to a cluster.
    Member {
        /// The cluster's id.
        cluster: String,
        /// The members that were known when the node joined. They are only hints.
        founders: Vec<Founder>,
    },
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(level: &u32) -> bool {
    *level == 0
}

/// The part of the file that every version can read.
#[derive(Debug, Deserialize)]
struct Format {
    format: u32,
}

/// The file: an identity and its checksum.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    identity: Identity,
    /// CRC-32 of the identity as compact JSON.
    checksum: u32,
}

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    node: u64,
    incarnation: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<String>,
    #[serde(flatten)]
    phase: Phase,
}

/// Returns a random incarnation that fits into a signed 64-bit integer.
fn draw_incarnation(random: &dyn Random) -> u64 {
    (random.next_u64() >> 1).max(1)
}

impl Identity {
    /// Reads the identity of a directory, or creates one if the directory is empty. The identity is
    /// durable when this returns.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if the node must not start.
    pub fn open(
        disk: &dyn Disk,
        random: &dyn Random,
        dir: &Path,
        node: NodeId,
    ) -> Result<Self, IdentityError> {
        let path = dir.join(NAME);
        let io = |action, path: &Path| {
            let path = path.to_owned();
            move |source| IdentityError::Io { action, path, source }
        };
        disk.create_dir_all(dir).map_err(io("create", dir))?;
        let exists = disk.exists(&path).map_err(io("look for", &path))?;
        if !exists {
            for trace in TRACES {
                if disk.exists(&dir.join(trace)).map_err(io("look into", dir))? {
                    return Err(IdentityError::Lost { dir: dir.to_owned() });
                }
            }
            sync_names_above(disk, dir).map_err(io("sync the parents of", dir))?;
            let incarnation = draw_incarnation(random);
            let identity = Self {
                format: FORMAT,
                node: node.get(),
                incarnation,
                origin: None,
                phase: Phase::Empty,
            };
            identity.save(disk, dir)?;
            return Ok(identity);
        }
        // A previous process may have exited after renaming the file but before the rename was
        // durable.
        disk.sync_dir(dir).map_err(io("sync", dir))?;
        let identity = Self::read(disk, &path)?;
        if identity.node() != node {
            let (found, dir) = (identity.node(), dir.to_owned());
            return Err(IdentityError::OtherNode { dir, found, expected: node });
        }
        Ok(identity)
    }

    /// Reads the identity of a directory that must have one.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Self, IdentityError> {
        Self::read(disk, &dir.join(NAME))
    }

    fn read(disk: &dyn Disk, path: &Path) -> Result<Self, IdentityError> {
        let io = |action| {
            let path = path.to_owned();
            move |source| IdentityError::Io { action, path, source }
        };
        let file = disk.open(path, OpenMode::Read).map_err(io("open"))?;
        let len = file.len().map_err(io("read"))?.min(1 << 20);
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
        let read = file.read_at(&mut bytes, 0).map_err(io("read"))?;
        bytes.truncate(read);
        match serde_json::from_slice::<Format>(&bytes) {
            Ok(Format { format: found }) if found > FORMAT_RECOVERED => {
                Err(IdentityError::Newer { path: path.to_owned(), found })
            }
            _ => Self::decode(&bytes)
                .map_err(|source| IdentityError::Damaged { path: path.to_owned(), source }),
        }
    }

    /// Checks that the directory still is the one that contained this identity. If a disk is
    /// mounted too late, it hides the directory with which the node started.
    ///
    /// # Errors
    /// [`IdentityError::Exchanged`]. Not returned if the file is only unreadable.
    pub(crate) fn check_place(&self, disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
        let path = dir.join(NAME);
        let is_other = match disk.exists(&path) {
            Ok(true) => Self::read(disk, &path).is_ok_and(|found| {
                (found.node, found.incarnation) != (self.node, self.incarnation)
            }),
            Ok(false) => true,
            Err(_) => false,
        };
        if is_other { Err(IdentityError::Exchanged { dir: dir.to_owned() }) } else { Ok(()) }
    }

    fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        use serde::de::Error as _;
        let Stored { identity, checksum } = serde_json::from_slice(bytes)?;
        if !(FORMAT..=FORMAT_RECOVERED).contains(&identity.format) {
            return Err(serde_json::Error::custom("the format version is unknown"));
        }
        if identity.checksum()? != checksum {
            return Err(serde_json::Error::custom("the checksum does not match"));
        }
        Ok(identity)
    }

    fn checksum(&self) -> Result<u32, serde_json::Error> {
        Ok(crc32fast::hash(&serde_json::to_vec(self)?))
    }

    /// Returns the node's id.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        NodeId::new(self.node)
    }

    /// Returns the incarnation of the data directory.
    #[must_use]
    pub const fn incarnation(&self) -> ReplicaId {
        ReplicaId::new(self.incarnation)
    }

    /// Returns the node's phase.
    #[must_use]
    pub const fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Returns the cluster that the node belongs to, forms or joins.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        match &self.phase {
            Phase::Empty => None,
            Phase::Forming { cluster, .. }
            | Phase::Joining { cluster, .. }
            | Phase::Member { cluster, .. } => ClusterId::parse(cluster),
        }
    }

    /// Returns the cluster that the node's logs and votes name. A recovery does not change it.
    pub fn origin(&self) -> Option<ClusterId> {
        self.origin.as_deref().map_or_else(|| self.cluster(), ClusterId::parse)
    }

    /// Makes the node a member of a recovered cluster. The change is durable when this returns.
    pub fn save_recovered(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        cluster: ClusterId,
        founders: Vec<Founder>,
    ) -> Result<(), IdentityError> {
        let origin = self.origin().map(|origin| origin.to_string());
        let phase = Phase::Member { cluster: cluster.to_string(), founders };
        Self { format: FORMAT_RECOVERED, origin, phase, ..self.clone() }.save(disk, dir)
    }

    /// Returns the known members of the cluster.
    #[must_use]
    pub fn founders(&self) -> &[Founder] {
        match &self.phase {
            Phase::Empty => &[],
            Phase::Forming { founders, .. }
            | Phase::Joining { founders, .. }
            | Phase::Member { founders, .. } => founders,
        }
    }

    /// Changes the phase. The change is durable when this returns.
    ///
    /// # Errors
    /// Returns [`IdentityError::Io`] if it cannot be written. The phase is then unchanged.
    pub fn enter(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        phase: Phase,
    ) -> Result<(), IdentityError> {
        self.check_place(disk, dir)?;
        let next = Self { phase, ..self.clone() };
        next.save(disk, dir)?;
        *self = next;
        Ok(())
    }

    /// Prepares the node to join its cluster again with a new incarnation. The change is durable
    /// when this returns.
    ///
    /// # Errors
    /// Returns [`IdentityError::Io`] if it cannot be written. The identity is then unchanged.
    pub(crate) fn rejoin_as_new(
        &mut self,
        disk: &dyn Disk,
        random: &dyn Random,
        dir: &Path,
    ) -> Result<(), IdentityError> {
        let (Phase::Joining { cluster, founders } | Phase::Member { cluster, founders }) =
            self.phase.clone()
        else {
            return Ok(());
        };
        let phase = Phase::Joining { cluster, founders };
        let next = Self { incarnation: draw_incarnation(random), phase, ..self.clone() };
        next.save(disk, dir)?;
        *self = next;
        Ok(())
    }

    /// Writes a copy into another directory, for manual inspection.
    ///
    /// # Errors
    /// Returns [`IdentityError::Io`] if it cannot be written.
    pub(crate) fn copy_to(&self, disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
        self.save(disk, dir)
    }

    fn save(&self, disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
        let temporary = dir.join(TEMPORARY);
        let written = || -> io::Result<()> {
            if disk.exists(&temporary)? {
                disk.remove_file(&temporary)?;
            }
            let file = disk.open(&temporary, OpenMode::CreateNew)?;
            let stored = Stored { identity: self.clone(), checksum: self.checksum()? };
            file.write_at(&serde_json::to_vec_pretty(&stored)?, 0)?;
            file.sync_data()?;
            disk.rename(&temporary, &dir.join(NAME))?;
            disk.sync_dir(dir)
        };
        written().map_err(|source| IdentityError::Io {
            action: "write",
            path: dir.join(NAME),
            source,
        })
    }
}

/// Syncs the parents of a new data directory. Otherwise, a power failure could remove the directory
/// together with acknowledged records.
fn sync_names_above(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for above in dir.ancestors().skip(1) {
        let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
        match disk.sync_dir(above) {
            // A directory without read permission was not created by this process.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            synced => synced?,
        }
    }
    Ok(())
}

/// Contains the surveys of a recovery while their plan is applied.
pub const RECOVERY_MARKER: &str = "recovery";

/// Whether a recovery has started to change a directory, and has not finished.
pub fn is_recovering(disk: &dyn Disk, dir: &Path) -> Result<bool, IdentityError> {
    let path = dir.join(RECOVERY_MARKER);
    disk.exists(&path).map_err(|source| IdentityError::Io { action: "look for", path, source })
}

#[cfg(test)]
mod tests {
    use duramen_env::{CrashMode, RealDisk, SeededRandom, SimDisk};

    use super::*;

    fn open(dir: &Path, node: u64, seed: u64) -> Result<Identity, IdentityError> {
        Identity::open(&RealDisk, &SeededRandom::new(seed), dir, NodeId::new(node))
    }

    #[test]
    fn new_directory_survives_a_power_failure() {
        let disk = SimDisk::new(1);
        let open = |seed| {
            let dir = Path::new("/srv/duramen/data");
            Identity::open(&disk, &SeededRandom::new(seed), dir, NodeId::new(1)).unwrap()
        };
        let first = open(1);
        disk.crash(CrashMode::KeepNone);
        disk.reopen();
        assert_eq!(open(2), first);
    }

    #[test]
    fn identity_survives_a_restart_but_not_a_wiped_directory() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 1, 1).unwrap();
        assert_eq!(open(dir.path(), 1, 2).unwrap(), first);
        std::fs::remove_file(dir.path().join(NAME)).unwrap();
        assert_ne!(open(dir.path(), 1, 3).unwrap().incarnation(), first.incarnation());
    }

    #[test]
    fn member_can_rejoin_its_cluster_with_a_new_incarnation() {
        let dir = tempfile::tempdir().unwrap();
        let mut identity = open(dir.path(), 1, 1).unwrap();
        let random = SeededRandom::new(2);
        let before = identity.clone();
        identity.rejoin_as_new(&RealDisk, &random, dir.path()).unwrap();
        assert_eq!(identity, before, "no effect on a node without a cluster");
        let cluster = ClusterId::from_random([5; 16]);
        let founders = vec![Founder { node: 2, incarnation: 2, peer_address: "a:1".into() }];
        let phase = Phase::Member { cluster: cluster.to_string(), founders: founders.clone() };
        identity.enter(&RealDisk, dir.path(), phase).unwrap();
        identity.rejoin_as_new(&RealDisk, &random, dir.path()).unwrap();
        assert_eq!(open(dir.path(), 1, 9).unwrap(), identity);
        assert_ne!(identity.incarnation(), before.incarnation());
        assert!(matches!(identity.phase(), Phase::Joining { .. }));
        assert_eq!((identity.cluster(), identity.founders()), (Some(cluster), &founders[..]));
    }

    #[test]
    fn identity_of_a_disk_that_is_mounted_late_is_not_overwritten() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("data");
        let on_disk = open(&dir, 1, 1).unwrap();
        std::fs::rename(&dir, home.path().join("disk")).unwrap();
        // The node starts on the empty mount point, and then its disk is mounted.
        let mut without_disk = open(&dir, 1, 2).unwrap();
        without_disk.check_place(&RealDisk, &dir).unwrap();
        std::fs::remove_dir_all(&dir).unwrap();
        let missing = without_disk.check_place(&RealDisk, &dir);
        assert!(matches!(missing, Err(IdentityError::Exchanged { .. })), "{missing:?}");
        std::fs::rename(home.path().join("disk"), &dir).unwrap();
        let entered = without_disk.enter(&RealDisk, &dir, Phase::Empty);
        assert!(matches!(entered, Err(IdentityError::Exchanged { .. })), "{entered:?}");
        assert_eq!(open(&dir, 1, 3).unwrap(), on_disk);
    }

    #[test]
    fn directory_of_another_node_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path(), 1, 1).unwrap();
        assert!(matches!(open(dir.path(), 2, 1), Err(IdentityError::OtherNode { .. })));
    }

    #[test]
    fn data_without_an_identity_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("metadata")).unwrap();
        assert!(matches!(open(dir.path(), 1, 1), Err(IdentityError::Lost { .. })));
    }

    #[test]
    fn damaged_identity_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 1, 1).unwrap();
        let path = dir.path().join(NAME);
        let sound = std::fs::read(&path).unwrap();
        for bit in 0..sound.len() * 8 {
            let mut bytes = sound.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &bytes).unwrap();
            // Changes of white space are harmless.
            if let Ok(found) = open(dir.path(), 1, 1) {
                assert_eq!(found, first, "bit {bit}");
            }
        }
    }

    #[test]
    fn identity_of_a_newer_version_is_not_taken_for_a_damaged_one() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path(), 1, 1).unwrap();
        let path = dir.path().join(NAME);
        let newer = r#"{"format": 3, "id": {"node": 1}}"#;
        std::fs::write(&path, newer).unwrap();
        let error = open(dir.path(), 1, 1).unwrap_err();
        assert!(error.to_string().contains("written by a newer version of Duramen"), "{error}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), newer);
    }

    #[test]
    fn phase_is_durable() {
        let dir = tempfile::tempdir().unwrap();
        let mut identity = open(dir.path(), 1, 1).unwrap();
        let cluster = ClusterId::from_random([5; 16]);
        let founders = vec![Founder { node: 1, incarnation: 2, peer_address: "a:1".into() }];
        let phase = Phase::Member { cluster: cluster.to_string(), founders };
        identity.enter(&RealDisk, dir.path(), phase).unwrap();
        let again = open(dir.path(), 1, 9).unwrap();
        assert_eq!(again.cluster(), Some(cluster));
        assert_eq!(again.founders().len(), 1);
    }
}
