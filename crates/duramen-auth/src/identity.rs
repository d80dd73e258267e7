//! The identity of a caller, and how it was proved.

use std::fmt;
use std::net::IpAddr;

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
    /// An [`Owner`] that is a stored user. Needs feature level 7.
    Owner,
    /// An [`Owner`] whose name came from a token or a certificate. Needs feature level 7.
    ExternalOwner,
}

/// The author of a setting that stores records later. The records need the permissions that the
/// author has at that time. An owner has no credential, so it outlasts a change of the password and
/// the expiry of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The author's name.
    pub identity: Identity,
    /// The address from which the setting was made, for ACLs with a host.
    pub address: IpAddr,
}

impl Owner {
    /// Returns the owner of a caller's settings, or `None` if the caller is no user or node.
    #[must_use]
    pub fn of(identity: &Identity, address: IpAddr) -> Option<Self> {
        let proof = match identity.proof {
            Proof::None | Proof::Setup(_) => return None,
            Proof::Password(_) | Proof::Key(_) | Proof::Owner => Proof::Owner,
            Proof::Token(_) | Proof::Certificate(_) | Proof::ExternalOwner => Proof::ExternalOwner,
            Proof::Node(_) => Proof::Node(Timestamp::from_millis(i64::MAX)),
        };
        Some(Self { identity: Identity { name: identity.name.clone(), proof }, address })
    }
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
            Self::Owner | Self::ExternalOwner => None,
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
            Self::Owner | Self::ExternalOwner => "owner of a setting",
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
