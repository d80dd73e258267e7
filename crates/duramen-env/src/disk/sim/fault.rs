//! Faults that tests can inject into a simulated disk: errors, wrong results and damage.

use std::io;
use std::path::Path;

use rustix::io::Errno;

/// The kinds of call that a fault can affect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskCall {
    /// `Disk::open` and `Disk::lock`.
    Open,
    /// `Disk::create_dir_all`, once for each created directory.
    CreateDir,
    /// `Disk::list`.
    List,
    /// `Disk::exists`, `Disk::free_bytes` and `DiskFile::len`.
    Stat,
    /// `Disk::rename`.
    Rename,
    /// `Disk::remove_file`, and `Disk::remove_dir_all` once for each removed name.
    Remove,
    /// `Disk::sync_dir`.
    SyncDir,
    /// `DiskFile::read_at`.
    Read,
    /// `DiskFile::write_at`.
    Write,
    /// `DiskFile::sync_data`.
    Sync,
    /// `DiskFile::allocate`.
    Allocate,
    /// `DiskFile::set_len`.
    SetLen,
    /// `DiskFile::map`.
    Map,
}

/// What an affected call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Does nothing and returns an error.
    Refuse,
    /// Does a part of its work and returns an error.
    Partial,
    /// Returns an error and loses data, although later calls succeed.
    Lie,
    /// Does nothing and returns success.
    Ignore,
}

/// A fault that waits for a matching call. By default it affects the next call of its kind once:
/// the call does nothing and fails with EIO.
#[derive(Clone, Debug)]
pub struct Fault {
    call: DiskCall,
    path_part: String,
    spared_part: Option<String>,
    skip: u64,
    times: u64,
    kind: Option<io::ErrorKind>,
    effect: Effect,
}

impl Fault {
    /// Creates a fault for the next call of this kind.
    #[must_use]
    pub fn new(call: DiskCall) -> Self {
        Self {
            call,
            path_part: String::new(),
            spared_part: None,
            skip: 0,
            times: 1,
            kind: None,
            effect: Effect::Refuse,
        }
    }

    /// Limits the fault to calls whose path contains this text.
    #[must_use]
    pub fn path_contains(mut self, part: &str) -> Self {
        part.clone_into(&mut self.path_part);
        self
    }

    /// Spares the calls on paths that contain this text.
    #[must_use]
    pub fn path_lacks(mut self, part: &str) -> Self {
        self.spared_part = Some(part.to_owned());
        self
    }

    /// Skips this many matching calls first.
    #[must_use]
    pub fn after(mut self, calls: u64) -> Self {
        self.skip = calls;
        self
    }

    /// Affects this many consecutive matching calls. `u64::MAX` means all of them.
    #[must_use]
    pub fn times(mut self, times: u64) -> Self {
        self.times = times;
        self
    }

    /// Returns this kind of error instead of EIO.
    #[must_use]
    pub fn error(mut self, kind: io::ErrorKind) -> Self {
        self.kind = Some(kind);
        self
    }

    /// Makes a failing write store a prefix of random length.
    #[must_use]
    pub fn partial(mut self) -> Self {
        self.effect = Effect::Partial;
        self
    }

    /// Makes a failing sync mark the file's pages as clean, as Linux does. The data stays readable
    /// and the next sync succeeds, but a crash loses the data.
    #[must_use]
    pub fn lying(mut self) -> Self {
        self.effect = Effect::Lie;
        self
    }

    /// Makes the call return success without doing anything, like a drive that ignores syncs.
    #[must_use]
    pub fn ignored(mut self) -> Self {
        self.effect = Effect::Ignore;
        self
    }

    /// Returns whether the fault affects this call. Updates the remaining counts if the call
    /// matches.
    pub(super) fn try_trigger(&mut self, call: DiskCall, path: &Path) -> bool {
        let path = path.to_string_lossy();
        let is_spared = self.spared_part.as_ref().is_some_and(|part| path.contains(part));
        if self.times == 0 || self.call != call || !path.contains(&self.path_part) || is_spared {
            return false;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return false;
        }
        if self.times != u64::MAX {
            self.times -= 1;
        }
        true
    }

    /// Returns whether the fault will affect no further calls.
    pub(super) fn is_spent(&self) -> bool {
        self.times == 0
    }

    pub(super) fn effect(&self) -> Effect {
        self.effect
    }

    pub(super) fn to_error(&self) -> io::Error {
        self.kind.map_or_else(eio, io::Error::from)
    }
}

/// The error of an unreadable or unwritable medium.
pub(super) fn eio() -> io::Error {
    Errno::IO.into()
}

/// Damage to durable bytes. It is visible at once, as if the page cache had been dropped, and never
/// changes a file's length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// Flips one bit, 0 to 7, of the byte at the position.
    FlipBit(u8),
    /// Overwrites the bytes from the position onwards.
    Overwrite(Vec<u8>),
    /// Zeros this many sectors of 512 bytes, starting with the one that contains the position.
    ZeroSectors(u64),
    /// Restores the previous content of the sector that contains the position, or zeros if it was
    /// never overwritten. This simulates a write that the drive acknowledged and lost.
    StaleSector,
    /// Makes reads and mappings of the sector that contains the position fail with EIO until the
    /// sector is written again.
    UnreadableSector,
}

/// Selects which pending changes survive a power loss. Synced changes always survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// None.
    KeepNone,
    /// All.
    KeepAll,
    /// All changes up to a random moment. The write at that moment is torn at a sector boundary.
    KeepPrefix,
    /// A random selection, torn and reordered: each file has one of its recent lengths, each sector
    /// one of its contents since the last sync, and each directory a prefix of its changes.
    KeepRandom,
}

impl CrashMode {
    /// All modes, for tests that try each of them.
    pub const ALL: [Self; 4] = [Self::KeepNone, Self::KeepAll, Self::KeepPrefix, Self::KeepRandom];
}
