//! The changes of a topology. They are stored in the format of `postcard`, so a later version may
//! only append variants.

use serde::{Deserialize, Serialize};

use crate::hashing::Hashed;
use crate::limits::{
    HOST_PREFIX_BYTES, ITEM_BYTES, POLICIES_BYTES_MAX, POLICIES_MAX, TOPOLOGY_BYTES_MAX,
    TOPOLOGY_ITEM_BYTES_MAX,
};
use crate::names;
use crate::policy::{Policy, PolicyId};

/// A change of the topology. Repeating it is harmless.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Change {
    /// Creates a virtual host.
    CreateHost(String),
    /// Creates an exchange, unless its name is in use.
    Declare(Declaration),
    /// Adds a binding.
    Bind(Binding),
    /// Removes a binding. An auto-delete exchange ends with its last one.
    Unbind(Binding),
    /// Deletes an exchange with the bindings from it and to it.
    Delete {
        /// Its full name.
        name: String,
        /// Its id, so that a later exchange with the name is not deleted.
        id: u32,
        /// Whether to refuse if it has bindings.
        if_unused: bool,
    },
    /// Deletes a virtual host with its exchanges and policies.
    DeleteHost(String),
    /// Creates or replaces policies at once, because one of them alone could match other queues.
    SetPolicies(Vec<Policy>),
    /// Deletes a policy.
    DeletePolicy(PolicyId),
    /// Decides whether a new queue without a type is a quorum queue.
    PreferQuorum {
        /// The virtual host.
        host: String,
        /// Otherwise, it is a classic one.
        is_preferred: bool,
    },
}

impl Change {
    /// Whether the change only adds something.
    #[must_use]
    pub const fn is_addition(&self) -> bool {
        matches!(
            self,
            Self::CreateHost(_)
                | Self::Declare(_)
                | Self::Bind(_)
                | Self::SetPolicies(_)
                | Self::PreferQuorum { is_preferred: true, .. }
        )
    }

    /// Returns the policies that the change sets or deletes.
    #[must_use]
    pub fn policies(&self) -> Vec<&PolicyId> {
        match self {
            Self::SetPolicies(all) => all.iter().map(|it| &it.id).collect(),
            Self::DeletePolicy(id) => vec![id],
            _ => Vec::new(),
        }
    }

    /// Whether nodes below feature level 14 cannot decode the change.
    #[must_use]
    pub const fn needs_level_fourteen(&self) -> bool {
        matches!(self, Self::SetPolicies(_) | Self::DeletePolicy(_) | Self::PreferQuorum { .. })
            || matches!(self, Self::Declare(Declaration { kind: ExchangeType::Hash(_), .. }))
    }
}

/// An exchange without its bindings.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Declaration {
    /// Its full name.
    pub name: String,
    /// A random number; 0 for a predefined exchange.
    pub id: u32,
    /// How it routes.
    pub kind: ExchangeType,
    /// What the client has declared. Every exchange survives a restart.
    pub is_durable: bool,
    /// Whether it ends with its last binding.
    pub is_auto_delete: bool,
    /// Whether only other exchanges may send to it.
    pub is_internal: bool,
    /// Whether its messages wait for their header `x-delay`.
    pub is_delaying: bool,
    /// The full name of the exchange for messages that no binding matches.
    pub alternate: Option<String>,
}

impl Declaration {
    /// The exchanges that every virtual host has, besides the one without a name.
    pub const PREDEFINED: [(&str, ExchangeType); 5] = [
        ("amq.direct", ExchangeType::Direct),
        ("amq.fanout", ExchangeType::Fanout),
        ("amq.headers", ExchangeType::Headers),
        ("amq.match", ExchangeType::Headers),
        ("amq.topic", ExchangeType::Topic),
    ];

    /// Returns the predefined exchange with a full name.
    #[must_use]
    pub fn predefined(name: &str) -> Option<Self> {
        let (_, kind) = Self::PREDEFINED.into_iter().find(|it| it.0 == names::local(name))?;
        Some(Self { name: name.to_owned(), kind, is_durable: true, ..Self::default() })
    }

    pub(crate) fn bytes(&self) -> usize {
        ITEM_BYTES + self.name.len() + self.alternate.as_ref().map_or(0, String::len)
    }
}

/// Which bindings of an exchange match a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ExchangeType {
    /// Those with its routing key.
    #[default]
    Direct,
    /// All.
    Fanout,
    /// Those whose key is a pattern for its routing key.
    Topic,
    /// Those whose arguments match its headers.
    Headers,
    /// One, which a [hash](crate::hashing) selects. The key of a binding is its weight.
    Hash(Hashed),
}

impl ExchangeType {
    /// The name in AMQP.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::Hash(_) => "x-consistent-hash",
        }
    }

    /// Finds one of the standard types by its name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Direct, Self::Fanout, Self::Topic, Self::Headers]
            .into_iter()
            .find(|it| it.name() == name)
    }
}

/// A route from an exchange.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Binding {
    /// The full name of the exchange.
    pub source: String,
    /// The routing key or pattern.
    pub key: String,
    /// Where it leads.
    pub destination: Destination,
    /// An encoded table of AMQP; empty if there are no arguments.
    pub arguments: Vec<u8>,
}

impl Binding {
    pub(crate) fn bytes(&self) -> usize {
        let names = self.source.len() + self.destination.name().len();
        ITEM_BYTES + names + self.key.len() + self.arguments.len()
    }
}

/// The end of a binding, with its full name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Destination {
    /// A queue.
    Queue(String),
    /// Another exchange.
    Exchange(String),
}

impl Destination {
    /// The full name.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::Queue(name) | Self::Exchange(name)) = self;
        name
    }

    /// The name of the queue whose permissions apply.
    #[must_use]
    pub fn queue(&self) -> String {
        match self {
            Self::Queue(name) => name.clone(),
            Self::Exchange(name) => names::exchange_queue(name),
        }
    }
}

/// Why a change was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TopologyError {
    /// The virtual host does not exist.
    #[error("the virtual host does not exist")]
    UnknownHost,
    /// An exchange does not exist.
    #[error("the exchange does not exist")]
    UnknownExchange,
    /// The queue of a binding does not exist.
    #[error("the queue does not exist")]
    UnknownQueue,
    /// The exchange has bindings.
    #[error("the exchange is in use")]
    InUse,
    /// The name of a virtual host is invalid.
    #[error(
        "a virtual host needs a printable name, and its prefix has at most {HOST_PREFIX_BYTES} bytes"
    )]
    InvalidHost,
    /// The topology would be too large.
    #[error(
        "exchanges and bindings may have {TOPOLOGY_ITEM_BYTES_MAX} bytes each, and {TOPOLOGY_BYTES_MAX} in a cluster"
    )]
    Full,
    /// A queue cannot store an exchange at the cluster's feature level.
    #[error("from feature level 9, an exchange is not a queue: declare it through AMQP")]
    Migrated,
    /// The virtual host has queues.
    #[error("a client has declared another queue in the virtual host: stop it, and try again")]
    HostInUse,
    /// There would be too many policies.
    #[error(
        "a cluster has at most {POLICIES_MAX} policies, and one call sets {POLICIES_BYTES_MAX} bytes"
    )]
    TooManyPolicies,
    /// The key of a binding is no weight.
    #[error("the binding key of a consistent-hash exchange must be a number above 0")]
    InvalidWeight,
}
