//! A shard's part in transactions: it coordinates transactional ids, and holds the offsets of open
//! transactions until their verdict.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_transaction::{
    Action, Coordinator, Reply, StagedOffset, StagedOffsets, Transaction, TransactionError,
    TransactionalId, Verdict,
};
use duramen_types::{Offset, Timestamp};

use crate::advance::Advance;
use crate::command::{Action as GroupAction, Committer, OffsetCommit};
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
    /// Like `Stage`, but a later write to a partition's offset supersedes the staged one.
    StageInOrder(Box<Stage>),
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
                return self.stage(stage, 0).unwrap_or_else(Outcome::Refused);
            }
            TransactionChange::StageInOrder(stage) => {
                let order = self.staged.next_order();
                return self.stage(stage, order).unwrap_or_else(Outcome::Refused);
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

    pub(crate) fn stage(&mut self, stage: &Stage, order: u64) -> Result<Outcome, Refusal> {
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
            (partition, StagedOffset { offset, leader_epoch, metadata, order })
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
            self.staged.supersede(&name, |partition, other| {
                offsets.get(&partition).is_some_and(|own| other.order < own.order)
            });
            let Some(name) = GroupName::new(&name) else { continue };
            let group = self.groups.entry(name).or_insert_with_key(|name| {
                self.size = self.size.plus(Size::of_name(name));
                let (epoch, fence) = self.deleted_epochs;
                Arc::new(Group::after(epoch.next(), fence.next(), self.clock))
            });
            let (before, group) = (group.size(), Arc::make_mut(group));
            for (partition, StagedOffset { offset, leader_epoch, metadata, .. }) in offsets {
                group
                    .offsets
                    .set(&OffsetCommit { partition, offset, leader_epoch, metadata }, self.clock);
            }
            group.idle_since = self.clock;
            self.size = self.size.less(before).plus(group.size());
        }
    }

    /// Removes the staged offsets that an executed action has superseded. As in Kafka, the last
    /// write counts, and a transaction writes its offsets when it stages them.
    pub(crate) fn supersede_staged(
        &mut self,
        name: &GroupName,
        action: &GroupAction,
        outcome: &Outcome,
    ) {
        if self.staged.open().next().is_none() {
            return;
        }
        // Each partition has the highest staged offset that the action supersedes.
        let any = Offset::new(u64::MAX);
        let mut written: BTreeMap<_, _> = match action {
            // These committers never lower an offset. A lower commit would otherwise make a pipeline
            // repeat the records whose outputs the transaction stores.
            GroupAction::Commit {
                committer: Committer::Member { .. } | Committer::Standalone { .. },
                offsets,
            } => offsets.iter().map(|it| (it.partition, it.offset)).collect(),
            GroupAction::Commit { offsets, .. } | GroupAction::Reset { offsets, .. } => {
                offsets.iter().map(|it| (it.partition, any)).collect()
            }
            GroupAction::ClearOffsets { partitions, .. }
            | GroupAction::DeleteOffsets { partitions } => {
                partitions.iter().map(|it| (*it, any)).collect()
            }
            GroupAction::Delete => return self.staged.supersede(name.as_str(), |_, _| true),
            _ => return,
        };
        if let Outcome::Committed { refused } | Outcome::OffsetsDeleted { refused } = outcome {
            for (partition, _) in refused {
                written.remove(partition);
            }
        }
        self.staged.supersede(name.as_str(), |partition, staged| {
            written.get(&partition).is_some_and(|highest| staged.offset <= *highest)
        });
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
            | TransactionChange::StageInOrder(_)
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
    use duramen_types::{FeatureLevel, ProducerEpoch, ProducerId};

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

    fn offsets(offset: u64) -> Vec<OffsetCommit> {
        let (partition, offset) = (at(1, 0), Offset::new(offset));
        vec![OffsetCommit { partition, offset, leader_epoch: None, metadata: "".into() }]
    }

    /// Returns the first transaction of the producer whose id is the offset that it stages.
    fn staging(offset: u64) -> Box<Stage> {
        let producer = Producer { id: ProducerId::new(offset), epoch: ProducerEpoch::ZERO };
        let transaction = Transaction { producer, ..transaction(1) };
        Box::new(Stage { transaction, group: name(), committer: None, offsets: offsets(offset) })
    }

    fn ending(offset: u64, verdict: Verdict) -> Change {
        Change::Transaction(TransactionChange::End(staging(offset).transaction, verdict))
    }

    #[test]
    fn later_write_supersedes_a_staged_offset_only_after_the_new_command() {
        let (kafka, native) =
            (Committer::Classic { generation: None }, Committer::Standalone { fence: None });
        let commit = |committer: &Committer, offset| GroupAction::Commit {
            committer: committer.clone(),
            offsets: offsets(offset),
        };
        let mut too_long = offsets(20);
        too_long[0].metadata = "m".repeat(crate::limits::OFFSET_METADATA_BYTES_MAX + 1).into();
        let partitions = || vec![at(1, 0)];
        let cases = [
            (commit(&kafka, 20), Some(20)),
            (commit(&kafka, 7), Some(7)),
            (commit(&native, 20), Some(20)),
            (commit(&native, 7), Some(10)),
            (commit(&Committer::Classic { generation: Some(3) }, 20), Some(10)),
            (GroupAction::Commit { committer: kafka.clone(), offsets: too_long }, Some(10)),
            (GroupAction::Reset { fence: None, offsets: offsets(2) }, Some(2)),
            (
                GroupAction::ClearOffsets { committer: kafka.clone(), partitions: partitions() },
                None,
            ),
            (GroupAction::DeleteOffsets { partitions: partitions() }, None),
            (GroupAction::DeleteOffsets { partitions: vec![at(1, 1)] }, Some(10)),
            (GroupAction::Delete, None),
            (GroupAction::Retire { idle_ms: 0 }, Some(10)),
        ];
        for (action, expected) in cases {
            let (old, new) = (TransactionChange::Stage, TransactionChange::StageInOrder);
            for (stage, expected) in [(old(staging(10)), Some(10)), (new(staging(10)), expected)] {
                let mut state = State::default();
                run(&mut state, Change::Group { group: name(), action: commit(&kafka, 5) });
                assert_eq!(run(&mut state, Change::Transaction(stage.clone())), DONE);
                run(&mut state, Change::Group { group: name(), action: action.clone() });
                run(&mut state, ending(10, Verdict::Commit));
                assert_eq!(committed(&state), expected, "{stage:?} {action:?}");
                assert_eq!(state.staged().bytes(), 0);
            }
        }
    }

    #[test]
    fn of_two_committed_transactions_the_one_that_staged_last_counts() {
        use Verdict::{Abort, Commit};
        for (ends, expected) in [
            ([(20, Commit), (10, Commit)], 10),
            ([(10, Commit), (20, Commit)], 10),
            ([(10, Abort), (20, Commit)], 20),
        ] {
            let mut state = State::default();
            for offset in [20, 10] {
                let change = TransactionChange::StageInOrder(staging(offset));
                run(&mut state, Change::Transaction(change));
            }
            for (offset, verdict) in ends {
                run(&mut state, ending(offset, verdict));
            }
            assert_eq!(committed(&state), Some(expected), "{ends:?}");
        }
    }

    #[test]
    fn order_needs_level_14_and_only_adds_to_the_formats() {
        let [old, new] = [TransactionChange::Stage, TransactionChange::StageInOrder].map(|kind| {
            let change = Change::Transaction(kind(staging(10)));
            let command = Command { at: Timestamp::from_millis(0), change };
            let mut state = State::default();
            state.apply(&command);
            (command.needs(), command.encode()[..3].to_vec(), state.encode())
        });
        assert_eq!((old.0, &old.1[..], old.2[0]), (FeatureLevel::FIVE, &[2, 0, 29][..], 3));
        assert_eq!((new.0, &new.1[..]), (FeatureLevel::FOURTEEN, &[2, 0, 35][..]));
        let snapshot = |orders: &[u8]| [&[4], &old.2[1..], orders].concat();
        assert_eq!(new.2, snapshot(&[3, 1, 1, 1]));
        for unfit in [&[3, 1, 1, 2][..], &[2, 1, 0], &[4, 1, 2, 1, 1], &[3, 0, 1, 0]] {
            State::decode(&snapshot(unfit)).unwrap_err();
        }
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
