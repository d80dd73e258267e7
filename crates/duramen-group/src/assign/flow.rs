//! Computes how many partitions of each topic each member gets if members read different topics.
//!
//! This is a minimum-cost flow problem. A partition can move from a member to any other subscriber
//! of its topic, which may in turn pass on a partition of another topic, and so on. The cost is
//! primarily the sum of the squared loads, and secondarily the number of partitions that were taken
//! from their previous members.
//!
//! Initially, all partitions stay where they were, and new ones go to the members with the lowest
//! load, so nothing moves. Then partitions move along cheapest paths from higher to lower loads
//! while this balances the loads, and after that between loads that differ by one while this saves
//! moves. A cheapest path between two members leaves no cycle that saves moves (successive shortest
//! paths). At the end, no improving cycle exists, so the flow has minimum cost (Klein 1967).
//!
//! If the search uses up its steps, direct moves between two subscribers finish the balancing.
//! A topic here stands for all topics with the same subscribers.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

/// Passes of direct moves over all topics. Later passes would move very little.
const LEVEL_PASSES: usize = 32;

/// The edge between a topic and one of its subscribers.
#[derive(Clone, Copy, Debug)]
struct Arc {
    topic: usize,
    member: usize,
    /// The number of partitions that the member gets.
    now: usize,
    /// The number of partitions that it had.
    home: usize,
}

impl Arc {
    /// The additional moves if the member gives up one partition.
    fn cost_of_giving(self) -> i64 {
        i64::from(self.now <= self.home)
    }

    /// The additional moves if the member gets one partition. Negative if it had given one up.
    fn cost_of_taking(self) -> i64 {
        -i64::from(self.now < self.home)
    }
}

/// The state of the flow.
#[derive(Debug)]
pub(super) struct Flow {
    arcs: Vec<Arc>,
    /// The edges of each topic.
    of_topic: Vec<Vec<usize>>,
    /// The edges of each member.
    of_member: Vec<Vec<usize>>,
    load: Vec<usize>,
    /// The number of partitions of each topic without a previous owner.
    unowned: Vec<usize>,
    /// The number of partitions that were taken from their previous owner. While it is zero, no
    /// step can save a move.
    taken: usize,
    /// The remaining steps of the search.
    steps: usize,
    search: Search,
}

/// The cheapest paths from one member to all others.
#[derive(Debug, Default)]
struct Search {
    to_member: Vec<Option<i64>>,
    to_topic: Vec<Option<i64>>,
    /// The edge by which each member gets a partition.
    taken: Vec<usize>,
    /// The edge by which a partition of each topic is given up.
    given: Vec<usize>,
    queue: VecDeque<usize>,
    queued: Vec<bool>,
    from: Option<usize>,
}

/// The goal of a step: better balance, or the same balance with fewer moves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Aim {
    Even,
    Stay,
}

impl Flow {
    pub(super) fn new(members: usize, steps: usize) -> Self {
        Self {
            arcs: Vec::new(),
            of_topic: Vec::new(),
            of_member: vec![Vec::new(); members],
            load: vec![0; members],
            unowned: Vec::new(),
            taken: 0,
            steps,
            search: Search::default(),
        }
    }

    /// Adds a topic with its subscribers, their previous numbers of partitions, and the number of
    /// partitions without an owner.
    pub(super) fn add_topic(
        &mut self,
        readers: impl Iterator<Item = (usize, usize)>,
        unowned: usize,
    ) {
        let topic = self.of_topic.len();
        let mut arcs = Vec::new();
        for (member, home) in readers {
            arcs.push(self.arcs.len());
            if let (Some(of_member), Some(load)) =
                (self.of_member.get_mut(member), self.load.get_mut(member))
            {
                of_member.push(self.arcs.len());
                *load += home;
            }
            self.arcs.push(Arc { topic, member, now: home, home });
        }
        self.of_topic.push(arcs);
        self.unowned.push(unowned);
    }

    /// Returns the number of partitions for each subscriber of a topic, in the order in which they
    /// were added.
    pub(super) fn counts(&self, topic: usize) -> impl Iterator<Item = usize> {
        let arcs = self.of_topic.get(topic).into_iter().flatten();
        arcs.filter_map(|arc| self.arcs.get(*arc)).map(|arc| arc.now)
    }

    pub(super) fn solve(&mut self) {
        self.place_unowned();
        self.improve(Aim::Even);
        if self.steps == 0 {
            for _ in 0..LEVEL_PASSES {
                if (0..self.of_topic.len()).map(|topic| self.level(topic)).sum::<usize>() == 0 {
                    break;
                }
            }
        } else if self.taken > 0 {
            self.improve(Aim::Stay);
        }
    }

