//! Lowers committed offsets that are beyond the end of a recovered partition. New records get the
//! offsets of the lost ones, so a group would otherwise skip them.

use duramen_group::{
    Action, Change, Command, Committer, GroupName, OffsetCommit, Stage, State, TransactionChange,
};
use duramen_types::{Offset, TopicPartition};

/// Offsets per command, which then has about 30 kB.
const OFFSETS_PER_COMMAND: usize = 1_000;

/// Returns the commands for a shard. `end` returns the recovered end of a partition.
pub(super) fn lower(shard: &State, end: impl Fn(TopicPartition) -> Option<Offset>) -> Vec<Command> {
    let mut commands = Vec::new();
    for (name, group) in shard.groups() {
        let lowered = group.offsets().filter_map(|(partition, committed)| {
            let offset = end(partition).filter(|end| *end < committed.offset)?;
            Some(OffsetCommit { partition, offset, leader_epoch: None, metadata: "".into() })
        });
        for offsets in lowered.collect::<Vec<_>>().chunks(OFFSETS_PER_COMMAND).map(<[_]>::to_vec) {
            let action = match group.generation() {
                // A classic group with members rejects resets.
                Some(current) => {
                    let committer = Committer::Classic { generation: Some(current.number) };
                    Action::Commit { committer, offsets }
                }
                None => Action::Reset { fence: None, offsets },
            };
            let change = Change::Group { group: name.clone(), action };
            commands.push(Command { at: shard.clock(), change });
        }
    }
    commands
}

/// Returns the commands that abort a shard's open transactions, whose writes may be lost. Also
/// lowers the offsets that transactions with a verdict may still commit.
pub(super) fn end_transactions(
    shard: &State,
    end: impl Fn(TopicPartition) -> Option<Offset>,
) -> Vec<Command> {
    let lowered = shard.staged().all().filter_map(|(transaction, group, offsets)| {
        let group = GroupName::new(group)?;
        let offsets = offsets.iter().filter_map(|(&partition, staged)| {
            // Lowering the committed offset supersedes the staged one, so that is staged again.
            let committed = shard.group(&group).and_then(|it| it.committed(partition));
            let highest = committed.map_or(staged.offset, |it| it.offset.max(staged.offset));
            let offset = end(partition).filter(|end| *end < highest)?.min(staged.offset);
            Some(OffsetCommit { partition, offset, leader_epoch: None, metadata: "".into() })
        });
        let (transaction, offsets) = (transaction.clone(), offsets.collect());
        let stage = Stage { transaction, group, committer: None, offsets };
        (!stage.offsets.is_empty()).then(|| TransactionChange::Stage(Box::new(stage)))
    });
    // A cluster below feature level 5 has no transactional ids.
    let fence = shard.coordinator().sessions().next().map(|_| TransactionChange::FenceAll);
    let command = |change| Command { at: shard.clock(), change: Change::Transaction(change) };
    lowered.chain(fence).map(command).collect()
}
