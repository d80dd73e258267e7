//! Checks one partition of a consumer group while its offset is reset and its members change.
//!
//! A [`History`](crate::History) needs generations, which the SDK does not show, and it excuses all
//! records below a reset. These rules need only what an application sees. They assume that the
//! group starts at offset 0, that no record expires, and that every reset has a fence.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::history::{Mark, Value};

/// A violated guarantee of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupViolation {
    /// The group has passed this offset without receiving its record.
    Lost(u64),
    /// This offset had two different values.
    Changed(u64),
    /// The first member relied on its grant while the second one received a record.
    TwoOwners(u32, u32),
    /// The group returned from the first offset to the second one without a reset.
    WentBack(u64, u64),
}

/// The events of one partition of a group. They must be reported in the order in which they happen.
#[derive(Debug, Default)]
pub struct PartitionAudit {
    now: Mark,
    values: BTreeMap<u64, Value>,
    /// When each offset was last delivered.
    delivered: BTreeMap<u64, Mark>,
    /// The member that received the last record.
    reader: Option<u32>,
    commits: Vec<Commit>,
    resets: Vec<Reset>,
}

#[derive(Debug)]
struct Commit {
    asked: Mark,
    answered: Mark,
    offset: u64,
}

#[derive(Debug)]
struct Reset {
    asked: Mark,
    /// From this moment on, it can no longer take effect.
    fenced: Option<Mark>,
    fence: u64,
    offset: u64,
    is_confirmed: bool,
}

impl PartitionAudit {
    /// Returns a moment after all events so far.
    pub const fn mark(&mut self) -> Mark {
        self.now.0 += 1;
        self.now
    }

    /// Records that a value is stored at an offset.
    ///
    /// # Errors
    /// The offset has another value.
    pub fn stored(&mut self, offset: u64, value: Value) -> Result<(), GroupViolation> {
        let is_same = *self.values.entry(offset).or_insert(value) == value;
        if is_same { Ok(()) } else { Err(GroupViolation::Changed(offset)) }
    }

    /// Records that a member received a record.
    ///
    /// # Errors
    /// The record has changed or was already committed, or the one before it was skipped.
    pub fn delivered(
        &mut self,
        member: u32,
        offset: u64,
        value: Value,
    ) -> Result<(), GroupViolation> {
        let now = self.mark();
        self.delivered.insert(offset, now);
        self.reader = Some(member);
        self.stored(offset, value)?;
        self.check_position(now, offset)
    }

    /// Checks a member that still relies on the grant under which it received its last record.
    ///
    /// # Errors
    /// Another member has received a record since.
    pub fn check_owner(&self, member: u32) -> Result<(), GroupViolation> {
        let other = self.reader.filter(|reader| *reader != member);
        other.map_or(Ok(()), |other| Err(GroupViolation::TwoOwners(member, other)))
    }

    /// Records an accepted commit.
    ///
    /// # Errors
    /// It lies below an earlier commit, or after a record that was not delivered.
    pub fn committed(&mut self, asked: Mark, offset: u64) -> Result<(), GroupViolation> {
        let answered = self.mark();
        self.commits.push(Commit { asked, answered, offset });
        self.check_position(asked, offset)
    }

    /// Records a reset before it is requested. Its outcome is unknown at first.
    pub fn begin_reset(&mut self, fence: u64, offset: u64) {
        let asked = self.mark();
        self.resets.push(Reset { asked, fenced: None, fence, offset, is_confirmed: false });
    }

    /// Records the certain outcome of the last reset.
    pub fn end_reset(&mut self, is_applied: bool) {
        let applied = self.resets.pop().filter(|_| is_applied);
        self.resets.extend(applied.map(|reset| Reset { is_confirmed: true, ..reset }));
    }

    /// Records the group's fence. Resets with a lower one can no longer take effect.
    pub fn saw_fence(&mut self, fence: u64) {
        let now = self.mark();
        for reset in self.resets.iter_mut().filter(|reset| reset.fence < fence) {
            reset.fenced.get_or_insert(now);
        }
    }

    /// Checks a group that has committed the end of the partition.
    ///
    /// # Errors
    /// A record was not delivered, or was not delivered again after the last reset.
    pub fn check_end(&mut self, end: u64) -> Result<(), GroupViolation> {
        let now = self.mark();
        self.check_position(now, end)?;
        let confirmed = self.resets.iter().rposition(|reset| reset.is_confirmed);
        let since = confirmed.map(|at| self.resets[at].asked).unwrap_or_default();
        let possible = self.resets[confirmed.unwrap_or(0)..].iter().map(|reset| reset.offset);
        let mut owed = possible.max().unwrap_or(0)..end;
        let missed = owed.find(|offset| self.delivered.get(offset).is_none_or(|at| *at < since));
        let beyond = self.values.range(end..).next().map(|(offset, _)| *offset);
        missed.or(beyond).map_or(Ok(()), |offset| Err(GroupViolation::Lost(offset)))
    }

    /// Checks a position that the group had at some time since `asked`.
    fn check_position(&self, asked: Mark, offset: u64) -> Result<(), GroupViolation> {
        if let Some(previous) = offset.checked_sub(1)
            && !self.delivered.contains_key(&previous)
            && self.resets.iter().all(|reset| reset.offset != offset)
        {
            return Err(GroupViolation::Lost(previous));
        }
        let may_be_undone = |commit: &Commit| {
            let mut lower = self.resets.iter().filter(|reset| reset.offset <= offset);
            lower.any(|reset| reset.fenced.is_none_or(|fenced| commit.asked < fenced))
        };
        let mut earlier = self.commits.iter().filter(|commit| commit.answered < asked);
        let higher = earlier.rfind(|commit| offset < commit.offset && !may_be_undone(commit));
        higher.map_or(Ok(()), |commit| Err(GroupViolation::WentBack(commit.offset, offset)))
    }
}
