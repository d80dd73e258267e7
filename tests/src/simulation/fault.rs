//! The kinds of faults, and how often each of them had an effect.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// Disconnects a minority of the nodes from the others.
    CutMinority,
    /// Disconnects the leader of a partition from the other nodes, but not from clients.
    CutLeader,
    /// Cuts links so that every node still reaches a majority, but each a different one.
    CutRing,
    /// Drops the messages in one direction between a node and the others.
    CutOneWay,
    /// Delays all messages between a node and the others until the fault ends.
    Hold,
    /// Increases the latency of a node.
    Latency,
    /// Drops single packets of a node, which breaks connections in this simulation.
    Loss,
    /// Kills a process and restarts it.
    Kill,
    /// Kills all processes at the same time and restarts them.
    KillAll,
    /// Cuts the power of one node.
    PowerOne,
    /// Cuts the power of a leader that has just acknowledged a record.
    PowerLeader,
    /// Cuts the power of a node during a disk operation.
    PowerWrite,
    /// Cuts the power of a majority at the same time.
    PowerMajority,
    /// Cuts the power of all nodes at the same time.
    PowerAll,
    /// Makes a sync fail, although later ones succeed.
    SyncError,
    /// Fills a disk.
    DiskFull,
    /// Delays syncs by seconds.
    SlowDisk,
    /// Changes a wall clock by up to 42 days.
    Clock,
    /// Asks the leader of a partition to transfer its leadership.
    Transfer,
    /// Moves a replica to a node without a replica of the partition.
    Move,
    /// Adds a new node, at most once per run.
    Join,
    /// Replaces a node's disk by an empty one. Only one fault per run may destroy data.
    Wipe,
    /// Flips a bit in the durable data of a replica. Only one fault per run may destroy data.
    BitFlip,
    /// Kills a process, and restarts it only when the fault ends.
    Stop,
    /// Lets a process hand over and stop, and starts it again.
    Restart,
    /// Restarts a node of an earlier release with the newest feature level.
    Upgrade,
    /// Lets a node's peer port refuse connections, while its own connections work.
    RefusePeers,
    /// Limits the bytes per second that a node receives from the others.
    NarrowLink,
    /// Limits the bytes per second that a disk makes durable.
    NarrowDisk,
    /// Lets no sync of a disk end.
    HungDisk,
    /// Fails all requests to the store.
    StoreDown,
    /// Delays the requests to the store, and fails many.
    StoreThrottled,
    /// Restarts one or all nodes with an empty store, and later with the right one.
    WrongStore,
    /// Lets the store deny new catalogs until the faults end.
    CatalogDenied,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 34] = [
        Self::CutMinority,
        Self::CutLeader,
        Self::CutRing,
        Self::CutOneWay,
        Self::Hold,
        Self::Latency,
        Self::Loss,
        Self::Kill,
        Self::KillAll,
        Self::PowerOne,
        Self::PowerLeader,
        Self::PowerWrite,
        Self::PowerMajority,
        Self::PowerAll,
        Self::SyncError,
        Self::DiskFull,
        Self::SlowDisk,
        Self::Clock,
        Self::Transfer,
        Self::Move,
        Self::Join,
        Self::Wipe,
        Self::BitFlip,
        Self::Stop,
        Self::Restart,
        Self::Upgrade,
        Self::RefusePeers,
        Self::NarrowLink,
        Self::NarrowDisk,
        Self::HungDisk,
        Self::StoreDown,
        Self::StoreThrottled,
        Self::WrongStore,
        Self::CatalogDenied,
    ];

    /// Returns the name on command lines and in results, such as `power-all`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CutMinority => "cut-minority",
            Self::CutLeader => "cut-leader",
            Self::CutRing => "cut-ring",
            Self::CutOneWay => "cut-one-way",
            Self::Hold => "hold",
            Self::Latency => "latency",
            Self::Loss => "loss",
            Self::Kill => "kill",
            Self::KillAll => "kill-all",
            Self::PowerOne => "power-one",
            Self::PowerLeader => "power-leader",
            Self::PowerWrite => "power-write",
            Self::PowerMajority => "power-majority",
            Self::PowerAll => "power-all",
            Self::SyncError => "sync-error",
            Self::DiskFull => "disk-full",
            Self::SlowDisk => "slow-disk",
            Self::Clock => "clock",
            Self::Transfer => "transfer",
            Self::Move => "move",
            Self::Join => "join",
            Self::Wipe => "wipe",
            Self::BitFlip => "bit-flip",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Upgrade => "upgrade",
            Self::RefusePeers => "refuse-peers",
            Self::NarrowLink => "narrow-link",
            Self::NarrowDisk => "narrow-disk",
            Self::HungDisk => "hung-disk",
            Self::StoreDown => "store-down",
            Self::StoreThrottled => "store-throttled",
            Self::WrongStore => "wrong-store",
            Self::CatalogDenied => "catalog-denied",
        }
    }

    /// Returns the kind with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// How often a kind of fault had an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// Number of effective faults.
    pub effective: u64,
    /// Number of faults that affected the leader of a partition.
    pub on_leader: u64,
}

/// The effective faults of one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    counts: BTreeMap<FaultKind, Count>,
}

impl Tally {
    /// Counts an effective fault.
    pub(super) fn count(&mut self, kind: FaultKind, on_leader: bool) {
        let count = self.counts.entry(kind).or_default();
        count.effective += 1;
        count.on_leader += u64::from(on_leader);
    }

    /// Returns how often a kind had an effect.
    #[must_use]
    pub fn of(&self, kind: FaultKind) -> Count {
        self.counts.get(&kind).copied().unwrap_or_default()
    }

    /// Returns the number of kinds that had an effect.
    #[must_use]
    pub fn kinds(&self) -> usize {
        self.counts.len()
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (kind, more) in &other.counts {
            let count = self.counts.entry(*kind).or_default();
            count.effective += more.effective;
            count.on_leader += more.on_leader;
        }
    }

    /// Converts the counts to JSON such as `{"kill": [3, 1]}`, with all effective faults and those
    /// that affected a leader.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let count = |(kind, count): (&FaultKind, &Count)| {
            (kind.name().to_owned(), json!([count.effective, count.on_leader]))
        };
        Value::Object(self.counts.iter().map(count).collect())
    }

    /// Parses the output of [`Tally::to_json`]. Ignores everything else.
    #[must_use]
    pub fn from_json(value: &Value) -> Self {
        let fields = value.as_object().into_iter().flatten();
        let counts = fields.filter_map(|(name, count)| {
            let number = |at: usize| count.get(at).and_then(Value::as_u64);
            let count = Count { effective: number(0)?, on_leader: number(1)? };
            Some((FaultKind::parse(name)?, count))
        });
        Self { counts: counts.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_tallies_round_trip() {
        let mut tally = Tally::default();
        for kind in FaultKind::ALL {
            assert_eq!(FaultKind::parse(kind.name()), Some(kind));
            tally.count(kind, kind == FaultKind::Kill);
        }
        assert_eq!(Tally::from_json(&tally.to_json()), tally);
        tally.add(&tally.clone());
        assert_eq!(tally.of(FaultKind::Kill), Count { effective: 2, on_leader: 2 });
        assert_eq!(tally.kinds(), FaultKind::ALL.len());
    }
}
