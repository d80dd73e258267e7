//! Retries with backoff and a deadline.

use std::sync::Arc;
use std::time::Duration;

use duramen_env::Random;
use duramen_proto::v1::ErrorCode;
use tokio::time::Instant;

use crate::failure::Failure;
use crate::{ClientError, limits};

/// Delays that double, with jitter so that clients do not retry in lockstep.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backoff {
    attempts: u32,
}

impl Backoff {
    /// The next delay: half of it is fixed, half is random.
    pub(crate) fn next(&mut self, random: &dyn Random) -> Duration {
        self.next_below(limits::BACKOFF_MAX, random)
    }

    /// Like [`next`](Self::next), with a different maximum.
    pub(crate) fn next_below(&mut self, longest: Duration, random: &dyn Random) -> Duration {
        let doubled = limits::BACKOFF_MIN.saturating_mul(1 << self.attempts.min(16));
        self.attempts = self.attempts.saturating_add(1);
        let whole = doubled.min(longest);
        let half = whole / 2;
        let span = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
        half + Duration::from_micros(random.below(span.saturating_add(1)))
    }

    /// The number of failed attempts since the last success.
    pub(crate) const fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Resets to the shortest delay after a success.
    pub(crate) fn reset(&mut self) {
        self.attempts = 0;
    }
}

/// The attempts of one call.
#[derive(Debug)]
pub(crate) struct Attempts {
    what: &'static str,
    allowed: Duration,
    one: Duration,
    deadline: Instant,
    backoff: Backoff,
    unknown_topic: u32,
    maybe_done: bool,
}

impl Attempts {
    pub(crate) fn new(what: &'static str, allowed: Duration) -> Self {
        Self {
            what,
            allowed,
            one: allowed / limits::ATTEMPTS_PER_CALL,
            deadline: Instant::now() + allowed,
            backoff: Backoff::default(),
            unknown_topic: 0,
            maybe_done: false,
        }
    }

    /// Limits the duration of each attempt.
    pub(crate) fn each(mut self, most: Duration) -> Self {
        self.one = self.one.min(most);
        self
    }

    /// What the call does, such as "list offsets".
    pub(crate) const fn what(&self) -> &'static str {
        self.what
    }

    /// The time from which the call counts as slow.
    pub(crate) fn slow_at(&self) -> Instant {
        self.deadline - self.allowed + limits::SLOW_CALL
    }

    /// The deadline of the whole call.
    pub(crate) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// The deadline of one attempt. It is well before the call's deadline, so that another node can
    /// be tried.
    pub(crate) fn attempt_deadline(&self) -> Instant {
        self.deadline.min(Instant::now() + self.one)
    }

    /// Whether an earlier attempt may have taken effect.
    pub(crate) const fn maybe_done(&self) -> bool {
        self.maybe_done
    }

    /// Waits before the next attempt. Returns an error if there is no further attempt.
    pub(crate) async fn again(
        &mut self,
        failure: Failure,
        random: &dyn Random,
    ) -> Result<(), ClientError> {
        self.maybe_done |= failure.maybe_done();
        if failure.code() == Some(ErrorCode::UnknownTopic) {
            self.unknown_topic += 1;
        }
        if !failure.is_transient() || self.unknown_topic > limits::UNKNOWN_TOPIC_RETRIES {
            return Err(failure.into_error());
        }
        let wait = self.backoff.next(random).max(failure.wait());
        tracing::debug!(what = self.what, ?failure, ?wait, "attempt failed, retrying");
        if Instant::now() + wait >= self.deadline {
            return Err(ClientError::Timeout {
                what: self.what,
                after: self.allowed,
                maybe_done: self.maybe_done,
                last: Some(Arc::new(failure.into_error())),
            });
        }
        tokio::time::sleep(wait).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use duramen_env::SeededRandom;

    use super::*;

    #[test]
    fn delays_double_up_to_a_limit() {
        let random = SeededRandom::new(1);
        let mut backoff = Backoff::default();
        let mut whole = limits::BACKOFF_MIN;
        for _ in 0..40 {
            let wait = backoff.next(&random);
            assert!(wait >= whole / 2 && wait <= whole, "{wait:?} of {whole:?}");
            whole = (whole * 2).min(limits::BACKOFF_MAX);
        }
        backoff.reset();
        assert!(backoff.next(&random) <= limits::BACKOFF_MIN);
    }

    #[tokio::test(start_paused = true)]
    async fn retry_waits_as_long_as_a_quota_requires() {
        let code = ErrorCode::Overloaded.into();
        let error = duramen_proto::v1::Error { code, retry_after_ms: 3_000, ..Default::default() };
        let (start, mut attempts) =
            (Instant::now(), Attempts::new("call", limits::REQUEST_TIMEOUT));
        attempts.again(Failure::Refused(Box::new(error)), &SeededRandom::new(1)).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 3);
    }
}
