//! Decides on which nodes the replicas of new partitions are placed.
//!
//! Each replica goes to the node with the fewest replicas that does not have the partition yet,
//! preferably in a rack that does not have it either. The seed decides between equal nodes, so that
//! the partitions of a node are spread over all others. The preferred leader of a partition is the
//! replica on the node with the fewest preferred leaders. Remaining imbalances are corrected
//! afterwards.

use std::collections::{BTreeMap, VecDeque};

use duramen_types::NodeId;

/// A node that can receive replicas, with its current load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node.
    pub node: NodeId,
    /// The node's rack. Each node without one counts as a separate rack.
    pub rack: String,
    /// The number of replicas on the node.
    pub replicas: u64,
    /// The number of these replicas that are preferred leaders.
    pub leaders: u64,
    /// Whether to use the node only if there are not enough others, because it appears to be down.
    pub avoid: bool,
    /// The largest number of replicas that the node can have; 0 if unknown.
    pub replicas_max: u64,
}

impl Candidate {
    /// Whether the node would exceed its limit with this many additional replicas.
    pub(crate) const fn is_overfull(&self, more: u64) -> bool {
        self.replicas_max > 0 && self.replicas + more > self.replicas_max
    }
}

/// Places the replicas of new partitions and updates the candidates. The first replica of each
/// partition is its preferred leader. If there are fewer candidates than `replication_factor`, each
/// partition gets fewer replicas.
#[must_use]
pub fn place(
    candidates: &mut [Candidate],
    partitions: u32,
    replication_factor: u32,
    seed: u64,
) -> Vec<Vec<NodeId>> {
    let mut placed: Vec<Vec<usize>> = (0..partitions)
        .map(|partition| {
            choose(candidates, Vec::new(), replication_factor, mix(seed, partition.into()))
        })
        .collect();
    for replicas in &mut placed {
        lead(candidates, replicas);
    }
    while even_out_leaders(candidates, &mut placed) {}
    let nodes = |replicas: Vec<usize>| replicas.into_iter().map(|at| candidates[at].node).collect();
    placed.into_iter().map(nodes).collect()
}

/// Chooses nodes for `more` further replicas of a partition that has replicas on the nodes `held`.
/// Returns `None` if there are not enough live nodes with room.
pub(crate) fn place_more(
    candidates: &mut [Candidate],
    held: &[NodeId],
    more: usize,
    seed: u64,
) -> Option<Vec<NodeId>> {
    let held: Vec<usize> =
        (0..candidates.len()).filter(|at| held.contains(&candidates[*at].node)).collect();
    let count = held.len();
    let wanted = u32::try_from(count + more).ok()?;
    let chosen = choose(candidates, held, wanted, seed);
    let new: Vec<&Candidate> = chosen[count..].iter().map(|at| &candidates[*at]).collect();
    let is_usable = |new: &&Candidate| !new.avoid && !new.is_overfull(0);
    (new.len() == more && new.iter().all(is_usable))
        .then(|| new.iter().map(|new| new.node).collect())
}

/// Chooses nodes for one partition until it has `replication_factor` of them.
fn choose(
    candidates: &mut [Candidate],
    mut chosen: Vec<usize>,
    replication_factor: u32,
    seed: u64,
) -> Vec<usize> {
    for _ in chosen.len()..usize::try_from(replication_factor).unwrap_or(usize::MAX) {
        let best = (0..candidates.len()).filter(|at| !chosen.contains(at)).min_by_key(|at| {
            let candidate = &candidates[*at];
            let shares_rack = !candidate.rack.is_empty()
                && chosen.iter().any(|other| candidates[*other].rack == candidate.rack);
            let tie = mix(seed, candidate.node.get());
            (candidate.is_overfull(1), candidate.avoid, shares_rack, candidate.replicas, tie)
        });
        let Some(best) = best else { break };
        candidates[best].replicas += 1;
        chosen.push(best);
    }
    chosen
}

/// Moves the replica to the front whose node has the fewest preferred leaders.
fn lead(candidates: &mut [Candidate], replicas: &mut [usize]) {
    let leader = (0..replicas.len()).min_by_key(|at| {
        let candidate = &candidates[replicas[*at]];
        (candidate.avoid, candidate.leaders, *at)
    });
    if let Some(leader) = leader {
        candidates[replicas[leader]].leaders += 1;
        replicas.swap(0, leader);
    }
}

