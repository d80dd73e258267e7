//! Direct writes on the machine's file system, and a disk without them.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Once};

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use super::{DirLock, Disk, DiskFile, Entry, FilePool, OpenMode};

/// Opens a file for direct writes. Returns `None` if the file system does not support them, like
/// some in-memory and FUSE ones.
pub(super) fn open(path: &Path) -> io::Result<Option<File>> {
    let flags = i32::try_from(OFlags::DIRECT.bits()).map_err(io::Error::other)?;
    match OpenOptions::new().write(true).custom_flags(flags).open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes all bytes. If the file system refuses the alignment of a direct write, this and all
/// later writes to the handle use the page cache.
pub(super) fn write_or_fall_back(file: &File, bytes: &[u8], position: u64) -> io::Result<()> {
    static WARNING: Once = Once::new();
    let error = match file.write_all_at(bytes, position) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => error,
        outcome => return outcome,
    };
    let flags = fcntl_getfl(file)?;
    if !flags.contains(OFlags::DIRECT) {
        return Err(error);
    }
    fcntl_setfl(file, flags - OFlags::DIRECT)?;
    WARNING.call_once(|| {
        tracing::warn!(%error, "the file system refused a direct write; using the page cache");
    });
    file.write_all_at(bytes, position)
}

/// A disk whose writes all use the page cache. Syncs make them durable as usual.
#[derive(Debug)]
pub struct BufferedDisk(pub Arc<dyn Disk>);

impl Disk for BufferedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, mode)
    }

    fn open_direct(&self, _: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
        Ok(None)
    }

    fn file_pool(&self) -> &FilePool {
        self.0.file_pool()
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.0.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.0.free_bytes(path)
    }

    fn unsuitable_file_system(&self, path: &Path) -> Option<&'static str> {
        self.0.unsuitable_file_system(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.0.lock(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealDisk;

    #[test]
    fn write_with_a_refused_alignment_uses_the_page_cache() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let file = RealDisk.open(&path, OpenMode::CreateNew).unwrap();
        let direct = RealDisk.open_direct(&path).unwrap().unwrap_or_else(|| Arc::clone(&file));
        direct.write_at(b"heart", 1).unwrap();
        direct.write_at(b"wood", 6).unwrap();
        file.sync_data().unwrap();
        assert_eq!(file.read_bytes(0, 100).unwrap(), b"\0heartwood");
    }

    #[test]
    fn other_invalid_writes_fail() {
        let file = tempfile::tempfile().unwrap();
        let error = write_or_fall_back(&file, b"a", u64::MAX - 1).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
