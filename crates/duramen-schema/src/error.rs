//! Errors of the registry.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::limits::{SCHEMA_BYTES_MAX, SUBJECT_NAME_BYTES_MAX};
use crate::schema::Version;

/// A reason may quote a schema, and is cut after this many bytes.
const REASON_BYTES: usize = 700;

/// Why a request was rejected. Nothing was changed, and a retry has the same result. Nodes send
/// these to each other, so the order of the variants is part of a format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RegistryError {
    /// The subject has no versions.
    #[error("the subject does not exist")]
    UnknownSubject,
    /// The subject does not have the version.
    #[error("version {0} of the subject does not exist")]
    UnknownVersion(Version),
    /// No schema has the id, or the subject does not have the schema.
    #[error("the schema does not exist")]
    UnknownSchema,
    /// The subject has no compatibility level of its own.
    #[error("the subject has no compatibility level of its own")]
    NoLevel,
    /// All versions of the subject are already soft-deleted.
    #[error("the subject is soft-deleted: use permanent=true to remove it")]
    SubjectDeleted,
    /// A permanent deletion must follow a soft one.
    #[error("the subject must be soft-deleted before it is deleted permanently")]
    SubjectNotDeleted,
    /// The version is already soft-deleted.
    #[error("version {0} is soft-deleted: use permanent=true to remove it")]
    VersionDeleted(Version),
    /// A permanent deletion must follow a soft one.
    #[error("version {0} must be soft-deleted before it is deleted permanently")]
    VersionNotDeleted(Version),
    /// Another schema needs the version.
    #[error("another schema refers to version {0}: delete that schema first")]
    Referenced(Version),
    /// The subject's name is not allowed.
    #[error("a subject must have 1 to {SUBJECT_NAME_BYTES_MAX} bytes and no control characters")]
    InvalidSubject,
    /// The schema or one of its references is not valid.
    #[error("invalid schema: {0}")]
    InvalidSchema(String),
    /// The schema is too large.
    #[error("the schema has more than {SCHEMA_BYTES_MAX} bytes")]
    TooLarge,
    /// The schema violates the subject's compatibility level.
    #[error("the schema is incompatible with an earlier schema: {}", .0.join("; "))]
    Incompatible(Vec<String>),
    /// The subject has reached a limit.
    #[error("the subject is full: delete some of its versions permanently")]
    SubjectFull,
    /// The registry has reached a limit.
    #[error("the registry is full: delete some subjects permanently")]
    RegistryFull,
    /// The highest id or version is used.
    #[error("all ids, or all versions of the subject, are used")]
    NumbersUsed,
    /// The mode or the existing numbers do not allow the change.
    #[error("{0}")]
    NotPermitted(String),
    /// A subject that must be new has a version.
    #[error("the subject already exists")]
    SubjectExists,
}

impl RegistryError {
    pub(crate) fn invalid(reason: impl Display) -> Self {
        let reason = reason.to_string();
        Self::InvalidSchema(reason[..reason.floor_char_boundary(REASON_BYTES)].to_owned())
    }
}

/// Why a record of the topic cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The key has none of the known forms.
    #[error("the key is unknown")]
    Key,
    /// The value does not fit the key.
    #[error("the value is invalid")]
    Value(#[from] serde_json::Error),
}
