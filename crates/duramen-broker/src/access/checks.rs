//! The checks that listeners make themselves: identity, permissions and quotas.

use std::time::Duration;

use duramen_auth::{Mode, Operation, Proof, QuotaKind, Resource};
use duramen_boxed::boxed;
use duramen_net::Acceptor;

use super::authorize::Caller;
use super::gate::Gate;
use crate::error::BrokerError;
use crate::limits;

impl Gate {
    /// Returns how strictly this node checks its callers.
    #[must_use]
    pub const fn security_mode(&self) -> Mode {
        self.options.security.mode
    }

    /// Returns the acceptor for the connections of clients.
    #[must_use]
    pub const fn acceptor(&self) -> &Acceptor {
        &self.options.security.clients
    }

    /// Whether an operation would be authorized. This is for filters, and is not audited.
    #[must_use]
    pub fn allows(&self, caller: &Caller, operation: Operation, resource: Resource<'_>) -> bool {
        self.guard.allows(caller, operation, resource)
    }

    /// Whether the caller may do everything, regardless of the ACLs.
    #[must_use]
    pub fn is_admin(&self, caller: &Caller) -> bool {
        self.guard.access().decide_by_role(caller.identity()).is_some_and(|it| it.is_allowed())
    }

    /// Checks that the caller has a valid identity, if this node requires one.
    ///
    /// # Errors
    /// [`BrokerError::Unauthenticated`].
    pub fn require_identity(&self, caller: &Caller) -> Result<(), BrokerError> {
        self.guard.authenticate(caller)
    }

    /// Authorizes an operation that a listener answers itself.
    ///
    /// # Errors
    /// [`BrokerError::Denied`] or [`BrokerError::Unauthenticated`], or [`BrokerError::Starting`]
    /// while the node does not know the permissions.
    pub fn authorize(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        if self.security_mode() == Mode::Enforce
            && !matches!(caller.identity().proof, Proof::Node(_) | Proof::None)
        {
            self.local()?;
        }
        self.guard.authorize(caller, operation, resource)
    }

    /// Waits until the caller loses its identity, or a permission to read that its call uses. The
    /// listener must then end the call. This takes at least a second, and restarts if cancelled.
    #[boxed]
    pub async fn withdrawn(&self, caller: &Caller) -> BrokerError {
        self.guard.withdrawn(caller).await
    }

    /// Returns how long the listener must delay the caller. A long delay is reported in parts.
    #[must_use]
    pub fn quota_delay(&self, caller: &Caller, kind: QuotaKind) -> Duration {
        self.charge_quota(caller, kind, 0)
    }

    /// Waits until the caller is within a quota.
    #[boxed]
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
    #[boxed]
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

    /// Counts usage against the caller's quota. Returns the new [`Self::quota_delay`].
    pub fn charge_quota(&self, caller: &Caller, kind: QuotaKind, amount: u64) -> Duration {
        self.guard.charge(caller, kind, amount)
    }
}
