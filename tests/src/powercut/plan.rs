//! The actions of a round, chosen by the seed and the round's number.

use std::fmt;
use std::str::FromStr;

use duramen_env::{CrashMode, Random as _, SeededRandom};

use super::PowercutOptions;

/// The nodes or disks that a round affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// All nodes lose their power.
    All,
    /// A majority of nodes loses its power.
    Majority,
    /// One node loses its power.
    One,
    /// The leader of a partition loses its power.
    Leader,
    /// One disk lies about syncs for a while, then its node loses its power.
    Liar,
    /// A sync of one disk fails.
    Failure,
}

impl Target {
    /// All kinds of rounds.
    pub const ALL: [Self; 6] =
        [Self::All, Self::Majority, Self::One, Self::Leader, Self::Liar, Self::Failure];

    /// Returns its name on command lines and in results.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Majority => "majority",
            Self::One => "one",
            Self::Leader => "leader",
            Self::Liar => "liar",
            Self::Failure => "failed_sync",
        }
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = Self::ALL.map(Self::name).join(", ");
        let found = Self::ALL.into_iter().find(|target| target.name() == text);
        found.ok_or_else(|| format!("must be one of {names}"))
    }
}

/// The parameters of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RoundPlan {
    pub(super) target: Target,
    /// Which unsynced writes survive the power failure.
    pub(super) mode: CrashMode,
    /// The first affected node, if the target does not determine it. For a majority, the nodes with
    /// the next numbers follow.
    pub(super) node: u64,
    /// The partition whose leader is affected, if the target is a leader.
    pub(super) partition: u32,
    /// Number of records per partition to be acknowledged before the fault.
    pub(super) calm: usize,
    /// Number of successful syncs before the failing one, if the target is a failed sync.
    pub(super) syncs: u64,
}

impl fmt::Display for RoundPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {:?}", self.target.name(), self.mode)
    }
}

/// Chooses the parameters of a round. Without a restriction, half of the rounds cut the power of
/// all nodes.
pub(super) fn draw(options: &PowercutOptions, round: u64) -> RoundPlan {
    let random = SeededRandom::new(seed_of(options.seed, round));
    let drawn = match random.below(100) {
        0..50 => Target::All,
        50..60 => Target::Majority,
        60..70 => Target::One,
        70..80 => Target::Leader,
        80..90 => Target::Liar,
        _ => Target::Failure,
    };
    let mode = match random.below(10) {
        0..4 => CrashMode::KeepRandom,
        4..7 => CrashMode::KeepNone,
        7..9 => CrashMode::KeepPrefix,
        _ => CrashMode::KeepAll,
    };
    let below = |bound: u64| random.below(bound);
    RoundPlan {
        target: options.only.unwrap_or(drawn),
        mode,
        node: 1 + below(u64::from(options.nodes)),
        partition: u32::try_from(below(u64::from(super::PARTITIONS))).unwrap_or(0),
        calm: 10 + usize::try_from(below(90)).unwrap_or(0),
        syncs: below(50),
    }
}

/// Derives a separate seed for a part of the run.
pub(super) fn seed_of(seed: u64, part: u64) -> u64 {
    let random = SeededRandom::new(seed.wrapping_add(part.wrapping_mul(0x9E37_79B9_7F4A_7C15)));
    random.next_u64()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rounds_are_reproducible_and_cover_every_kind() {
        let options = PowercutOptions::new("duramen".into());
        let targets: BTreeSet<_> = (0..50).map(|round| draw(&options, round).target).collect();
        assert_eq!(targets.len(), Target::ALL.len());
        assert_eq!(draw(&options, 7), draw(&options, 7));
        let only = PowercutOptions { only: Some(Target::Liar), ..options };
        assert!((0..50).all(|round| draw(&only, round).target == Target::Liar));
    }
}
