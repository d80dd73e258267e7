//! Prepares the directory of an archive, so that only its owner can read it.

use std::fs::{DirBuilder, File, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use duramen_command::error::CliError;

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

pub(super) fn sync(dir: &Path) -> Result<(), CliError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(CliError::file("sync", dir))
}
