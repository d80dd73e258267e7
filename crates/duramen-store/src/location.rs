//! The location of a store, as a user writes it.

use std::fmt;
use std::path::PathBuf;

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
