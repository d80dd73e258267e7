//! Access control lists in Kafka's model. The order of the variants is part of the format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::error::AccessError;
use crate::identity::{check_caller_name, check_name};

/// The user or the literal name that matches all others.
pub const ANY: &str = "*";

/// What a caller does with a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    /// Every operation.
    All,
    /// Read records, take part in a group, or receive messages.
    Read,
    /// Append records.
    Write,
    /// Create the resource.
    Create,
    /// Delete the resource or its records.
    Delete,
    /// Change the resource.
    Alter,
    /// See that the resource exists, and its state.
    Describe,
    /// Accepted for Kafka's tools. It grants nothing, because nodes have their own listener.
    ClusterAction,
    /// See the settings.
    DescribeConfigs,
    /// Change the settings.
    AlterConfigs,
    /// Get a producer id.
    IdempotentWrite,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::All => "all",
            Self::Read => "read",
            Self::Write => "write",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Alter => "alter",
            Self::Describe => "describe",
            Self::ClusterAction => "cluster-action",
            Self::DescribeConfigs => "describe-configs",
            Self::AlterConfigs => "alter-configs",
            Self::IdempotentWrite => "idempotent-write",
        })
    }
}

/// The kind of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResourceKind {
    /// The cluster as a whole.
    Cluster,
    /// A topic.
    Topic,
    /// A consumer group.
    Group,
    /// A queue.
    Queue,
    /// The id of a transactional producer.
    TransactionalId,
}

impl fmt::Display for ResourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cluster => "cluster",
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Queue => "queue",
            Self::TransactionalId => "transactional-id",
        })
    }
}

/// How an ACL matches the names of resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Pattern {
    /// The same name, or every name for `*`.
    Literal,
    /// Every name that starts with the ACL's name.
    Prefixed,
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Literal => "literal",
            Self::Prefixed => "prefixed",
        })
    }
}

/// The effect of an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Permission {
    /// Allows the operation, unless another ACL denies it.
    Allow,
    /// Denies the operation.
    Deny,
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        })
    }
}

