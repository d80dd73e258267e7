//! A shard's part in transactions: it coordinates transactional ids, and holds the offsets of open
//! transactions until their verdict.

use std::sync::Arc;

use duramen_transaction::{
    Action, Coordinator, Reply, StagedOffset, StagedOffsets, Transaction, TransactionError,
    TransactionalId, Verdict,
};
use duramen_types::Timestamp;

use crate::advance::Advance;
use crate::command::{Committer, OffsetCommit};
use crate::group::{Context, Group, Size};
use crate::limits::{GROUPS_MAX, SMALL_WORK_ITEMS};
use crate::name::GroupName;
use crate::outcome::{Bound, Outcome, Refusal};
use crate::state::{LIMIT, State};

/// A command about transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionChange {
    /// Changes a transactional id that the shard coordinates.
    Coordinate(TransactionalId, Action),
    /// Stores offsets until their transaction ends: either all of them or none.
    Stage(Box<Stage>),
    /// Commits or discards the offsets of a transaction.
    End(Transaction, Verdict),
    /// Fences all producers after a recovery; see [`Coordinator::fence_all`].
    FenceAll,
    /// Commits the offsets of a member together with the transaction of its outputs, if it has any.
    /// The reply is the verdict, or [`Reply::Done`] if the offsets were committed before.
    Advance(Box<Advance>, Option<Transaction>),
    /// Like `Stage`, with the checks of `Advance`, for a transaction that any shard coordinates.
    StageAdvance(Box<Advance>, Transaction),
    /// Like `Advance`, but fails while a transaction has staged offsets of its partitions.
    ExclusiveAdvance(Box<Advance>, Option<Transaction>),
}

/// Offsets that a transaction commits for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stage {
    /// The transaction.
    pub transaction: Transaction,
    /// The group.
    pub group: GroupName,
    /// The member that has read the records (KIP-447); `None` skips the check.
    pub committer: Option<Committer>,
    /// The offsets.
    pub offsets: Vec<OffsetCommit>,
}

impl State {
    /// The transactional ids that the shard coordinates.
    #[must_use]
    pub const fn coordinator(&self) -> &Arc<Coordinator> {
        &self.coordinator
    }

    /// The offsets of open transactions.
    #[must_use]
    pub fn staged(&self) -> &StagedOffsets {
        &self.staged
    }

    /// Executes a change. Timeouts count from `at`, which is the command's own time.
    pub(crate) fn change_transaction(
        &mut self,
        change: &TransactionChange,
        at: Timestamp,
    ) -> Outcome {
        match change {
            TransactionChange::Coordinate(id, action) => {
                return Outcome::Transaction(
                    Arc::make_mut(&mut self.coordinator).apply(id, action, at),
                );
            }
            TransactionChange::Stage(stage) => {
                return self.stage(stage).unwrap_or_else(Outcome::Refused);
            }
            TransactionChange::Advance(advance, transaction) => {
                return self.advance(advance, transaction.as_ref(), at);
            }
            TransactionChange::ExclusiveAdvance(advance, transaction) => {
                if self.rival(advance, None).is_some() {
                    return Outcome::Transaction(Err(TransactionError::Busy));
                }
                return self.advance(advance, transaction.as_ref(), at);
            }
            TransactionChange::StageAdvance(advance, transaction) => {
                return self.stage_advance(advance, transaction).unwrap_or_else(Outcome::Refused);
            }
            TransactionChange::End(transaction, verdict) => {
                self.end_transaction(transaction, *verdict)
            }
            TransactionChange::FenceAll => Arc::make_mut(&mut self.coordinator).fence_all(),
        }
        Outcome::Transaction(Ok(Reply::Done))
    }

    pub(crate) fn stage(&mut self, stage: &Stage) -> Result<Outcome, Refusal> {
        let Stage { transaction, group: name, committer, offsets } = stage;
        let context = Context::new(name, self.clock, LIMIT.less(self.size));
        match self.group(name) {
            Some(group) => group.check_staged(committer.as_ref(), offsets, &context)?,
            None if self.groups.len() >= GROUPS_MAX => {
                return Err(Refusal::TooMany { what: Bound::Groups });
            }
            None => Group::default().check_staged(committer.as_ref(), offsets, &context)?,
        }
        let offsets = offsets.iter().cloned().map(|commit| {
            let OffsetCommit { partition, offset, leader_epoch, metadata } = commit;
            (partition, StagedOffset { offset, leader_epoch, metadata })
        });
        let staged =
            Arc::make_mut(&mut self.staged).stage(transaction, name.as_str(), offsets.collect());
        Ok(Outcome::Transaction(staged.map(|()| Reply::Done)))
    }

