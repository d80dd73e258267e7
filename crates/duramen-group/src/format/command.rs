//! The format of commands: version · time · kind · contents.

use std::collections::BTreeMap;

use duramen_transaction::format::encode;
use duramen_types::{FeatureLevel, MetadataIndex, Offset, Term};

use super::generation::{read_generation, write_generation};
use super::wire::{Reader, Writer};
use super::{
    VERSION, VERSION_CLASSIC, begin_version, open, read_foreign, read_partitions, read_resolution,
    read_subscription, write_partitions, write_resolution, write_subscription,
};
use crate::advance::{Advance, AdvancedOffset};
use crate::command::{Action, Change, Command, Committer, ExpiryCause, Join, OffsetCommit};
use crate::epoch::{GroupEpoch, MemberEpoch};
use crate::error::DecodeError;
use crate::name::{GroupName, MemberId};
use crate::transactions::{Stage, TransactionChange};

const FORGET_TOPICS: u8 = 0;
const JOIN: u8 = 1;
const SUBSCRIBE: u8 = 2;
const LEAVE: u8 = 3;
const EXPIRE: u8 = 4;
const ACKNOWLEDGE: u8 = 5;
const RESOLVE: u8 = 6;
const ASSIGN: u8 = 7;
const COMMIT: u8 = 8;
const RESET: u8 = 9;
const DELETE_OFFSETS: u8 = 10;
const DELETE: u8 = 11;
const RETIRE: u8 = 12;
const SET_GENERATION: u8 = 13;
const MOVE_MEMBERS: u8 = 15;
const SET_ASSIGNOR: u8 = 16;
const CLEAR_OFFSETS: u8 = 17;
const CORRECT_CLOCK: u8 = 14;
const COORDINATE: u8 = 28;
const STAGE: u8 = 29;
const END_TRANSACTION: u8 = 30;
const FENCE_ALL: u8 = 31;
const ADVANCE: u8 = 32;
const STAGE_ADVANCE: u8 = 33;
const EXCLUSIVE_ADVANCE: u8 = 34;
const STAGE_IN_ORDER: u8 = 35;

impl Command {
    /// Encodes the command for the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let is_classic = self.needs() > FeatureLevel::BASE;
        let mut to = begin_version(if is_classic { VERSION_CLASSIC } else { VERSION });
        to.time(self.at);
        match &self.change {
            Change::ForgetTopics { index, topics } => {
                to.byte(FORGET_TOPICS);
                to.number(index.get());
                to.len(topics.len());
                topics.iter().for_each(|topic| to.topic(*topic));
            }
            Change::CorrectClock => to.byte(CORRECT_CLOCK),
            Change::Transaction(change) => write_transaction(&mut to, change),
            Change::Group { group, action } => write_action(&mut to, group, action),
        }
        to.finish()
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid command of this version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = open(bytes)?;
        let at = from.time()?;
        let change = match from.byte()? {
            FORGET_TOPICS => {
                let index = MetadataIndex::new(from.number()?);
                let count = from.count(16)?;
                let topics = (0..count).map(|_| from.topic()).collect::<Result<_, _>>()?;
                Change::ForgetTopics { index, topics }
            }
            CORRECT_CLOCK => Change::CorrectClock,
            kind @ COORDINATE..=STAGE_IN_ORDER => {
                Change::Transaction(read_transaction(&mut from, kind)?)
            }
            kind => {
                let group = from.group()?;
                Change::Group { group, action: read_action(&mut from, kind)? }
            }
        };
        from.finish()?;
        Ok(Self { at, change })
    }
}