    /// Start with topics that have few subscribers, because they have the fewest options.
    fn place_unowned(&mut self) {
        let mut order: Vec<usize> = (0..self.of_topic.len()).collect();
        order.sort_by_key(|topic| self.of_topic.get(*topic).map(Vec::len));
        for topic in order {
            let mut takers: BinaryHeap<_> = self.loads(topic).map(Reverse).collect();
            for _ in 0..self.unowned.get(topic).copied().unwrap_or(0) {
                let Some(Reverse((load, arc))) = takers.pop() else { break };
                self.shift(arc, 1);
                takers.push(Reverse((load + 1, arc)));
            }
        }
    }

    /// Returns the load and the edge of each subscriber of a topic.
    fn loads(&self, topic: usize) -> impl Iterator<Item = (usize, usize)> {
        let arcs = self.of_topic.get(topic).into_iter().flatten();
        arcs.filter_map(|arc| Some((*self.load.get(self.arcs.get(*arc)?.member)?, *arc)))
    }

    /// Moves partitions of a topic from the highest to the lowest loads. Returns their number.
    fn level(&mut self, topic: usize) -> usize {
        let mut givers: BinaryHeap<_> = self.loads(topic).collect();
        let mut takers: BinaryHeap<_> = givers.iter().copied().map(Reverse).collect();
        let mut moved = 0;
        // A member's entry in the other heap becomes outdated, but the loop ends before using it.
        while let (Some((high, give)), Some(&Reverse((low, take)))) = (givers.pop(), takers.peek())
            && high >= low + 2
        {
            if self.arcs.get(give).is_some_and(|arc| arc.now > 0) {
                self.shift(give, -1);
                self.shift(take, 1);
                givers.push((high - 1, give));
                takers.pop();
                takers.push(Reverse((low + 1, take)));
                moved += 1;
            }
        }
        moved
    }

    /// Moves partitions until no path serves the goal. This terminates, because each path reduces
    /// the cost.
    fn improve(&mut self, aim: Aim) {
        let mut improved = true;
        while improved {
            improved = false;
            let mut order: Vec<usize> = (0..self.load.len()).collect();
            order.sort_by_key(|member| Reverse(self.load.get(*member).copied()));
            let mut hopeless = vec![false; order.len()];
            for from in order {
                if hopeless.get(from) == Some(&true) {
                    continue;
                }
                while self.steps > 0 && self.improve_from(from, aim) {
                    improved = true;
                }
                if aim == Aim::Even {
                    self.note_hopeless(from, &mut hopeless);
                }
            }
        }
    }

    /// Marks members that need not be searched. If a member cannot reach a low enough load, neither
    /// can the members that it reaches, unless their own load is higher.
    fn note_hopeless(&self, from: usize, hopeless: &mut [bool]) {
        if self.search.from != Some(from) {
            return;
        }
        let most = self.load.get(from).copied().unwrap_or(0);
        let reached = self.search.to_member.iter().zip(&self.load).zip(hopeless);
        for ((cost, load), hopeless) in reached {
            *hopeless |= cost.is_some() && *load <= most;
        }
    }

    fn improve_from(&mut self, from: usize, aim: Aim) -> bool {
        let Some(high) = self.load.get(from).copied() else { return false };
        let least = self.load.iter().min().copied().unwrap_or(0);
        let steps = if aim == Aim::Even { 2 } else { 1 };
        if high < least + steps {
            return false;
        }
        self.search_from(from, high.saturating_sub(steps));
        let serves = |load: usize, cost: i64| match aim {
            Aim::Even => load + 2 <= high,
            Aim::Stay => load + 1 == high && cost < 0,
        };
        let reached = self.search.to_member.iter().zip(&self.load).enumerate();
        let best = reached
            .filter_map(|(member, (cost, load))| Some(((*cost)?, *load, member)))
            .filter(|(cost, load, _)| serves(*load, *cost))
            .min();
        best.is_some_and(|(_, _, to)| self.move_along_path(from, to))
    }

