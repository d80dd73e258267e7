//! A shard's part in transactions: it coordinates transactional ids, and holds the offsets of open
//! transactions until their verdict.

use std::sync::Arc;

use duramen_transaction::{
    Action, Coordinator, Reply, StagedOffset, StagedOffsets, Transaction, TransactionalId, Verdict,
};
use duramen_types::Timestamp;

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
            TransactionChange::End(transaction, verdict) => {
                self.end_transaction(transaction, *verdict)
            }
            TransactionChange::FenceAll => Arc::make_mut(&mut self.coordinator).fence_all(),
        }
        Outcome::Transaction(Ok(Reply::Done))
    }

    fn stage(&mut self, stage: &Stage) -> Result<Outcome, Refusal> {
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
        match change {
            TransactionChange::Coordinate(..) | TransactionChange::FenceAll => {
                Arc::strong_count(&self.coordinator) > 1
                    && self.coordinator.sessions().len() > SMALL_WORK_ITEMS
            }
            // An offset has about 64 bytes.
            TransactionChange::Stage(_) | TransactionChange::End(..) => {
                Arc::strong_count(&self.staged) > 1 && self.staged.bytes() / 64 > SMALL_WORK_ITEMS
            }
        }
    }

    /// Whether the shard has state of transactions, which needs feature level 5.
    pub(crate) fn has_transactions(&self) -> bool {
        *self.coordinator != Coordinator::default() || *self.staged != StagedOffsets::default()
    }
}
