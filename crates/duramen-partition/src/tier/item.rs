//! The description of an object or a page.

use std::ops::Range;

use duramen_types::{ClusterId, Offset, Term, Timestamp, TopicPartition};
use serde::{Deserialize, Serialize};

use super::Name;

/// The summary of consecutive records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The first offset.
    pub start: Offset,
    /// One past the last offset.
    pub end: Offset,
    /// The earliest append time.
    pub first_append: Timestamp,
    /// The latest append time.
    pub last_append: Timestamp,
    /// The largest record timestamp.
    pub max_timestamp: Timestamp,
    /// The leader epoch of the first record.
    pub first_term: Term,
    /// The leader epoch of the last record.
    pub last_term: Term,
}

impl Span {
    /// Returns the summary of all spans, or `None` if one is empty or does not follow the previous one.
    pub(super) fn join(mut spans: impl Iterator<Item = Self>) -> Option<Self> {
        let first = spans.next().filter(|it| it.start < it.end)?;
        spans.try_fold(first, |all, next| {
            (all.end == next.start && next.start < next.end).then(|| all.followed_by(next))
        })
    }

    pub(super) fn followed_by(self, next: Self) -> Self {
        Self {
            end: next.end,
            first_append: self.first_append.min(next.first_append),
            last_append: self.last_append.max(next.last_append),
            max_timestamp: self.max_timestamp.max(next.max_timestamp),
            last_term: next.last_term,
            ..self
        }
    }

    /// The offsets.
    #[must_use]
    pub const fn offsets(&self) -> Range<Offset> {
        self.start..self.end
    }

    /// Estimates the append time of a record, as if all had arrived at the same rate.
    #[must_use]
    pub fn estimate_append_time(&self, offset: Offset) -> Timestamp {
        let millis = u128::from(self.last_append.millis_since(self.first_append))
            * u128::from(offset.distance_from(self.start))
            / u128::from(self.end.distance_from(self.start).max(1));
        self.first_append.saturating_add_millis(i64::try_from(millis).unwrap_or(i64::MAX))
    }

    pub(super) const fn without_terms(self) -> Self {
        Self { first_term: Term::ZERO, last_term: Term::ZERO, ..self }
    }
}

/// The partition that has written an object. No other one deletes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The cluster's id at the time of the upload.
    pub cluster: ClusterId,
    /// The partition.
    pub partition: TopicPartition,
}

/// An object with records, or a page that lists further items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The folder in the store.
    pub owner: Owner,
    /// The name in that folder.
    pub name: Name,
    /// The records.
    pub span: Span,
    /// 0 for an object. A page is one higher than its items.
    pub height: u8,
    /// Bytes of the blocks of all earlier objects, including expired ones.
    pub position: u64,
    /// Bytes of the object's blocks, or of all blocks below the page.
    pub bytes: u64,
    /// The size of the object's footer, or of the page.
    pub index_bytes: u32,
    /// The CRC-32 of the footer or the page.
    pub index_crc: u32,
    /// Whether a restore has taken it from another cluster. Its leader epochs read as 0.
    pub is_adopted: bool,
}

impl Item {
    /// Whether it lists other items. Otherwise, it is an object with records.
    #[must_use]
    pub const fn is_page(&self) -> bool {
        self.height > 0
    }

    /// The full name in the store.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}{}", self.owner.prefix(), self.name)
    }

    /// Where the footer or the page is stored.
    #[must_use]
    pub fn index_range(&self) -> Range<u64> {
        let start = if !self.is_page() { self.bytes } else { 0 };
        start..start.saturating_add(self.index_bytes.into())
    }

    /// Whether these bytes are the footer or the page.
    #[must_use]
    pub fn has_index(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.index_bytes as usize && crc32fast::hash(bytes) == self.index_crc
    }

    pub(super) const fn end_position(&self) -> u64 {
        self.position.saturating_add(self.bytes)
    }

    pub(super) const fn adopted(self) -> Self {
        Self { is_adopted: true, span: self.span.without_terms(), ..self }
    }
}
