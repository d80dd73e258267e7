//! A store in a directory. Only the owner can read its files.
//!
//! The directory itself is never created, so that a missing mount causes errors instead of objects
//! on one node's disk. `object_store` would create it, and would let other users read the files.

use std::collections::BTreeSet;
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
use crate::metrics::{Attempt, Operation, Outcome};
use crate::request::{Patience, check_name};

/// The subdirectory for incomplete files.
const STAGING: &str = ".staging";

#[derive(Debug)]
pub(crate) struct Dir {
    root: PathBuf,
    tasks: Tasks,
    patience: Patience,
    threads: Arc<Semaphore>,
}

impl Dir {
    pub(crate) fn new(root: PathBuf, tasks: Tasks, patience: Patience) -> Self {
        Self { root, tasks, patience, threads: Arc::new(Semaphore::new(limits::DIR_THREADS)) }
    }

    /// Like [`Self::run`], and counts the request.
    fn request<T, W>(
        &self,
        operation: Operation,
        name: &str,
        bytes: u64,
        work: W,
    ) -> Boxed<'_, Result<T, StoreError>>
    where
        T: Send + 'static,
        W: FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    {
        let running = self.run(name, bytes, work);
        Box::pin(async move {
            let attempt = Attempt::start(operation);
            let result = running.await?;
            attempt.finish(Outcome::Done(bytes));
            Ok(result)
        })
    }

    /// Calls `work` with the root and the name on a blocking thread.
    fn run<T, W>(&self, name: &str, bytes: u64, work: W) -> Boxed<'_, Result<T, StoreError>>
    where
        T: Send + 'static,
        W: FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    {
        let (root, name) = (self.root.clone(), name.to_owned());
        self.patience.limit(bytes, async move {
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
        ErrorKind::AlreadyExists => StoreError::Exists,
        ErrorKind::FileTooLarge => StoreError::TooLarge,
        ErrorKind::PermissionDenied => StoreError::Denied(text),
        ErrorKind::TimedOut => StoreError::TimedOut,
        _ => StoreError::Other(text),
    }
}

impl Store for Dir {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Boxed<'a, Result<(), StoreError>> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.request(Operation::Put, name, bytes, move |root, name| write(root, name, &parts))
    }

    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> Boxed<'a, Result<(), StoreError>> {
        let bytes = content.len() as u64;
        self.request(Operation::Put, name, bytes, move |root, name| {
            write_new(root, name, &[content])
        })
    }

