//! A store in a directory that all nodes share.
//!
//! The directory itself is never created, so that a missing mount causes errors instead of objects
//! on one node's disk. `object_store` would create it, and would let other users read the files.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use duramen_env::store::{Page, Store, StoreError};
use duramen_env::{Boxed, Tasks};
use tempfile::NamedTempFile;
use tokio::sync::Semaphore;

use crate::limits;
use crate::request::{check_name, with_deadline};

/// The subdirectory for incomplete files.
const STAGING: &str = ".staging";

#[derive(Debug)]
pub(crate) struct Dir {
    root: PathBuf,
    tasks: Tasks,
    threads: Arc<Semaphore>,
}

impl Dir {
    pub(crate) fn new(root: PathBuf, tasks: Tasks) -> Self {
        Self { root, tasks, threads: Arc::new(Semaphore::new(limits::DIR_THREADS)) }
    }

    /// Calls `work` with the root and the name on a blocking thread.
    fn run<T, W>(&self, name: &str, bytes: u64, work: W) -> Boxed<'_, Result<T, StoreError>>
    where
        T: Send + 'static,
        W: FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    {
        let (root, name) = (self.root.clone(), name.to_owned());
        with_deadline(bytes, async move {
            check_name(&name)?;
            let permit = Arc::clone(&self.threads).acquire_owned().await;
            let working = move || {
                // The thread stays occupied after the deadline.
                let _permit = permit;
                let was_there = root.is_dir();
                let outcome = work(&root, &name);
                // Afterwards, so that a directory that disappears meanwhile does not look empty.
                if !was_there || !root.is_dir() {
                    let text = format!("there is no directory {}", root.display());
                    return Err(StoreError::Other(text));
                }
                outcome.map_err(|error| classify(&root.join(&name), &error))
            };
            self.tasks.blocking("store-dir", working).await
        })
    }
}

fn classify(path: &Path, error: &io::Error) -> StoreError {
    let text = format!("{}: {error}", path.display());
    match error.kind() {
        ErrorKind::NotFound => StoreError::Missing,
        ErrorKind::PermissionDenied => StoreError::Denied(text),
        ErrorKind::TimedOut => StoreError::TimedOut,
        _ => StoreError::Other(text),
    }
}

