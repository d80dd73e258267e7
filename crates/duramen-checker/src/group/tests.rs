//! Tests that each violation is found, and that resets excuse no more than they explain.

use std::ops::Range;

use super::GroupViolation::{Changed, Lost, TwoOwners, WentBack};
use super::*;

/// Lets member 1 receive and commit records.
fn read(audit: &mut PartitionAudit, offsets: Range<u64>) -> Result<(), GroupViolation> {
    offsets.clone().try_for_each(|offset| audit.delivered(1, offset, offset))?;
    let asked = audit.mark();
    audit.committed(asked, offsets.end)
}

fn at_five() -> PartitionAudit {
    let mut audit = PartitionAudit::default();
    read(&mut audit, 0..5).unwrap();
    audit
}

fn after_reset(offset: u64, is_applied: bool) -> PartitionAudit {
    let mut audit = at_five();
    audit.begin_reset(1, offset);
    audit.end_reset(is_applied);
    audit.saw_fence(2);
    audit
}

#[test]
fn only_a_reset_may_skip_records() {
    assert_eq!(read(&mut at_five(), 6..7), Err(Lost(5)));
    assert_eq!(read(&mut at_five(), 6..6), Err(Lost(5)));
    assert_eq!(read(&mut after_reset(8, true), 8..9), Ok(()));
    assert_eq!(read(&mut after_reset(8, true), 7..9), Err(Lost(6)));
    assert_eq!(read(&mut after_reset(8, false), 8..9), Err(Lost(7)));
}

#[test]
fn only_a_reset_may_go_back() {
    assert_eq!(read(&mut at_five(), 4..5), Err(WentBack(5, 4)));
    assert_eq!(read(&mut at_five(), 4..4), Err(WentBack(5, 4)));
    assert_eq!(read(&mut after_reset(2, true), 1..5), Err(WentBack(5, 1)));
    assert_eq!(read(&mut after_reset(2, false), 2..5), Err(WentBack(5, 2)));
}

#[test]
fn reset_with_unknown_outcome_may_apply_until_the_fence_changes() {
    let mut audit = at_five();
    audit.begin_reset(1, 2);
    audit.saw_fence(1);
    assert_eq!(read(&mut audit, 5..7), Ok(()));
    audit.saw_fence(2);
    assert_eq!(read(&mut audit, 2..4), Ok(()));
    assert_eq!(read(&mut audit, 2..4), Err(WentBack(4, 2)));
}

#[test]
fn records_after_a_reset_are_owed_again() {
    let mut audit = after_reset(2, true);
    assert_eq!(audit.check_end(5), Err(Lost(2)));
    read(&mut audit, 2..5).unwrap();
    assert_eq!(audit.check_end(5), Ok(()));
}

#[test]
fn acknowledged_records_must_be_delivered_unchanged() {
    let mut audit = at_five();
    audit.stored(5, 77).unwrap();
    assert_eq!(audit.check_end(5), Err(Lost(5)));
    assert_eq!(read(&mut audit, 5..6), Err(Changed(5)));
}

#[test]
fn second_owner_is_found() {
    let mut audit = at_five();
    assert_eq!(audit.check_owner(1), Ok(()));
    audit.delivered(2, 5, 5).unwrap();
    assert_eq!(audit.check_owner(1), Err(TwoOwners(1, 2)));
}
