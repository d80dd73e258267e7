//! Incompressible record values, which depend only on the seed.

use bytes::Bytes;
use duramen_env::{Random, SeededRandom};

/// Size of the pool: larger than a compressor's window, so that it finds no repetitions.
const POOL_BYTES: usize = 8 << 20;

/// A pool of values that are used in turn.
#[derive(Clone, Debug)]
pub(super) struct Payloads {
    pool: Bytes,
    size: usize,
    next: usize,
}

impl Payloads {
    /// Creates values of the given size.
    pub(super) fn new(seed: u64, size: usize) -> Self {
        let mut pool = vec![0; POOL_BYTES.max(size)];
        SeededRandom::new(seed).fill(&mut pool);
        Self { pool: pool.into(), size, next: 0 }
    }

    /// Returns the same pool for one of several concurrent users. Each of them starts at a
    /// different position.
    pub(super) fn part(&self, number: usize, parts: usize) -> Self {
        let values = self.pool.len() / self.size.max(1);
        let next = values * number / parts.max(1) * self.size;
        Self { pool: self.pool.clone(), size: self.size, next }
    }

    /// Returns the next value.
    pub(super) fn next(&mut self) -> Bytes {
        if self.next + self.size > self.pool.len() {
            self.next = 0;
        }
        let value = self.pool.slice(self.next..self.next + self.size);
        self.next += self.size;
        value
    }

    /// Returns the next value, with a number in its first eight bytes.
    pub(super) fn next_numbered(&mut self, number: u64) -> Bytes {
        let mut value = self.next().to_vec();
        if let Some((head, _)) = value.split_first_chunk_mut() {
            *head = number.to_le_bytes();
        }
        value.into()
    }
}

/// Returns the number in the first eight bytes of a value.
pub(super) fn number_of(value: &[u8]) -> Option<u64> {
    value.split_first_chunk().map(|(head, _)| u64::from_le_bytes(*head))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_depend_only_on_the_seed() {
        let (mut one, mut other) = (Payloads::new(1, 1000), Payloads::new(1, 1000));
        let first = one.next();
        assert_eq!((first.len(), &first), (1000, &other.next()));
        assert_ne!(first, one.next());
        assert_ne!(first, Payloads::new(2, 1000).next());
        let mut parts: Vec<_> = (0..4).map(|number| one.part(number, 4).next()).collect();
        assert_eq!(parts[0], first);
        parts.sort();
        parts.dedup();
        assert_eq!(parts.len(), 4);
        let mut last = Payloads::new(1, 9 << 20).part(6, 7);
        assert_eq!(last.next(), last.next(), "the pool contains only one value");
    }

    #[test]
    fn pool_wraps_around() {
        let mut values = Payloads::new(1, 3 << 20);
        let first = values.next();
        values.next();
        assert_eq!(values.next(), first);
        assert_eq!(Payloads::new(1, 9 << 20).next().len(), 9 << 20);
    }

    #[test]
    fn number_is_read_back() {
        let value = Payloads::new(1, 8).next_numbered(77);
        assert_eq!((value.len(), number_of(&value)), (8, Some(77)));
        assert_eq!(number_of(b"short"), None);
    }
}
