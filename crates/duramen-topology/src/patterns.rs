//! Finds the patterns that match a routing key: `*` is one word, and `#` any number of words.
//!
//! The ordered map of patterns serves as a trie. The search extends a prefix by one word at a time,
//! and only while some pattern starts with it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The first words of a pattern, and how many words of the key they match.
type Position<'a> = (&'a str, usize);

pub(crate) struct Search<'a, T> {
    patterns: &'a BTreeMap<String, T>,
    words: Vec<&'a str>,
    /// Each step adds only later positions, so none is visited twice. `None` before the first step.
    pending: Option<BTreeSet<Position<'a>>>,
    buffer: String,
}

impl<'a, T> Search<'a, T> {
    pub(crate) fn new(patterns: &'a BTreeMap<String, T>, key: &'a str) -> Self {
        let words = key.split('.').skip(usize::from(key.is_empty())).collect();
        Self { patterns, words, pending: None, buffer: String::new() }
    }

    /// Adds the positions that have one more word than the buffer, which is empty or ends in a dot.
    fn extend(&mut self, matched: usize) {
        let (start, word) = (self.buffer.len(), self.words.get(matched).copied());
        let single = word.into_iter().flat_map(|word| [(word, 1), ("*", 1)]);
        for (word, count) in single.chain([("#", 0)]) {
            self.buffer.truncate(start);
            self.buffer.push_str(word);
            let from = (Bound::Included(self.buffer.as_str()), Bound::Unbounded);
            let next = self.patterns.range::<str, _>(from).next();
            if let Some((pattern, _)) = next.filter(|it| it.0.starts_with(&self.buffer)) {
                let position = (&pattern[..self.buffer.len()], matched + count);
                self.pending.get_or_insert_default().insert(position);
            }
        }
    }
}

impl<'a, T> Iterator for Search<'a, T> {
    type Item = Option<&'a T>;

    fn next(&mut self) -> Option<Self::Item> {
        let Some(pending) = &mut self.pending else {
            self.pending = Some(BTreeSet::new());
            self.extend(0);
            // The empty pattern has no words.
            return Some(self.words.is_empty().then(|| self.patterns.get("")).flatten());
        };
        let (prefix, matched) = pending.pop_first()?;
        let is_complete = matched == self.words.len();
        if !is_complete && prefix.rsplit('.').next() == Some("#") {
            pending.insert((prefix, matched + 1));
        }
        prefix.clone_into(&mut self.buffer);
        self.buffer.push('.');
        self.extend(matched);
        Some(is_complete.then(|| self.patterns.get(prefix)).flatten())
    }
}
