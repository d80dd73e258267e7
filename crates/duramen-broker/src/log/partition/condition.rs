//! Explains why a conditional append was not stored.

use duramen_raft::Check;
use duramen_types::Offset;

use crate::error::BrokerError;

/// A committed entry that took the place of a conditional append.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rejection {
    pub(super) expected: Offset,
    /// The end of the log at that entry.
    pub(super) end: Offset,
    pub(super) log_start_offset: Offset,
}

impl Rejection {
    /// Returns the reply. `check` compares the batches with a log that includes the entry.
    ///
    /// The caller may act on a wrong end by sending its update again. So the reply names the end
    /// only if the producer's history shows that no earlier attempt is stored. In any other case, a
    /// retry learns the outcome from the check of its sequence.
    pub(super) fn error(self, check: Option<Check>) -> BrokerError {
        let Self { expected, end, log_start_offset } = self;
        let is_unstored = matches!(check, Some(Check::Next | Check::NoRoom));
        if end == expected || !is_unstored {
            return BrokerError::UnknownOutcome;
        }
        BrokerError::OffsetOutOfRange { offset: expected, log_start_offset, high_watermark: end }
    }
}

/// Returns the error for a conditional append whose sequence numbers are stored at another offset.
pub(super) fn sequence_in_use(stored_at: Offset) -> BrokerError {
    let rule = format!("was already used for the record at offset {stored_at}");
    BrokerError::invalid("base_sequence", rule)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(end: u64, check: Check) -> BrokerError {
        let expected = Offset::new(5);
        let rejection =
            Rejection { expected, end: Offset::new(end), log_start_offset: Offset::ZERO };
        rejection.error(Some(check))
    }

    #[test]
    fn end_is_named_only_if_no_attempt_is_stored() {
        for check in [Check::Next, Check::NoRoom] {
            let BrokerError::OffsetOutOfRange { high_watermark, .. } = error(7, check) else {
                panic!("{check:?} does not name the end");
            };
            assert_eq!(high_watermark, Offset::new(7));
        }
        for check in [Check::Duplicate(Offset::new(5)), Check::UnknownProducer] {
            assert!(matches!(error(7, check), BrokerError::UnknownOutcome), "{check:?}");
        }
    }

    #[test]
    fn rejection_at_the_expected_offset_is_no_conflict() {
        assert!(matches!(error(5, Check::Next), BrokerError::UnknownOutcome));
    }
}
