//! The deliverable messages, in the order of their priorities and offsets.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use duramen_record::PlainRecord;
use duramen_types::Offset;

use crate::headers;
use crate::offset_map::OffsetMap;
use crate::policy::Policy;
use crate::report::Length;

/// What a queue that looks ahead knows of a record. It is not replicated: a new leader reads it again.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    priority: u8,
    bytes: u32,
}

impl Facts {
    pub(super) fn of(record: &PlainRecord, policy: &Policy) -> Self {
        let given = headers::millis(record, headers::PRIORITY).unwrap_or(0);
        let bytes = record.value.as_ref().map_or(0, |value| value.len());
        Self {
            priority: u8::try_from(given.min(policy.priority_max.into())).unwrap_or(0),
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Ready {
    /// No level is empty.
    levels: BTreeMap<Reverse<u8>, OffsetMap<()>>,
    /// Of all open messages, if the queue looks ahead.
    facts: OffsetMap<Facts>,
    count: usize,
    bytes: u64,
}

impl Ready {
    pub(super) const fn len(&self) -> usize {
        self.count
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) const fn length(&self) -> Length {
        Length { messages: self.count as u64, bytes: self.bytes }
    }

    /// The message to deliver next.
    pub(super) fn first(&self) -> Option<Offset> {
        self.levels.values().next()?.first()
    }

    /// The message with the lowest offset.
    pub(super) fn oldest(&self) -> Option<Offset> {
        self.levels.values().filter_map(OffsetMap::first).min()
    }

    /// Returns the messages with their sizes.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Offset, u64)> {
        let all = self.levels.values().flat_map(OffsetMap::iter);
        all.map(|(offset, ())| (offset, self.facts(offset).bytes.into()))
    }

    /// Returns what orders an open message.
    pub(super) fn place(&self, offset: Offset) -> (Reverse<u8>, Offset) {
        (Reverse(self.facts(offset).priority), offset)
    }

    fn facts(&self, offset: Offset) -> Facts {
        self.facts.get(offset).copied().unwrap_or_default()
    }

    pub(super) fn insert(&mut self, offset: Offset) {
        let facts = self.facts(offset);
        let level = self.levels.entry(Reverse(facts.priority)).or_default();
        let before = level.len();
        level.insert(offset, ());
        if level.len() > before {
            self.count += 1;
            self.bytes += u64::from(facts.bytes);
        }
    }

    /// Returns `None` if the message was not deliverable.
    pub(super) fn remove(&mut self, offset: Offset) -> Option<()> {
        let facts = self.facts(offset);
        let level = self.levels.get_mut(&Reverse(facts.priority))?;
        level.remove(offset)?;
        if level.is_empty() {
            self.levels.remove(&Reverse(facts.priority));
        }
        self.count -= 1;
        self.bytes -= u64::from(facts.bytes);
        Some(())
    }

    pub(super) fn learn(&mut self, offset: Offset, facts: Facts) {
        let was_ready = self.remove(offset).is_some();
        self.facts.insert(offset, facts);
        if was_ready {
            self.insert(offset);
        }
    }

    /// Forgets a message that has ended.
    pub(super) fn forget(&mut self, offset: Offset) {
        self.facts.remove(offset);
    }
}
