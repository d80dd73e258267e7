//! The identity of a caller, and how it was proved.

use std::fmt;

use duramen_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::AccessError;
use crate::key::KeyId;
use crate::limits::NAME_BYTES_MAX;
use crate::secret::Digest;

/// Kafka's name for a caller without an identity.
const ANONYMOUS: &str = "ANONYMOUS";

/// The start of the names of nodes.
const NODE_PREFIX: &str = "node:";

/// How strictly a node checks its callers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// There is no encryption, and everything is allowed.
    #[default]
    Off,
    /// A missing identity or permission is only written to the audit log.
    Permissive,
    /// Every call needs TLS, an identity and a permission.
    Enforce,
}

/// An authenticated name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The name that ACLs and quotas refer to.
    pub name: String,
    /// The credential. The identity ends when it is changed or expires.
    pub proof: Proof,
}

/// The credential of an identity. The order of the variants is part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proof {
    /// The caller is anonymous.
    None,
    /// A password, by the fingerprint of its verifier.
    Password(u64),
    /// An API key.
    Key(KeyId),
    /// A JWT with this expiry.
    Token(Timestamp),
    /// A client certificate with this expiry.
    Certificate(Timestamp),
    /// A node certificate with this expiry.
    Node(Timestamp),
    /// The setup token with this hash.
    Setup(Digest),
}

impl Default for Identity {
    fn default() -> Self {
        Self { name: ANONYMOUS.to_owned(), proof: Proof::None }
    }
}

impl Proof {
    /// Returns when the credential expires, if it does.
    #[must_use]
    pub const fn expires_at(self) -> Option<Timestamp> {
        match self {
            Self::Token(end) | Self::Certificate(end) | Self::Node(end) => Some(end),
            Self::None | Self::Password(_) | Self::Key(_) | Self::Setup(_) => None,
        }
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Password(_) => "password",
            Self::Key(id) => return write!(f, "API key {id}"),
            Self::Token(_) => "token",
            Self::Certificate(_) => "certificate",
            Self::Node(_) => "node certificate",
            Self::Setup(_) => "setup token",
        })
    }
}

/// Checks the name of a stored user or of a certificate's user. It has no colon, because HTTP's
/// Basic scheme cannot carry one. So only a token can have a name with a colon.
///
/// # Errors
/// [`AccessError::InvalidUser`].
pub fn check_user_name(name: &str) -> Result<(), AccessError> {
    if name.contains(':') { Err(AccessError::InvalidUser) } else { check_caller_name(name) }
}

/// Checks the name in a token or an ACL, such as `system:serviceaccount:shop:billing`.
pub(crate) fn check_caller_name(name: &str) -> Result<(), AccessError> {
    let is_reserved = matches!(name, "*" | ANONYMOUS) || name.starts_with(NODE_PREFIX);
    if check_name(name).is_ok() && !is_reserved { Ok(()) } else { Err(AccessError::InvalidUser) }
}

pub(crate) fn check_name(name: &str) -> Result<(), AccessError> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(AccessError::InvalidName) }
}
