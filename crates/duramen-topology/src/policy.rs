//! The policies of RabbitMQ, as they are stored. The broker matches and applies them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::ITEM_BYTES;

/// All policies of a cluster.
pub type Policies = BTreeMap<PolicyId, Policy>;

/// Identifies a policy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyId {
    /// Its virtual host.
    pub host: String,
    /// One policy of each role applies to a queue.
    pub role: PolicyRole,
    /// Its name.
    pub name: String,
}

/// The two lists of policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PolicyRole {
    /// It gives arguments.
    User,
    /// It limits what the arguments and the other policy allow.
    Operator,
}

/// The objects of a policy. Their names in JSON are RabbitMQ's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApplyTo {
    /// Exchanges, queues and streams.
    #[default]
    All,
    /// Exchanges.
    Exchanges,
    /// Queues of all types, and streams.
    Queues,
    /// Classic queues.
    ClassicQueues,
    /// Quorum queues.
    QuorumQueues,
    /// Streams.
    Streams,
}

/// Gives arguments to the queues or exchanges whose names match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Policy {
    /// Its identity.
    pub id: PolicyId,
    /// A regular expression for a part of a local name.
    pub pattern: String,
    /// The kind of its objects.
    pub target: ApplyTo,
    /// Of the matching policies, only the one with the highest priority applies.
    pub priority: i64,
    /// A JSON object.
    pub definition: String,
}

impl Policy {
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.id.host, &self.id.name, &self.pattern, &self.definition];
        ITEM_BYTES + texts.into_iter().map(String::len).sum::<usize>()
    }
}