fn write_transaction(to: &mut Writer, change: &TransactionChange) {
    match change {
        TransactionChange::Coordinate(id, action) => {
            to.byte(COORDINATE);
            to.blob(&encode(&(id, action)));
        }
        TransactionChange::Stage(stage) => {
            to.byte(STAGE);
            write_stage(to, stage);
        }
        TransactionChange::StageInOrder(stage) => {
            to.byte(STAGE_IN_ORDER);
            write_stage(to, stage);
        }
        TransactionChange::End(transaction, verdict) => {
            to.byte(END_TRANSACTION);
            to.blob(&encode(&(transaction, verdict)));
        }
        TransactionChange::FenceAll => to.byte(FENCE_ALL),
        TransactionChange::Advance(advance, transaction) => {
            to.byte(ADVANCE);
            to.blob(&encode(transaction));
            write_advance(to, advance);
        }
        TransactionChange::ExclusiveAdvance(advance, transaction) => {
            to.byte(EXCLUSIVE_ADVANCE);
            to.blob(&encode(transaction));
            write_advance(to, advance);
        }
        TransactionChange::StageAdvance(advance, transaction) => {
            to.byte(STAGE_ADVANCE);
            to.blob(&encode(transaction));
            write_advance(to, advance);
        }
    }
}

fn read_transaction(from: &mut Reader<'_>, kind: u8) -> Result<TransactionChange, DecodeError> {
    Ok(match kind {
        COORDINATE => {
            let (id, action) = read_foreign!(from);
            TransactionChange::Coordinate(id, action)
        }
        STAGE => TransactionChange::Stage(read_stage(from)?),
        STAGE_IN_ORDER => TransactionChange::StageInOrder(read_stage(from)?),
        END_TRANSACTION => {
            let (transaction, verdict) = read_foreign!(from);
            TransactionChange::End(transaction, verdict)
        }
        ADVANCE => {
            let transaction = read_foreign!(from);
            TransactionChange::Advance(Box::new(read_advance(from)?), transaction)
        }
        EXCLUSIVE_ADVANCE => {
            let transaction = read_foreign!(from);
            TransactionChange::ExclusiveAdvance(Box::new(read_advance(from)?), transaction)
        }
        STAGE_ADVANCE => {
            let transaction = read_foreign!(from);
            TransactionChange::StageAdvance(Box::new(read_advance(from)?), transaction)
        }
        _ => TransactionChange::FenceAll,
    })
}

fn write_stage(to: &mut Writer, stage: &Stage) {
    to.blob(&encode(&stage.transaction));
    to.text(stage.group.as_str());
    to.option(stage.committer.as_ref(), write_committer);
    write_offsets(to, &stage.offsets);
}

fn read_stage(from: &mut Reader<'_>) -> Result<Box<Stage>, DecodeError> {
    Ok(Box::new(Stage {
        transaction: read_foreign!(from),
        group: from.group()?,
        committer: from.option(read_committer)?,
        offsets: read_offsets(from)?,
    }))
}

fn write_advance(to: &mut Writer, Advance { group, member, offsets }: &Advance) {
    to.text(group.as_str());
    to.text(member.as_str());
    write_partitions(to, &offsets.iter().map(|it| it.partition).collect::<Vec<_>>());
    for offset in offsets {
        to.epoch(offset.since);
        to.number(offset.from.get());
        to.number(offset.to.get());
        to.option(offset.leader_epoch, |to, term| to.number(term.get()));
    }
}

fn read_advance(from: &mut Reader<'_>) -> Result<Advance, DecodeError> {
    let (group, member, partitions) = (from.group()?, from.member()?, read_partitions(from)?);
    let read = |partition| {
        Ok(AdvancedOffset {
            partition,
            since: from.epoch()?,
            from: Offset::new(from.number()?),
            to: Offset::new(from.number()?),
            leader_epoch: from.option(Reader::number)?.map(Term::new),
        })
    };
    let offsets = partitions.into_iter().map(read).collect::<Result<_, DecodeError>>()?;
    Ok(Advance { group, member, offsets })
}

