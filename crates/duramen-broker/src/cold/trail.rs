//! The pages and the footer that have led a reader to a part.

use super::cache::Key;
use super::requests::Part;

/// A cached part keeps its trail. A reader that polls starts from the top each time, and could
/// otherwise lose the footer while it waits for the block, and the block while it waits for the footer.
#[derive(Clone, Debug, Default)]
pub(super) struct Trail {
    indexes: Vec<(Key, Part)>,
    bytes: u64,
}

impl Trail {
    pub(super) fn push(&mut self, key: Key, index: Part, bytes: u32) {
        self.indexes.push((key, index));
        self.bytes += u64::from(bytes);
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Part> {
        self.indexes.iter().find(|(known, _)| known == key).map(|(_, index)| index)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }
}
