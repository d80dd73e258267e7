//! An ordered map for offsets, which are mostly consecutive.
//!
//! Neighboring offsets share a chunk. That makes the tree small, and a clone copies only the chunks
//! that change afterwards, so a checkpoint of a million messages does not delay the next append.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use duramen_types::Offset;

const CHUNK_OFFSETS: u64 = u64::BITS as u64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OffsetMap<T> {
    /// The chunks by their first possible offset. None is empty.
    chunks: BTreeMap<u64, Chunk<T>>,
    len: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Chunk<T> {
    /// One bit for each offset that has a value.
    present: u64,
    values: Arc<VecDeque<T>>,
}

impl<T> Default for OffsetMap<T> {
    fn default() -> Self {
        Self { chunks: BTreeMap::new(), len: 0 }
    }
}

impl<T: Clone> OffsetMap<T> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get(&self, offset: Offset) -> Option<&T> {
        let (base, bit) = split(offset);
        let chunk = self.chunks.get(&base)?;
        chunk.values.get(chunk.find(bit).ok()?)
    }

    pub(crate) fn get_mut(&mut self, offset: Offset) -> Option<&mut T> {
        let (base, bit) = split(offset);
        let chunk = self.chunks.get_mut(&base)?;
        let place = chunk.find(bit).ok()?;
        Arc::make_mut(&mut chunk.values).get_mut(place)
    }

    pub(crate) fn insert(&mut self, offset: Offset, value: T) {
        let (base, bit) = split(offset);
        let empty = || Chunk { present: 0, values: Arc::default() };
        let chunk = self.chunks.entry(base).or_insert_with(empty);
        let (found, values) = (chunk.find(bit), Arc::make_mut(&mut chunk.values));
        match found {
            Ok(place) => return values[place] = value,
            Err(place) if place == values.len() => values.push_back(value),
            Err(place) => values.insert(place, value),
        }
        chunk.present |= bit;
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, offset: Offset) -> Option<T> {
        let (base, bit) = split(offset);
        let chunk = self.chunks.get_mut(&base)?;
        let (place, values) = (chunk.find(bit).ok()?, Arc::make_mut(&mut chunk.values));
        let value = if place == 0 { values.pop_front() } else { values.remove(place) };
        chunk.present &= !bit;
        self.len -= 1;
        if values.is_empty() {
            self.chunks.remove(&base);
        } else if size_of::<T>() > 0 && values.len() * 8 <= values.capacity() {
            // A single dead letter must not keep the memory of its finished neighbors.
            values.shrink_to_fit();
        }
        value
    }

    pub(crate) fn first(&self) -> Option<Offset> {
        let (base, chunk) = self.chunks.first_key_value()?;
        Some(Offset::new(base + u64::from(chunk.present.trailing_zeros())))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Offset, &T)> {
        self.starting_at(Offset::ZERO)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.chunks.values().flat_map(|chunk| chunk.values.iter())
    }

    pub(crate) fn starting_at(&self, first: Offset) -> impl Iterator<Item = (Offset, &T)> {
        let all = self.chunks.range(split(first).0..).flat_map(|(base, chunk)| {
            let mut left = chunk.present;
            chunk.values.iter().map(move |value| {
                let offset = Offset::new(base + u64::from(left.trailing_zeros()));
                left &= left - 1;
                (offset, value)
            })
        });
        all.skip_while(move |(offset, _)| *offset < first)
    }
}

#[cfg(test)]
impl<T: Clone> FromIterator<(Offset, T)> for OffsetMap<T> {
    fn from_iter<I: IntoIterator<Item = (Offset, T)>>(items: I) -> Self {
        let mut map = Self::default();
        items.into_iter().for_each(|(offset, value)| map.insert(offset, value));
        map
    }
}

impl<T> Chunk<T> {
    /// Returns the place of an offset's value, or the place at which it would be inserted.
    const fn find(&self, bit: u64) -> Result<usize, usize> {
        let place = (self.present & (bit - 1)).count_ones() as usize;
        if self.present & bit == 0 { Err(place) } else { Ok(place) }
    }
}

/// Returns the first offset of an offset's chunk, and its bit there.
const fn split(offset: Offset) -> (u64, u64) {
    let within = offset.get() % CHUNK_OFFSETS;
    (offset.get() - within, 1 << within)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn map_behaves_like_a_tree_and_its_clones_do_not_change(steps: Vec<(i8, Option<u8>)>) {
            let (mut map, mut tree) = (OffsetMap::default(), BTreeMap::new());
            for (number, value) in steps {
                let offset = Offset::new(i64::from(number).cast_unsigned());
                let (clone, before) = (map.clone(), tree.clone());
                if let Some(value) = value {
                    map.insert(offset, value);
                    tree.insert(offset, value);
                } else {
                    assert_eq!(map.remove(offset), tree.remove(&offset));
                }
                assert_eq!(map.get(offset), tree.get(&offset));
                assert_eq!((map.len(), map.first()), (tree.len(), tree.keys().next().copied()));
                assert!(map.starting_at(offset).eq(tree.range(offset..).map(|(at, it)| (*at, it))));
                assert!(clone.values().eq(before.values()));
            }
        }
    }
}
