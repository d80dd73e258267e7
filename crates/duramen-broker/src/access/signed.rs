//! Logins of protocols whose clients sign each request with an API key.

use std::sync::Arc;

use duramen_auth::limits::SIGNATURE_SKEW_MAX;
use duramen_auth::{Identity, KeyId, Secret};
use duramen_net::Remote;
use duramen_types::Timestamp;

use super::gate::Gate;
use super::session::Session;
use crate::error::BrokerError;

/// A login whose key exists, but whose signature is not verified yet.
pub struct SignedLogin {
    identity: Identity,
    key: Secret,
}

impl Gate {
    /// Finds the signing key that a request names, and checks the time of its signature.
    ///
    /// # Errors
    /// As [`Self::login`].
    pub fn start_signed_login(
        &self,
        remote: &Remote,
        key_id: &str,
        signed_at: Timestamp,
    ) -> Result<SignedLogin, BrokerError> {
        self.check_may_log_in(remote)?;
        let skew_ms = signed_at.as_millis().abs_diff(self.env.clock.now().as_millis());
        if u128::from(skew_ms) > SIGNATURE_SKEW_MAX.as_millis() {
            let reason = "the time of the signature is more than 15 minutes from the node's time";
            return Err(self.reject_login(remote, "", reason));
        }
        let found = KeyId::parse(key_id).and_then(|id| self.guard.access().signing_key(id));
        let (identity, key) = found.ok_or_else(|| {
            let reason = "no signing key has this id: see `duramen user key create --signing`";
            self.reject_login(remote, "", reason)
        })?;
        Ok(SignedLogin { identity, key })
    }

    /// Returns the caller if `verify` accepts the request's signature with the whole API key.
    ///
    /// # Errors
    /// As [`Self::login`].
    pub fn finish_signed_login(
        self: &Arc<Self>,
        remote: &Remote,
        login: SignedLogin,
        verify: impl FnOnce(&Secret) -> bool,
    ) -> Result<Session, BrokerError> {
        if !verify(&login.key) {
            return Err(self.reject_login(remote, &login.identity.name, "the signature is wrong"));
        }
        self.accept_login(remote, login.identity)
    }
}
