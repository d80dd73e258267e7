//! Applies quotas. A caller's debt is the time that its rate needs to make up for its usage so far.
//!
//! Work is counted first and then waits for the earlier debt, so parallel calls queue up. Rejected
//! work is not counted, so retries do not increase the debt.

use std::time::Duration;

use duramen_auth::QuotaKind;
use duramen_auth::limits::{BURST, DELAY_MAX};
use tokio::time::{Instant, sleep};

use super::authorize::{Caller, Guard};
use crate::error::BrokerError;
use crate::limits::{COPY_DEBT, QUOTA_DELAY_MAX};

/// Counts one kind of a caller's usage against its quota.
#[derive(Clone, Copy, Debug)]
pub struct Meter<'a> {
    guard: &'a Guard,
    caller: &'a Caller,
    kind: QuotaKind,
}

impl<'a> Meter<'a> {
    /// The longest debt for which a call is delayed instead of rejected.
    pub const PATIENCE: Duration = QUOTA_DELAY_MAX;

    pub(super) const fn new(guard: &'a Guard, caller: &'a Caller, kind: QuotaKind) -> Self {
        Self { guard, caller, kind }
    }

    /// Whether anything is counted. If not, a listener can skip a costly measurement.
    #[must_use]
    pub fn is_on(self) -> bool {
        !self.guard.is_off()
    }

    /// Returns the debt, or an error if it is too long for a call to wait.
    ///
    /// # Errors
    /// [`BrokerError::Throttled`].
    pub fn check(self) -> Result<Duration, BrokerError> {
        match self.debt() {
            // The retry arrives before the caller's streams continue.
            debt if debt > QUOTA_DELAY_MAX => {
                Err(BrokerError::Throttled(debt - QUOTA_DELAY_MAX / 2))
            }
            debt => Ok(debt),
        }
    }

    /// Delays a call for a short debt, and rejects it for a long one.
    ///
    /// # Errors
    /// [`BrokerError::Throttled`].
    pub async fn admit(self, amount: usize) -> Result<(), BrokerError> {
        if amount > 0 {
            self.count_and_wait(amount, self.check()?).await;
        }
        Ok(())
    }

    /// Like [`Self::admit`], for work whose amount is counted afterwards.
    ///
    /// # Errors
    /// [`BrokerError::Throttled`].
    pub async fn admit_unknown(self) -> Result<(), BrokerError> {
        self.count_and_wait(0, self.check()?).await;
        Ok(())
    }

    /// Admits work without a delay, up to a much longer debt than other calls may cause.
    ///
    /// # Errors
    /// [`BrokerError::Throttled`].
    pub fn admit_urgent(self, amount: usize) -> Result<(), BrokerError> {
        if amount > 0 && self.debt() >= DELAY_MAX {
            return Err(BrokerError::Throttled(BURST));
        }
        self.count(amount);
        Ok(())
    }

    /// Delays a message of a stream, and returns the delay.
    ///
    /// # Errors
    /// The debt, if it exceeds `patience`.
    pub async fn pace(self, amount: usize, patience: Duration) -> Result<Duration, Duration> {
        let mut waited = Duration::ZERO;
        loop {
            let debt = self.debt();
            if debt > patience.saturating_sub(waited) {
                return Err(debt);
            }
            // The stream that has waited longest is counted first.
            let lead = (waited / 4).min(DELAY_MAX / 2);
            if debt <= lead {
                self.count_and_wait(amount, debt).await;
                return Ok(waited + debt);
            }
            let started = Instant::now();
            sleep(debt - lead).await;
            waited += started.elapsed();
        }
    }

    /// Waits until there is no debt.
    pub async fn wait(self) {
        self.wait_for_debt(Duration::ZERO).await;
    }

    /// Waits until the debt is short. The caller's busy clients may never let it reach zero.
    pub async fn wait_for_short_debt(self) {
        self.wait_for_debt(COPY_DEBT).await;
    }

    /// Counts work that cannot be rejected, once the debt is short.
    pub async fn pay(self, amount: usize) {
        self.wait_for_short_debt().await;
        self.count(amount);
    }

    async fn wait_for_debt(self, most: Duration) {
        loop {
            let excess = self.debt().saturating_sub(most);
            if excess.is_zero() {
                return;
            }
            sleep(excess).await;
        }
    }

    async fn count_and_wait(self, amount: usize, debt: Duration) {
        self.count(amount);
        if !debt.is_zero() {
            sleep(debt).await;
        }
    }

    /// Counts work that can no longer be delayed or rejected.
    pub fn count(self, amount: usize) {
        self.guard.charge(self.caller, self.kind, amount as u64);
    }

    /// Returns the debt. A long one is reported in parts.
    #[must_use]
    pub fn debt(self) -> Duration {
        self.guard.charge(self.caller, self.kind, 0)
    }
}
