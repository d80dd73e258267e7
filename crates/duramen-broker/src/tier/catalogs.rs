//! Judges the catalogs, from what their writer reports.

use std::time::Duration;

use duramen_proto::v1::CatalogReport;
use duramen_types::Timestamp;

/// A catalog is overdue this long after two intervals. Writing one can take most of an interval.
const OVERDUE: Duration = Duration::from_secs(300);

/// What the node that writes the catalogs knows about them.
#[derive(Clone, Debug)]
pub struct CatalogStatus {
    /// When the node became the writer.
    pub writer_since: Timestamp,
    /// The time of the newest catalog, once the node has read or written it.
    pub newest: Option<Timestamp>,
    /// The partitions whose current state that catalog lacks.
    pub stale_partitions: u32,
    /// Why the last attempt failed.
    pub last_error: Option<String>,
}

impl CatalogStatus {
    /// Returns the status before the first attempt.
    #[must_use]
    pub const fn new(writer_since: Timestamp) -> Self {
        Self { writer_since, newest: None, stale_partitions: 0, last_error: None }
    }

    pub(super) fn report(&self, now: Timestamp, interval: Duration) -> CatalogReport {
        let waited =
            Duration::from_millis(now.millis_since(self.newest.unwrap_or(self.writer_since)));
        CatalogReport {
            age_ms: self.newest.map(|time| now.millis_since(time)),
            overdue: waited.saturating_sub(OVERDUE) > interval.saturating_mul(2),
            last_error: self.last_error.clone(),
            stale_partitions: self.stale_partitions,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_is_overdue_also_if_the_first_one_never_ends() {
        let at = |seconds: i64| Timestamp::from_millis(seconds * 1_000);
        let is_overdue = |newest, now| {
            let status = CatalogStatus { newest, ..CatalogStatus::new(at(0)) };
            status.report(at(now), Duration::from_secs(100)).overdue
        };
        assert!(!is_overdue(None, 500) && is_overdue(None, 501));
        assert!(!is_overdue(Some(at(50)), 550) && is_overdue(Some(at(50)), 551));
    }
}
