//! The parsed rules that all links of a node share.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use duramen_metadata::Queue;

use super::Rules;
use crate::limits::PARSED_RULES_BYTES_MAX;

/// Each change of a queue makes a new definition, so its address identifies its rules.
#[derive(Default)]
pub(crate) struct Cache {
    rules: BTreeMap<usize, Arc<Rules>>,
    /// These references keep the addresses from being reused.
    queues: Vec<Weak<Queue>>,
    bytes: usize,
}

impl Cache {
    pub(crate) fn get(&self, queue: &Arc<Queue>) -> Option<Arc<Rules>> {
        self.rules.get(&Arc::as_ptr(queue).addr()).cloned()
    }

    /// Drops random entries when it is full. The oldest is the next that a large topic needs.
    pub(crate) fn insert(
        &mut self,
        queue: &Arc<Queue>,
        rules: &Arc<Rules>,
        random: impl Fn() -> u64,
    ) {
        if self.rules.insert(Arc::as_ptr(queue).addr(), Arc::clone(rules)).is_none() {
            self.queues.push(Arc::downgrade(queue));
            self.bytes += rules.memory_bytes;
        }
        while self.bytes > PARSED_RULES_BYTES_MAX {
            let place = usize::try_from(random() % self.queues.len() as u64).unwrap_or(0);
            let dropped = self.queues.swap_remove(place);
            self.bytes -=
                self.rules.remove(&dropped.as_ptr().addr()).map_or(0, |it| it.memory_bytes);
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
        let queues = [(); 3].map(|()| Arc::new(Queue::default()));
        let mut cache = Cache::default();
        for queue in &queues {
            cache.insert(queue, &rules, || 4);
        }
        assert_eq!(queues.map(|it| cache.get(&it).is_some()), [true, false, true]);
    }
}
