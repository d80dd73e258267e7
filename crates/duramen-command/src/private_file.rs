//! Files that only their owner can read.

use std::fs::{DirBuilder, File};
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use crate::error::CliError;

/// Creates or replaces a file atomically, with mode 0600. Missing directories get mode 0700.
pub fn write(path: &Path, text: &str) -> Result<(), CliError> {
    let dir = directory(path);
    let written = DirBuilder::new().recursive(true).mode(0o700).create(dir).and_then(|()| {
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        File::open(dir)?.sync_all()
    });
    written.map_err(CliError::file("write", path))
}

/// Checks that the file's directory is writable, and that no link or device would be replaced.
pub fn check(path: &Path) -> Result<(), CliError> {
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(CliError::Usage(format!("{} is not a regular file", path.display())));
    }
    tempfile::tempfile_in(directory(path)).map(drop).map_err(CliError::file("write", path))
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
