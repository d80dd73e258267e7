//! The offset of the last record of each key, in a table of fixed size.
//!
//! A key is represented by its SipHash of 128 bits. The secret is drawn for each table, so clients
//! cannot choose keys that collide. Among 2⁴⁰ records, the chance of any collision is below 2⁻⁶⁴.

use duramen_types::Offset;
use siphasher::sip128::SipHasher24;

/// The two halves of a hash, and the offset after the key's last record; 0 if the slot is free.
type Slot = [u64; 3];

/// The memory for one key, with its part of the free slots.
pub(super) const KEY_BYTES: usize = size_of::<Slot>() * 5 / 4;

/// A hash table with linear probing. It is never more than 80 % full.
pub(super) struct LastOffsets {
    hasher: SipHasher24,
    slots: Vec<Slot>,
    /// The number of further keys that fit.
    room: usize,
}

impl LastOffsets {
    pub(super) fn new(keys_max: usize, secret: &[u8; 16]) -> Self {
        let slots = vec![[0; 3]; keys_max + keys_max / 4 + 1];
        Self { hasher: SipHasher24::new_with_key(secret), slots, room: keys_max }
    }

    /// Records the next record of a key. Returns `false` if the key is new and the table is full.
    pub(super) fn insert(&mut self, key: &[u8], offset: Offset) -> bool {
        let (at, [high, low]) = self.find(key);
        if self.slots[at][2] == 0 {
            let Some(room) = self.room.checked_sub(1) else { return false };
            self.room = room;
        }
        self.slots[at] = [high, low, offset.next().get()];
        true
    }

    /// Whether the key has a record after this offset.
    pub(super) fn has_later(&self, key: &[u8], offset: Offset) -> bool {
        self.slots[self.find(key).0][2] > offset.next().get()
    }

    /// Returns the key's slot or the free one for it, and the key's hash.
    fn find(&self, key: &[u8]) -> (usize, [u64; 2]) {
        let hash: [u64; 2] = self.hasher.hash(key).as_u64().into();
        let mut at = usize::try_from(hash[0] % self.slots.len() as u64).unwrap_or(0);
        while self.slots[at][2] != 0 && self.slots[at][..2] != hash {
            at = if at + 1 == self.slots.len() { 0 } else { at + 1 };
        }
        (at, hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::COMPACTION_KEYS_MAX;

    #[test]
    fn full_table_rejects_only_new_keys() {
        let mut table = LastOffsets::new(1_000, &[7; 16]);
        let mut insert = |key: u64, offset| table.insert(&key.to_le_bytes(), Offset::new(offset));
        assert!((0..1_000).all(|key| insert(key, key)));
        assert!(!insert(1_000, 1_000));
        assert!(insert(0, 1_001));
        let has_later = |key: u64, offset| table.has_later(&key.to_le_bytes(), Offset::new(offset));
        assert!((1..1_000).all(|key| has_later(key, key - 1) && !has_later(key, key)));
        assert!(has_later(0, 1_000) && !has_later(0, 1_001) && !has_later(1_000, 0));
    }

    #[test]
    fn largest_table_has_120_mebibytes() {
        let table = LastOffsets::new(COMPACTION_KEYS_MAX, &[7; 16]);
        assert_eq!(size_of_val(&table.slots[..]) >> 20, 120);
    }
}
