//! The parsed rules that a node keeps.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_env::Random;
use duramen_env::panics::lock;

use super::Rules;
use crate::limits::{LOOKUP_WORK, PARSED_RULES_BYTES_MAX};

/// The work of finding that one rule has not changed.
const COMPARISON_WORK: usize = 8;

#[derive(Default)]
pub(crate) struct Cache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    rules: BTreeMap<String, Arc<Rules>>,
    queues: Vec<String>,
    bytes: usize,
}

impl Cache {
    /// Returns a queue's rules with these names and texts, and the work of finding or parsing them.
    pub(crate) fn get<'a>(
        &self,
        queue: &str,
        texts: impl Iterator<Item = (&'a str, &'a str)> + Clone,
        random: &dyn Random,
    ) -> (Arc<Rules>, usize) {
        let known = lock(&self.0).rules.get(queue).cloned();
        if let Some(rules) = known.filter(|it| it.has_texts(texts.clone())) {
            let work = LOOKUP_WORK + COMPARISON_WORK * rules.texts.len();
            return (rules, work);
        }
        let bytes: usize = texts.clone().map(|(_, text)| text.len()).sum();
        let rules = Arc::new(Rules::parse(texts));
        lock(&self.0).insert(queue, &rules, random);
        (rules, LOOKUP_WORK * bytes)
    }
}

impl Entries {
    /// Drops random entries when it is full. The oldest is the next that a large topic needs.
    fn insert(&mut self, queue: &str, rules: &Arc<Rules>, random: &dyn Random) {
        self.bytes += rules.memory_bytes;
        match self.rules.insert(queue.to_owned(), Arc::clone(rules)) {
            Some(old) => self.bytes -= old.memory_bytes,
            None => self.queues.push(queue.to_owned()),
        }
        while self.bytes > PARSED_RULES_BYTES_MAX {
            let place = usize::try_from(random.below(self.queues.len() as u64)).unwrap_or(0);
            let dropped = self.queues.swap_remove(place);
            self.bytes -= self.rules.remove(&dropped).map_or(0, |it| it.memory_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_drops_random_rules() {
        let rules =
            Arc::new(Rules { memory_bytes: PARSED_RULES_BYTES_MAX / 2, ..Rules::default() });
        let mut entries = Entries::default();
        for (queue, count) in [("a", 1), ("a", 1), ("b", 2), ("c", 2)] {
            entries.insert(queue, &rules, &duramen_env::SeededRandom::new(1));
            assert_eq!([entries.rules.len(), entries.queues.len()], [count; 2]);
            assert_eq!(entries.bytes, count * rules.memory_bytes);
        }
    }
}
