//! The cluster as the balancer sees it: the nodes that have reported, and the movable partitions.

use duramen_types::{NodeId, TopicPartition};

use crate::limits::{BALANCE_SLACK_BYTES, BALANCE_SLACK_RATE, BALANCE_START_PERCENT};
use crate::placement::mix;
use crate::report::Reports;
use crate::state::State;
use crate::topic::Node;

/// The move of a replica, or of the preference as the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub partition: TopicPartition,
    /// The current node.
    pub from: NodeId,
    /// The new node.
    pub to: NodeId,
    /// The bytes to copy.
    pub bytes: u64,
}

/// The measures of load in the order of their importance: replicas, bytes, bytes per second.
pub(super) type Load = [i128; 3];

pub(super) const REPLICAS: usize = 0;
pub(super) const BYTES: usize = 1;
const RATE: usize = 2;

const SLACK: Load = [0, BALANCE_SLACK_BYTES, BALANCE_SLACK_RATE];

/// The values around a mean that count as balanced. They include the nearest whole numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Band {
    low: i128,
    high: i128,
}

impl Band {
    fn new(values: impl ExactSizeIterator<Item = i128>, percent: i128, slack: i128) -> Self {
        let count = values.len().max(1) as i128;
        let sum: i128 = values.sum();
        let width = (sum * percent / 100).max(slack * count).max(count - 1);
        Self { low: (sum - width + count - 1) / count, high: (sum + width) / count }
    }

    /// The square of a value's distance from the band.
    pub(super) fn excess(self, value: i128) -> i128 {
        (value - self.high).max(self.low - value).max(0).saturating_pow(2)
    }
}

/// A node with its load after the planned moves.
pub(super) struct Holder<'a> {
    pub(super) node: &'a Node,
    pub(super) load: Load,
    pub(super) leaders: i128,
    pub(super) room_bytes: i128,
}

/// A partition with a leader, with all replicas in service, and without a replacement.
pub(super) struct Movable {
    pub(super) id: TopicPartition,
    /// Indexes of its holders; the first is the preferred leader.
    pub(super) holders: Vec<usize>,
    pub(super) load: Load,
}

pub(super) struct Layout<'a> {
    pub(super) holders: Vec<Holder<'a>>,
    pub(super) movable: Vec<Movable>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(state: &'a State, reports: &Reports) -> Self {
        let room = reports.room(state);
        let holders = state.nodes().filter_map(|node| {
            let room_bytes = i128::from(*room.get(&node.id)?);
            Some(Holder { node, load: Load::default(), leaders: 0, room_bytes })
        });
        let mut layout = Self { holders: holders.collect(), movable: Vec::new() };
        let mut knows_rates = true;
        for (id, partition) in state.partitions() {
            let loads: Vec<_> = partition
                .replicas
                .iter()
                .filter_map(|held| reports.replica(held.node, id))
                .collect();
            // The median, because a replica that catches up writes faster than its partition.
            let mut rates: Vec<u64> = loads.iter().filter_map(|load| load.rate).collect();
            rates.sort_unstable();
            let rate = rates.get(rates.len() / 2).copied().unwrap_or(0);
            knows_rates &= loads.is_empty() || !rates.is_empty();
            let load = [1, reports.bytes(id, partition), rate].map(i128::from);
            let mut holders = Vec::new();
            for (place, replica) in partition.next_replicas().iter().enumerate() {
                let found = layout.holders.binary_search_by_key(&replica.node, |it| it.node.id);
                let Ok(at) = found else { continue };
                let holder = &mut layout.holders[at];
                holder.load = std::array::from_fn(|measure| holder.load[measure] + load[measure]);
                holder.leaders += i128::from(place == 0);
                holders.push(at);
            }
            let is_whole = [loads.len(), holders.len()] == [partition.replicas.len(); 2];
            let is_led = partition.formed && loads.iter().any(|load| load.leads);
            if is_whole && is_led && partition.replacement.is_none() {
                layout.movable.push(Movable { id, holders, load });
            }
        }
        // A node that has just received a busy partition would look idle, and receive more.
        if !knows_rates {
            layout.holders.iter_mut().for_each(|it| it.load[RATE] = 0);
            layout.movable.iter_mut().for_each(|it| it.load[RATE] = 0);
        }
        // A fixed shuffle, so that choices between equal partitions are spread over all topics.
        layout.movable.sort_by_cached_key(|it| {
            let bytes = it.id.topic.as_bytes().iter();
            bytes.fold(it.id.partition.get().into(), |seed, byte| mix(seed, (*byte).into()))
        });
        layout
    }

    pub(super) fn bands(&self, percent: i128) -> [Band; 3] {
        std::array::from_fn(|measure| {
            Band::new(self.holders.iter().map(|it| it.load[measure]), percent, SLACK[measure])
        })
    }

    pub(super) fn leader_band(&self, percent: i128) -> Band {
        Band::new(self.holders.iter().map(|it| it.leaders), percent, 0)
    }

    /// Whether no node is so far from the mean that the balancer starts.
    pub(super) fn is_tolerable(&self) -> bool {
        let bands = self.bands(BALANCE_START_PERCENT);
        let leaders = self.leader_band(BALANCE_START_PERCENT);
        self.holders.iter().all(|it| {
            leaders.excess(it.leaders) == 0
                && bands.iter().zip(it.load).all(|(band, value)| band.excess(value) == 0)
        })
    }
}
