//! Counts and logs failed reads, and remembers the last one for operators.

use duramen_env::store::StoreError;
use tokio::time::Instant;

use super::TierError;
use super::cache::Key;
use crate::limits;
use crate::metrics::store::count_failed_read;

#[derive(Clone, Debug)]
pub(crate) struct FailedRead {
    part: Key,
    pub(crate) at: Instant,
    pub(crate) error: TierError,
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    last: Option<FailedRead>,
    warned_at: Option<Instant>,
}

impl Failures {
    /// Notes the result of a read.
    pub(super) fn note(&mut self, part: Key, error: Option<&TierError>) {
        let Some(error) = error else {
            self.last.take_if(|last| last.part == part);
            return;
        };
        count_failed_read(matches!(
            error,
            TierError::Damaged { .. } | TierError::Store { error: StoreError::Missing, .. }
        ));
        if self.warned_at.is_none_or(|at| at.elapsed() >= limits::RETENTION_WARN_INTERVAL) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(%error, "could not read from the tier");
        }
        self.last = Some(FailedRead { part, at: Instant::now(), error: error.clone() });
    }

    pub(super) fn recent(&self) -> Option<FailedRead> {
        self.last.clone().filter(|last| last.at.elapsed() < limits::TIER_READ_FAILURE_KEPT)
    }
}