/// The object of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The cluster as a whole.
    Cluster,
    /// A topic, by its name.
    Topic(&'a str),
    /// A consumer group, by its name.
    Group(&'a str),
    /// A queue, by its name.
    Queue(&'a str),
    /// A transactional id.
    TransactionalId(&'a str),
}

impl<'a> Resource<'a> {
    /// Creates a resource. The cluster's name is ignored.
    #[must_use]
    pub const fn new(kind: ResourceKind, name: &'a str) -> Self {
        match kind {
            ResourceKind::Cluster => Self::Cluster,
            ResourceKind::Topic => Self::Topic(name),
            ResourceKind::Group => Self::Group(name),
            ResourceKind::Queue => Self::Queue(name),
            ResourceKind::TransactionalId => Self::TransactionalId(name),
        }
    }

    /// Returns the kind and the name. The cluster has the name that Kafka's tools use.
    #[must_use]
    pub const fn parts(self) -> (ResourceKind, &'a str) {
        match self {
            Self::Cluster => (ResourceKind::Cluster, "kafka-cluster"),
            Self::Topic(name) => (ResourceKind::Topic, name),
            Self::Group(name) => (ResourceKind::Group, name),
            Self::Queue(name) => (ResourceKind::Queue, name),
            Self::TransactionalId(name) => (ResourceKind::TransactionalId, name),
        }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (ResourceKind::Cluster, _) => f.write_str("the cluster"),
            (kind, name) => write!(f, "{kind} {name:?}"),
        }
    }
}

/// One rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acl {
    /// The user, or `*` for all authenticated users.
    pub user: String,
    /// The kind of the resources.
    pub kind: ResourceKind,
    /// The name of the resource, or a prefix.
    pub name: String,
    /// The meaning of `name`.
    pub pattern: Pattern,
    /// The operation.
    pub operation: Operation,
    /// The client's address; `None` for all.
    pub host: Option<IpAddr>,
    /// The effect.
    pub permission: Permission,
}

impl Acl {
    /// Checks the names.
    ///
    /// # Errors
    /// [`AccessError`].
    pub fn check(&self) -> Result<(), AccessError> {
        if self.user != ANY {
            check_caller_name(&self.user)?;
        }
        check_name(&self.name)
    }

    /// Whether the rule concerns the resource with this name.
    #[must_use]
    pub fn matches_name(&self, name: &str) -> bool {
        self.name == name || self.covers_prefix(name)
    }

    /// Whether the rule concerns all names that start with `prefix`.
    pub(crate) fn covers_prefix(&self, prefix: &str) -> bool {
        match self.pattern {
            Pattern::Literal => self.name == ANY,
            Pattern::Prefixed => prefix.starts_with(&self.name),
        }
    }

    /// As in Kafka, an allowed operation implies describing, but a denied one implies nothing.
    pub(crate) fn concerns(&self, host: IpAddr, operation: Operation, kind: ResourceKind) -> bool {
        use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let is_implied = self.permission == Permission::Allow
            && matches!(
                (self.operation, operation),
                (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
            );
        self.kind == kind
            && self.host.is_none_or(|own| own.to_canonical() == host.to_canonical())
            && (self.operation == All || self.operation == operation || is_implied)
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, kind, name, pattern, operation, host, permission } = self;
        write!(f, "{permission} {user:?} {operation} on {pattern} {kind} {name:?}")?;
        host.map_or(Ok(()), |host| write!(f, " from {host}"))
    }
}

type ByName = BTreeMap<String, BTreeSet<Acl>>;

/// All rules, indexed by user and name, so that a decision does not read unrelated ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeSet<Acl>", into = "BTreeSet<Acl>")]
pub struct Acls {
    by_user: BTreeMap<String, ByName>,
}

impl Acls {
    /// Returns all rules, ordered by user and name.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.by_user.values().flat_map(ByName::values).flatten()
    }

    /// Whether the rule exists.
    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        let rules = self.by_user.get(&acl.user).and_then(|names| names.get(&acl.name));
        rules.is_some_and(|rules| rules.contains(acl))
    }

    pub(crate) fn insert(&mut self, acl: Acl) {
        let names = self.by_user.entry(acl.user.clone()).or_default();
        names.entry(acl.name.clone()).or_default().insert(acl);
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&Acl) -> bool) {
        self.by_user.retain(|_, names| {
            names.retain(|_, rules| {
                rules.retain(&keeps);
                !rules.is_empty()
            });
            !names.is_empty()
        });
    }

    /// Returns the rules that apply to a user.
    pub(crate) fn of_user(&self, user: &str) -> impl Iterator<Item = &Acl> {
        self.tables(user).flat_map(ByName::values).flatten()
    }

    /// Returns the rules that apply to a user and a name.
    pub(crate) fn matching(&self, user: &str, name: &str) -> impl Iterator<Item = &Acl> {
        let sets =
            self.tables(user).flat_map(move |names| prefixes(names, name).chain(names.get(ANY)));
        sets.flatten().filter(move |acl| acl.matches_name(name))
    }

    fn tables(&self, user: &str) -> impl Iterator<Item = &ByName> {
        self.by_user.get(user).into_iter().chain(self.by_user.get(ANY))
    }
}

/// Returns the entries whose keys are prefixes of `name`, the longest first.
fn prefixes<'a>(names: &'a ByName, name: &str) -> impl Iterator<Item = &'a BTreeSet<Acl>> {
    let mut end = Bound::Included(name);
    std::iter::from_fn(move || {
        loop {
            let (key, rules) = names.range::<str, _>((Bound::Unbounded, end)).next_back()?;
            let common = key.bytes().zip(name.bytes()).take_while(|(a, b)| a == b).count();
            let common = &name[..name.floor_char_boundary(common)];
            if common == key {
                end = Bound::Excluded(common);
                return Some(rules);
            }
            end = Bound::Included(common);
        }
    })
}

impl From<BTreeSet<Acl>> for Acls {
    fn from(rules: BTreeSet<Acl>) -> Self {
        let mut acls = Self::default();
        rules.into_iter().for_each(|acl| acls.insert(acl));
        acls
    }
}

impl From<Acls> for BTreeSet<Acl> {
    fn from(acls: Acls) -> Self {
        acls.by_user.into_values().flat_map(ByName::into_values).flatten().collect()
    }
}