impl Store for Dir {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Boxed<'a, Result<(), StoreError>> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.run(name, bytes, move |root, name| write(root, name, &parts))
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> Boxed<'a, Result<Bytes, StoreError>> {
        let length = range.end.saturating_sub(range.start);
        self.run(name, length, move |root, name| {
            let file = File::open(root.join(name))?;
            if length == 0 || range.end > file.metadata()?.len() {
                return Err(io::Error::other(StoreError::bad_range(&range)));
            }
            let mut bytes = vec![0_u8; usize::try_from(length).map_err(io::Error::other)?];
            file.read_exact_at(&mut bytes, range.start)?;
            Ok(Bytes::from(bytes))
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<u64, StoreError>> {
        self.run(name, 0, |root, name| Ok(root.join(name).metadata()?.len()))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<(), StoreError>> {
        self.run(name, 0, |root, name| {
            let path = root.join(name);
            if_found(fs::remove_file(&path))?;
            if_found(sync(path.parent().unwrap_or(root))).map(drop)
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        page: Option<&'a str>,
    ) -> Boxed<'a, Result<Page, StoreError>> {
        let (prefix, first) = (prefix.to_owned(), page.unwrap_or_default().to_owned());
        self.run(&format!("{prefix}*"), 0, move |root, _| {
            list(root, &prefix, &first, limits::DIR_PAGE_OBJECTS)
        })
    }
}

/// Creates the private directories in `name`, up to its last slash. It never creates `root`, whose mount
/// may be missing.
///
/// # Errors
/// The disk's error.
pub fn create_parents(root: &Path, name: &str) -> io::Result<()> {
    for (end, _) in name.match_indices('/') {
        match DirBuilder::new().mode(0o700).create(root.join(name.split_at(end).0)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created?,
        }
    }
    Ok(())
}

fn write(root: &Path, name: &str, parts: &[Bytes]) -> io::Result<()> {
    let (staging, path) = (root.join(STAGING), root.join(name));
    create_parents(root, &format!("{STAGING}/"))?;
    create_parents(root, name)?;
    let mut file = NamedTempFile::new_in(&staging)?;
    // After a failure, the next upload tries again.
    drop(remove_abandoned(&staging, file.as_file().metadata()?.modified()?));
    parts.iter().try_for_each(|part| file.write_all(part))?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    // Another request may have created a directory without syncing its parent yet.
    path.ancestors().skip(1).take(name.split('/').count()).try_for_each(sync)
}

/// Removes the files that crashes have left. `now` is the file system's time.
fn remove_abandoned(staging: &Path, now: SystemTime) -> io::Result<()> {
    for entry in fs::read_dir(staging)? {
        let entry = entry?;
        let age = now.duration_since(entry.metadata()?.modified()?).unwrap_or_default();
        if age > limits::ABANDONED_AGE {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns up to `count` objects in the order of their names, starting at `first`.
fn list(root: &Path, prefix: &str, first: &str, count: usize) -> io::Result<Page> {
    let mut found = BTreeMap::new();
    let mut pending = vec![prefix.trim_end_matches(|letter: char| letter != '/').to_owned()];
    while let Some(dir) = pending.pop() {
        let Some(entries) = if_found(fs::read_dir(root.join(&dir)))? else { continue };
        for entry in entries {
            let entry = entry?;
            let name = format!("{dir}{}", entry.file_name().display());
            if !name.starts_with(prefix) || check_name(&name).is_err() {
                continue;
            }
            let Some(metadata) = if_found(entry.metadata())? else { continue };
            if metadata.is_dir() {
                pending.push(name + "/");
            } else if name.as_str() >= first {
                found.insert(name, metadata.len());
            }
            if found.len() > count + 1 {
                found.pop_last();
            }
        }
    }
    let mut found = found.into_iter();
    let objects = found.by_ref().take(count).collect();
    Ok(Page { objects, next: found.next().map(|(name, _)| name) })
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn objects_are_written_read_listed_and_deleted() {
        let root = tempfile::tempdir().unwrap();
        let store = Dir::new(root.path().to_owned(), Tasks::inline());
        for name in ["a/1/x", "a/2", "a/3", "ab"] {
            store.put(name, vec!["ab".into(), "cd".into()]).await.unwrap();
        }
        assert_eq!(store.get("a/2", 1..3).await.unwrap(), "bc");
        assert!(matches!(store.get("a/2", 1..5).await, Err(StoreError::Other(_))));
        assert_eq!(list(root.path(), "a/", "", 1).unwrap().next.as_deref(), Some("a/2"));
        assert_eq!(store.list("a/", Some("a/2")).await.unwrap().objects.len(), 2);
        for name in ["a/2", "a/2", "c/d"] {
            store.delete(name).await.unwrap();
        }
        assert_eq!(store.size("a/2").await, Err(StoreError::Missing));
        assert_eq!(store.size("a/3").await, Ok(4));
    }

    #[tokio::test]
    async fn missing_directory_is_an_outage() {
        let root = tempfile::tempdir().unwrap();
        let store = Dir::new(root.path().join("mount"), Tasks::inline());
        store.put("a", Vec::new()).await.unwrap_err();
        store.list("", None).await.unwrap_err();
        assert!(matches!(store.size("a").await, Err(StoreError::Other(_))));
    }

    #[test]
    fn incomplete_files_are_hidden_and_removed_when_old() {
        let root = tempfile::tempdir().unwrap();
        write(root.path(), "a", &[]).unwrap();
        let [old, new] = ["old", "new"].map(|name| root.path().join(STAGING).join(name));
        File::create(&old).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        File::create(&new).unwrap();
        write(root.path(), "a", &[]).unwrap();
        assert!(!old.exists() && new.exists());
        assert_eq!(list(root.path(), "", "", 9).unwrap().objects.len(), 1);
    }

    #[tokio::test]
    async fn directory_that_disappears_during_a_request_is_an_outage() {
        let home = tempfile::tempdir().unwrap();
        let store = Dir::new(home.path().join("mount"), Tasks::inline());
        let requests: [fn(&Path, &str) -> io::Result<()>; 3] = [
            |root, name| write(root, name, &[]),
            |root, name| root.join(name).metadata().map(drop),
            |root, _| list(root, "", "", 1).map(drop),
        ];
        for request in requests {
            fs::create_dir(&store.root).unwrap();
            let work = move |root: &Path, name: &str| {
                fs::remove_dir(root).and_then(|()| request(root, name))
            };
            assert!(matches!(store.run("a/b", 0, work).await, Err(StoreError::Other(_))));
            assert!(!store.root.exists());
        }
    }
}
