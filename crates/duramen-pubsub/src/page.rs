//! Pages of lists. The token of the next page is the last name of the previous one.

use prost::Message;

use crate::limits;

/// A page that is being filled in the order of the names.
pub(crate) struct Page<T> {
    items: Vec<T>,
    items_max: usize,
    bytes: usize,
    last: String,
    has_more: bool,
}

impl<T: Message> Page<T> {
    pub(crate) fn new(size: i32, token: &str) -> Self {
        let size = usize::try_from(size).ok().filter(|size| *size > 0).unwrap_or(usize::MAX);
        let items_max = size.min(limits::PAGE_ITEMS_MAX);
        Self { items: Vec::new(), items_max, bytes: 0, last: token.to_owned(), has_more: false }
    }

    /// Adds an item unless it belongs to an earlier or a later page.
    pub(crate) fn offer(&mut self, name: &str, item: impl FnOnce() -> Option<T>) {
        if self.has_more || name <= self.last.as_str() {
            return;
        }
        let Some(item) = item() else { return };
        if self.items.len() == self.items_max || self.bytes >= limits::PAGE_BYTES {
            self.has_more = true;
        } else {
            self.bytes += item.encoded_len();
            self.items.push(item);
            name.clone_into(&mut self.last);
        }
    }

    /// Returns the items and the token of the next page, which is empty at the end.
    pub(crate) fn finish(self) -> (Vec<T>, String) {
        (self.items, if self.has_more { self.last } else { String::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(size: i32, count: usize, item_bytes: usize) -> Vec<usize> {
        let (mut sizes, mut token) = (Vec::new(), String::new());
        while sizes.is_empty() || !token.is_empty() {
            let mut page = Page::new(size, &token);
            (0..count)
                .for_each(|n| page.offer(&format!("{n:05}"), || Some("x".repeat(item_bytes))));
            let (items, next) = page.finish();
            sizes.push(items.len());
            token = next;
        }
        sizes
    }

    #[test]
    fn pages_are_limited_in_items_and_bytes() {
        assert_eq!(sizes(2, 4, 1), [2, 2]);
        for size in [-1, 0, i32::MAX] {
            assert_eq!(sizes(size, limits::PAGE_ITEMS_MAX + 1, 1), [limits::PAGE_ITEMS_MAX, 1]);
        }
        assert_eq!(sizes(0, 3, limits::PAGE_BYTES / 2), [2, 1]);
    }

    #[test]
    fn names_without_an_item_cause_no_empty_page() {
        let mut page = Page::new(1, "");
        page.offer("a", || Some("a".to_owned()));
        page.offer("b", || None);
        assert_eq!(page.finish().1, "");
    }
}
