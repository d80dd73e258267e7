//! Commits the offsets of a member together with the transaction that holds its outputs.
//!
//! The shard of a group also coordinates that transaction, so one command stores both the offsets
//! and the verdict. Each offset names the one that it replaces. Therefore, of all attempts to
//! commit the same records, at most one succeeds. The transaction of a client has its coordinator
//! elsewhere. It stages its offsets, and no other may pass the checks until it has ended.

use std::sync::Arc;

use duramen_transaction::{Action, Reply, Transaction, TransactionError, Verdict};
use duramen_types::{Offset, Term, Timestamp, TopicPartition};

use crate::command::OffsetCommit;
use crate::epoch::MemberEpoch;
use crate::name::{GroupName, MemberId};
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use crate::transactions::Stage;

/// Offsets of a member that are committed all together or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advance {
    /// The group.
    pub group: GroupName,
    /// The member that has read the records.
    pub member: MemberId,
    /// The offsets, each for another partition.
    pub offsets: Vec<AdvancedOffset>,
}

/// The records of one partition that a member has processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdvancedOffset {
    /// The partition.
    pub partition: TopicPartition,
    /// The epoch at which the member was given the partition.
    pub since: MemberEpoch,
    /// The committed offset from which the member has read the records.
    pub from: Offset,
    /// The next offset that the group will read. It is higher than `from`.
    pub to: Offset,
    /// The leader epoch of the last record, if known.
    pub leader_epoch: Option<Term>,
}

impl AdvancedOffset {
    /// Returns the new offset.
    #[must_use]
    pub fn to_commit(self) -> OffsetCommit {
        let Self { partition, to: offset, leader_epoch, .. } = self;
        OffsetCommit { partition, offset, leader_epoch, metadata: Box::default() }
    }
}

impl State {
    /// Returns a transaction other than `own` that may still change the offsets of an advance.
    #[must_use]
    pub fn rival(&self, advance: &Advance, own: Option<&Transaction>) -> Option<&Transaction> {
        let mut all = self.staged().all();
        let found = all.find(|(transaction, group, staged)| {
            *group == advance.group.as_str()
                && own != Some(*transaction)
                && advance.offsets.iter().any(|it| staged.contains_key(&it.partition))
        });
        found.map(|(transaction, ..)| transaction)
    }

    /// Stages the offsets, unless others are staged or committed in their place.
    pub(crate) fn stage_advance(
        &mut self,
        advance: &Advance,
        transaction: &Transaction,
    ) -> Result<Outcome, Refusal> {
        if self.rival(advance, Some(transaction)).is_some() {
            return Ok(Outcome::Transaction(Err(TransactionError::Busy)));
        }
        // Another transaction has stored the outputs of these records.
        if !self.check_advance(advance)? {
            let group = self.group(&advance.group).ok_or(Refusal::UnknownGroup)?;
            return Err(Refusal::GroupChanged { fence: group.fence });
        }
        let stage = Stage {
            transaction: transaction.clone(),
            group: advance.group.clone(),
            committer: None,
            offsets: advance.offsets.iter().map(|it| it.to_commit()).collect(),
        };
        self.stage(&stage, self.staged.next_order())
    }

    /// Returns `true` if an advance can be committed, and `false` if it is already committed.
    ///
    /// # Errors
    /// A [`Refusal`] if the member has lost a partition, or if other offsets are committed.
    pub fn check_advance(&self, advance: &Advance) -> Result<bool, Refusal> {
        let group = self.group(&advance.group).ok_or(Refusal::UnknownGroup)?;
        if group.classic.is_some() || group.members.get(&advance.member).is_none_or(|it| it.away) {
            return Err(Refusal::UnknownMember);
        }
        let is_held = |offset: &AdvancedOffset| {
            let holding = group.holdings.get(offset.partition);
            holding.is_some_and(|it| it.member == advance.member && it.since == offset.since)
        };
        if !advance.offsets.iter().all(is_held) {
            return Err(Refusal::NotHeld);
        }
        let committed = |it: &AdvancedOffset| group.committed(it.partition).map(|it| it.offset);
        if advance.offsets.iter().all(|it| committed(it) == Some(it.from)) {
            return Ok(true);
        }
        if advance.offsets.iter().all(|it| committed(it) == Some(it.to)) {
            return Ok(false);
        }
        Err(Refusal::GroupChanged { fence: group.fence })
    }

    /// Commits the offsets and the transaction, or changes nothing. The offsets replace existing
    /// ones, so they need no room.
    pub(crate) fn advance(
        &mut self,
        advance: &Advance,
        transaction: Option<&Transaction>,
        at: Timestamp,
    ) -> Outcome {
        match self.check_advance(advance) {
            Ok(true) => {}
            Ok(false) => return Outcome::Transaction(Ok(Reply::Done)),
            Err(refusal) => return Outcome::Refused(refusal),
        }
        if let Some(Err(error)) = transaction.map(|it| self.decide_commit(it, at)) {
            return Outcome::Transaction(Err(error));
        }
        let group = self.groups.get_mut(&advance.group).expect("the check has found the group");
        let (before, group) = (group.size(), Arc::make_mut(group));
        for offset in &advance.offsets {
            group.offsets.set(&offset.to_commit(), self.clock);
        }
        group.idle_since = self.clock;
        self.size = self.size.less(before).plus(group.size());
        Outcome::Transaction(Ok(Reply::Decided(Verdict::Commit)))
    }

