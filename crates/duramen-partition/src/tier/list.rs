//! The list of a partition's objects, its changes, and the decisions that follow from it.

use std::ops::Range;

use duramen_types::{LogIndex, Offset, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Item, Name, Span};
use crate::Expiry;

/// Items in a page. The list keeps about as many of each height, so it grows logarithmically.
pub(super) const PAGE_ITEMS: usize = 32;

/// The objects of a partition, without gaps or overlaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// How often the tier was switched off. Within a generation, both ends only grow.
    pub generation: u32,
    /// One past the last record that was uploaded, or has expired before its upload.
    pub end: Offset,
    /// The first object that is kept. The first page may also list expired ones.
    pub oldest: Option<Item>,
    /// Pages and objects, oldest first.
    pub items: Vec<Item>,
    /// The objects that are deleted next.
    pub retired: Option<Retired>,
}

/// The objects that had left the list at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retired {
    /// The list's generation at that time.
    pub generation: u32,
    /// The list's start at that time.
    pub start: Offset,
    /// The time.
    pub at: Timestamp,
}

impl Retired {
    /// Whether an object or a page is one of them.
    #[must_use]
    pub fn contains(&self, name: &Name) -> bool {
        (name.generation, name.end) <= (self.generation, self.start)
    }
}

/// The payload of a `TIER` entry. A change that does not fit the list leaves it as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a verified object at the end, and perhaps replaces some items with their page.
    Append(Box<Item>, Option<Box<Item>>),
    /// In this generation, drops the objects before this one.
    Expire(u32, Box<Item>),
    /// Drops all objects of this generation, if they end at this offset.
    ExpireAll(u32, Offset),
    /// Drops all objects and ends this generation.
    Clear(u32),
    /// Records that these objects are deleted.
    Deleted(Retired),
    /// Takes the list of another cluster, if it ends where the log does.
    Adopt(Box<List>),
    /// Moves the log start to this index and offset. If that passes the end of this generation, drops
    /// all objects and continues there. Needs feature level 14.
    Trim(u32, LogIndex, Offset),
}

/// What retention keeps in the tier.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keep {
    /// The retention by time.
    pub expiry: Option<Expiry>,
    /// The share of the retention by size that remains for the tier.
    pub bytes: Option<u64>,
    /// A client has deleted the records before this offset.
    pub first_offset: Offset,
    /// Records from here on stay in any case.
    pub needed: Offset,
}

