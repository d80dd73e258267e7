//! Users, permissions and quotas, and the checks of passwords, keys and tokens.
//!
//! [`Access`] is the replicated state, and a [`Change`] is a command for it. This crate does no I/O
//! and has no clock and no randomness; callers pass such values in.

mod access;
mod acl;
mod error;
mod format;
mod identity;
pub mod jwt;
mod key;
pub mod limits;
mod names;
mod quota;
pub mod scram;
mod secret;

pub use access::{Access, Change, Decision, User};
pub use acl::{ANY, Acl, Acls, Operation, Pattern, Permission, Resource, ResourceKind};
pub use error::AccessError;
pub use identity::{Identity, Mode, Owner, Proof, check_user_name};
pub use key::{API_KEY_PREFIX, ApiKey, KeyId, SETUP_TOKEN_PREFIX, setup_token};
pub use names::{NameRuleError, NameRules};
pub use quota::{QuotaEntity, QuotaKind, Quotas, Selector, Throttle};
pub use secret::{Digest, Secret};