    /// Finds the cheapest paths from a member by label correction, because costs may be negative
    /// (but cycles are not). Stops early at a member with a load of at most `low` if no cheaper
    /// path to any such member can exist.
    fn search_from(&mut self, from: usize, low: usize) {
        let cheapest = self.cheapest_from(from);
        let Self { arcs, of_topic, of_member, load, search, steps, .. } = self;
        *steps = steps.saturating_sub(of_member.len() + of_topic.len());
        search.reset(of_member.len(), of_topic.len());
        search.from = Some(from);
        search.reach(from, 0, usize::MAX);
        while let Some(member) = search.queue.pop_front() {
            let Some(cost) = search.leave(member) else { continue };
            for give in of_member.get(member).into_iter().flatten() {
                *steps = steps.saturating_sub(1);
                let Some(arc) = arcs.get(*give).filter(|arc| arc.now > 0) else { continue };
                let cost = cost + arc.cost_of_giving();
                let (Some(known), Some(given)) =
                    (search.to_topic.get_mut(arc.topic), search.given.get_mut(arc.topic))
                else {
                    continue;
                };
                if known.is_some_and(|known| known <= cost) {
                    continue;
                }
                (*known, *given) = (Some(cost), *give);
                for take in of_topic.get(arc.topic).into_iter().flatten() {
                    *steps = steps.saturating_sub(1);
                    let Some(arc) = arcs.get(*take) else { continue };
                    search.reach(arc.member, cost + arc.cost_of_taking(), *take);
                    let is_low = load.get(arc.member).is_some_and(|load| *load <= low);
                    if is_low && cheapest.is_some_and(|cheapest| cost <= cheapest) {
                        return;
                    }
                }
            }
        }
    }

    /// Returns the minimum cost of the first step. While no step can save a move, this is also the
    /// minimum cost of a path.
    fn cheapest_from(&self, from: usize) -> Option<i64> {
        let own = self.of_member.get(from).filter(|_| self.taken == 0)?;
        let own = own.iter().filter_map(|arc| self.arcs.get(*arc)).filter(|arc| arc.now > 0);
        own.map(|arc| arc.cost_of_giving()).min()
    }

    /// Moves one partition along each step of the path.
    fn move_along_path(&mut self, from: usize, to: usize) -> bool {
        let mut steps = Vec::new();
        let mut at = to;
        while at != from {
            let step = self.search.taken.get(at).and_then(|take| {
                let give = *self.search.given.get(self.arcs.get(*take)?.topic)?;
                Some((*take, give, self.arcs.get(give)?.member))
            });
            // A path is not longer than the number of members. A longer one would be a cycle.
            let Some((take, give, before)) = step else { return false };
            if steps.len() > self.load.len() {
                return false;
            }
            steps.push((take, give));
            at = before;
        }
        self.search.from = None;
        for (take, give) in steps {
            self.shift(take, 1);
            self.shift(give, -1);
        }
        true
    }

    fn shift(&mut self, arc: usize, by: isize) {
        if let Some(arc) = self.arcs.get_mut(arc) {
            let short = arc.home.saturating_sub(arc.now);
            arc.now = arc.now.saturating_add_signed(by);
            self.taken = self.taken + arc.home.saturating_sub(arc.now) - short;
            if let Some(load) = self.load.get_mut(arc.member) {
                *load = load.saturating_add_signed(by);
            }
        }
    }
}

impl Search {
    fn reset(&mut self, members: usize, topics: usize) {
        self.to_member.clear();
        self.to_member.resize(members, None);
        self.to_topic.clear();
        self.to_topic.resize(topics, None);
        self.taken.resize(members, usize::MAX);
        self.given.resize(topics, usize::MAX);
        self.queued.clear();
        self.queued.resize(members, false);
        self.queue.clear();
    }

    /// Removes a member from the queue. Returns the cost of reaching it.
    fn leave(&mut self, member: usize) -> Option<i64> {
        *self.queued.get_mut(member)? = false;
        *self.to_member.get(member)?
    }

    /// Records a path to a member, unless an equally cheap one is known.
    fn reach(&mut self, member: usize, cost: i64, take: usize) {
        let (Some(known), Some(taken), Some(queued)) = (
            self.to_member.get_mut(member),
            self.taken.get_mut(member),
            self.queued.get_mut(member),
        ) else {
            return;
        };
        if known.is_some_and(|known| known <= cost) {
            return;
        }
        (*known, *taken) = (Some(cost), take);
        if !*queued {
            *queued = true;
            self.queue.push_back(member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_are_balanced_after_the_search_has_used_its_steps() {
        let mut flow = Flow::new(4, 1);
        flow.add_topic([(0, 30), (1, 0), (2, 0)].into_iter(), 0);
        flow.add_topic([(0, 10), (3, 0)].into_iter(), 0);
        flow.improve(Aim::Even);
        assert_eq!(flow.load[0], 39, "one search moves one partition");
        flow.solve();
        assert!(flow.load.iter().all(|load| (9..=11).contains(load)), "{:?}", flow.load);
        assert_eq!([0, 1].map(|topic| flow.counts(topic).sum::<usize>()), [30, 10]);
    }
}
