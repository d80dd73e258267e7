//! Reads passwords, tokens and certificates from files, and generates passwords.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use duramen_client::ClientError;
use duramen_env::Random;
use duramen_env::panics::lock;
use tokio::time::Instant;

use crate::error::CliError;
use crate::limits::{SECRET_FILE_BYTES_MAX, SECRET_FILE_INTERVAL};

/// Returns a password with 128 random bits that needs no quoting.
pub fn generate_password(random: &dyn Random) -> String {
    format!("{:016x}{:016x}", random.next_u64(), random.next_u64())
}

/// Returns the text of a file without its final line break. `-` is stdin.
pub fn read(path: &Path) -> Result<String, CliError> {
    let text =
        if path == Path::new("-") { text(io::stdin()) } else { File::open(path).and_then(text) };
    text.map_err(CliError::file("read", path))
}

fn text(source: impl Read) -> io::Result<String> {
    let text = crate::input::text(source, SECRET_FILE_BYTES_MAX)?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(io::Error::other("the file is empty")),
        text => Ok(text.to_owned()),
    }
}

/// Returns a function that returns the latest valid contents of a file. A pipe is read only once.
pub fn follow<T: Clone + Send>(
    path: PathBuf,
    parse: impl Fn(&str) -> Result<T, ClientError> + Send + Sync,
) -> Result<impl Fn() -> T + Send + Sync, CliError> {
    let latest = Mutex::new((parse(&read(&path)?)?, Instant::now()));
    Ok(move || {
        let (value, read_at) = &mut *lock(&latest);
        if read_at.elapsed() >= SECRET_FILE_INTERVAL {
            *read_at = Instant::now();
            if path.is_file()
                && let Ok(Ok(new)) = read(&path).map(|text| parse(&text))
            {
                *value = new;
            }
        }
        value.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn changed_file_is_read_again_unless_it_is_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, " old \r\n").unwrap();
        let current = follow(file.path().to_owned(), |text| Ok(text.to_owned())).unwrap();
        for (written, expected) in [("", " old "), ("new\n", "new")] {
            std::fs::write(&file, written).unwrap();
            tokio::time::advance(SECRET_FILE_INTERVAL).await;
            assert_eq!(current(), expected);
        }
    }

    #[test]
    fn oversized_secret_file_is_rejected() {
        assert!(text(io::repeat(b'a').take(SECRET_FILE_BYTES_MAX as u64)).is_ok());
        assert_eq!(text(io::repeat(b'a')).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
