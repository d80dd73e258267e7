//! A list that can grow while other threads use its items, without a lock.

use std::sync::OnceLock;

/// A chain with one part for each time that the list has grown.
#[derive(Debug)]
pub(super) struct Growing<T> {
    /// The number of items in earlier parts.
    first: u32,
    /// The number of items in this part and earlier ones.
    end: u32,
    items: Vec<T>,
    next: OnceLock<Box<Self>>,
}

impl<T> Growing<T> {
    pub(super) fn new(count: u32, create: impl Fn() -> T) -> Self {
        Self::part(0, count, create)
    }

    fn part(first: u32, end: u32, create: impl Fn() -> T) -> Self {
        Self { first, end, items: (first..end).map(|_| create()).collect(), next: OnceLock::new() }
    }

    /// Adds items until there are at least `count`.
    pub(super) fn grow(&self, count: u32, create: impl Fn() -> T) {
        let mut part = self;
        while part.end < count {
            part = part.next.get_or_init(|| Box::new(Self::part(part.end, count, &create)));
        }
    }

    pub(super) fn count(&self) -> u32 {
        self.parts().last().unwrap_or(self).end
    }

    pub(super) fn get(&self, place: u32) -> Option<&T> {
        let part = self.parts().find(|part| place < part.end)?;
        part.items.get((place - part.first) as usize)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        (0..self.count()).filter_map(|place| self.get(place))
    }

    fn parts(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |part| part.next.get().map(Box::as_ref))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_keeps_its_items_and_never_shrinks() {
        let list = Growing::new(2, || 'a');
        for (count, item) in [(3, 'b'), (1, 'c'), (3, 'd'), (5, 'e')] {
            list.grow(count, || item);
        }
        assert_eq!(list.iter().collect::<String>(), "aabee");
        assert_eq!((list.count(), list.get(5)), (5, None));
    }
}
