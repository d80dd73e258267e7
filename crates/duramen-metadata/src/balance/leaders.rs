//! Balances the preferred leaders. A preference may travel through several nodes, each of which
//! receives one partition and passes on another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::layout::{Layout, Move};
use crate::limits::{BALANCE_STOP_PERCENT, PREFERRED_LEADERS_MAX};

/// For each holder, the partitions that it could pass to each other holder.
type Offers = Vec<BTreeMap<usize, BTreeSet<usize>>>;

pub(super) fn plan(layout: &Layout<'_>) -> Vec<Move> {
    let Layout { holders, movable } = layout;
    let mut offers: Offers = vec![BTreeMap::new(); holders.len()];
    for (at, partition) in movable.iter().enumerate() {
        for to in partition.holders[1..].iter().filter(|to| holders[**to].room_bytes > 0) {
            offers[partition.holders[0]].entry(*to).or_default().insert(at);
        }
    }
    let band = layout.leader_band(BALANCE_STOP_PERCENT);
    let mut counts: Vec<i128> = holders.iter().map(|holder| holder.leaders).collect();
    let mut order: Vec<usize> = (0..holders.len()).collect();
    let mut moves = Vec::new();
    loop {
        order.sort_by_key(|at| -counts[*at]);
        let gain = |at: usize, more| band.excess(counts[at]) - band.excess(counts[at] + more);
        let found = order
            .iter()
            .find_map(|from| path(&offers, *from, |to| gain(*from, -1) + gain(to, 1) > 0));
        let Some(found) = found.filter(|it| moves.len() + it.len() <= PREFERRED_LEADERS_MAX) else {
            return moves;
        };
        for (from, to, at) in found {
            for offered in offers[from].values_mut() {
                offered.remove(&at);
            }
            counts[from] -= 1;
            counts[to] += 1;
            let (from, to) = (holders[from].node.id, holders[to].node.id);
            moves.push(Move { partition: movable[at].id, from, to, bytes: 0 });
        }
    }
}

/// Finds a shortest path to a goal. Each hop is a giver, a receiver and a partition.
fn path(
    offers: &Offers,
    start: usize,
    is_goal: impl Fn(usize) -> bool,
) -> Option<Vec<(usize, usize, usize)>> {
    let mut reached = BTreeSet::from([start]);
    let mut next = VecDeque::from([(start, Vec::new())]);
    while let Some((from, hops)) = next.pop_front() {
        for (to, offered) in &offers[from] {
            let Some(partition) = offered.first().filter(|_| reached.insert(*to)) else { continue };
            let hops = [&hops[..], &[(from, *to, *partition)]].concat();
            if is_goal(*to) {
                return Some(hops);
            }
            next.push_back((*to, hops));
        }
    }
    None
}
