//! API keys and setup tokens. Their prefixes let secret scanners recognize them.

use std::fmt;

use duramen_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::secret::{Digest, Secret};

/// The start of an API key, which has the form `dmk_ID_SECRET`.
pub const API_KEY_PREFIX: &str = "dmk_";

/// The start of the token that creates the first administrator.
pub const SETUP_TOKEN_PREFIX: &str = "dms_";

/// The public part of an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyId(pub u64);

impl KeyId {
    /// Parses 16 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self).filter(|id| id.to_string() == text)
    }

    /// Returns the id in an API key.
    pub(crate) fn of_key(key: &str) -> Option<Self> {
        Self::parse(key.strip_prefix(API_KEY_PREFIX)?.split_once('_')?.0)
    }

    /// Returns the API key with this id and a secret.
    #[must_use]
    pub fn key(self, secret: Digest) -> Secret {
        Secret::new(format!("{API_KEY_PREFIX}{self}_{}", secret.to_hex()))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// What the cluster stores of an API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The user that the key identifies.
    pub user: String,
    /// The hash of the whole key.
    pub hash: Digest,
    /// Whether the secret is derived from the cluster's, so that nodes can verify signatures.
    pub is_signing: bool,
    /// When the key was created.
    pub created_at: Timestamp,
}

/// Returns the setup token for random bytes.
#[must_use]
pub fn setup_token(random: Digest) -> Secret {
    Secret::new(format!("{SETUP_TOKEN_PREFIX}{}", random.to_hex()))
}
