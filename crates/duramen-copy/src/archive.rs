//! The files of backups, in a directory or in S3-compatible storage. A file never changes after it
//! was written, and it is durable before a manifest names it.

mod catalogs;
mod dir;
pub(crate) mod format;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use duramen_command::error::CliError;
use duramen_env::Tasks;
use duramen_env::store::{SimStore, Store, StoreError};
use duramen_record::Batch;
use duramen_store::Location;

use self::format::{
    BATCHES, Chunk, Content, LEDGERS, MANIFESTS, Manifest, SECURITY, manifest_path,
};
use crate::limits;

/// A place that holds the backups of one cluster.
#[derive(Debug)]
pub(crate) struct Archive {
    location: String,
    store: Arc<dyn Store>,
    /// The start of the files' names in the store. It is empty, or ends with a slash.
    folder: String,
    /// `None` for S3 and memory.
    dir: Option<PathBuf>,
    /// The location of the tier, if the backups are its catalogs.
    pub(crate) tier: Option<String>,
}

impl Archive {
    /// Whether a location is meant as an archive, and not as a data directory.
    pub(crate) fn is_at(location: &Path) -> bool {
        location.to_string_lossy().contains("://")
            || location.join(MANIFESTS).is_dir()
            || catalogs::are_below(location)
    }

    /// Opens an archive. Creates a missing directory so that only its owner can read it.
    pub(crate) fn create(location: &str) -> Result<Self, CliError> {
        if !location.contains("://") {
            dir::create(location.as_ref())?;
        }
        Self::open(location)
    }

    pub(crate) fn open(location: &str) -> Result<Self, CliError> {
        let Some(parsed) = Location::parse(location) else {
            return Err(CliError::Usage(format!(
                "use a directory or s3://BUCKET/PREFIX instead of {location}"
            )));
        };
        if let Location::Dir(dir) = &parsed {
            if dir.try_exists().is_ok_and(|exists| !exists) {
                return Err(CliError::Failed(format!("there is no directory {location}")));
            }
            if dir.is_file() {
                return Err(CliError::Failed(format!(
                    "{location} is a file, but a backup is a directory; if it is packed, unpack it first"
                )));
            }
        }
        let store = duramen_store::open(&parsed, &Tasks::real())
            .map_err(|error| CliError::Failed(format!("could not open {location}: {error}")))?;
        Ok(Self::new(location.to_owned(), store))
    }

    fn new(location: String, store: Arc<dyn Store>) -> Self {
        let dir = (!location.contains("://")).then(|| PathBuf::from(&location));
        Self { location, store, folder: String::new(), dir, tier: None }
    }

    pub(crate) fn in_memory() -> Self {
        Self { dir: None, ..Self::new("memory".into(), Arc::new(SimStore::new(0))) }
    }

    /// Switches to the [escaped](Location::escaped) location, if it has the newest backup.
    pub(crate) async fn or_escaped(self) -> Result<Self, CliError> {
        let Some(location) = Location::parse(&self.location).and_then(|it| it.escaped()) else {
            return Ok(self);
        };
        let escaped = Self { tier: self.tier.clone(), ..Self::open(&location.to_string())? };
        // A policy may allow only one of the two prefixes.
        if escaped.is_denied().await || escaped.numbers().await?.is_empty() {
            return Ok(self);
        }
        let is_newest = self.is_denied().await
            || self.numbers().await?.is_empty()
            || self.newest_time().await? < escaped.newest_time().await?;
        Ok(if is_newest { escaped } else { self })
    }

    async fn is_denied(&self) -> bool {
        let prefix = self.name(MANIFESTS) + "/";
        matches!(self.store.list(&prefix, None).await, Err(StoreError::Denied(_)))
    }

    async fn newest_time(&self) -> Result<i64, CliError> {
        Ok(self.read_manifest(self.newest().await?).await?.time)
    }

    fn name(&self, path: &str) -> String {
        format!("{}{path}", self.folder)
    }

    /// Closes a directory's files to other users. Returns `false` if that is not possible.
    pub(crate) fn make_private(&self) -> bool {
        self.dir.as_deref().is_none_or(dir::make_private)
    }

