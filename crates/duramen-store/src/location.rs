//! The location of a store, as a user writes it.

use std::fmt;
use std::path::PathBuf;

use object_store::path::Path;

/// Where a store keeps its objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `s3://BUCKET/PREFIX`
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The start of all keys; may be empty.
        prefix: String,
    },
    /// A directory.
    Dir(PathBuf),
}

impl Location {
    /// Parses a location. Returns `None` for a URL with an unknown scheme.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let Some(rest) = text.strip_prefix("s3://") else {
            return (!text.contains("://")).then(|| Self::Dir(text.into()));
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        Some(Self::S3 { bucket: bucket.into(), prefix: prefix.into() })
    }

    /// Returns where earlier versions kept the backups and catalogs of this location, if that is
    /// elsewhere. They escaped characters such as `~` and `é` in a prefix.
    #[must_use]
    pub fn escaped(&self) -> Option<Self> {
        let Self::S3 { bucket, prefix } = self else { return None };
        let escaped = String::from(Path::from(prefix.as_str()));
        (escaped != key_prefix(prefix))
            .then(|| Self::S3 { bucket: bucket.clone(), prefix: escaped })
    }
}

/// Returns a prefix without its outer slashes. Escapes it only if it cannot start a key, as `a/..`.
pub(crate) fn key_prefix(prefix: &str) -> String {
    Path::parse(prefix).unwrap_or_else(|_| Path::from(prefix)).into()
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Dir(dir) => write!(f, "{}", dir.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_a_bucket_or_a_directory() {
        let bucket = Location::S3 { bucket: "a".into(), prefix: "b/c".into() };
        assert_eq!(Location::parse("s3://a/b/c"), Some(bucket));
        assert_eq!(Location::parse("s3://a").unwrap().to_string(), "s3://a/");
        assert_eq!(Location::parse("a/b"), Some(Location::Dir("a/b".into())));
        assert_eq!(Location::parse("ftp://a"), None);
    }
}
