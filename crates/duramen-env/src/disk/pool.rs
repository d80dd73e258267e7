//! Limits the files that stay open between uses, so that a node can have more logs than open files.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use super::DiskFile;
use crate::panics::lock;
use crate::planted::{Planted, is_planted};
use crate::rare::Rare;

/// Closes the files that were opened first when there are too many. A file is never closed while a
/// caller holds it, so hold it from a write until its sync: the kernel may forget the error of a
/// file that nobody has open.
#[derive(Debug)]
pub struct FilePool {
    limit: AtomicUsize,
    /// The oldest first. Some may be closed or gone already.
    listed: Mutex<VecDeque<Weak<Mutex<Slot>>>>,
}

#[derive(Debug, Default)]
struct Slot {
    file: Option<Arc<dyn DiskFile>>,
    is_listed: bool,
}

impl Default for FilePool {
    fn default() -> Self {
        Self::new()
    }
}

impl FilePool {
    /// Creates a pool without a limit.
    #[must_use]
    pub const fn new() -> Self {
        Self { limit: AtomicUsize::new(usize::MAX), listed: Mutex::new(VecDeque::new()) }
    }

    /// Sets how many files may stay open. It applies when the next one is opened.
    pub fn set_limit(&self, files: usize) {
        self.limit.store(files, Ordering::Relaxed);
    }

    fn list(&self, slot: Weak<Mutex<Slot>>) {
        let limit = self.limit.load(Ordering::Relaxed);
        // Dropped after the lock, because closing a file may take time.
        let mut closed = Vec::new();
        let mut listed = lock(&self.listed);
        if listed.len() == listed.capacity() {
            listed.retain(|slot| slot.strong_count() > 0);
            let kept = listed.len();
            listed.reserve(kept);
        }
        listed.push_back(slot);
        for _ in 0..listed.len() {
            if listed.len() <= limit {
                break;
            }
            let Some(oldest) = listed.pop_front().and_then(|slot| slot.upgrade()) else { continue };
            match oldest.try_lock() {
                Ok(mut slot) if slot.file.as_ref().is_none_or(|it| Arc::strong_count(it) == 1) => {
                    Rare::PoolClosesFile.reach();
                    closed.push(std::mem::take(&mut *slot));
                    if is_planted(Planted::UseClosedFile)
                        && let Some(newest) = listed.back().and_then(Weak::upgrade)
                    {
                        slot.file.clone_from(&lock(&newest).file);
                    }
                }
                _ => listed.push_back(Arc::downgrade(&oldest)),
            }
        }
    }
}

/// A file that a [`FilePool`] may close, and that is opened again when it is needed.
#[derive(Debug, Default)]
pub struct PooledFile(Arc<Mutex<Slot>>);

impl PooledFile {
    /// Returns the file, and calls `open` if it is closed.
    ///
    /// # Errors
    /// The error of `open`.
    pub fn get(
        &self,
        pool: &FilePool,
        open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let mut slot = lock(&self.0);
        if let Some(file) = &slot.file {
            return Ok(Arc::clone(file));
        }
        let file = Arc::clone(slot.file.insert(open()?));
        let was_listed = std::mem::replace(&mut slot.is_listed, true);
        drop(slot);
        if !was_listed {
            pool.list(Arc::downgrade(&self.0));
        }
        Ok(file)
    }

    /// Closes the file as soon as no caller holds it.
    pub fn close(&self) {
        lock(&self.0).file = None;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Disk as _, OpenMode, SimDisk};

    #[test]
    fn pool_closes_the_oldest_files_that_nobody_holds() {
        let (disk, pool) = (SimDisk::new(1), FilePool::new());
        pool.set_limit(3);
        let files: Vec<_> = (0..10).map(|_| PooledFile::default()).collect();
        let get = |file: &PooledFile| {
            file.get(&pool, || disk.open(Path::new("/a"), OpenMode::OpenOrCreate)).unwrap()
        };
        let held = get(&files[0]);
        let others: Vec<_> = files[1..].iter().map(|file| Arc::downgrade(&get(file))).collect();
        let open: Vec<_> = others.iter().map(|file| file.strong_count()).collect();
        assert_eq!(open, [0, 0, 0, 0, 0, 0, 0, 1, 1]);
        assert!(Arc::ptr_eq(&held, &get(&files[0])));
        assert_eq!(get(&files[1]).len().unwrap(), 0, "a closed file is opened again");
    }

    #[test]
    fn pool_without_a_limit_forgets_the_files_that_are_gone() {
        let (disk, pool) = (SimDisk::new(1), FilePool::new());
        for _ in 0..1_000 {
            let open = || disk.open(Path::new("/a"), OpenMode::OpenOrCreate);
            PooledFile::default().get(&pool, open).unwrap();
        }
        assert!(lock(&pool.listed).len() < 10);
    }
}