    fn read<'a>(&'a self, name: &'a str, bytes_max: u64) -> Boxed<'a, Result<Bytes, StoreError>> {
        let reading = self.run(name, bytes_max, move |root, name| {
            let file = File::open(root.join(name))?;
            let length = file.metadata()?.len();
            if length > bytes_max {
                return Err(ErrorKind::FileTooLarge.into());
            }
            read_at(&file, 0, length)
        });
        Box::pin(async move {
            let attempt = Attempt::start(Operation::Get);
            let content = reading.await?;
            attempt.finish(Outcome::Done(content.len() as u64));
            Ok(content)
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> Boxed<'a, Result<Bytes, StoreError>> {
        let length = range.end.saturating_sub(range.start);
        self.request(Operation::Get, name, length, move |root, name| {
            let file = File::open(root.join(name))?;
            if length == 0 || range.end > file.metadata()?.len() {
                return Err(io::Error::other(StoreError::bad_range(&range)));
            }
            read_at(&file, range.start, length)
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<u64, StoreError>> {
        self.request(Operation::Size, name, 0, |root, name| Ok(root.join(name).metadata()?.len()))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<(), StoreError>> {
        self.request(Operation::Delete, name, 0, |root, name| remove(root, &[name.to_owned()]))
    }

    fn delete_all<'a>(&'a self, names: &'a [String]) -> Boxed<'a, Result<(), StoreError>> {
        Box::pin(async move {
            names.iter().try_for_each(|name| check_name(name))?;
            for names in names.chunks(limits::DELETION_OBJECTS) {
                let names = names.to_vec();
                self.request(Operation::Delete, "*", 0, move |root, _| remove(root, &names))
                    .await?;
            }
            Ok(())
        })
    }

    fn folders(&self) -> Boxed<'_, Result<Vec<String>, StoreError>> {
        self.request(Operation::List, "*", 0, |root, _| {
            let names = children(root, "")?;
            Ok(names.iter().filter_map(|name| name.strip_suffix('/')).map(str::to_owned).collect())
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        page: Option<&'a str>,
    ) -> Boxed<'a, Result<Page, StoreError>> {
        let (prefix, first) = (prefix.to_owned(), page.unwrap_or_default().to_owned());
        self.request(Operation::List, &format!("{prefix}*"), 0, move |root, _| {
            list(root, &prefix, &first, limits::DIR_PAGE_OBJECTS)
        })
    }
}

/// Creates the private directories in `name`, up to its last slash. It never creates `root`, whose mount
/// may be missing.
fn create_parents(root: &Path, name: &str) -> io::Result<()> {
    for (end, _) in name.match_indices('/') {
        match DirBuilder::new().mode(0o700).create(root.join(name.split_at(end).0)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created?,
        }
    }
    Ok(())
}

fn read_at(file: &File, start: u64, length: u64) -> io::Result<Bytes> {
    let mut bytes = vec![0_u8; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes.into())
}

fn write(root: &Path, name: &str, parts: &[Bytes]) -> io::Result<()> {
    stage(root, name, parts)?.persist(root.join(name))?;
    sync_parents(root, name)
}

/// Fails if the file exists.
fn write_new(root: &Path, name: &str, parts: &[Bytes]) -> io::Result<()> {
    let path = root.join(name);
    if let Err(failed) = stage(root, name, parts)?.persist_noclobber(&path) {
        rename_if_free(failed.file, &path)?;
    }
    sync_parents(root, name)
}

/// Serves file systems that have neither an exclusive rename nor hard links.
fn rename_if_free(file: NamedTempFile, path: &Path) -> io::Result<()> {
    let dir = File::open(path.parent().unwrap_or(path))?;
    // Without locks, two runs that finish at the same instant may both report success.
    drop(dir.lock());
    if path.try_exists()? {
        return Err(ErrorKind::AlreadyExists.into());
    }
    Ok(file.persist(path).map(drop)?)
}

/// Writes and syncs a file that listings ignore, and creates the directories for its final name.
fn stage(root: &Path, name: &str, parts: &[Bytes]) -> io::Result<NamedTempFile> {
    let staging = root.join(STAGING);
    create_parents(root, &format!("{STAGING}/"))?;
    create_parents(root, name)?;
    let mut file = NamedTempFile::new_in(&staging)?;
    // After a failure, the next upload tries again.
    drop(remove_abandoned(&staging, file.as_file().metadata()?.modified()?));
    parts.iter().try_for_each(|part| file.write_all(part))?;
    file.as_file().sync_all()?;
    Ok(file)
}

/// Syncs all of them, because another request may have created one without syncing its parent yet.
fn sync_parents(root: &Path, name: &str) -> io::Result<()> {
    root.join(name).ancestors().skip(1).take(name.split('/').count()).try_for_each(sync)
}

fn remove(root: &Path, names: &[String]) -> io::Result<()> {
    let mut parents = BTreeSet::new();
    for name in names {
        let path = root.join(name);
        if_found(fs::remove_file(&path))?;
        parents.extend(path.parent().map(Path::to_owned));
    }
    parents.iter().try_for_each(|dir| if_found(sync(dir)).map(drop))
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
    let mut objects = Vec::new();
    let mut pending = children(root, prefix.trim_end_matches(|letter: char| letter != '/'))?;
    pending.retain(|name| name.starts_with(prefix));
    while let Some(name) = pending.pop_first() {
        let is_wanted = name.as_str() >= first;
        if name.ends_with('/') {
            if is_wanted || first.starts_with(&name) {
                pending.extend(children(root, &name)?);
            }
        } else if is_wanted && objects.len() == count {
            return Ok(Page { objects, next: Some(name) });
        } else if is_wanted && let Some(metadata) = if_found(root.join(&name).metadata())? {
            objects.push((name, metadata.len()));
        }
    }
    Ok(Page { objects, next: None })
}

/// Returns the full names of the entries of a directory. Those of directories end with a slash.
fn children(root: &Path, dir: &str) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in if_found(fs::read_dir(root.join(dir)))?.into_iter().flatten() {
        let entry = entry?;
        let name = format!("{dir}{}", entry.file_name().display());
        let Some(kind) = if_found(entry.file_type())? else { continue };
        if check_name(&name).is_ok() {
            let is_dir = kind.is_dir() || (kind.is_symlink() && entry.path().is_dir());
            names.insert(if is_dir { name + "/" } else { name });
        }
    }
    Ok(names)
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
        let store = Dir::new(root.path().to_owned(), Tasks::inline(), Patience::Brief);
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
        let store = Dir::new(root.path().join("mount"), Tasks::inline(), Patience::Brief);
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
        let store = Dir::new(home.path().join("mount"), Tasks::inline(), Patience::Brief);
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

    #[test]
    fn new_file_replaces_no_other_with_or_without_hard_links() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path();
        let plain = |root: &Path, name: &str, parts: &[Bytes]| {
            rename_if_free(stage(root, name, parts)?, &root.join(name))
        };
        for (name, write) in ["a", "b"].into_iter().zip([write_new, plain]) {
            write(root, name, &["first".into()]).unwrap();
            let error = write(root, name, &["second".into()]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::AlreadyExists);
            assert_eq!(fs::read(root.join(name)).unwrap(), b"first");
        }
        assert_eq!(fs::read_dir(root.join(STAGING)).unwrap().count(), 0);
    }

    #[test]
    fn pages_continue_across_folders_in_the_order_of_names() {
        let root = tempfile::tempdir().unwrap();
        let names = ["a-b", "a/1/x", "a/1/y", "a/10/x", "a/2", "a0"];
        names.iter().for_each(|name| write(root.path(), name, &[]).unwrap());
        let mut listed = Vec::new();
        let mut next = Some(String::new());
        while let Some(first) = next {
            let page = list(root.path(), "a", &first, 2).unwrap();
            listed.extend(page.objects.into_iter().map(|(name, _)| name));
            next = page.next;
        }
        assert_eq!(listed, names);
    }
}
