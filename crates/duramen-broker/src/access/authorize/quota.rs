//! Counts the usage of callers against their quotas.

use std::time::Duration;

use duramen_auth::{Proof, QuotaKind};
use duramen_env::panics::lock;

use super::{Caller, Event, Guard};
use crate::metrics::THROTTLED;

impl Guard {
    /// Counts usage. Returns how long the caller must wait; a long delay is reported in parts.
    pub(crate) fn charge(&self, caller: &Caller, kind: QuotaKind, amount: u64) -> Duration {
        if self.is_off() || matches!(caller.identity().proof, Proof::Node(_)) {
            return Duration::ZERO;
        }
        let access = self.access.borrow();
        if access.quotas().is_empty() {
            return Duration::ZERO;
        }
        let (client, now) = ((caller.name(), caller.client_id()), self.clock.monotonic());
        let delay = lock(&self.throttle).charge(access.quotas(), client, kind, amount, now);
        drop(access);
        if amount > 0 && !delay.is_zero() {
            let text = format!("client id {:?} exceeds the quota {kind}", caller.client_id());
            self.log.write(Event::Throttled, caller, &text);
            metrics::counter!(THROTTLED, "quota" => kind.to_string()).increment(1);
        }
        delay
    }
}
