//! The order of the open messages of each key. A delivery starts with the first one.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use duramen_types::Offset;

/// A message's place among those of its key. A message that was delivered before stays ahead of an
/// earlier one that becomes due later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Leased,
    Started,
    New,
}

/// What a message means for its key while it is the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Ready,
    /// Ready, but it may crash its worker.
    Suspect,
    /// Leased, or waiting for a retry.
    Busy,
    Dead,
}

/// The first message of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) offset: Offset,
    pub(super) role: Role,
}

/// The messages of one key.
#[derive(Debug, Default, PartialEq, Eq)]
struct Line {
    messages: BTreeMap<(Rank, Offset), Role>,
    /// Number of messages that are ready or suspects.
    ready: usize,
    /// A started message that does not wait for the leased ones, until its state changes.
    passing: Option<Offset>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Keys {
    lines: BTreeMap<NonZeroU64, Line>,
    /// Ready messages behind a dead one.
    pub(super) parked: usize,
    /// Ready messages behind any other one.
    pub(super) blocked: usize,
}

impl Keys {
    pub(super) fn head(&self, key: NonZeroU64) -> Option<Head> {
        self.lines.get(&key)?.head()
    }

    /// Returns the first message of each key.
    pub(super) fn heads(&self) -> impl Iterator<Item = Head> {
        self.lines.values().filter_map(Line::head)
    }

    /// Returns the leased messages of a key.
    pub(super) fn leased(&self, key: NonZeroU64) -> Vec<Offset> {
        let places = self.lines.get(&key).into_iter().flat_map(|line| line.messages.keys());
        places.take_while(|(rank, _)| *rank == Rank::Leased).map(|(_, offset)| *offset).collect()
    }

    /// Returns the first message that is not leased.
    pub(super) fn first_unleased(&self, key: NonZeroU64) -> Option<Head> {
        let mut rest = self.lines.get(&key)?.messages.range((Rank::Started, Offset::ZERO)..);
        rest.next().map(|(&(_, offset), &role)| Head { offset, role })
    }

    /// Returns the first message of a rank from an offset on.
    pub(super) fn first_of(&self, key: NonZeroU64, rank: Rank, from: Offset) -> Option<Offset> {
        let (&(found, offset), _) = self.lines.get(&key)?.messages.range((rank, from)..).next()?;
        (found == rank).then_some(offset)
    }

    /// Inserts a message, or removes it if `role` is `None`. Returns the old and the new head.
    pub(super) fn set(
        &mut self,
        key: NonZeroU64,
        place: (Rank, Offset),
        role: Option<Role>,
    ) -> [Option<Head>; 2] {
        self.change(key, |line| {
            let old_role = match role {
                Some(role) => line.messages.insert(place, role),
                None => line.messages.remove(&place),
            };
            line.ready = line.ready + ready_count(role) - ready_count(old_role);
            line.passing.take_if(|offset| *offset == place.1);
        })
    }

    /// Makes a started message the head of its key. Returns the old and the new head.
    pub(super) fn let_pass(&mut self, key: NonZeroU64, offset: Offset) -> [Option<Head>; 2] {
        self.change(key, |line| line.passing = Some(offset))
    }

    /// Returns the messages that [`Self::let_pass`] has made heads.
    #[cfg(test)]
    pub(super) fn passing(&self) -> impl Iterator<Item = (NonZeroU64, Offset)> {
        self.lines.iter().filter_map(|(key, line)| Some((*key, line.passing?)))
    }

    fn change(&mut self, key: NonZeroU64, edit: impl FnOnce(&mut Line)) -> [Option<Head>; 2] {
        let line = self.lines.entry(key).or_default();
        let (old_head, (old_parked, old_blocked)) = (line.head(), line.behind());
        edit(line);
        let (head, (parked, blocked)) = (line.head(), line.behind());
        self.parked = self.parked + parked - old_parked;
        self.blocked = self.blocked + blocked - old_blocked;
        if head.is_none() {
            self.lines.remove(&key);
        }
        [old_head, head]
    }
}

impl Line {
    fn head(&self) -> Option<Head> {
        if let Some(offset) = self.passing
            && let Some(&role) = self.messages.get(&(Rank::Started, offset))
        {
            return Some(Head { offset, role });
        }
        self.messages.first_key_value().map(|(&(_, offset), &role)| Head { offset, role })
    }

    /// Returns how many ready messages are parked, and how many are blocked.
    fn behind(&self) -> (usize, usize) {
        match self.head().map(|head| head.role) {
            Some(Role::Dead) => (self.ready, 0),
            role => (0, self.ready - ready_count(role)),
        }
    }
}

fn ready_count(role: Option<Role>) -> usize {
    usize::from(matches!(role, Some(Role::Ready | Role::Suspect)))
}