const fn kind_of(action: &Action) -> u8 {
    match action {
        Action::Join(_) => JOIN,
        Action::Subscribe { .. } => SUBSCRIBE,
        Action::Leave { .. } => LEAVE,
        Action::Expire { .. } => EXPIRE,
        Action::Acknowledge { .. } => ACKNOWLEDGE,
        Action::Resolve(_) => RESOLVE,
        Action::Assign { .. } => ASSIGN,
        Action::SetGeneration(_) => SET_GENERATION,
        Action::MoveMembers(_) => MOVE_MEMBERS,
        Action::SetAssignor(_) => SET_ASSIGNOR,
        Action::ClearOffsets { .. } => CLEAR_OFFSETS,
        Action::Commit { .. } => COMMIT,
        Action::Reset { .. } => RESET,
        Action::DeleteOffsets { .. } => DELETE_OFFSETS,
        Action::Delete => DELETE,
        Action::Retire { .. } => RETIRE,
    }
}

fn write_action(to: &mut Writer, group: &GroupName, action: &Action) {
    to.byte(kind_of(action));
    to.text(group.as_str());
    match action {
        Action::Join(join) => write_join(to, join),
        Action::Subscribe { member, epoch, subscription } => {
            write_speaker(to, member, *epoch);
            write_subscription(to, subscription);
        }
        Action::Leave { member, epoch, returns } => {
            write_speaker(to, member, *epoch);
            to.flag(*returns);
        }
        Action::Expire { member, epoch, cause } => {
            write_speaker(to, member, *epoch);
            to.flag(*cause == ExpiryCause::Revocation);
        }
        Action::Acknowledge { member, epoch } => write_speaker(to, member, *epoch),
        Action::Resolve(resolution) => write_resolution(to, resolution),
        Action::Assign { epoch, target } => {
            to.number(epoch.get());
            to.len(target.len());
            for (member, partitions) in target {
                to.text(member.as_str());
                write_partitions(to, partitions);
            }
        }
        Action::SetGeneration(generation) => write_generation(to, generation),
        Action::MoveMembers(generation) => write_generation(to, generation),
        Action::SetAssignor(name) => to.text(name),
        Action::ClearOffsets { committer, partitions } => {
            write_committer(to, committer);
            write_partitions(to, partitions);
        }
        Action::Commit { committer, offsets } => {
            write_committer(to, committer);
            write_offsets(to, offsets);
        }
        Action::Reset { fence, offsets } => {
            to.option(*fence, Writer::epoch);
            write_offsets(to, offsets);
        }
        Action::DeleteOffsets { partitions } => write_partitions(to, partitions),
        Action::Delete => {}
        Action::Retire { idle_ms } => to.number(*idle_ms),
    }
}

fn read_action(from: &mut Reader<'_>, kind: u8) -> Result<Action, DecodeError> {
    Ok(match kind {
        JOIN => Action::Join(read_join(from)?),
        SUBSCRIBE => {
            let (member, epoch) = read_speaker(from)?;
            Action::Subscribe { member, epoch, subscription: read_subscription(from)? }
        }
        LEAVE => {
            let (member, epoch) = read_speaker(from)?;
            Action::Leave { member, epoch, returns: from.flag()? }
        }
        EXPIRE => {
            let (member, epoch) = read_speaker(from)?;
            let gave_nothing = from.flag()?;
            let cause = if gave_nothing { ExpiryCause::Revocation } else { ExpiryCause::Session };
            Action::Expire { member, epoch, cause }
        }
        ACKNOWLEDGE => {
            let (member, epoch) = read_speaker(from)?;
            Action::Acknowledge { member, epoch }
        }
        RESOLVE => Action::Resolve(read_resolution(from)?),
        ASSIGN => {
            let epoch = GroupEpoch::new(from.number()?);
            let mut target = BTreeMap::new();
            for _ in 0..from.count(3)? {
                if target.insert(from.member()?, read_partitions(from)?).is_some() {
                    return Err(DecodeError::Field { field: "target" });
                }
            }
            Action::Assign { epoch, target }
        }
        COMMIT => {
            let committer = read_committer(from)?;
            Action::Commit { committer, offsets: read_offsets(from)? }
        }
        RESET => {
            let fence = from.option(Reader::epoch)?;
            Action::Reset { fence, offsets: read_offsets(from)? }
        }
        DELETE_OFFSETS => Action::DeleteOffsets { partitions: read_partitions(from)? },
        DELETE => Action::Delete,
        RETIRE => Action::Retire { idle_ms: from.number()? },
        SET_GENERATION => Action::SetGeneration(read_generation(from)?.into()),
        MOVE_MEMBERS => Action::MoveMembers(read_generation(from)?.into()),
        SET_ASSIGNOR => Action::SetAssignor(from.text()?.into()),
        CLEAR_OFFSETS => {
            let committer = read_committer(from)?;
            Action::ClearOffsets { committer, partitions: read_partitions(from)? }
        }
        found => return Err(DecodeError::Unknown { what: "command", found }),
    })
}