    fn decide_commit(
        &mut self,
        transaction: &Transaction,
        at: Timestamp,
    ) -> Result<Reply, TransactionError> {
        let &Transaction { ref id, producer, .. } = transaction;
        if self.coordinator.verify(id, producer, &[])? != transaction {
            return Err(TransactionError::NotOpen);
        }
        let end = Action::End { producer, verdict: Verdict::Commit, renews: false, spare: None };
        Arc::make_mut(&mut self.coordinator).apply(id, &end, at)
    }
}

#[cfg(test)]
mod tests {
    use duramen_transaction::{Producer, TransactionalId};
    use duramen_types::{FeatureLevel, ProducerEpoch, ProducerId};

    use super::*;
    use crate::command::{self, Change, Command, ExpiryCause};
    use crate::state::tests::{Log, at, commit_of, id, name, one_reader};
    use crate::transactions::TransactionChange;
    use crate::transactions::tests::run;

    const COMMITTED: Outcome = Outcome::Transaction(Ok(Reply::Decided(Verdict::Commit)));
    const REPEATED: Outcome = Outcome::Transaction(Ok(Reply::Done));

    /// The member `a` reads the partitions 0 and 1 from offset 5 on.
    struct Story {
        log: Log,
        since: MemberEpoch,
    }

    impl Story {
        fn new() -> Self {
            let mut log = one_reader();
            let offsets = vec![commit_of(at(1, 0), 5), commit_of(at(1, 1), 5)];
            log.apply(command::Action::Reset { fence: None, offsets });
            Self { since: log.epoch("a"), log }
        }

        fn coordinate(&mut self, action: Action) -> Outcome {
            let id = TransactionalId::of_group("g", at(1, 0));
            run(&mut self.log.state, Change::Transaction(TransactionChange::Coordinate(id, action)))
        }

        fn open(&mut self) -> Transaction {
            let (spare, participants) = (Some(ProducerId::new(1)), vec![at(2, 0)]);
            match self.coordinate(Action::Open { timeout_ms: 9, spare, participants }) {
                Outcome::Transaction(Ok(Reply::Open(transaction))) => transaction,
                other => panic!("{other:?}"),
            }
        }

        fn change(&self, ranges: &[(u64, u64)], transaction: Option<&Transaction>) -> Change {
            let offsets = (0..).zip(ranges).map(|(partition, &(from, to))| AdvancedOffset {
                partition: at(1, partition),
                since: self.since,
                from: Offset::new(from),
                to: Offset::new(to),
                leader_epoch: Some(Term::new(3)),
            });
            let advance = Advance { group: name(), member: id("a"), offsets: offsets.collect() };
            Change::Transaction(TransactionChange::Advance(Box::new(advance), transaction.cloned()))
        }

        fn advance(&mut self, ranges: &[(u64, u64)], transaction: Option<&Transaction>) -> Outcome {
            let change = self.change(ranges, transaction);
            run(&mut self.log.state, change)
        }

        fn stage(&mut self, range: (u64, u64), transaction: &Transaction) -> Outcome {
            let change = self.staging(range, transaction);
            run(&mut self.log.state, change)
        }

        fn staging(&self, range: (u64, u64), transaction: &Transaction) -> Change {
            let Change::Transaction(TransactionChange::Advance(advance, _)) =
                self.change(&[range], None)
            else {
                unreachable!()
            };
            Change::Transaction(TransactionChange::StageAdvance(advance, transaction.clone()))
        }

        fn end(&mut self, transaction: &Transaction, verdict: Verdict) {
            let end = TransactionChange::End(transaction.clone(), verdict);
            run(&mut self.log.state, Change::Transaction(end));
        }

        /// The committed offsets, and the verdict of the unfinished transaction.
        fn stored(&self) -> ([u64; 2], Option<Verdict>) {
            let offset = |it| self.log.group().committed(at(1, it)).unwrap().offset.get();
            let ongoing = self.log.state.coordinator().ongoing().next();
            ([0, 1].map(offset), ongoing.and_then(|(_, it)| it.verdict))
        }
    }

    #[test]
    fn repeated_advance_commits_no_second_transaction() {
        let mut story = Story::new();
        let first = story.open();
        assert_eq!(story.advance(&[(5, 7), (5, 9)], Some(&first)), COMMITTED);
        assert_eq!(story.stored(), ([7, 9], Some(Verdict::Commit)));
        story.coordinate(Action::Finish(first.number));
        let second = story.open();
        assert_eq!(story.advance(&[(5, 7), (5, 9)], Some(&second)), REPEATED);
        assert_eq!(story.stored(), ([7, 9], None));
    }

