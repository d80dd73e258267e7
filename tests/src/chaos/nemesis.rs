//! The faults that can be injected into a cluster.

use std::fmt;

use clap::ValueEnum;

use super::Network;
use crate::faultfs::FaultFs;

/// A kind of fault. The affected nodes, the strength and the duration are chosen at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Nemesis {
    /// Kills any node.
    KillOne,
    /// Kills a leader.
    KillLeader,
    /// Kills a majority of nodes at the same time.
    KillMajority,
    /// Kills all nodes at the same time.
    KillAll,
    /// Pauses a leader with SIGSTOP, usually for longer than an election takes.
    PauseLeader,
    /// Pauses a minority of nodes with SIGSTOP.
    PauseMinority,
    /// Pauses a majority of nodes with SIGSTOP.
    PauseMajority,
    /// Disconnects a minority from the other nodes. Connections are reset and refused.
    CutMinority,
    /// Disconnects a leader from all other nodes without closing connections.
    CutLeader,
    /// Cuts links so that every node still reaches a majority, but each a different one.
    CutRing,
    /// Cuts one direction of a node's links, so that it can either only send or only receive.
    CutOneWay,
    /// Delays all links, each by a different time.
    SlowLinks,
    /// Restarts all nodes cleanly, one after the other.
    RollingRestart,
    /// Fills the disk of one node completely. Needs root.
    DiskFull,
    /// Kills a node, empties its data directory and starts it again.
    Wipe,
    /// Stops a node, flips a bit in one sealed segment of each of its replicas and starts it again.
    BitFlip,
    /// Cuts the power of one or more nodes, which lose their unsynced writes. Needs FUSE.
    PowerCut,
    /// Cuts the power of all nodes at the same time. Needs FUSE.
    PowerCutAll,
}

impl Nemesis {
    /// Returns all faults, including those that are impossible on this machine.
    #[must_use]
    pub fn all() -> Vec<Self> {
        Self::value_variants().to_vec()
    }

    /// Returns whether the fault must always affect a leader.
    #[must_use]
    pub const fn aims_at_leaders(self) -> bool {
        matches!(self, Self::KillLeader | Self::PauseLeader | Self::CutLeader)
    }

    /// Returns whether the fault requires disks whose power can be cut.
    #[must_use]
    pub const fn needs_power(self) -> bool {
        matches!(self, Self::PowerCut | Self::PowerCutAll)
    }

    /// Returns why the fault is impossible on this machine and network, or `None` if it is
    /// possible.
    #[must_use]
    pub fn why_impossible(self, network: Network) -> Option<String> {
        match self {
            Self::SlowLinks if network == Network::Namespaces => {
                Some("network namespaces cannot delay packets".to_owned())
            }
            Self::DiskFull if !super::SmallDisk::is_possible() => {
                Some("only root can mount a small file system".to_owned())
            }
            Self::PowerCut | Self::PowerCutAll => FaultFs::available().err(),
            _ => None,
        }
    }
}

impl fmt::Display for Nemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.write_str(value.as_ref().map_or("", |value| value.get_name()))
    }
}
