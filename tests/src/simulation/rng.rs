//! Random choices. Every part of a simulation has its own generator, so that additional draws in
//! one part do not affect the others.

use std::ops::RangeInclusive;

use duramen_env::{Random as _, SeededRandom};

/// A random generator.
pub(super) struct Rng {
    random: SeededRandom,
}

impl Rng {
    /// Creates the generator of one part for a seed.
    pub(super) fn new(seed: u64, part: u64) -> Self {
        // Similar seeds must not result in similar generators.
        let mixed = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17) ^ part;
        Self { random: SeededRandom::new(mixed.wrapping_mul(0xd134_2543_de82_ef95)) }
    }

    /// Returns a number in the range.
    pub(super) fn of(&self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.random.below(range.end() - range.start() + 1)
    }

    /// Returns an index for a list of this length.
    pub(super) fn place(&self, len: usize) -> usize {
        let len = u64::try_from(len).unwrap_or(u64::MAX);
        usize::try_from(self.random.below(len)).unwrap_or(0)
    }

    /// Returns an element of a non-empty list.
    pub(super) fn pick<T: Copy>(&self, list: &[T]) -> T {
        list[self.place(list.len())]
    }

    /// Returns `true` with this probability in percent.
    pub(super) fn percent(&self, chance: u64) -> bool {
        self.random.below(100) < chance
    }

    /// Shuffles a list.
    pub(super) fn shuffle<T>(&self, list: &mut [T]) {
        for at in (1..list.len()).rev() {
            list.swap(at, self.place(at + 1));
        }
    }
}
