//! Determines when each record of a replay is due.

use std::time::Duration;

use duramen_client::Timestamp;
use duramen_report::numbers;
use tokio::time::Instant;

/// The speed of a replay. Time starts with the first record.
#[derive(Clone, Debug)]
pub(super) struct Pace {
    kind: Kind,
    start: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    FullSpeed,
    /// Records per second, and the number of records so far.
    Rate(f64, u64),
    /// The speed relative to the timestamps, and the first timestamp.
    Tempo(f64, Option<Timestamp>),
}

impl Pace {
    /// Creates a pace without delays.
    pub(super) const fn full_speed() -> Self {
        Self { kind: Kind::FullSpeed, start: None }
    }

    /// Creates a pace with a fixed number of records per second.
    pub(super) const fn rate(records_per_second: f64) -> Self {
        Self { kind: Kind::Rate(records_per_second, 0), start: None }
    }

    /// Creates a pace that follows the timestamps, accelerated by a factor.
    pub(super) const fn tempo(factor: f64) -> Self {
        Self { kind: Kind::Tempo(factor, None), start: None }
    }

    /// Returns when the next record is due, or `None` if it is due now or overdue.
    pub(super) fn due(&mut self, timestamp: Timestamp) -> Option<Instant> {
        let now = Instant::now();
        let start = *self.start.get_or_insert(now);
        let due = start.checked_add(self.after(timestamp)?)?;
        (due > now).then_some(due)
    }

    /// Returns when the next record is due, relative to the first one.
    fn after(&mut self, timestamp: Timestamp) -> Option<Duration> {
        let seconds = match &mut self.kind {
            Kind::FullSpeed => return None,
            Kind::Rate(rate, count) => {
                let seconds = numbers::float(*count) / *rate;
                *count += 1;
                seconds
            }
            Kind::Tempo(factor, first) => {
                let first = *first.get_or_insert(timestamp);
                numbers::float(timestamp.millis_since(first)) / 1000.0 / *factor
            }
        };
        Duration::try_from_secs_f64(seconds).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(mut pace: Pace, timestamps: &[i64]) -> Vec<u128> {
        let after = |millis: &i64| pace.after(Timestamp::from_millis(*millis));
        timestamps.iter().map(after).map(|after| after.unwrap().as_millis()).collect()
    }

    #[test]
    fn rate_spaces_records_evenly() {
        assert_eq!(schedule(Pace::rate(4.0), &[9, 9, 9, 9]), [0, 250, 500, 750]);
    }

    #[test]
    fn tempo_accelerates_the_timestamps() {
        assert_eq!(schedule(Pace::tempo(2.0), &[1000, 1500, 3000]), [0, 250, 1000]);
    }

    #[test]
    fn record_older_than_the_first_is_due_immediately() {
        assert_eq!(schedule(Pace::tempo(1.0), &[1000, 400, 1200]), [0, 0, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn overdue_records_do_not_wait() {
        let mut pace = Pace::rate(1.0);
        let at = Timestamp::EPOCH;
        assert_eq!(pace.due(at), None, "the first record is due immediately");
        assert!(pace.due(at).is_some());
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(pace.due(at), None);
    }

    #[test]
    fn full_speed_never_waits() {
        assert_eq!(Pace::full_speed().due(Timestamp::EPOCH), None);
    }
}
