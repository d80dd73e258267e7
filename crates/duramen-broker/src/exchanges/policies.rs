//! Finds the policies that match a queue or an exchange.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_env::panics::lock;
use duramen_topology::{ApplyTo, Declaration, Policies, Policy, PolicyRole, names};
use fancy_regex::{Regex, RegexBuilder};

use super::Exchanges;
use crate::error::BrokerError;
use crate::labels::amqp::QueueType;
use crate::labels::policy::{self, ALTERNATE, Definition};
use crate::limits;

/// What a policy can match.
#[derive(Clone, Copy)]
enum Object {
    Exchange,
    Queue(QueueType),
}

/// The policies of one moment, ready for matching.
#[derive(Debug, Default)]
pub struct Matcher {
    stored: Arc<Policies>,
    /// The highest priority comes first.
    compiled: Vec<Arc<Compiled>>,
}

#[derive(Debug)]
struct Compiled {
    policy: Policy,
    pattern: Regex,
    definition: Definition,
}

/// The policies of a queue or an exchange.
#[derive(Debug, Default)]
pub struct Applied {
    /// The name of the one with the role of a user.
    pub policy: Option<String>,
    /// The name of the one with the role of an operator.
    pub operator_policy: Option<String>,
    /// What both say together.
    pub definition: Definition,
}

impl Compiled {
    fn new(policy: &Policy) -> Result<Self, String> {
        let name = &policy.id.name;
        if name.is_empty()
            || name.len() > limits::POLICY_TEXT_BYTES
            || name.contains(char::is_control)
        {
            return Err(format!(
                "its name needs 1 to {} printable bytes",
                limits::POLICY_TEXT_BYTES
            ));
        }
        let definition: Definition =
            serde_json::from_str(&policy.definition).map_err(|error| error.to_string())?;
        if definition.is_empty() {
            return Err("its definition is empty".to_owned());
        }
        for (key, value) in &definition {
            policy::check_entry(policy.id.role, key, value)?;
        }
        Ok(Self { policy: policy.clone(), pattern: compile(&policy.pattern)?, definition })
    }

    fn is_for(&self, object: Object) -> bool {
        let target = self.policy.target;
        let Object::Queue(kind) = object else {
            return matches!(target, ApplyTo::All | ApplyTo::Exchanges);
        };
        let own_target = match kind {
            QueueType::Classic => ApplyTo::ClassicQueues,
            QueueType::Quorum => ApplyTo::QuorumQueues,
            QueueType::Stream => ApplyTo::Streams,
        };
        let is_known = |key: &String| policy::types_of(key).is_some_and(|it| it.contains(&kind));
        [ApplyTo::All, ApplyTo::Queues, own_target].contains(&target)
            && self.definition.keys().all(is_known)
    }
}

fn compile(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > limits::POLICY_TEXT_BYTES {
        return Err(format!("its pattern may have {} bytes", limits::POLICY_TEXT_BYTES));
    }
    let mut builder = RegexBuilder::new(pattern);
    builder.backtrack_limit(limits::POLICY_BACKTRACKS);
    builder.delegate_size_limit(limits::POLICY_AUTOMATON_BYTES);
    builder.build().map_err(|error| format!("its pattern is invalid: {error}"))
}

/// Checks a policy before it is stored.
///
/// # Errors
/// [`BrokerError`] with the policy's name and the cause.
pub fn check_policy(policy: &Policy) -> Result<(), BrokerError> {
    let name = crate::access::serving_node::shown(&policy.id.name);
    let invalid = |cause: String| BrokerError::invalid("policy", format!("'{name}': {cause}"));
    Compiled::new(policy).map(drop).map_err(invalid)
}

impl Matcher {
    fn new(stored: Arc<Policies>, earlier: &Self) -> Self {
        let known: BTreeMap<_, _> = earlier.compiled.iter().map(|it| (&it.policy, it)).collect();
        let compile = |policy: &Policy| match known.get(policy) {
            Some(compiled) => Some(Arc::clone(compiled)),
            None => Compiled::new(policy).ok().map(Arc::new),
        };
        let mut compiled: Vec<_> = stored.values().filter_map(compile).collect();
        compiled.sort_by_key(|it| std::cmp::Reverse(it.policy.priority));
        Self { stored, compiled }
    }

    /// Returns the policies of a queue with a full name.
    #[must_use]
    pub fn of_queue(&self, name: &str, kind: QueueType) -> Applied {
        self.applied(name, Object::Queue(kind))
    }

    /// Returns the policies of an exchange with a full name.
    #[must_use]
    pub fn of_exchange(&self, name: &str) -> Applied {
        self.applied(name, Object::Exchange)
    }

    /// Returns the full name of the alternate of an exchange. The declared one comes first.
    pub(super) fn alternate(&self, exchange: &Declaration) -> Option<String> {
        if exchange.alternate.is_some() {
            return exchange.alternate.clone();
        }
        let found = self.find(&exchange.name, PolicyRole::User, Object::Exchange)?;
        let name = found.definition.get(ALTERNATE)?.as_str()?;
        Some(names::full(&names::host(&exchange.name), name).into_owned())
    }

    pub(super) fn count(&self) -> usize {
        self.compiled.len()
    }

    fn applied(&self, name: &str, object: Object) -> Applied {
        let mut applied = Applied::default();
        if let Some(found) = self.find(name, PolicyRole::User, object) {
            applied.policy = Some(found.policy.id.name.clone());
            applied.definition.clone_from(&found.definition);
        }
        if let Some(found) = self.find(name, PolicyRole::Operator, object) {
            applied.operator_policy = Some(found.policy.id.name.clone());
            policy::restrict(&mut applied.definition, &found.definition);
        }
        applied
    }

    fn find(&self, name: &str, role: PolicyRole, object: Object) -> Option<&Compiled> {
        let host = names::host(name);
        self.compiled.iter().map(Arc::as_ref).find(|it| {
            it.policy.id.role == role
                && it.policy.id.host == host
                && it.is_for(object)
                && it.pattern.is_match(names::local(name)).unwrap_or(false)
        })
    }
}

impl Exchanges {
    /// Returns the policies that this node knows. The caller authorizes what it shows.
    ///
    /// # Errors
    /// [`BrokerError`] if the node is not ready.
    pub fn policies(&self) -> Result<Arc<Matcher>, BrokerError> {
        let stored = self.read(|topology| Arc::clone(topology.policies()))?;
        let mut matcher = lock(&self.matcher);
        if matcher.stored != stored {
            *matcher = Arc::new(Matcher::new(stored, &matcher));
        }
        Ok(Arc::clone(&matcher))
    }
}
