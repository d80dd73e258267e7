//! The directory of a CA and its certificates.
//!
//! ```text
//! DIR/ca.pem, ca.key, crl.pem
//! DIR/node-ID/       ca.pem, node.pem, node.key, crl.pem
//! DIR/client-NAME/   ca.pem, client.pem, client.key
//! DIR/issued/        all certificates of each node and client, including replaced ones
//! ```

use std::fs::{DirBuilder, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use duramen_net::TlsError;
use duramen_net::tls::{Authority, CA_FILE, CRL_FILE, Subject};
use duramen_types::Timestamp;

use crate::error::CliError;
use crate::private_file;

/// The file with the private key of the CA.
pub const CA_KEY_FILE: &str = "ca.key";
const CA_DAYS: u16 = 20 * 365;
const HOUR_MS: i64 = 60 * 60 * 1_000;

/// Creates or renews certificates, and a CA if `dir` has none. Returns each subject's directory.
pub fn create(
    dir: &Path,
    subjects: &[Subject],
    now: Timestamp,
    days: u16,
) -> Result<Vec<PathBuf>, CliError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(CliError::file("create", dir))?;
    let _lock = lock(dir)?;
    if !dir.join(CA_FILE).exists() && !dir.join(CA_KEY_FILE).exists() {
        let ca = Authority::generate(validity(now, CA_DAYS)).map_err(failed)?;
        private_file::write(&dir.join(CA_KEY_FILE), &ca.key)?;
        private_file::write(&dir.join(CA_FILE), &ca.certificate)?;
    }
    let (authority, ca) = open(dir)?;
    let issued = subjects.iter().map(|subject| authority.issue(subject, validity(now, days)));
    let issued = issued.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    let mut dirs = Vec::new();
    for (subject, issued) in subjects.iter().zip(issued) {
        let history = history(dir, subject);
        let earlier = read_optional(&history)?.unwrap_or_default();
        private_file::write(&history, &format!("{earlier}{}", issued.certificate))?;
        let (kind, name) = kind_and_name(subject);
        let own = dir.join(format!("{kind}-{name}"));
        private_file::write(&own.join(CA_FILE), &ca)?;
        private_file::write(&own.join(format!("{kind}.key")), &issued.key)?;
        private_file::write(&own.join(format!("{kind}.pem")), &issued.certificate)?;
        dirs.push(own);
    }
    copy_crl(dir)?;
    Ok(dirs)
}

/// Revokes the certificates of subjects and in files. Returns the path of the revocation list.
pub fn revoke(
    dir: &Path,
    subjects: impl Iterator<Item = Subject>,
    files: Vec<PathBuf>,
    now: Timestamp,
) -> Result<PathBuf, CliError> {
    let _lock = lock(dir)?;
    let (authority, _) = open(dir)?;
    let path = dir.join(CRL_FILE);
    let mut list = read_optional(&path)?;
    for file in subjects.map(|subject| history(dir, &subject)).chain(files) {
        list = Some(authority.revoke(list.as_deref(), &read(&file)?, now).map_err(failed)?);
    }
    list.map_or(Ok(()), |list| private_file::write(&path, &list))?;
    copy_crl(dir)?;
    Ok(path)
}

/// Fails while another command uses the directory. One would overwrite the changes of the other.
fn lock(dir: &Path) -> Result<Lock, CliError> {
    let path = dir.join(".lock");
    let file = File::options().append(true).create(true).mode(0o600).open(&path);
    let file = file.map_err(CliError::file("create", &path))?;
    file.try_lock().map_err(|error| {
        CliError::Failed(format!("another command may be using {}: {error}", dir.display()))
    })?;
    Ok(Lock(file))
}

struct Lock(File);

impl Drop for Lock {
    /// Closing the file is not enough while a starting child process shares it.
    fn drop(&mut self) {
        drop(self.0.unlock());
    }
}

/// Copies the revocation list, if there is one, into the directories of the nodes.
fn copy_crl(dir: &Path) -> Result<(), CliError> {
    let Some(list) = read_optional(&dir.join(CRL_FILE))? else { return Ok(()) };
    for entry in std::fs::read_dir(dir).map_err(CliError::file("list", dir))? {
        let path = entry.map_err(CliError::file("list", dir))?.path();
        if path.join("node.pem").exists() {
            private_file::write(&path.join(CRL_FILE), &list)?;
        }
    }
    Ok(())
}

/// Returns the CA and its certificate.
fn open(dir: &Path) -> Result<(Authority, String), CliError> {
    let (ca, key) = (read(&dir.join(CA_FILE))?, read(&dir.join(CA_KEY_FILE))?);
    Ok((Authority::open(&ca, &key).map_err(failed)?, ca))
}

/// The validity starts an hour ago, because the clocks of other machines may be behind.
pub fn validity(now: Timestamp, days: u16) -> Range<Timestamp> {
    now.saturating_add_millis(-HOUR_MS)..now.saturating_add_millis(i64::from(days) * 24 * HOUR_MS)
}

fn kind_and_name(subject: &Subject) -> (&'static str, String) {
    match subject {
        Subject::Node { id, .. } => ("node", id.to_string()),
        Subject::Client(name) => ("client", name.clone()),
    }
}

fn history(dir: &Path, subject: &Subject) -> PathBuf {
    let (kind, name) = kind_and_name(subject);
    dir.join(format!("issued/{kind}-{name}.pem"))
}

fn read(path: &Path) -> Result<String, CliError> {
    crate::input::file_text(path).map_err(CliError::file("read", path))
}

fn read_optional(path: &Path) -> Result<Option<String>, CliError> {
    match read(path) {
        Err(CliError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn failed(error: TlsError) -> CliError {
    CliError::Failed(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_commands_cannot_lose_a_revocation() {
        let (temporary, now) = (tempfile::tempdir().unwrap(), duramen_env::Env::real().clock.now());
        let (dir, ada) = (temporary.path(), [Subject::Client("ada".into())]);
        create(dir, &ada, now, 1).unwrap();
        let during_revocation = ada.iter().cloned().inspect(|_| {
            assert!(revoke(dir, ada.iter().cloned(), Vec::new(), now).is_err());
            assert!(create(dir, &ada, now, 1).is_err());
        });
        assert!(revoke(dir, during_revocation, Vec::new(), now).unwrap().exists());
    }
}
