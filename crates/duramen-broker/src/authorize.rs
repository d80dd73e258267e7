//! Authorization of all calls.
//!
//! Every operation checks its authorization here first, so a policy does not depend on the
//! listeners. Without a policy, everything is allowed.

use std::fmt;

use crate::error::BrokerError;

/// The caller of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// The authenticated name; empty for an anonymous caller.
    pub name: String,
}

/// An operation that requires authorization.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Append records.
    Produce,
    /// Read records and offsets.
    Fetch,
    /// Describe a topic or a group.
    Describe,
    /// Create a topic.
    Create,
    /// Change a topic, or the offsets and members of a group.
    Alter,
    /// Delete a topic, a group or its offsets.
    Delete,
    /// Move the topic's replicas between nodes.
    Move,
    /// Describe the cluster.
    DescribeCluster,
    /// Change the cluster as a whole.
    AlterCluster,
    /// Choose the leader of a partition.
    Lead,
    /// Join a group.
    Join,
    /// Commit offsets of a group.
    Commit,
    /// Receive, settle and see the messages of a queue.
    Receive,
}

impl Operation {
    /// Returns a description for error messages.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Produce => "produce to the topic",
            Self::Fetch => "read the topic",
            Self::Describe => "describe it",
            Self::Create => "create it",
            Self::Alter => "alter it",
            Self::Delete => "delete it",
            Self::Move => "move replicas of the topic",
            Self::DescribeCluster => "describe the cluster",
            Self::AlterCluster => "change the cluster",
            Self::Lead => "transfer leadership",
            Self::Receive => "receive messages of the queue",
            Self::Join => "join the group",
            Self::Commit => "commit offsets of the group",
        }
    }
}

/// The object of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A topic, by its name.
    Topic(&'a str),
    /// A consumer group, by its name.
    Group(&'a str),
    /// A queue, by its name.
    Queue(&'a str),
    /// The cluster as a whole.
    Cluster,
}

/// An authorization policy.
pub trait Authorizer: Send + Sync + fmt::Debug + 'static {
    /// Whether the caller may perform the operation. This is called for every request and must not
    /// block.
    fn allows(&self, caller: &Caller, operation: Operation, resource: Resource<'_>) -> bool;
}

/// A policy that allows everything. Authentication does not exist yet, so the server listens only
/// on loopback addresses unless explicitly configured otherwise.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllowAll;

impl Authorizer for AllowAll {
    fn allows(&self, _caller: &Caller, _operation: Operation, _resource: Resource<'_>) -> bool {
        true
    }
}

pub(crate) fn check(
    authorizer: &dyn Authorizer,
    caller: &Caller,
    operation: Operation,
    resource: Resource<'_>,
) -> Result<(), BrokerError> {
    if authorizer.allows(caller, operation, resource) {
        return Ok(());
    }
    let who = if caller.name.is_empty() { "an anonymous caller" } else { &caller.name };
    Err(BrokerError::Denied { who: who.to_owned(), what: operation.words() })
}