    /// Returns the paths and sizes of all files below a directory.
    pub(crate) async fn list(&self, dir: &str) -> Result<Vec<(String, u64)>, CliError> {
        let prefix = self.name(dir) + "/";
        let mut files = Vec::new();
        let mut token = None::<String>;
        loop {
            let page = self.store.list(&prefix, token.as_deref()).await;
            let page = page.map_err(|error| self.failed("list", dir, &error))?;
            for (name, bytes) in page.objects {
                files.extend(name.strip_prefix(&self.folder).map(|path| (path.to_owned(), bytes)));
            }
            token = page.next;
            if token.is_none() {
                return Ok(files);
            }
        }
    }

    /// Returns the numbers of the complete backups, oldest first.
    pub(crate) async fn numbers(&self) -> Result<BTreeSet<u32>, CliError> {
        let files = self.list(MANIFESTS).await?;
        let number = |path: &str| path.strip_prefix(MANIFESTS)?.strip_prefix('/')?.parse().ok();
        Ok(files.iter().filter_map(|(path, _)| number(path)).collect())
    }

    /// Returns the number of the newest backup.
    pub(crate) async fn newest(&self) -> Result<u32, CliError> {
        let missing = format!("there is no complete backup in {}", self.location);
        self.numbers().await?.pop_last().ok_or(CliError::Failed(missing))
    }

    /// Returns the wanted number if there is such a backup, or by default that of the newest.
    pub(crate) async fn select(&self, wanted: Option<u32>) -> Result<u32, CliError> {
        let newest = self.newest().await?;
        match wanted {
            Some(number) if !self.numbers().await?.contains(&number) => Err(CliError::Failed(
                format!("there is no backup {number} in {}; the newest is {newest}", self.location),
            )),
            wanted => Ok(wanted.unwrap_or(newest)),
        }
    }

    pub(crate) async fn read_manifest(&self, number: u32) -> Result<Manifest, CliError> {
        let path = manifest_path(number);
        let bytes = self.get(&path, limits::MANIFEST_BYTES_MAX).await?;
        Manifest::decode(&bytes).map_err(|problem| self.damaged(&path, &problem))
    }

    /// Returns the paths of all files except the manifests.
    async fn files(&self) -> Result<BTreeSet<String>, CliError> {
        let mut all = Vec::new();
        for dir in [BATCHES, LEDGERS, SECURITY] {
            all.extend(self.list(dir).await?);
        }
        let is_page = |path: &str| path.rsplit('/').next().and_then(Content::parse).is_some();
        let paths = all.into_iter().map(|(path, _)| path);
        Ok(paths.filter(|path| is_page(path) || Chunk::from_path(path).is_some()).collect())
    }

    /// Completes a backup, unless another run has completed one or deleted its files meanwhile.
    ///
    /// Returns the files for [`Self::prune`]. They are listed before the manifest is written: a run
    /// that started before then fails here, and the new files of a later run are not in the list.
    pub(crate) async fn complete(
        &self,
        number: u32,
        manifest: &Manifest,
    ) -> Result<BTreeSet<String>, CliError> {
        let files = self.files().await?;
        let has_files = manifest.files().keys().all(|path| files.contains(path));
        let is_newest = self.numbers().await?.last() < Some(&number);
        if !has_files || !is_newest {
            return Err(CliError::Failed(format!(
                "another process has changed {} meanwhile, so this run was discarded",
                self.location
            )));
        }
        self.write_manifest(number, manifest).await?;
        Ok(files)
    }

