//! The encoding of snapshots: version, clock, counters of deleted groups, groups.
//!
//! A group consists of its name, group epoch, target epoch, fence, idle time, members, resolution,
//! target assignment, holdings and offsets. The target assignment and the holdings refer to a
//! member by its position in the list of members. In version 2, each group ends with 0, with 1 and
//! its generation, or with 2 and the name of its assignor. Version 3 is version 2, followed by the
//! transactional ids and the offsets of open transactions. Version 4 adds the order of those offsets.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use duramen_transaction::StagedOffsets;
use duramen_types::{Offset, Term, TopicPartition};

use super::generation::{read_generation, write_generation};
use super::wire::{Reader, Writer};
use super::{
    VERSION, VERSION_CLASSIC, VERSION_ORDERS, VERSION_TRANSACTIONS, begin_version, open,
    read_foreign, read_partitions, read_resolution, read_subscription, write_partitions,
    write_resolution, write_subscription,
};
use crate::epoch::{COUNTER_MAX, GroupEpoch, MemberEpoch};
use crate::error::DecodeError;
use crate::group::{Classic, Group, Size};
use crate::holdings::Holding;
use crate::member::Member;
use crate::name::MemberId;
use crate::offsets::CommittedOffset;
use crate::state::State;

impl State {
    /// Writes the state in the format of snapshots. It is written in pieces because a full shard
    /// has hundreds of megabytes.
    ///
    /// # Errors
    /// The errors of `out`.
    pub fn encode_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        let is_classic =
            self.groups.values().any(|it| it.classic.is_some() || it.assignor.is_some());
        let orders = self.staged.orders();
        let version = match (self.has_transactions(), is_classic) {
            _ if orders.is_some() => VERSION_ORDERS,
            (true, _) => VERSION_TRANSACTIONS,
            (false, true) => VERSION_CLASSIC,
            (false, false) => VERSION,
        };
        let mut to = begin_version(version);
        to.time(self.clock);
        to.number(self.deleted_epochs.0.get());
        to.epoch(self.deleted_epochs.1);
        to.len(self.groups.len());
        for (name, group) in &self.groups {
            to.text(name.as_str());
            write_group(&mut to, group, out)?;
            if version >= VERSION_CLASSIC {
                write_protocol(&mut to, group);
            }
        }
        if version >= VERSION_TRANSACTIONS {
            to.blob(&duramen_transaction::format::encode(&(&*self.coordinator, &*self.staged)));
        }
        if let Some(orders) = orders {
            to.blob(&duramen_transaction::format::encode(&orders));
        }
        out.write_all(&to.finish())
    }

    /// Returns the bytes that [`Self::encode_to`] writes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode_to(&mut bytes).expect("writing to a vector does not fail");
        bytes
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// Returns a [`DecodeError`] if the bytes are not a snapshot of this version, or if the state
    /// is inconsistent.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = open(bytes)?;
        let is_classic = bytes.first() >= Some(&VERSION_CLASSIC);
        let mut state = Self { clock: from.time()?, ..Self::default() };
        state.deleted_epochs = (GroupEpoch::new(from.number()?), from.epoch()?);
        if state.deleted_epochs.0.get().max(state.deleted_epochs.1.get()) > COUNTER_MAX {
            return Err(DecodeError::Field { field: "epoch" });
        }
        for _ in 0..from.count(10)? {
            let name = from.group()?;
            let mut group = read_group(&mut from)?;
            if is_classic {
                read_protocol(&mut from, &mut group)?;
            }
            state.size = state.size.plus(group.size()).plus(Size::of_name(&name));
            if state.groups.insert(name, Arc::new(group)).is_some() {
                return Err(DecodeError::Field { field: "group" });
            }
        }
        if bytes.first() >= Some(&VERSION_TRANSACTIONS) {
            let (coordinator, mut staged): (_, StagedOffsets) = read_foreign!(from);
            if bytes.first() == Some(&VERSION_ORDERS) {
                let ordered = staged.with_orders(read_foreign!(from));
                staged = ordered.ok_or(DecodeError::Field { field: "orders" })?;
            }
            (state.coordinator, state.staged) = (Arc::new(coordinator), Arc::new(staged));
        }
        from.finish()?;
        Ok(state)
    }
}

fn write_protocol(to: &mut Writer, group: &Group) {
    match (&group.classic, &group.assignor) {
        (None, None) => to.byte(0),
        (Some(classic), _) => {
            to.byte(1);
            to.epoch(classic.since);
            write_generation(to, &classic.generation);
        }
        (None, Some(assignor)) => {
            to.byte(2);
            to.text(assignor);
        }
    }
}

fn read_protocol(from: &mut Reader<'_>, group: &mut Group) -> Result<(), DecodeError> {
    match from.byte()? {
        0 => {}
        1 => {
            let classic =
                Classic { since: from.epoch()?, generation: read_generation(from)?.into() };
            if !group.members.is_empty() || classic.since > group.fence {
                return Err(DecodeError::Field { field: "generation" });
            }
            group.install_generation(classic);
        }
        2 if !group.members.is_empty() => group.assignor = Some(from.text()?.into()),
        _ => return Err(DecodeError::Field { field: "protocol" }),
    }
    Ok(())
}

