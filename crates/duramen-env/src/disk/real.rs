//! The machine's file system.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::fs::{FallocateFlags, FlockOperation};

use super::{DirLock, Disk, DiskFile, Entry, FilePool, OpenMode, direct, file_system};

/// The machine's file system.
#[derive(Debug)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::Write => {
                options.write(true);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
            OpenMode::OpenOrCreate => {
                options.write(true).create(true).truncate(false);
            }
        }
        Ok(Arc::new(RealFile(options.open(path)?)))
    }

    fn open_direct(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
        Ok(direct::open(path)?.map(|file| Arc::new(RealFile(file)) as Arc<dyn DiskFile>))
    }

    fn file_pool(&self) -> &FilePool {
        // The limit of open files applies to the whole process.
        static POOL: FilePool = FilePool::new();
        &POOL
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let metadata = match entry.metadata() {
                // Another thread has renamed or removed the file meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            let is_dir = metadata.is_dir();
            entries.push(Entry { name, is_dir, len: if is_dir { 0 } else { metadata.len() } });
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        std::fs::exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn unsuitable_file_system(&self, path: &Path) -> Option<&'static str> {
        file_system::unsuitable(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(RealLock(file)))
    }
}

#[derive(Debug)]
struct RealLock(File);

impl Drop for RealLock {
    fn drop(&mut self) {
        // A child that is being started shares the file, so closing it may not release the lock.
        drop(self.0.unlock());
    }
}

impl DirLock for RealLock {}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            let at = position + filled as u64;
            match self.0.read_at(&mut buffer[filled..], at) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = position.saturating_add(bytes.len() as u64);
            // Reads into uninitialized memory, which saves zeroing it first.
            match rustix::io::pread(&self.0, spare_capacity(&mut bytes), at) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        bytes.truncate(len);
        Ok(bytes)
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        direct::write_or_fall_back(&self.0, bytes, position)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.0, FallocateFlags::empty(), position, len) {
            Ok(()) => Ok(()),
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => {
                let end = position.saturating_add(len);
                if self.len()? < end { self.set_len(end) } else { Ok(()) }
            }
            Err(error) => Err(error.into()),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    #[cfg(not(feature = "server"))]
    fn map(&self, _: u64) -> io::Result<Bytes> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "memory maps need the feature `server`"))
    }

    #[cfg(feature = "server")]
    fn map(&self, len: u64) -> io::Result<Bytes> {
        if self.len()? < len {
            return Err(io::Error::from(io::ErrorKind::InvalidInput));
        }
        if len == 0 {
            return Ok(Bytes::new());
        }
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::InvalidInput)?;
        // SAFETY: the file is at least `len` bytes long. By the trait's contract, the caller
        // guarantees that those bytes neither change nor disappear while the mapping exists: the
        // log maps only sealed segments, exposes only their committed bytes and never truncates
        // below those.
        #[expect(unsafe_code, reason = "safe Rust cannot create a shared mapping")]
        let map = unsafe { memmap2::MmapOptions::new().len(len).map(&self.0)? };
        Ok(Bytes::from_owner(map))
    }
}

/// Asks the kernel to load these bytes soon. For mapped bytes, it starts reading them from disk in
/// the background; for bytes already in memory, this has no effect.
pub fn read_ahead(bytes: &[u8]) {
    let page = rustix::param::page_size();
    let start = bytes.as_ptr().addr().next_multiple_of(page) - bytes.as_ptr().addr();
    let Some(pages) = bytes.get(start..).filter(|rest| !rest.is_empty()) else { return };
    let pointer = pages.as_ptr().cast_mut().cast();
    // SAFETY: the advice neither reads nor changes memory, and the pages belong to a live slice.
    #[expect(unsafe_code, reason = "`madvise` takes raw addresses")]
    let advised =
        unsafe { rustix::mm::madvise(pointer, pages.len(), rustix::mm::Advice::WillNeed) };
    if let Err(error) = advised {
        tracing::debug!(%error, "read-ahead failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_can_be_listed_while_its_files_are_renamed() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second, kept] = ["first", "second", "kept"].map(|name| dir.path().join(name));
        for path in [&first, &kept] {
            std::fs::write(path, b"").unwrap();
        }
        std::thread::scope(|scope| {
            let renaming = scope.spawn(|| {
                for (from, to) in [(&first, &second), (&second, &first)].iter().cycle().take(20_000)
                {
                    std::fs::rename(from, to).unwrap();
                }
            });
            while !renaming.is_finished() {
                assert!(RealDisk.list(dir.path()).unwrap().iter().any(|it| it.name == "kept"));
            }
        });
    }

    #[test]
    fn lock_is_released_while_a_child_shares_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let shared = File::create(&path).unwrap();
        shared.lock().unwrap();
        let lock = RealLock(shared.try_clone().unwrap());
        RealDisk.lock(&path).unwrap_err();
        drop(lock);
        RealDisk.lock(&path).unwrap();
    }

    #[test]
    fn read_ahead_does_not_change_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("f"), OpenMode::CreateNew).unwrap();
        let bytes = vec![7; 100_000];
        file.write_at(&bytes, 0).unwrap();
        let map = file.map(100_000).unwrap();
        for range in [0..0, 0..1, 5..9_000, 4_096..100_000, 99_999..100_000] {
            read_ahead(&map[range.clone()]);
            read_ahead(&bytes[range]);
        }
        assert_eq!(map, bytes);
    }

    #[test]
    fn mapping_stays_readable_after_its_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let file = RealDisk.open(&path, OpenMode::CreateNew).unwrap();
        file.write_at(b"heartwood", 0).unwrap();
        let map = file.map(9).unwrap();
        RealDisk.remove_file(&path).unwrap();
        drop(file);
        assert_eq!(&map[..], b"heartwood");
    }

    #[test]
    fn read_bytes_stops_at_the_end_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("f"), OpenMode::CreateNew).unwrap();
        file.write_at(b"sapwood and heartwood", 0).unwrap();
        assert_eq!(file.read_bytes(8, 3).unwrap(), b"and");
        assert_eq!(file.read_bytes(12, 100).unwrap(), b"heartwood");
        assert_eq!(file.read_bytes(21, 1).unwrap(), b"");
    }

    #[test]
    fn allocate_extends_the_file_with_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("f"), OpenMode::CreateNew).unwrap();
        file.allocate(0, 8192).unwrap();
        assert_eq!(file.len().unwrap(), 8192);
        let mut byte = [1];
        assert_eq!(file.read_at(&mut byte, 8191).unwrap(), 1);
        assert_eq!(byte, [0]);
    }

    #[test]
    fn second_lock_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let first = RealDisk.lock(&path).unwrap();
        assert_eq!(RealDisk.lock(&path).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(first);
        RealDisk.lock(&path).unwrap();
    }
}