    /// Deletes all but the newest backups, and then those of `files` that no backup needs. The
    /// newest backup that leaves out no records always stays.
    pub(crate) async fn prune(
        &self,
        keep: NonZeroUsize,
        mut files: BTreeSet<String>,
    ) -> Result<(), CliError> {
        let mut has_whole = false;
        let mut manifests = Vec::new();
        for (place, number) in self.numbers().await?.into_iter().rev().enumerate() {
            if place < keep.get() || !has_whole {
                let manifest = self.read_manifest(number).await?;
                let is_whole = manifest.partitions().all(|(.., saved)| saved.is_current());
                has_whole |= is_whole;
                if place < keep.get() || is_whole {
                    let needed = manifest.files();
                    files.retain(|path| !needed.contains_key(path));
                    continue;
                }
            }
            manifests.push(manifest_path(number));
        }
        // No manifest outlasts its files. Pages are next, because a later run may need an equal page.
        let (chunks, pages) = files.into_iter().partition(|path| path.starts_with(BATCHES));
        for paths in [manifests, pages, chunks] {
            let names: Vec<String> = paths.iter().map(|path| self.name(path)).collect();
            let deleted = self.store.delete_all(&names).await;
            deleted.map_err(|error| self.failed("delete old files in", "", &error))?;
        }
        Ok(())
    }

    /// Fails if another run has used the number.
    async fn write_manifest(&self, number: u32, manifest: &Manifest) -> Result<(), CliError> {
        if let Some(root) = &self.dir {
            // A killed run may have left files whose directories it has not synced.
            let mut dirs = BTreeSet::new();
            for (path, _) in manifest.files() {
                dirs.extend(Path::new(&path).ancestors().skip(1).map(|dir| root.join(dir)));
            }
            dirs.iter().try_for_each(|it| dir::sync(it))?;
        }
        let (path, bytes) = (manifest_path(number), Bytes::from(manifest.encode()));
        if bytes.len() as u64 > limits::MANIFEST_BYTES_MAX {
            return Err(CliError::Failed(
                "the backup has too many files: use a new destination".into(),
            ));
        }
        match self.store.create(&self.name(&path), bytes.clone()).await {
            // An earlier attempt has succeeded, and its answer was lost.
            Err(StoreError::Exists)
                if self.get(&path, limits::MANIFEST_BYTES_MAX).await? == bytes =>
            {
                Ok(())
            }
            created => created.map_err(|error| self.failed("write", &path, &error)),
        }
    }

    /// Reads a file and verifies its checksum.
    pub(crate) async fn read(&self, path: &str, content: Content) -> Result<Bytes, CliError> {
        let bytes = self.get(path, limits::BACKUP_FILE_BYTES_MAX).await?;
        if Content::of(&bytes) != content {
            return Err(self.damaged(path, "its checksum is wrong"));
        }
        Ok(bytes)
    }

    /// Reads the batches of a chunk in a partition's directory, and verifies them.
    pub(crate) async fn read_chunk(&self, dir: &str, chunk: Chunk) -> Result<Vec<Batch>, CliError> {
        let path = chunk.path(dir);
        let file = self.read(&path, chunk.content).await?;
        chunk.batches(file).map_err(|problem| self.damaged(&path, &problem))
    }

    /// Writes a file atomically and durably.
    pub(crate) async fn write(&self, path: &str, bytes: Bytes) -> Result<(), CliError> {
        let mut retries = if self.tier.is_some() { limits::CATALOG_WRITE_RETRIES } else { 0 };
        loop {
            match self.store.put(&self.name(path), vec![bytes.clone()]).await {
                Err(StoreError::TimedOut | StoreError::Other(_)) if retries > 0 => retries -= 1,
                written => return written.map_err(|error| self.failed("write", path, &error)),
            }
        }
    }

