//! Retries with backoff and a deadline.

use std::sync::Arc;
use std::time::Duration;

use duramen_env::Random;
use duramen_proto::v1::{self, ErrorCode};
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

/// Corrects the error of a call that cannot have stored anything, even if its answer was lost.
pub(crate) fn without_effect(error: ClientError) -> ClientError {
    match error {
        ClientError::Timeout { what, after, last, .. } => {
            ClientError::Timeout { what, after, maybe_done: false, last }
        }
        other => other,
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
    waits_for_room: bool,
    /// The latest refusal and its time, if only redirects have followed it.
    refusal: Option<(Box<v1::Error>, Instant)>,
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
            waits_for_room: true,
            refusal: None,
        }
    }

    /// With `false`, the call ends if a queue is full.
    pub(crate) const fn wait_for_room(mut self, waits: bool) -> Self {
        self.waits_for_room = waits;
        self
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
        if !self.waits_for_room && failure.lacks_room() {
            return Err(failure.into_error());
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
                last: Some(Arc::new(self.cause_of_timeout(failure))),
            });
        }
        match failure {
            Failure::Refused(error) if error.code() == ErrorCode::NotLeader => {}
            Failure::Refused(error) => self.refusal = Some((error, Instant::now())),
            _ => self.refusal = None,
        }
        tokio::time::sleep(wait).await;
        Ok(())
    }

    /// A recent refusal says more than a redirect, or an attempt that the deadline has cut off.
    fn cause_of_timeout(&self, last: Failure) -> ClientError {
        let is_cut_off = matches!(last, Failure::Lost(_)) && Instant::now() >= self.deadline;
        let says_little = is_cut_off || last.code() == Some(ErrorCode::NotLeader);
        match &self.refusal {
            Some((refusal, at)) if says_little && at.elapsed() < self.allowed / 2 => {
                Failure::Refused(refusal.clone()).into_error()
            }
            _ => last.into_error(),
        }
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
    async fn timeout_names_the_refusal_before_an_attempt_that_was_cut_off() {
        let random = SeededRandom::new(1);
        let lost = Failure::Lost(ClientError::Connection {
            address: "node".into(),
            reason: "no answer".into(),
        });
        let refused = |code: ErrorCode, message: &str| {
            let error =
                v1::Error { code: code.into(), message: message.into(), ..Default::default() };
            Failure::Refused(Box::new(error))
        };
        let redirect = refused(ErrorCode::NotLeader, "redirect");
        for (start_s, between, expected) in
            [(25, &redirect, "tier"), (25, &lost, "no answer"), (0, &redirect, "no answer")]
        {
            let mut attempts = Attempts::new("call", Duration::from_secs(30));
            tokio::time::sleep(Duration::from_secs(start_s)).await;
            attempts.again(refused(ErrorCode::Unavailable, "tier"), &random).await.unwrap();
            attempts.again(between.clone(), &random).await.unwrap();
            tokio::time::sleep_until(attempts.deadline()).await;
            let error = attempts.again(lost.clone(), &random).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
            assert!(attempts.maybe_done());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retry_waits_as_long_as_a_quota_requires() {
        let code = ErrorCode::Overloaded.into();
        let error = v1::Error { code, retry_after_ms: 3_000, ..Default::default() };
        let (start, mut attempts) =
            (Instant::now(), Attempts::new("call", limits::REQUEST_TIMEOUT));
        attempts.again(Failure::Refused(Box::new(error)), &SeededRandom::new(1)).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 3);
    }
}
