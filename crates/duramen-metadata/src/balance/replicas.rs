//! Balances the replicas, by moves and exchanges between two nodes at a time.

use std::collections::BTreeSet;

use super::layout::{BYTES, Band, Layout, Load, Move, REPLICAS};
use crate::limits::BALANCE_STOP_PERCENT;

/// Partitions that are tried in exchange for one. The best in one measure may spoil another.
const PARTNERS: usize = 16;

/// The holder with more load, and the one with less.
type Pair = (usize, usize);

/// A partition that goes to the holder with less load, and perhaps one that comes back.
type Step = (usize, Option<usize>);

struct Search<'a, 'b> {
    layout: &'a mut Layout<'b>,
    bands: [Band; 3],
    /// For each holder, its partitions that this plan has not moved yet.
    held: Vec<BTreeSet<usize>>,
}

pub(super) fn plan(layout: &mut Layout<'_>, moves_max: usize) -> Vec<Vec<Move>> {
    let mut held = vec![BTreeSet::new(); layout.holders.len()];
    for (at, partition) in layout.movable.iter().enumerate() {
        for holder in &partition.holders {
            held[*holder].insert(at);
        }
    }
    let mut search = Search { bands: layout.bands(BALANCE_STOP_PERCENT), layout, held };
    let (mut steps, mut moves) = (Vec::new(), 0);
    while let Some(((from, to), (out, back))) = search.find() {
        let mut step = vec![search.take(out, (from, to))];
        step.extend(back.map(|back| search.take(back, (to, from))));
        moves += step.len();
        if moves > moves_max {
            break;
        }
        steps.push(step);
    }
    steps
}

impl Search<'_, '_> {
    /// Finds a step for the most important measure, between the nodes that differ most.
    fn find(&self) -> Option<(Pair, Step)> {
        let count = self.layout.holders.len();
        self.bands.iter().enumerate().find_map(|(measure, band)| {
            let is_out = |at: usize| band.excess(self.layout.holders[at].load[measure]) > 0;
            let mut pairs: Vec<Pair> = (0..count)
                .flat_map(|from| (0..count).map(move |to| (from, to)))
                .filter(|pair| self.gap(*pair, measure) > 1 && (is_out(pair.0) || is_out(pair.1)))
                .collect();
            pairs.sort_by_key(|pair| -self.gap(*pair, measure));
            pairs.into_iter().find_map(|pair| {
                let step = if measure == REPLICAS {
                    self.by_number(pair)
                } else {
                    self.by_weight(pair, measure)
                };
                Some((pair, step?))
            })
        })
    }

    fn gap(&self, (from, to): Pair, measure: usize) -> i128 {
        self.layout.holders[from].load[measure] - self.layout.holders[to].load[measure]
    }

    /// Chooses a partition of such a size that the bytes become equal together with the numbers.
    fn by_number(&self, pair: Pair) -> Option<Step> {
        let ideal = self.gap(pair, BYTES) / self.gap(pair, REPLICAS);
        let out = self
            .offers(pair)
            .min_by_key(|at| (self.layout.movable[*at].load[BYTES] - ideal).abs())?;
        Some((out, None)).filter(|step| self.improves(pair, *step, REPLICAS))
    }

    /// Chooses the move or exchange that comes closest to half of the gap.
    fn by_weight(&self, pair: Pair, measure: usize) -> Option<Step> {
        let gap = self.gap(pair, measure);
        let weight = |at: &usize| self.layout.movable[*at].load[measure];
        let mut backs: Vec<usize> = self.offers((pair.1, pair.0)).collect();
        backs.sort_by_key(weight);
        let steps = self.offers(pair).flat_map(|out| {
            let ideal = backs.partition_point(|back| weight(back) < weight(&out) - gap / 2);
            let nearest = backs[ideal.saturating_sub(PARTNERS / 2)..].iter().take(PARTNERS);
            [None].into_iter().chain(nearest.copied().map(Some)).map(move |back| (out, back))
        });
        // A step that changes little, or nearly reverses the gap, would only follow noise.
        let load = self.layout.holders[pair.0].load;
        let worthwhile = gap.min(load[measure] / load[REPLICAS].max(1)) / 8..=gap * 3 / 4;
        steps
            .filter(|step| worthwhile.contains(&self.shift(*step)[measure]))
            .filter(|step| self.improves(pair, *step, measure))
            .min_by_key(|step| ((self.shift(*step)[measure] - gap / 2).abs(), step.1.is_some()))
    }

    /// The partitions that may move. Each takes less than half of the room, so that it can grow.
    fn offers(&self, (from, to): Pair) -> impl Iterator<Item = usize> {
        let holders = &self.layout.holders;
        let replicas_max = i128::from(holders[to].node.replicas_max);
        let has_files = replicas_max == 0 || holders[to].load[REPLICAS] < replicas_max;
        self.held[from].iter().copied().filter(move |at| {
            let partition = &self.layout.movable[*at];
            let neighbors = |of: usize| {
                let rack = &holders[of].node.rack;
                let others = partition.holders.iter().filter(|other| **other != from);
                others
                    .filter(|other| !rack.is_empty() && holders[**other].node.rack == *rack)
                    .count()
            };
            has_files
                && !partition.holders.contains(&to)
                && partition.load[BYTES] * 2 < holders[to].room_bytes
                && neighbors(to) <= neighbors(from)
        })
    }

    /// The load that a step takes from one holder to the other.
    fn shift(&self, (out, back): Step) -> Load {
        let back = back.map_or_else(Load::default, |back| self.layout.movable[back].load);
        std::array::from_fn(|measure| self.layout.movable[out].load[measure] - back[measure])
    }

    /// Whether a step improves a measure and makes no earlier one worse.
    fn improves(&self, (from, to): Pair, step: Step, measure: usize) -> bool {
        let shift = self.shift(step);
        let (from, to) = (self.layout.holders[from].load, self.layout.holders[to].load);
        let change = |at: usize| {
            let band = self.bands[at];
            let excess =
                |by: i128| band.excess(from[at] - by).saturating_add(band.excess(to[at] + by));
            excess(shift[at]) - excess(0)
        };
        change(measure) < 0 && (0..measure).all(|earlier| change(earlier) <= 0)
    }

    fn take(&mut self, at: usize, (from, to): Pair) -> Move {
        let (holders, partition) = (&mut self.layout.holders, &self.layout.movable[at]);
        for holder in &partition.holders {
            self.held[*holder].remove(&at);
        }
        for (measure, load) in partition.load.iter().enumerate() {
            holders[from].load[measure] -= load;
            holders[to].load[measure] += load;
        }
        holders[to].room_bytes -= partition.load[BYTES];
        let bytes = u64::try_from(partition.load[BYTES]).unwrap_or(u64::MAX);
        Move {
            partition: partition.id,
            from: holders[from].node.id,
            to: holders[to].node.id,
            bytes,
        }
    }
}
