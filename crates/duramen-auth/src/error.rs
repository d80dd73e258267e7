//! Why a change of users, permissions or quotas is rejected.

use serde::{Deserialize, Serialize};

use crate::limits::{ACLS_MAX, KEYS_MAX, NAME_BYTES_MAX, QUOTAS_MAX, USERS_MAX};

/// Why a change was rejected. The order of the variants is part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessError {
    /// The name is taken.
    #[error("the user exists already")]
    UserExists,
    /// There is no such user.
    #[error("the user does not exist")]
    UnknownUser,
    /// There is no such API key.
    #[error("the API key does not exist")]
    UnknownKey,
    /// The cluster would have no administrator.
    #[error("the user is the last administrator: create another one first")]
    LastAdministrator,
    /// The setup token is not valid any longer.
    #[error("the setup token has been used")]
    SetupDone,
    /// The name of a user is invalid.
    #[error(
        "a user name has 1 to {NAME_BYTES_MAX} bytes without control characters, and is neither * \
         nor ANONYMOUS; only the user of a token may contain colons, and must not start with node:"
    )]
    InvalidUser,
    /// The name of a resource or a client id is invalid.
    #[error(
        "a resource name or client id has 1 to {NAME_BYTES_MAX} bytes without control characters"
    )]
    InvalidName,
    /// A quota is invalid.
    #[error("a quota needs a user or a client id, and a rate of at least 1")]
    InvalidQuota,
    /// A limit is reached.
    #[error(
        "a cluster has at most {USERS_MAX} users, {KEYS_MAX} API keys, {ACLS_MAX} ACLs and \
         {QUOTAS_MAX} quotas: delete unused ones"
    )]
    Limit,
    /// Stored bytes cannot be decoded.
    #[error("the users and permissions cannot be decoded")]
    Malformed,
}
