//! Assigns ranges of adjacent partitions, with the same numbers in all topics for each member.

use super::classes::classes;
use super::{AssignInput, Assignment, Assignor, Racks};

/// Assigns a range of a topic's partitions to each subscriber, ordered by instance id and member
/// id. Topics with the same number of partitions and the same subscribers are divided in the same
/// way, so that each member gets the same partitions of all of them, as needed for joins. Neither
/// movements nor racks are considered. If the division has a remainder, the first members get more.
#[derive(Clone, Copy, Debug, Default)]
pub struct Range;

impl Assignor for Range {
    fn name(&self) -> &'static str {
        "range"
    }

    fn assign(&self, input: &AssignInput<'_>, _racks: &Racks) -> Assignment {
        let mut given = vec![Vec::new(); input.members.len()];
        let mut rank: Vec<_> = input
            .members
            .iter()
            .enumerate()
            .map(|(place, (id, member))| (member.instance.is_none(), member.instance, *id, place))
            .collect();
        rank.sort_unstable();
        let mut ranks = vec![0_usize; rank.len()];
        for (at, (_, _, _, place)) in rank.into_iter().enumerate() {
            if let Some(rank) = ranks.get_mut(place) {
                *rank = at;
            }
        }
        let (classes, mut patterns) = classes(input);
        for (readers, topics) in classes {
            let mut readers = patterns.sample(&readers, usize::MAX);
            readers.sort_by_key(|place| ranks.get(*place).copied());
            for topic in topics {
                let mut partitions = input.partitions_of(topic);
                let count = input.partitions.get(&topic).copied().unwrap_or(0) as usize;
                let (base, rest) = (count / readers.len().max(1), count % readers.len().max(1));
                for (at, place) in readers.iter().enumerate().take(count) {
                    let size = base + usize::from(at < rest);
                    if let Some(given) = given.get_mut(*place) {
                        given.extend(partitions.by_ref().take(size));
                    }
                }
            }
        }
        input.named(given)
    }
}