/// Writes the origin of a commit. Nodes without feature level 1 know only the first two.
fn write_committer(to: &mut Writer, committer: &Committer) {
    match committer {
        Committer::Standalone { fence } => {
            to.byte(0);
            to.option(*fence, Writer::epoch);
        }
        Committer::Member { member, epoch } => {
            to.byte(1);
            write_speaker(to, member, *epoch);
        }
        Committer::Classic { generation } => {
            to.byte(2);
            to.option(*generation, |to, number| to.number(u64::from(number)));
        }
        Committer::Consumer { member, epoch } => {
            to.byte(3);
            write_speaker(to, member, *epoch);
        }
    }
}

fn read_committer(from: &mut Reader<'_>) -> Result<Committer, DecodeError> {
    Ok(match from.byte()? {
        0 => Committer::Standalone { fence: from.option(Reader::epoch)? },
        1 => {
            let (member, epoch) = read_speaker(from)?;
            Committer::Member { member, epoch }
        }
        2 => Committer::Classic { generation: from.option(Reader::small)? },
        3 => {
            let (member, epoch) = read_speaker(from)?;
            Committer::Consumer { member, epoch }
        }
        found => return Err(DecodeError::Unknown { what: "committer", found }),
    })
}

fn write_speaker(to: &mut Writer, member: &MemberId, epoch: MemberEpoch) {
    to.text(member.as_str());
    to.epoch(epoch);
}

fn read_speaker(from: &mut Reader<'_>) -> Result<(MemberId, MemberEpoch), DecodeError> {
    Ok((from.member()?, from.epoch()?))
}

fn write_join(to: &mut Writer, join: &Join) {
    to.text(join.member.as_str());
    to.option(join.instance.as_ref(), |to, instance| to.text(instance.as_str()));
    to.text(&join.client);
    to.text(&join.rack);
    write_subscription(to, &join.subscription);
    to.number(u64::from(join.session_ms));
    to.number(u64::from(join.revocation_ms));
}

fn read_join(from: &mut Reader<'_>) -> Result<Join, DecodeError> {
    Ok(Join {
        member: from.member()?,
        instance: from.option(Reader::instance)?,
        client: from.text()?.into(),
        rack: from.text()?.into(),
        subscription: read_subscription(from)?,
        session_ms: from.small()?,
        revocation_ms: from.small()?,
    })
}

fn write_offsets(to: &mut Writer, offsets: &[OffsetCommit]) {
    let partitions: Vec<_> = offsets.iter().map(|commit| commit.partition).collect();
    write_partitions(to, &partitions);
    for commit in offsets {
        to.number(commit.offset.get());
        to.option(commit.leader_epoch, |to, term| to.number(term.get()));
        to.text(&commit.metadata);
    }
}

fn read_offsets(from: &mut Reader<'_>) -> Result<Vec<OffsetCommit>, DecodeError> {
    let partitions = read_partitions(from)?;
    let read = |partition| {
        Ok(OffsetCommit {
            partition,
            offset: Offset::new(from.number()?),
            leader_epoch: from.option(Reader::number)?.map(Term::new),
            metadata: from.text()?.into(),
        })
    };
    partitions.into_iter().map(read).collect()
}
