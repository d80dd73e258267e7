//! Logins and quotas of protocols whose clients sign each request with an API key.

use duramen_auth::limits::SIGNATURE_SKEW_MAX;
use duramen_auth::{Identity, KeyId, QuotaKind, Secret};
use duramen_net::Remote;
use duramen_types::Timestamp;

use crate::authorize::Caller;
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::limits;

/// A login whose key exists, but whose signature is not verified yet.
pub struct SignedLogin {
    identity: Identity,
    key: Secret,
}

impl Broker {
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
        &self,
        remote: &Remote,
        login: SignedLogin,
        verify: impl FnOnce(&Secret) -> bool,
    ) -> Result<Caller, BrokerError> {
        if !verify(&login.key) {
            return Err(self.reject_login(remote, &login.identity.name, "the signature is wrong"));
        }
        self.accept_login(remote, login.identity)
    }

    /// Waits until the caller is within a quota.
    pub async fn wait_for_quota(&self, caller: &Caller, kind: QuotaKind) {
        loop {
            let delay = self.quota_delay(caller, kind);
            if delay.is_zero() {
                return;
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Counts usage against a quota, after a short delay if the caller has exceeded it.
    ///
    /// # Errors
    /// [`BrokerError::Throttled`] instead of a long delay. The usage is then not counted.
    pub async fn pass_quota(
        &self,
        caller: &Caller,
        kind: QuotaKind,
        amount: usize,
    ) -> Result<(), BrokerError> {
        let debt = self.quota_delay(caller, kind);
        if debt > limits::QUOTA_DELAY_MAX {
            return Err(BrokerError::Throttled(debt));
        }
        self.charge_quota(caller, kind, amount as u64);
        if !debt.is_zero() {
            tokio::time::sleep(debt).await;
        }
        Ok(())
    }
}
