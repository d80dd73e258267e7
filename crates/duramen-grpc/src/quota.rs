//! Applies quotas. A caller's debt is the time that its rate needs to make up for its usage so far.
//!
//! Work is counted first and then waits for the earlier debt, so parallel calls queue up. Rejected
//! work is not counted, so retries do not increase the debt.

use std::time::Duration;

use duramen_auth::limits::{BURST, DELAY_MAX};
use duramen_auth::{Mode, QuotaKind};
use duramen_broker::{Broker, BrokerError, Caller};
use duramen_proto::v1;
use prost::Message;
use tokio::time::{Instant, sleep};

use crate::limits::CALL_DELAY_MAX;

/// One quota of a caller.
#[derive(Clone, Copy)]
pub(crate) struct Quota<'a> {
    broker: &'a Broker,
    caller: &'a Caller,
    kind: QuotaKind,
}

impl<'a> Quota<'a> {
    pub(crate) const fn new(broker: &'a Broker, caller: &'a Caller, kind: QuotaKind) -> Self {
        Self { broker, caller, kind }
    }

    /// Returns the size of a message, or 0 if security is off.
    pub(crate) fn size(self, message: &impl Message) -> usize {
        if self.broker.gate().security_mode() == Mode::Off { 0 } else { message.encoded_len() }
    }

    /// Returns the debt, or an error if it is too long for a call to wait.
    pub(crate) fn check(self) -> Result<Duration, BrokerError> {
        match self.debt() {
            // The retry arrives before the caller's streams continue.
            debt if debt > CALL_DELAY_MAX => Err(BrokerError::Throttled(debt - CALL_DELAY_MAX / 2)),
            debt => Ok(debt),
        }
    }

    /// Delays a call for a short debt, and rejects it for a long one.
    pub(crate) async fn admit(self, amount: usize) -> Result<(), BrokerError> {
        if amount > 0 {
            self.count_and_wait(amount, self.check()?).await;
        }
        Ok(())
    }

    /// Admits work without a delay, up to a much longer debt than other calls may cause.
    pub(crate) fn admit_urgent(self, amount: usize) -> Result<(), BrokerError> {
        if amount > 0 && self.debt() >= DELAY_MAX {
            return Err(BrokerError::Throttled(BURST));
        }
        self.count(amount);
        Ok(())
    }

    /// Delays a message of a stream. Returns the delay, or the debt if it exceeds `patience`.
    pub(crate) async fn pace(
        self,
        amount: usize,
        patience: Duration,
    ) -> Result<Duration, Duration> {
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

    async fn count_and_wait(self, amount: usize, debt: Duration) {
        self.count(amount);
        if !debt.is_zero() {
            sleep(debt).await;
        }
    }

    /// Counts work that can no longer be delayed or rejected.
    pub(crate) fn count(self, amount: usize) {
        self.broker.gate().charge_quota(self.caller, self.kind, amount as u64);
    }

    fn debt(self) -> Duration {
        self.broker.gate().quota_delay(self.caller, self.kind)
    }
}

/// Delays the requests of a produce stream.
///
/// Unread requests age behind a delayed one. After their timeout, the client would send them again
/// and spend its quota on duplicates. Therefore, when the delays add up to half of a request's
/// timeout, the stream rejects its backlog. It does so sooner if requests hold much of the node's
/// memory. Without timeouts, requests are only delayed.
#[derive(Default)]
pub(crate) struct ProducePacer {
    /// The sum of the recent delays, and the end of the last one.
    delayed: Option<(Duration, Instant)>,
    rejects_until: Option<Instant>,
}

impl ProducePacer {
    pub(crate) async fn admit(
        &mut self,
        broker: &Broker,
        caller: &Caller,
        request: &v1::ProduceRequest,
    ) -> Result<(), BrokerError> {
        if broker.gate().security_mode() == Mode::Off {
            return Ok(());
        }
        let now = Instant::now();
        if let Some(end) = self.rejects_until.filter(|end| now < *end) {
            return Err(BrokerError::Throttled(end - now + CALL_DELAY_MAX));
        }
        self.delayed.take_if(|(_, end)| now > *end + BURST);
        let patience = match request.timeout_ms {
            0 => Duration::MAX,
            _ if !broker.client_memory().has_room_to_wait(0) => CALL_DELAY_MAX,
            millis => Duration::from_millis(millis.into()) / 2,
        };
        for (kind, amount) in
            [(QuotaKind::Requests, 1), (QuotaKind::ProduceBytes, request.encoded_len())]
        {
            let sum = self.delayed.map_or(Duration::ZERO, |(sum, _)| sum);
            match Quota::new(broker, caller, kind).pace(amount, patience.saturating_sub(sum)).await
            {
                Ok(Duration::ZERO) => {}
                Ok(delay) => self.delayed = Some((sum + delay, Instant::now())),
                Err(debt) => {
                    let pause = debt.max(BURST);
                    *self = Self { delayed: None, rejects_until: Some(Instant::now() + pause / 2) };
                    return Err(BrokerError::Throttled(pause));
                }
            }
        }
        Ok(())
    }
}
