//! The disk interface: the file system operations that the log, the hard state and the node's
//! identity need.
//!
//! The traits define exactly what is durable. Written bytes are durable once
//! [`DiskFile::sync_data`] of their file has returned `Ok`. A created, renamed or removed name is
//! durable once [`Disk::sync_dir`] of its directory has. After a failed sync, the caller must stop
//! using the file: the kernel may have dropped the dirty pages, and a second sync would report
//! success without writing them.

mod direct;
mod faulty;
mod file_system;
mod open_files;
mod pool;
mod real;
mod sim;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

pub use direct::BufferedDisk;
pub use faulty::{DiskFaults, FaultyDisk};
pub use open_files::{open_files_max, raise_open_files};
pub use pool::{FilePool, PooledFile};
pub use real::{RealDisk, read_ahead};
pub use sim::{Corruption, CrashMode, DiskCall, DiskImage, Fault, SimDisk};

/// Alignment of direct writes: the block size of common file systems, and at least the sector size
/// of common disks.
pub const DIRECT_BYTES: usize = 4096;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    Write,
    /// A new file, for reading and writing. Fails with `AlreadyExists` if the file exists.
    CreateNew,
    /// An existing or new file, for reading and writing. Existing content is kept.
    OpenOrCreate,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name, without its directory.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Its length in bytes; 0 for a directory.
    pub len: u64,
}

/// A file system.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Opens a file.
    ///
    /// # Errors
    /// Errors of the operating system: `NotFound`, `AlreadyExists`, `PermissionDenied`, …
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for writes that bypass the page cache. The position, length and
    /// memory address of each write must be multiples of [`DIRECT_BYTES`]. Use another handle for
    /// everything else; it sees the written data. Returns `None` if the file system does not
    /// support direct writes. If it needs a larger alignment, the handle uses the page cache.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn open_direct(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>>;

    /// The pool for files of this disk that stay open between uses.
    fn file_pool(&self) -> &FilePool;

    /// Creates a directory and its missing parents. Succeeds if it exists already. The new names
    /// are durable after [`Disk::sync_dir`] of each parent.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Lists a directory, sorted by name. Names that are not UTF-8 are omitted.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist.
    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>>;

    /// Returns only the names of [`Self::list`], which is much faster in a large directory.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist.
    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        Ok(self.list(dir)?.into_iter().map(|entry| entry.name).collect())
    }

    /// Renames a file or directory. Replaces an existing file of the new name atomically.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Unlinks a file. Open files and mappings of it stay readable.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and everything below it.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Returns whether the path exists.
    ///
    /// # Errors
    /// Any error of the operating system. A missing path is `Ok(false)`, not an error.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// A failure is final, as for [`DiskFile::sync_data`].
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the free space of the file system that holds `path`, in bytes.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Returns the kind of the file system that holds `path`, if it is known to be in memory or on
    /// the network. A sync there may not make data durable.
    fn unsuitable_file_system(&self, _path: &Path) -> Option<&'static str> {
        None
    }

    /// Takes an exclusive lock on a file, which is created if necessary. The lock is released when
    /// the guard is dropped or the process ends.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>>;
}

/// Guard of [`Disk::lock`]; dropping it releases the lock.
pub trait DirLock: Send + Sync + fmt::Debug {}

/// An open file. All methods take `&self`, so the caller must order overlapping writes.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads from a position until the buffer is full or the file ends. Returns the number of bytes
    /// read.
    ///
    /// # Errors
    /// An unreadable sector is an error here, whereas reading it through a mapping would raise a
    /// signal.
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize>;

    /// Reads up to `len` bytes from a position. Returns fewer only at the end of the file.
    ///
    /// # Errors
    /// As [`DiskFile::read_at`].
    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let read = self.read_at(&mut bytes, position)?;
        bytes.truncate(read);
        Ok(bytes)
    }

    /// Writes all bytes at a position and extends the file if necessary.
    ///
    /// # Errors
    /// `StorageFull`, `Other` (EIO) and so on. A prefix of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()>;

    /// Makes the written bytes and the length durable (`fdatasync`). Concurrent writes may or may
    /// not be included.
    ///
    /// # Errors
    /// A failure is final: do not retry, and do not use the file again.
    fn sync_data(&self) -> io::Result<()>;

    /// Reserves disk space for a range and extends a shorter file with zeros to its end
    /// (`posix_fallocate`). A full disk is then noticed here and not during a write.
    ///
    /// # Errors
    /// `StorageFull`. On file systems without support for reservation, this only extends the file.
    fn allocate(&self, position: u64, len: u64) -> io::Result<()>;

    /// Truncates or extends the file. There must be no live mapping beyond `len`.
    ///
    /// # Errors
    /// Any error of the operating system.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Maps the first `len` bytes for reading. The returned `Bytes` own the mapping, and every
    /// slice keeps it alive, even after the file is removed.
    ///
    /// The caller guarantees that those bytes are neither changed nor truncated while the mapping
    /// exists. The shared mapping is sound only under this condition.
    ///
    /// # Errors
    /// `InvalidInput` if the file is shorter than `len`.
    fn map(&self, len: u64) -> io::Result<Bytes>;
}
