//! The kinds of faults and their parameters.

use std::fmt;
use std::time::Duration;

use duramen_broker::{BrokerError, Call};
use duramen_types::Term;
use serde::{Deserialize, Serialize};

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Disk syncs take longer.
    SlowFsync,
    /// One disk sync fails. The node stops, as it must, and is restarted.
    FsyncError,
    /// The disk is full, so that records are rejected.
    DiskFull,
    /// Records are stored, but the response is lost and the stream is reset.
    LostAck,
    /// The response to a produce request is delayed.
    LateAck,
    /// Calls are rejected with a retryable error.
    Refuse,
    /// Leadership moves to another replica.
    LeaderChange,
    /// A node is killed and restarted.
    Kill,
    /// A node freezes for a while.
    Freeze,
    /// A fetch stream ends after a response, and the next one starts before the requested offset.
    DuplicateDelivery,
    /// Fetch responses are delayed.
    SlowFetch,
    /// A fetch stream breaks instead of returning data.
    CutStream,
}

/// How long a kind of fault is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// For a period, in which it affects each operation with a certain probability.
    Operations,
    /// For a period.
    Span,
    /// Only for a moment.
    Once,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 12] = [
        Self::SlowFsync,
        Self::FsyncError,
        Self::DiskFull,
        Self::LostAck,
        Self::LateAck,
        Self::Refuse,
        Self::LeaderChange,
        Self::Kill,
        Self::Freeze,
        Self::DuplicateDelivery,
        Self::SlowFetch,
        Self::CutStream,
    ];

    /// The name in plans and reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SlowFsync => "slow_fsync",
            Self::FsyncError => "fsync_error",
            Self::DiskFull => "disk_full",
            Self::LostAck => "lost_ack",
            Self::LateAck => "late_ack",
            Self::Refuse => "refuse",
            Self::LeaderChange => "leader_change",
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::DuplicateDelivery => "duplicate_delivery",
            Self::SlowFetch => "slow_fetch",
            Self::CutStream => "cut_stream",
        }
    }

    /// Finds a kind by its name.
    pub(super) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// How long a fault of this kind is active.
    pub const fn shape(self) -> Shape {
        match self {
            Self::DiskFull | Self::Freeze => Shape::Span,
            Self::FsyncError | Self::LeaderChange | Self::Kill => Shape::Once,
            _ => Shape::Operations,
        }
    }

    /// Whether the fault is a delay.
    pub(super) const fn is_delay(self) -> bool {
        matches!(self, Self::SlowFsync | Self::LateAck | Self::SlowFetch)
    }

    /// Whether the fault affects client calls for a topic.
    pub(super) const fn is_of_topic(self) -> bool {
        matches!(self.shape(), Shape::Operations) && !matches!(self, Self::SlowFsync)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error of a rejected call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Refusal {
    /// Too many requests are pending.
    Overloaded,
    /// Another node is the leader, but the error does not name it.
    NotLeader,
    /// No leader is known.
    Unavailable,
    /// The node is shutting down.
    ShuttingDown,
}

impl Refusal {
    /// All errors.
    pub(super) const ALL: [Self; 4] =
        [Self::Overloaded, Self::NotLeader, Self::Unavailable, Self::ShuttingDown];

    /// The name in plans and reports.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Overloaded => "overloaded",
            Self::NotLeader => "not_leader",
            Self::Unavailable => "unavailable",
            Self::ShuttingDown => "shutting_down",
        }
    }

    /// The corresponding broker error.
    pub(super) const fn error(self) -> BrokerError {
        match self {
            Self::Overloaded => BrokerError::Overloaded,
            Self::NotLeader => BrokerError::NotLeader { leader: None, leader_epoch: Term::ZERO },
            Self::Unavailable => BrokerError::NoLeader,
            Self::ShuttingDown => BrokerError::ShuttingDown,
        }
    }
}

/// The calls that can be rejected, with their names in plans.
pub(super) const CALLS: [(&str, Call); 4] = [
    ("produce", Call::Produce),
    ("fetch", Call::Fetch),
    ("list_offsets", Call::ListOffsets),
    ("init_producer", Call::InitProducer),
];

/// The name of a call in plans.
pub(super) fn call_name(call: Call) -> &'static str {
    CALLS.iter().find(|(_, known)| *known == call).map_or("", |(name, _)| name)
}

/// The effect of a fault, without time and target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Action {
    /// The kind of the fault.
    pub kind: Kind,
    /// The probability of affecting an operation, in millionths.
    pub(crate) ppm: u32,
    /// The minimum and maximum delay.
    pub delay: (Duration, Duration),
    /// Affect only calls for this topic.
    pub topic: Option<String>,
    /// Affect only calls for this partition of the topic.
    pub partition: Option<u32>,
    /// The error for rejected calls.
    pub(crate) error: Refusal,
    /// The names of the calls to reject.
    pub(crate) calls: Vec<String>,
    /// The number of records to deliver again.
    pub records: u64,
}
