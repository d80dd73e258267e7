//! The names that reasons have in the APIs.

use super::Reason;

impl Reason {
    /// Returns the name of the reason for scripts.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::UnknownGroup => "unknown-group",
            Self::NoMembers { .. } => "no-members",
            Self::NotResolved => "not-resolved",
            Self::NothingMatches => "nothing-matches",
            Self::NotSubscribed { .. } => "not-subscribed",
            Self::UnknownPartition { .. } => "unknown-partition",
            Self::TargetDue => "target-due",
            Self::WaitsForRevocation { .. } => "waits-for-revocation",
            Self::Silent { .. } => "silent",
            Self::Away { .. } => "away",
            Self::Fenced { .. } => "fenced",
            Self::Idle { .. } => "idle",
            Self::NeverCommitted { .. } => "never-committed",
            Self::Stalled { .. } => "stalled",
            Self::OverLimit { .. } => "over-limit",
            Self::BelowLogStart { .. } => "below-log-start",
            Self::PastEnd { .. } => "past-end",
            Self::AtEnd { .. } => "at-end",
            Self::Reading { .. } => "reading",
        }
    }
}