    /// A commit cannot fail. It creates missing groups, and may exceed the limits of the shard by the
    /// size of the staged offsets.
    fn end_transaction(&mut self, transaction: &Transaction, verdict: Verdict) {
        let staged = Arc::make_mut(&mut self.staged).end(transaction);
        for (name, offsets) in staged.into_iter().filter(|_| verdict == Verdict::Commit) {
            let Some(name) = GroupName::new(&name) else { continue };
            let group = self.groups.entry(name).or_insert_with_key(|name| {
                self.size = self.size.plus(Size::of_name(name));
                let (epoch, fence) = self.deleted_epochs;
                Arc::new(Group::after(epoch.next(), fence.next(), self.clock))
            });
            let (before, group) = (group.size(), Arc::make_mut(group));
            for (partition, StagedOffset { offset, leader_epoch, metadata }) in offsets {
                group
                    .offsets
                    .set(&OffsetCommit { partition, offset, leader_epoch, metadata }, self.clock);
            }
            group.idle_since = self.clock;
            self.size = self.size.less(before).plus(group.size());
        }
    }

    /// Whether a change has to copy a large table that a snapshot shares.
    pub(crate) fn is_slow_transaction(&self, change: &TransactionChange) -> bool {
        let copies_ids = Arc::strong_count(&self.coordinator) > 1
            && self.coordinator.sessions().len() > SMALL_WORK_ITEMS;
        match change {
            TransactionChange::Coordinate(..) | TransactionChange::FenceAll => copies_ids,
            TransactionChange::Advance(advance, _)
            | TransactionChange::ExclusiveAdvance(advance, _) => {
                let group = self.groups.get(&advance.group);
                copies_ids || group.is_some_and(|it| Arc::strong_count(it) > 1 && it.is_large())
            }
            // An offset has about 64 bytes.
            TransactionChange::Stage(_)
            | TransactionChange::StageAdvance(..)
            | TransactionChange::End(..) => {
                Arc::strong_count(&self.staged) > 1 && self.staged.bytes() / 64 > SMALL_WORK_ITEMS
            }
        }
    }

    /// Whether the shard has state of transactions, which needs feature level 5.
    pub(crate) fn has_transactions(&self) -> bool {
        *self.coordinator != Coordinator::default() || *self.staged != StagedOffsets::default()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use duramen_transaction::Producer;
    use duramen_types::{Offset, ProducerEpoch, ProducerId};

    use super::*;
    use crate::command::{self, Change, Command};
    use crate::epoch::MemberEpoch;
    use crate::state::tests::{at, id, join, name};

    const DONE: Outcome = Outcome::Transaction(Ok(Reply::Done));

    /// Applies a change, and checks that all its formats are read as they were written.
    pub(crate) fn run(state: &mut State, change: Change) -> Outcome {
        let command = Command { at: Timestamp::from_millis(5), change };
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        let outcome = state.apply(&command).outcome;
        assert_eq!(Outcome::decode(&outcome.encode()).as_ref(), Ok(&outcome));
        assert_eq!(State::decode(&state.encode()).as_ref(), Ok(&*state));
        outcome
    }

    fn transaction(number: u64) -> Transaction {
        let producer = Producer { id: ProducerId::new(1), epoch: ProducerEpoch::ZERO };
        Transaction { id: TransactionalId::new("t").unwrap(), producer, number }
    }

    /// Stages the transaction's number as an offset.
    fn stage(number: u64, committer: Option<Committer>) -> Change {
        let (partition, offset) = (at(1, 0), Offset::new(number));
        let offsets =
            vec![OffsetCommit { partition, offset, leader_epoch: None, metadata: "m".into() }];
        let stage = Stage { transaction: transaction(number), group: name(), committer, offsets };
        Change::Transaction(TransactionChange::Stage(Box::new(stage)))
    }

    fn end(number: u64, verdict: Verdict) -> Change {
        Change::Transaction(TransactionChange::End(transaction(number), verdict))
    }

    fn committed(state: &State) -> Option<u64> {
        Some(state.group(&name())?.committed(at(1, 0))?.offset.get())
    }

    #[test]
    fn offsets_take_effect_only_with_the_commit_of_their_transaction() {
        let mut state = State::default();
        assert_eq!(run(&mut state, stage(1, None)), DONE);
        assert_eq!((committed(&state), state.staged().pending("g").count()), (None, 1));
        run(&mut state, end(1, Verdict::Commit));
        assert_eq!(run(&mut state, stage(2, None)), DONE);
        run(&mut state, end(1, Verdict::Commit));
        run(&mut state, end(2, Verdict::Abort));
        assert_eq!(
            run(&mut state, stage(2, None)),
            Outcome::Transaction(Err(TransactionError::NotOpen))
        );
        assert_eq!((committed(&state), state.staged().pending("g").count()), (Some(1), 0));
    }

    #[test]
    fn only_current_members_stage_offsets() {
        let mut state = State::default();
        let joined = run(
            &mut state,
            Change::Group { group: name(), action: command::Action::Join(join("a")) },
        );
        let Outcome::Joined { epoch } = joined else { panic!("{joined:?}") };
        let member = |member, epoch| Some(Committer::Consumer { member: id(member), epoch });
        let classic = Some(Committer::Classic { generation: Some(1) });
        for zombie in [member("b", epoch), member("a", MemberEpoch::new(0)), classic] {
            assert!(matches!(run(&mut state, stage(1, zombie)), Outcome::Refused(_)));
        }
        assert_eq!(state.staged().open().count(), 0);
        assert_eq!(run(&mut state, stage(1, member("a", epoch))), DONE);
    }
}
