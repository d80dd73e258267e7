//! The records received by a consumer while a producer sends at a fixed rate.

use std::time::{Duration, Instant};

use crate::report::Tally;
use crate::schedule::Schedule;

/// Maximum time to wait for the last records after the end.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Received {
    schedule: Schedule,
    tally: Tally,
    /// Number of all received records, including those outside the window.
    seen: u64,
    /// When the producer finished.
    over: Option<Instant>,
}

impl Received {
    pub(crate) fn new(schedule: Schedule) -> Self {
        Self { schedule, tally: Tally::new(), seen: 0, over: None }
    }

    /// Records the arrival of a value.
    pub(crate) fn take(&mut self, value: &[u8]) {
        self.seen += 1;
        self.schedule.arrived(value, Instant::now(), &mut self.tally);
    }

    pub(crate) fn fail(&mut self, error: impl Into<String>) {
        self.tally.fail(error);
    }

    /// Returns whether the consumer can stop: it has received all records, or waited long enough.
    /// `sent` is the number of acknowledged records, once the producer has finished.
    pub(crate) fn is_over(&mut self, sent: Option<u64>, now: Instant) -> bool {
        let Some(sent) = sent else { return false };
        let over = *self.over.get_or_insert(now);
        self.seen >= sent || now.saturating_duration_since(over) > PATIENCE
    }

    /// Returns the results, including the producer's errors and the number of missing records.
    pub(crate) fn finish(mut self, sender: &Tally, acknowledged: u64) -> Tally {
        self.tally.fail_all(sender);
        let lost = acknowledged.saturating_sub(self.seen);
        if lost > 0 {
            self.tally.fail(format!("{lost} acknowledged records were not received"));
        }
        self.tally
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::{Bench, Command};

    fn received(values: usize) -> Received {
        let command = ["client", "e2e", "--peer", "nats", "--servers", "host:1"];
        let Bench::E2e(load) = Command::parse_from(command).bench else { unreachable!() };
        let mut received = Received::new(Schedule::new(&load));
        (0..values).for_each(|_| received.take(&[0; 8]));
        received
    }

    #[test]
    fn receiving_ends_when_complete_or_timed_out() {
        let now = Instant::now();
        let mut all = received(2);
        assert!(!all.is_over(None, now));
        assert!(!all.is_over(Some(3), now));
        assert!(all.is_over(Some(2), now));
        let mut late = received(1);
        assert!(!late.is_over(None, now));
        assert!(
            !late.is_over(Some(2), now + PATIENCE),
            "the timeout starts when the producer has finished"
        );
        assert!(!late.is_over(Some(2), now + 2 * PATIENCE));
        assert!(late.is_over(Some(2), now + 2 * PATIENCE + Duration::from_millis(1)));
    }

    #[test]
    fn missing_acknowledged_records_are_an_error() {
        let sent = Tally::new();
        assert_eq!(received(2).finish(&sent, 2).errors, 0);
        let lost = received(2).finish(&sent, 5);
        assert_eq!(lost.error.as_deref(), Some("3 acknowledged records were not received"));
    }
}
