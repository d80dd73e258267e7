//! What the clients of a run can do, and which parts of a plan an option fixes.

use std::collections::BTreeSet;

use duramen_types::FeatureLevel;

use super::fault::FaultKind;

/// The work of some clients. A run has one or more loads. Most have their own topics and checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Load {
    /// The SDK writes and reads many small records, also in a group.
    Records,
    /// Kafka clients write and read the same topics.
    Kafka,
    /// Large records fill links, disks and the tier.
    Bulk,
    /// New queues work through the history of those large records.
    Backlog,
    /// Unreliable workers use a queue with outputs.
    Queue,
    /// A queue has drawn settings, some of which change.
    Settings,
    /// Clients of SQS, Pub/Sub and Azure Storage Queue use a queue each.
    Clouds,
    /// The members, topics and offsets of a group change.
    Group,
    /// Transactions write to a plain and to a compacted topic.
    Transactions,
    /// AMQP clients use exchanges, a delay queue and temporary queues.
    Amqp,
    /// Service Bus clients use sessions and transactions.
    ServiceBus,
    /// The nodes enforce permissions, and users try to write with and without them.
    Rights,
    /// Writers race with conditional appends, beside a producer without conditions.
    Appends,
    /// The SDK runs transactions with offsets, and a group copies their records exactly once.
    NativeTransactions,
    /// Workers settle messages together with the states of their sessions and with outputs.
    Steps,
    /// Settings change while many features are in use. Scenes aim faults at the changes.
    Mixed,
    /// An operator administers unequal nodes while each in turn is missing.
    DifferentNodes,
}

impl Load {
    /// All loads.
    pub const ALL: &[Self] = &[
        Self::Records,
        Self::Kafka,
        Self::Bulk,
        Self::Backlog,
        Self::Queue,
        Self::Settings,
        Self::Clouds,
        Self::Group,
        Self::Transactions,
        Self::Amqp,
        Self::ServiceBus,
        Self::Rights,
        Self::Appends,
        Self::NativeTransactions,
        Self::Steps,
        Self::Mixed,
        Self::DifferentNodes,
    ];

    /// Returns the name of its option.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Kafka => "kafka",
            Self::Bulk => "bulk",
            Self::Backlog => "backlog",
            Self::Queue => "queue",
            Self::Settings => "settings",
            Self::Clouds => "clouds",
            Self::Group => "group",
            Self::Transactions => "transactions",
            Self::Amqp => "amqp",
            Self::ServiceBus => "servicebus",
            Self::Rights => "rights",
            Self::Appends => "appends",
            Self::NativeTransactions => "native-transactions",
            Self::Steps => "steps",
            Self::Mixed => "mixed",
            Self::DifferentNodes => "different-nodes",
        }
    }

    /// Whether it causes its own faults, and therefore runs alone.
    #[must_use]
    pub const fn is_scripted(self) -> bool {
        matches!(self, Self::Mixed | Self::DifferentNodes)
    }

    /// Whether both can take part in one run. The simulated clients of the clouds sign no requests.
    #[must_use]
    pub fn goes_with(self, other: Self) -> bool {
        match (self, other) {
            _ if self == other => true,
            (Self::Clouds, Self::Rights) | (Self::Rights, Self::Clouds) => false,
            _ => !self.is_scripted() && !other.is_scripted(),
        }
    }

    /// Returns the load whose topics it uses.
    pub(super) const fn base(self) -> Option<Self> {
        match self {
            Self::Kafka => Some(Self::Records),
            Self::Backlog => Some(Self::Bulk),
            _ => None,
        }
    }

    /// Returns the oldest level at which it can start.
    pub(super) const fn level(self) -> FeatureLevel {
        match self {
            Self::Records | Self::Bulk | Self::Group => FeatureLevel::BASE,
            Self::Kafka | Self::Queue | Self::Transactions => FeatureLevel::SIX,
            Self::Backlog
            | Self::Settings
            | Self::Clouds
            | Self::Amqp
            | Self::ServiceBus
            | Self::Rights => FeatureLevel::THIRTEEN,
            Self::Appends | Self::NativeTransactions | Self::Steps => FeatureLevel::FOURTEEN,
            Self::Mixed | Self::DifferentNodes => FeatureLevel::NEWEST,
        }
    }
}

/// The parts of a plan that are given. The seed draws the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preset {
    /// The loads, or none to draw them. Given loads meet the faults that apply to them.
    pub loads: BTreeSet<Load>,
    /// The kinds of faults.
    pub faults: Option<Vec<FaultKind>>,
}

impl Preset {
    /// Returns the options that select it.
    pub(super) fn options(&self) -> Vec<String> {
        let mut options: Vec<String> =
            self.loads.iter().map(|load| format!("--{}", load.name())).collect();
        if let Some(faults) = &self.faults {
            let names: Vec<&str> = faults.iter().map(|kind| kind.name()).collect();
            let list = if names.is_empty() { "none".to_owned() } else { names.join(",") };
            options.push(format!("--faults={list}"));
        }
        options
    }
}
