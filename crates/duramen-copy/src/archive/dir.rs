//! Writes the files of an archive into a directory, so that only their owner can read them.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use duramen_command::error::CliError;
use tempfile::NamedTempFile;

use super::format::{BATCHES, LEDGERS, MANIFESTS, SECURITY};

/// Creates the directory of an archive if it is missing.
pub(super) fn create(root: &Path) -> Result<(), CliError> {
    let dir = std::path::absolute(root).map_err(CliError::file("find", root))?.join(MANIFESTS);
    let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&dir)
        .map_err(CliError::file("create", &dir))?;
    dir.ancestors().skip(1).take(missing).try_for_each(sync)
}

/// Like [`create`], within a directory that must exist.
pub(super) fn create_within(base: &Path, folder: &str) -> Result<(), CliError> {
    let root = base.join(folder);
    duramen_store::create_parents(base, &format!("{folder}/{MANIFESTS}/"))
        .map_err(CliError::file("create", &root))?;
    root.ancestors().take_while(|dir| dir.starts_with(base)).try_for_each(sync)
}

/// Closes the subdirectories of an archive to other users. Returns `false` if the file system or
/// another owner prevents this.
pub(super) fn make_private(root: &Path) -> bool {
    let is_open = |dir: &Path| dir.metadata().is_ok_and(|it| it.permissions().mode() & 0o077 != 0);
    let dirs = [MANIFESTS, BATCHES, LEDGERS, SECURITY].map(|name| root.join(name));
    for dir in dirs.iter().filter(|dir| is_open(dir)) {
        // Some file systems report success and change nothing, so only the result counts.
        drop(std::fs::set_permissions(dir, Permissions::from_mode(0o700)));
    }
    !dirs.iter().any(|dir| is_open(dir))
}

/// Creates or replaces a file atomically and durably. The caller syncs the parents of its directory.
pub(super) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    stage(path, bytes)?.persist(path)?;
    File::open(parent(path))?.sync_all()
}

/// Like [`write`], but fails if the file exists.
pub(super) fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if let Err(failed) = stage(path, bytes)?.persist_noclobber(path) {
        rename_if_free(failed.file, path)?;
    }
    File::open(parent(path))?.sync_all()
}

/// Serves file systems that have neither an exclusive rename nor hard links.
fn rename_if_free(file: NamedTempFile, path: &Path) -> io::Result<()> {
    let dir = File::open(parent(path))?;
    // Without locks, two runs that finish at the same instant may both report success.
    drop(dir.lock());
    if path.try_exists()? {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    Ok(file.persist(path).map(drop)?)
}

/// Writes and syncs a file beside `path`, with mode 0600 and a name that lists ignore.
fn stage(path: &Path, bytes: &[u8]) -> io::Result<NamedTempFile> {
    let name = path.file_name().unwrap_or_default();
    let mut file = tempfile::Builder::new().prefix(name).suffix("#1").tempfile_in(parent(path))?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    Ok(file)
}

pub(super) fn sync(dir: &Path) -> Result<(), CliError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(CliError::file("sync", dir))
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_file_replaces_no_other_with_or_without_hard_links() {
        let dir = tempfile::tempdir().unwrap();
        let plain = |path: &Path, bytes: &[u8]| rename_if_free(stage(path, bytes)?, path);
        let writes: [fn(&Path, &[u8]) -> _; 2] = [write_new, plain];
        for (name, write) in ["a", "b"].into_iter().zip(writes) {
            let path = dir.path().join(name);
            write(&path, b"first").unwrap();
            assert_eq!(write(&path, b"second").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
            assert_eq!(std::fs::read(path).unwrap(), b"first");
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