    pub(crate) fn damaged(&self, path: &str, problem: &str) -> CliError {
        CliError::Failed(format!("{}/{path} is not usable: {problem}", self.location))
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Bytes, CliError> {
        self.store.read(&self.name(path), bytes_max).await.map_err(|error| match error {
            StoreError::TooLarge => self.damaged(path, "it is too large"),
            error => self.failed("read", path, &error),
        })
    }

    fn failed(&self, action: &str, path: &str, error: &StoreError) -> CliError {
        let mut text = format!("could not {action} {}/{path}: {error}", self.location);
        if self.dir.is_none() && !matches!(error, StoreError::Missing | StoreError::Exists) {
            text.push_str("; check the AWS_* variables in `duramen backup --help`");
        }
        CliError::Failed(text)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[tokio::test]
    async fn oversized_files_of_a_backup_are_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive::create(dir.path().to_str().unwrap()).unwrap();
        let grow = |path: &str, most: u64| File::create(dir.path().join(path))?.set_len(most + 1);
        grow(&manifest_path(1), limits::MANIFEST_BYTES_MAX).unwrap();
        grow("file", limits::BACKUP_FILE_BYTES_MAX).unwrap();
        let file = archive.read("file", Content::of(&[])).await.unwrap_err();
        for error in [file, archive.read_manifest(1).await.unwrap_err()] {
            assert!(error.to_string().ends_with("too large"), "{error}");
        }
    }

    /// Writes the files of a backup whose page has a name of its own.
    async fn copy(archive: &Archive, page: u32) -> Manifest {
        let json = format::EXAMPLE.replace("\"14-", &format!("\"{page}-"));
        let manifest = Manifest::decode(&Manifest::with_header(json.as_bytes())).unwrap();
        for path in manifest.files().keys() {
            archive.write(path, Bytes::new()).await.unwrap();
        }
        manifest
    }

    #[tokio::test]
    async fn pruning_spares_the_files_of_a_later_run() {
        let dir = tempfile::tempdir().unwrap();
        let archive = &Archive::create(dir.path().to_str().unwrap()).unwrap();
        let files = archive.complete(1, &copy(archive, 1).await).await.unwrap();
        let later = copy(archive, 2).await;
        archive.prune(NonZeroUsize::MIN, files).await.unwrap();
        let files = archive.complete(2, &later).await.unwrap();
        for files in [files.clone(), files] {
            archive.prune(NonZeroUsize::MIN, files).await.unwrap();
        }
        assert!(archive.files().await.unwrap().iter().eq(later.files().keys()));
    }

    #[tokio::test]
    async fn pruning_spares_the_newest_backup_that_leaves_nothing_out() {
        let archive = &Archive::in_memory();
        for (number, left_out, kept) in
            [(1, 0, &[1][..]), (2, 5, &[1, 2]), (3, 5, &[1, 3]), (4, 0, &[4])]
        {
            let mut manifest = copy(archive, number).await;
            manifest.topics[0].partitions[0].left_out = left_out;
            let files = archive.complete(number, &manifest).await.unwrap();
            archive.prune(NonZeroUsize::MIN, files).await.unwrap();
            assert!(archive.numbers().await.unwrap().iter().eq(kept), "after backup {number}");
            let oldest = archive.read_manifest(kept[0]).await.unwrap().files();
            let files = archive.files().await.unwrap();
            assert!(oldest.keys().all(|path| files.contains(path)), "after backup {number}");
        }
    }

    #[tokio::test]
    async fn missing_directory_and_number_are_named() {
        let error = Archive::open("no/such/directory").unwrap_err();
        assert_eq!(error.to_string(), "there is no directory no/such/directory");
        let archive = &Archive::in_memory();
        archive.complete(4, &copy(archive, 1).await).await.unwrap();
        assert_eq!(archive.select(None).await.unwrap(), 4);
        let error = archive.select(Some(9)).await.unwrap_err();
        assert_eq!(error.to_string(), "there is no backup 9 in memory; the newest is 4");
    }

    #[tokio::test]
    async fn backup_fails_if_it_was_overtaken_or_lacks_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let archive = &Archive::create(dir.path().to_str().unwrap()).unwrap();
        let (slow, fast) = (copy(archive, 1).await, copy(archive, 2).await);
        let files = archive.complete(2, &fast).await.unwrap();
        let error = archive.complete(1, &slow).await.unwrap_err().to_string();
        assert!(error.ends_with("this run was discarded"), "{error}");
        archive.prune(NonZeroUsize::MIN, files).await.unwrap();
        assert!(archive.complete(3, &slow).await.is_err());
        assert_eq!(archive.numbers().await.unwrap(), [2].into());
    }

    #[tokio::test]
    async fn directory_that_disappears_is_not_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive::create(dir.path().to_str().unwrap()).unwrap();
        std::fs::remove_dir_all(&dir).unwrap();
        archive.write("batches/a", Bytes::new()).await.unwrap_err();
        assert!(!dir.path().exists());
    }
}