fn write_group(to: &mut Writer, group: &Group, out: &mut dyn io::Write) -> io::Result<()> {
    to.number(group.epoch.get());
    to.number(group.target_epoch.get());
    to.epoch(group.fence);
    to.time(group.idle_since);
    if group.classic.is_some() {
        // Members, target and holdings are derived from the generation, which follows the group.
        to.len(0);
        write_resolution(to, &group.resolution);
        write_partitions(to, &[]);
        write_partitions(to, &[]);
        return write_committed(to, group, out);
    }
    to.len(group.members.len());
    for (id, member) in &group.members {
        to.text(id.as_str());
        write_member(to, member);
        to.drain(out)?;
    }
    write_resolution(to, &group.resolution);
    let places: BTreeMap<&MemberId, usize> = group.members.keys().zip(0..).collect();
    let place = |id: &MemberId| places.get(id).copied().unwrap_or(usize::MAX);
    write_partitions(to, &group.target.keys().copied().collect::<Vec<_>>());
    group.target.values().for_each(|id| to.len(place(id)));
    write_partitions(to, &group.holdings.iter().map(|(at, _)| at).collect::<Vec<_>>());
    for (_, holding) in group.holdings.iter() {
        to.len(place(&holding.member));
        to.epoch(holding.since);
        to.option(holding.revoked, Writer::epoch);
    }
    write_committed(to, group, out)
}

fn write_committed(to: &mut Writer, group: &Group, out: &mut dyn io::Write) -> io::Result<()> {
    write_partitions(to, &group.offsets.iter().map(|(at, _)| at).collect::<Vec<_>>());
    for (_, committed) in group.offsets.iter() {
        to.number(committed.offset.get());
        to.option(committed.leader_epoch, |to, term| to.number(term.get()));
        to.text(&committed.metadata);
        to.time(committed.at);
        to.drain(out)?;
    }
    Ok(())
}

fn read_group(from: &mut Reader<'_>) -> Result<Group, DecodeError> {
    let mut group = Group {
        epoch: GroupEpoch::new(from.number()?),
        target_epoch: GroupEpoch::new(from.number()?),
        fence: from.epoch()?,
        idle_since: from.time()?,
        ..Group::default()
    };
    let bad = |field| Err(DecodeError::Field { field });
    let highest = group.epoch.get().max(group.fence.get());
    if group.target_epoch > group.epoch || highest > COUNTER_MAX {
        return bad("epoch");
    }
    for _ in 0..from.count(10)? {
        let (id, member) = (from.member()?, read_member(from)?);
        let is_second = member
            .instance
            .as_ref()
            .is_some_and(|instance| group.instances.insert(instance.clone(), id.clone()).is_some());
        if is_second || member.joined > member.epoch || member.epoch > group.fence {
            return bad("member");
        }
        group.member_text_bytes += member.text_bytes(&id);
        group.subscribers.add(&member.subscription);
        if group.members.insert(id, member).is_some() {
            return bad("member");
        }
    }
    group.resolution = read_resolution(from)?;
    if !group.resolution.is_whole() {
        return bad("resolution");
    }
    read_places(from, &mut group)?;
    for partition in read_partitions(from)? {
        if group.offsets.get(partition).is_some() {
            return bad("offset");
        }
        let committed = CommittedOffset {
            offset: Offset::new(from.number()?),
            leader_epoch: from.option(Reader::number)?.map(Term::new),
            metadata: from.text()?.into(),
            at: from.time()?,
        };
        group.offsets.insert(partition, committed);
    }
    Ok(group)
}

/// Reads the target assignment and the holdings of a group after its members.
fn read_places(from: &mut Reader<'_>, group: &mut Group) -> Result<(), DecodeError> {
    let ids: Vec<MemberId> = group.members.keys().cloned().collect();
    let member = |from: &mut Reader<'_>| -> Result<MemberId, DecodeError> {
        let place = usize::try_from(from.number()?).unwrap_or(usize::MAX);
        ids.get(place).cloned().ok_or(DecodeError::Field { field: "place" })
    };
    for partition in read_partitions(from)? {
        if group.target.insert(partition, member(from)?).is_some() {
            return Err(DecodeError::Field { field: "target" });
        }
    }
    for partition in read_partitions(from)? {
        let holding = Holding {
            member: member(from)?,
            since: from.epoch()?,
            revoked: from.option(Reader::epoch)?,
        };
        if !is_sound(group, partition, &holding) || !group.holdings.insert(partition, holding) {
            return Err(DecodeError::Field { field: "holding" });
        }
    }
    Ok(())
}

/// Whether a holding is consistent. A granted partition must match the target assignment and accept
/// commits.
fn is_sound(group: &Group, partition: TopicPartition, holding: &Holding) -> bool {
    match holding.revoked {
        None => {
            holding.since <= group.fence && group.target.get(&partition) == Some(&holding.member)
        }
        Some(revoked) => {
            revoked <= group.fence
                && (holding.since <= group.fence || holding.since == MemberEpoch::NEVER)
        }
    }
}

fn write_member(to: &mut Writer, member: &Member) {
    to.option(member.instance.as_ref(), |to, instance| to.text(instance.as_str()));
    to.text(&member.client);
    to.text(&member.rack);
    write_subscription(to, &member.subscription);
    to.number(u64::from(member.session_ms));
    to.number(u64::from(member.revocation_ms));
    to.epoch(member.joined);
    to.epoch(member.epoch);
    to.flag(member.away);
}

fn read_member(from: &mut Reader<'_>) -> Result<Member, DecodeError> {
    Ok(Member {
        instance: from.option(Reader::instance)?,
        client: from.text()?.into(),
        rack: from.text()?.into(),
        subscription: read_subscription(from)?,
        session_ms: from.small()?,
        revocation_ms: from.small()?,
        joined: from.epoch()?,
        epoch: from.epoch()?,
        away: from.flag()?,
    })
}
