//! Chooses the partition to ask next, so that topics supply messages by their weights.

use std::sync::Arc;

use duramen_record::partition_for_key;
use duramen_types::PartitionId;

use super::message::Place;
use crate::limits;

/// The cost of one message of a topic with weight 1.
const MESSAGE_COST: u64 = 1 << 20;

/// Asks the topic with the lowest cost. Requested messages count even if the topic does not have
/// them, so an idle topic accumulates no credit.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    topics: Vec<Share>,
}

/// A topic in the rotation.
#[derive(Debug)]
pub(super) struct Share {
    topic: Arc<str>,
    weight: u8,
    partitions: u32,
    /// The partition that was asked last.
    partition: u32,
    /// Requested messages divided by the weight, relative to the other topics.
    cost: u64,
}

impl Share {
    /// `random` makes different clients start with different topics and partitions.
    pub(super) fn new(topic: Arc<str>, weight: u32, partitions: u32, random: u64) -> Self {
        let weight = u8::try_from(weight).unwrap_or(u8::MAX).max(1);
        let partition = u32::try_from(random >> 33).unwrap_or(0);
        let cost = random % MESSAGE_COST / u64::from(weight);
        Self { topic, weight, partitions: partitions.max(1), partition, cost }
    }
}

impl Rotation {
    /// Replaces the topics. Known topics keep their turn.
    pub(super) fn update(&mut self, mut topics: Vec<Share>) {
        for new in &mut topics {
            if let Some(old) = self.topics.iter().find(|old| old.topic == new.topic) {
                (new.partition, new.cost) = (old.partition, old.cost);
            }
        }
        self.topics = topics;
    }

    /// Returns the partition of a key in the only topic.
    pub(super) fn home(&self, key: &[u8]) -> Option<Place> {
        let share = self.topics.first()?;
        let partition = partition_for_key(key, share.partitions);
        Some(Place { partition, topic: Arc::clone(&share.topic) })
    }

    /// Returns the next partition and the number of messages to request. With several topics, that
    /// number may be reduced from `wanted` to `least`, so that their messages alternate.
    pub(super) fn next(&mut self, wanted: usize, least: usize) -> Option<(Place, usize)> {
        let heaviest = usize::from(self.topics.iter().map(|share| share.weight).max()?);
        let is_alone = self.topics.len() == 1;
        let share = self.topics.iter_mut().min_by_key(|share| share.cost)?;
        let turn = limits::TURN_MESSAGES * usize::from(share.weight) / heaviest;
        let count = if is_alone { wanted } else { wanted.min(turn.max(least)) };
        let lowest = share.cost;
        share.cost += count as u64 * MESSAGE_COST / u64::from(share.weight);
        share.partition = (share.partition + 1) % share.partitions;
        let partition = PartitionId::new(share.partition);
        let place = Place { partition, topic: Arc::clone(&share.topic) };
        self.topics.iter_mut().for_each(|share| share.cost -= lowest);
        Some((place, count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_follow_the_weights_whatever_the_size_of_the_calls() {
        let mut rotation = Rotation::default();
        let (mut high, mut low) = (0, 0_usize);
        for wanted in [1, 5_000, 7].into_iter().cycle().take(300) {
            let topics = [("high", 8, 1), ("low", 1, 5)];
            rotation.update(topics.map(|it| Share::new(it.0.into(), it.1, it.2, 0)).into());
            let (place, count) = rotation.next(wanted, 1).unwrap();
            *(if &*place.topic == "high" { &mut high } else { &mut low }) += count;
            assert!((8 * low).abs_diff(high) <= limits::TURN_MESSAGES, "{high} and {low}");
        }
        assert!(low > 100);
    }

    #[test]
    fn partitions_of_a_single_topic_take_turns_with_full_calls() {
        let mut rotation = Rotation::default();
        rotation.update(vec![Share::new("t".into(), 1, 3, 0)]);
        for partition in [1, 2, 0, 1] {
            assert_eq!(rotation.next(900, 1), Some((Place::new("t", partition), 900)));
        }
    }
}
