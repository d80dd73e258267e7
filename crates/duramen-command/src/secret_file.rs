//! Reads passwords, tokens and certificates from files, and generates passwords.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use duramen_env::Random;

use crate::error::CliError;
use crate::limits::SECRET_FILE_BYTES_MAX;

/// Returns a password with 128 random bits that needs no quoting.
pub fn generate_password(random: &dyn Random) -> String {
    format!("{:016x}{:016x}", random.next_u64(), random.next_u64())
}

/// Returns the text of a file without its final line break. `-` is stdin.
pub fn read(path: &Path) -> Result<String, CliError> {
    contents(path).map_err(CliError::file("read", path))
}

/// Like [`read`], with an error that does not name the file.
pub(crate) fn contents(path: &Path) -> io::Result<String> {
    if path == Path::new("-") { text(io::stdin()) } else { File::open(path).and_then(text) }
}

fn text(source: impl Read) -> io::Result<String> {
    let text = crate::input::text(source, SECRET_FILE_BYTES_MAX)?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(io::Error::other("the file is empty")),
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_secret_file_is_rejected() {
        assert!(text(io::repeat(b'a').take(SECRET_FILE_BYTES_MAX as u64)).is_ok());
        assert_eq!(text(io::repeat(b'a')).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