impl List {
    /// The offsets in the tier.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.oldest.as_ref().map_or(self.end, |it| it.span.start)..self.end
    }

    /// Bytes of the records in the tier.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.end_position().saturating_sub(self.oldest.map_or(0, |it| it.position))
    }

    pub(super) fn end_position(&self) -> u64 {
        self.items.last().map_or(0, Item::end_position)
    }

    /// Returns the best summary of a record that is known without a request.
    #[must_use]
    pub fn span_at(&self, offset: Offset) -> Option<Span> {
        self.oldest
            .iter()
            .chain(&self.items)
            .map(|it| it.span)
            .find(|it| it.offsets().contains(&offset))
    }

    /// Whether retention keeps any record of an item.
    #[must_use]
    pub fn keeps(&self, item: &Item, keep: &Keep) -> bool {
        let later_bytes = self.end_position().saturating_sub(item.end_position());
        let is_expired = item.span.end <= keep.first_offset
            || keep.expiry.is_some_and(|expiry| self.is_too_old(item, expiry))
            || keep.bytes.is_some_and(|bytes| later_bytes >= bytes);
        !is_expired || item.span.end > keep.needed
    }

    /// A time in the future came from a wrong clock. Such an item is at least as old as the later ones.
    fn is_too_old(&self, item: &Item, expiry: Expiry) -> bool {
        let later = self.items.iter().filter(|it| it.span.start >= item.span.end);
        let mut times = std::iter::once(item).chain(later).map(|it| it.span.last_append);
        times.find(|time| *time <= expiry.now).is_some_and(|time| time < expiry.before)
    }

    /// Returns the items that the next upload moves into a page.
    #[must_use]
    pub fn next_page(&self) -> Option<&[Item]> {
        self.items
            .chunk_by(|one, next| one.height == next.height)
            .find_map(|run| run.get(..PAGE_ITEMS))
    }

    /// Whether an object with this name is an orphan if this applied list does not contain it.
    #[must_use]
    pub fn decides(&self, name: &Name) -> bool {
        name.generation == self.generation
            && name.base < self.end
            && name.end > self.offsets().start
    }

    /// Whether an object lies before this applied list, although all retired ones are deleted. A trim has
    /// then overtaken its upload.
    #[must_use]
    pub fn has_passed(&self, name: &Name) -> bool {
        self.retired.is_none()
            && name.generation == self.generation
            && name.end <= self.offsets().start
    }

    pub(super) fn is_valid(&self) -> bool {
        let Some(oldest) = &self.oldest else { return self.items.is_empty() };
        Span::join(self.items.iter().map(|it| it.span))
            .is_some_and(|all| all.end == self.end && all.offsets().contains(&oldest.span.start))
    }

    /// Returns the list after an entry with this base offset and append time, unless it has no effect.
    pub(super) fn after(&self, change: Change, log_end: Offset, at: Timestamp) -> Option<Self> {
        let mut next = self.clone();
        let has_dropped = match change {
            Change::Append(object, page) => {
                next.append(*object, page.map(|it| *it))?;
                false
            }
            Change::Expire(generation, first)
                if generation == self.generation && first.span.start > self.offsets().start =>
            {
                next.items.retain(|it| it.span.end > first.span.start);
                next.oldest = Some(*first);
                true
            }
            Change::ExpireAll(generation, end)
                if (generation, end) == (self.generation, self.end) =>
            {
                (next.oldest, next.items) = (None, Vec::new());
                true
            }
            Change::Trim(generation, _, start)
                if generation == self.generation && start > self.end =>
            {
                next = Self { generation, end: start, retired: self.retired, ..Self::default() };
                self.oldest.is_some()
            }
            Change::Clear(generation) if generation == self.generation => {
                let generation = generation.checked_add(1)?;
                next = Self { generation, retired: self.retired, ..Self::default() };
                true
            }
            Change::Deleted(done) if self.retired == Some(done) => {
                next.retired = None;
                (done.generation, done.start) < (self.generation, self.offsets().start)
            }
            Change::Adopt(other) if *self == Self::default() && other.end == log_end => {
                (next.end, next.oldest) = (other.end, other.oldest.map(Item::adopted));
                next.items = other.items.iter().map(|it| it.adopted()).collect();
                false
            }
            _ => return None,
        };
        if has_dropped && next.retired.is_none() {
            next.retired =
                Some(Retired { generation: next.generation, start: next.offsets().start, at });
        }
        if !next.is_valid() || next.end > log_end {
            return None;
        }
        debug_assert!(
            (next.generation, next.end) >= (self.generation, self.end),
            "a change takes back uploads on which trims rely"
        );
        debug_assert!(
            (next.generation, next.offsets().start) >= (self.generation, self.offsets().start),
            "a change brings back objects that may be deleted"
        );
        debug_assert!(
            has_dropped || self.oldest.is_none() || next.oldest == self.oldest,
            "objects leave the list without being retired"
        );
        Some(next)
    }

    fn append(&mut self, object: Item, page: Option<Item>) -> Option<()> {
        // Only an empty list can continue at a later offset: otherwise, the result is invalid.
        if object.name.generation != self.generation || object.span.start < self.end {
            return None;
        }
        if let Some(page) = page.filter(|it| it.span.end > self.offsets().start) {
            self.items.retain(|it| !page.span.offsets().contains(&it.span.start));
            let at = self.items.partition_point(|it| it.span.start < page.span.start);
            self.items.insert(at, page);
        }
        self.items.push(object);
        (self.end, self.oldest) = (object.span.end, self.oldest.or(Some(object)));
        Some(())
    }
}
