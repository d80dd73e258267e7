//! The recent records that a queue has skipped as duplicates, as part of its ledger.
//!
//! If a window counts from the accepted message, each decision depends on the previous one, back to
//! the first record. With these marks, a new leader needs to read only one window.

use std::collections::BTreeMap;

use duramen_types::Offset;

use crate::format::MarkBlock;

const BLOCK_OFFSETS: u64 = u64::BITS as u64;

/// The bits of each [`MarkBlock`], by its number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DuplicateMarks(BTreeMap<u64, u64>);

impl MarkBlock {
    /// Returns the block that marks only this offset.
    pub(crate) const fn of(offset: Offset) -> Self {
        Self { number: offset.get() / BLOCK_OFFSETS, bits: 1 << (offset.get() % BLOCK_OFFSETS) }
    }

    /// Whether all marks are before an offset.
    pub(crate) fn is_before(self, offset: Offset) -> bool {
        // Blocks are ordered by number, then by bits, and one bit exceeds all lower ones together.
        self < Self::of(offset)
    }
}

impl DuplicateMarks {
    pub(crate) fn blocks(&self) -> impl ExactSizeIterator<Item = MarkBlock> {
        self.0.iter().map(|(&number, &bits)| MarkBlock { number, bits })
    }

    pub(crate) fn contains(&self, offset: Offset) -> bool {
        let block = MarkBlock::of(offset);
        self.0.get(&block.number).is_some_and(|bits| bits & block.bits != 0)
    }

    pub(crate) fn add(&mut self, block: MarkBlock) {
        *self.0.entry(block.number).or_default() |= block.bits;
    }

    pub(crate) fn has_block_before(&self, offset: Offset) -> bool {
        self.blocks().next().is_some_and(|block| block.is_before(offset))
    }

    pub(crate) fn remove_blocks_before(&mut self, offset: Offset) {
        while self.has_block_before(offset) {
            self.0.pop_first();
        }
    }
}