/// Moves one preferred leader to a node that has at least two fewer, if necessary through other
/// nodes (an augmenting path). Returns `false` if the leaders are balanced.
fn even_out_leaders(candidates: &mut [Candidate], placed: &mut [Vec<usize>]) -> bool {
    let live = candidates.iter().filter(|candidate| !candidate.avoid);
    let fewest = live.map(|candidate| candidate.leaders).min().unwrap_or(u64::MAX);
    for from in 0..candidates.len() {
        if candidates[from].leaders < fewest.saturating_add(2) {
            continue;
        }
        // For each reached candidate, the partition whose leadership would move to it, and the
        // previous leader.
        let mut reached: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
        let mut next = VecDeque::from([from]);
        while let Some(at) = next.pop_front() {
            if candidates[at].leaders + 2 <= candidates[from].leaders {
                let mut to = at;
                while to != from {
                    let (partition, leader) = reached[&to];
                    move_leader(&mut placed[partition], to);
                    to = leader;
                }
                candidates[from].leaders -= 1;
                candidates[at].leaders += 1;
                return true;
            }
            for (partition, replicas) in placed.iter().enumerate() {
                if replicas.first() != Some(&at) {
                    continue;
                }
                for other in &replicas[1..] {
                    if *other != from && !candidates[*other].avoid && !reached.contains_key(other) {
                        reached.insert(*other, (partition, at));
                        next.push_back(*other);
                    }
                }
            }
        }
    }
    false
}

fn move_leader(replicas: &mut [usize], to: usize) {
    if let Some(at) = replicas.iter().position(|replica| *replica == to) {
        replicas.swap(0, at);
    }
}

/// Mixes two numbers with the finalizer of `SplitMix64` (Steele, Lea, Flood 2014).
pub(crate) fn mix(seed: u64, number: u64) -> u64 {
    let mut x = seed ^ number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn candidates(nodes: u64) -> Vec<Candidate> {
        (1..=nodes)
            .map(|node| Candidate {
                node: NodeId::new(node),
                rack: String::new(),
                replicas: 0,
                leaders: 0,
                avoid: false,
                replicas_max: 0,
            })
            .collect()
    }

    fn spread(values: impl Iterator<Item = u64> + Clone) -> u64 {
        values.clone().max().unwrap_or(0) - values.min().unwrap_or(0)
    }

    proptest! {
        #[test]
        fn replicas_and_leaders_are_spread_evenly(
            nodes in 1..12u64,
            factor in 1..6u32,
            partitions in 1..200u32,
            seed: u64,
        ) {
            let factor = factor.min(u32::try_from(nodes).unwrap());
            let mut candidates = candidates(nodes);
            let placed = place(&mut candidates, partitions, factor, seed);
            prop_assert_eq!(placed.len(), partitions as usize);
            for replicas in &placed {
                let distinct: BTreeSet<_> = replicas.iter().collect();
                prop_assert_eq!(distinct.len(), factor as usize);
            }
            prop_assert!(spread(candidates.iter().map(|c| c.replicas)) <= 1);
            prop_assert!(spread(candidates.iter().map(|c| c.leaders)) <= 1);
        }

        #[test]
        fn placement_depends_only_on_the_seed(seed: u64, partitions in 1..50u32) {
            let place = || place(&mut candidates(5), partitions, 3, seed);
            prop_assert_eq!(place(), place());
        }

        #[test]
        fn replicas_are_in_different_racks_if_possible(seed: u64, partitions in 1..50u32) {
            let mut candidates = candidates(6);
            for (at, candidate) in candidates.iter_mut().enumerate() {
                candidate.rack = format!("rack-{}", at % 3);
            }
            for replicas in place(&mut candidates, partitions, 3, seed) {
                let racks: BTreeSet<u64> = replicas.iter().map(|n| (n.get() - 1) % 3).collect();
                prop_assert_eq!(racks.len(), 3);
            }
        }
    }

    #[test]
    fn dead_node_is_only_used_if_necessary() {
        let mut four = candidates(4);
        four[1].avoid = true;
        for replicas in place(&mut four, 20, 3, 1) {
            assert!(!replicas.contains(&NodeId::new(2)));
        }
        let mut three = candidates(3);
        three[1].avoid = true;
        for replicas in place(&mut three, 20, 3, 1) {
            assert_eq!(replicas.len(), 3);
            assert_ne!(replicas[0], NodeId::new(2), "a dead node is not a preferred leader");
        }
    }

    #[test]
    fn new_node_gets_more_replicas() {
        let mut candidates = candidates(3);
        candidates[0].replicas = 10;
        candidates[1].replicas = 10;
        for replicas in place(&mut candidates, 10, 1, 1) {
            assert_eq!(replicas, [NodeId::new(3)]);
        }
    }

    #[test]
    fn partitions_of_a_node_are_spread_over_all_others() {
        let placed = place(&mut candidates(6), 60, 3, 7);
        let sets: BTreeSet<BTreeSet<NodeId>> =
            placed.into_iter().map(|replicas| replicas.into_iter().collect()).collect();
        assert!(sets.len() > 6, "{} sets", sets.len());
    }
}