    #[test]
    fn advance_must_continue_all_committed_offsets() {
        let mut story = Story::new();
        assert_eq!(story.advance(&[(5, 7)], None), COMMITTED);
        let open = story.open();
        for ranges in [[(5, 8), (5, 9)], [(5, 7), (5, 9)], [(7, 8), (6, 9)]] {
            let outcome = story.advance(&ranges, Some(&open));
            assert!(
                matches!(outcome, Outcome::Refused(Refusal::GroupChanged { .. })),
                "{ranges:?}"
            );
        }
        assert_eq!(story.stored(), ([7, 5], None));
    }

    #[test]
    fn aborted_transaction_commits_no_offsets() {
        let mut story = Story::new();
        let aborted = story.open();
        story.coordinate(Action::Abort(aborted.number));
        story.coordinate(Action::Finish(aborted.number));
        story.open();
        let outcome = story.advance(&[(5, 7)], Some(&aborted));
        assert_eq!(outcome, Outcome::Transaction(Err(TransactionError::Fenced)));
        assert_eq!(story.stored(), ([5, 5], None));
    }

    #[test]
    fn reset_and_removal_fence_an_advance() {
        let mut story = Story::new();
        let open = story.open();
        let offsets = vec![commit_of(at(1, 1), 5)];
        story.log.apply(command::Action::Reset { fence: None, offsets });
        let outcome = story.advance(&[(5, 7), (5, 9)], Some(&open));
        assert_eq!(outcome, Outcome::Refused(Refusal::NotHeld));
        let (member, epoch) = (id("a"), story.log.epoch("a"));
        story.log.apply(command::Action::Expire { member, epoch, cause: ExpiryCause::Session });
        assert_eq!(story.advance(&[(5, 7)], Some(&open)), Outcome::Refused(Refusal::UnknownMember));
        assert_eq!(story.stored(), ([5, 5], None));
    }

    fn of_client(producer: u64) -> Transaction {
        let producer = Producer { id: ProducerId::new(producer), epoch: ProducerEpoch::ZERO };
        Transaction { id: TransactionalId::new("t").unwrap(), producer, number: 1 }
    }

    #[test]
    fn only_one_transaction_stages_the_same_records() {
        let mut story = Story::new();
        let [first, second, third] = [1, 2, 3].map(of_client);
        let busy = Outcome::Transaction(Err(TransactionError::Busy));
        assert_eq!(story.stage((5, 7), &first), REPEATED);
        assert_eq!(story.stage((5, 7), &first), REPEATED, "its own retry");
        assert_eq!(story.stage((5, 8), &second), busy);
        story.end(&first, Verdict::Abort);
        assert_eq!(story.stage((5, 8), &second), REPEATED);
        assert_eq!(story.stored().0, [5, 5]);
        story.end(&second, Verdict::Commit);
        for range in [(5, 8), (5, 9)] {
            let outcome = story.stage(range, &third);
            assert!(matches!(outcome, Outcome::Refused(Refusal::GroupChanged { .. })), "{range:?}");
        }
        assert_eq!(story.stored().0, [8, 5]);
    }

    #[test]
    fn exclusive_advance_waits_for_staged_offsets_and_needs_level_fourteen() {
        let mut story = Story::new();
        let Change::Transaction(TransactionChange::Advance(advance, _)) =
            story.change(&[(5, 7)], None)
        else {
            unreachable!()
        };
        let change = Change::Transaction(TransactionChange::ExclusiveAdvance(advance, None));
        story.stage((5, 7), &of_client(1));
        let busy = Outcome::Transaction(Err(TransactionError::Busy));
        assert_eq!(run(&mut story.log.state, change.clone()), busy);
        story.end(&of_client(1), Verdict::Abort);
        assert_eq!(run(&mut story.log.state, change.clone()), COMMITTED);
        let command = Command { at: Timestamp::EPOCH, change };
        assert_eq!((command.encode()[2], command.needs()), (34, FeatureLevel::FOURTEEN));
    }

    #[test]
    fn staged_advance_has_fixed_bytes_and_needs_level_fourteen() {
        let story = Story { since: MemberEpoch::new(4), ..Story::new() };
        let change = story.staging((5, 7), &of_client(9));
        let command = Command { at: Timestamp::EPOCH, change };
        let head = [2, 0, 33, 5, 1, b't', 9, 0, 1, 1, b'g', 1, b'a', 1];
        assert_eq!(command.encode(), [&head[..], &[1; 16], &[1, 0, 4, 5, 7, 1, 3]].concat());
        assert_eq!(command.needs(), FeatureLevel::FOURTEEN);
    }

    #[test]
    fn advance_has_fixed_bytes_and_needs_level_six() {
        let story = Story { since: MemberEpoch::new(4), ..Story::new() };
        let command = Command { at: Timestamp::EPOCH, change: story.change(&[(5, 7)], None) };
        let head = [2, 0, 32, 1, 0, 1, b'g', 1, b'a', 1];
        assert_eq!(command.encode(), [&head[..], &[1; 16], &[1, 0, 4, 5, 7, 1, 3]].concat());
        assert_eq!(command.needs(), FeatureLevel::SIX);
    }
}
