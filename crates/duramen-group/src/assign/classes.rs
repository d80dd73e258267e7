//! Combines topics with the same subscribers, without listing every subscriber of every topic.
//!
//! Members are identified by their index in the input.

use std::collections::{BTreeMap, VecDeque};

use duramen_types::TopicId;

use super::AssignInput;

/// The subscribers of a topic. No member occurs twice.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Readers {
    /// The indexes of the matching patterns.
    patterns: Vec<usize>,
    /// The members that subscribe only by name.
    named: Vec<usize>,
}

/// The members of each pattern.
pub(super) struct PatternMembers(Vec<VecDeque<usize>>);

/// The topics of each set of subscribers.
pub(super) type Classes = BTreeMap<Readers, Vec<TopicId>>;

/// Divides the subscribed topics into classes.
pub(super) fn classes(input: &AssignInput<'_>) -> (Classes, PatternMembers) {
    let mut readers: BTreeMap<TopicId, Readers> = BTreeMap::new();
    let mut patterns = BTreeMap::new();
    for (place, member) in input.members.values().enumerate() {
        for topic in member.named.iter().filter(|topic| !member.matches(**topic)) {
            readers.entry(*topic).or_default().named.push(place);
        }
        if let Some((text, topics)) = member.pattern {
            patterns.entry(text).or_insert((topics, VecDeque::new())).1.push_back(place);
        }
    }
    for (index, (topics, _)) in patterns.values().enumerate() {
        topics.iter().for_each(|topic| readers.entry(*topic).or_default().patterns.push(index));
    }
    let mut classes = Classes::new();
    for (topic, readers) in readers {
        classes.entry(readers).or_default().push(topic);
    }
    (classes, PatternMembers(patterns.into_values().map(|(_, members)| members).collect()))
}

impl PatternMembers {
    /// Returns the number of subscribers.
    pub(super) fn count(&self, readers: &Readers) -> usize {
        let patterns = readers.patterns.iter().filter_map(|index| self.0.get(*index));
        readers.named.len() + patterns.map(VecDeque::len).sum::<usize>()
    }

    /// Returns all subscribers by name, and about `wanted` subscribers by pattern. Successive calls
    /// take the members of a pattern in turn.
    pub(super) fn sample(&mut self, readers: &Readers, wanted: usize) -> Vec<usize> {
        let (count, mut sample) = (self.count(readers), readers.named.clone());
        for index in &readers.patterns {
            let Some(members) = self.0.get_mut(*index) else { continue };
            let share = (members.len() * wanted.min(count)).div_ceil(count);
            sample.extend(members.iter().take(share));
            members.rotate_left(share);
        }
        sample
    }
}
