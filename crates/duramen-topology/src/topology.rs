//! The state, and the execution of changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::change::{Binding, Change, Declaration, Destination, ExchangeType, TopologyError};
use crate::exchange::{Bindings, Exchange};
use crate::hashing::weight;
use crate::limits::{
    HOST_PREFIX_BYTES, ITEM_BYTES, POLICIES_BYTES_MAX, POLICIES_MAX, TOPOLOGY_BYTES_MAX,
    TOPOLOGY_ITEM_BYTES_MAX,
};
use crate::names::{self, DEFAULT_HOST};
use crate::policy::{Policies, Policy, PolicyId};

/// All virtual hosts, exchanges, bindings and policies. Both ends of each binding exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// All hosts but the default one.
    hosts: BTreeSet<String>,
    /// The hosts whose default type of queues is `quorum`.
    quorum_hosts: BTreeSet<String>,
    /// A predefined exchange is here once it has had a binding.
    exchanges: BTreeMap<String, Arc<Exchange>>,
    by_destination: BTreeMap<Destination, Bindings>,
    policies: Arc<Policies>,
    bytes: usize,
}

impl Topology {
    /// Returns the names of all virtual hosts.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        [DEFAULT_HOST].into_iter().chain(self.hosts.iter().map(String::as_str))
    }

    /// Whether a virtual host exists.
    #[must_use]
    pub fn has_host(&self, host: &str) -> bool {
        host == DEFAULT_HOST || self.hosts.contains(host)
    }

    /// Whether a new queue without a type is a quorum queue in a virtual host.
    #[must_use]
    pub fn prefers_quorum(&self, host: &str) -> bool {
        self.quorum_hosts.contains(host)
    }

    /// Returns a declared or predefined exchange.
    #[must_use]
    pub fn exchange(&self, name: &str) -> Option<Arc<Exchange>> {
        let predefined =
            || Declaration::predefined(name).filter(|_| self.has_host(&names::host(name)));
        self.exchanges.get(name).cloned().or_else(|| predefined().map(Exchange::new))
    }

    /// Returns the exchanges that were declared or bound, ordered by name.
    pub fn exchanges(&self) -> impl Iterator<Item = &Arc<Exchange>> {
        self.exchanges.values()
    }

    /// Returns the bindings that lead to a queue or an exchange.
    #[must_use]
    pub fn bindings_to(&self, destination: &Destination) -> Option<&Bindings> {
        self.by_destination.get(destination)
    }

    /// Returns all policies.
    #[must_use]
    pub const fn policies(&self) -> &Arc<Policies> {
        &self.policies
    }

    /// Returns the changes that rebuild the topology, in ascending order.
    pub fn export(&self) -> impl Iterator<Item = Change> {
        let hosts = self.hosts.iter().cloned().map(Change::CreateHost);
        let exchanges = self.exchanges().map(|it| Change::Declare(it.declaration.clone()));
        let bindings = self.exchanges().flat_map(|it| it.bindings());
        let bindings = bindings.map(|it| Change::Bind(Binding::clone(it)));
        let policies = self.policies.values().map(|it| Change::SetPolicies(vec![it.clone()]));
        let prefer =
            |host: &String| Change::PreferQuorum { host: host.clone(), is_preferred: true };
        let types = self.quorum_hosts.iter().map(prefer);
        hosts.chain(exchanges).chain(bindings).chain(policies).chain(types)
    }

    /// Checks that a change may be applied.
    ///
    /// # Errors
    /// [`TopologyError`].
    pub fn check(
        &self,
        change: &Change,
        has_queue: impl Fn(&str) -> bool,
    ) -> Result<(), TopologyError> {
        let require = |holds: bool, error| if holds { Ok(()) } else { Err(error) };
        let find = |name| self.exchange(name).ok_or(TopologyError::UnknownExchange);
        let (exists, bytes) = match change {
            Change::CreateHost(host) => {
                let is_printable = !host.is_empty() && !host.contains(char::is_control);
                let is_short = names::full(host, "").len() <= HOST_PREFIX_BYTES;
                require(is_printable && is_short, TopologyError::InvalidHost)?;
                (self.has_host(host), ITEM_BYTES + host.len())
            }
            Change::Declare(new) => {
                require(self.has_host(&names::host(&new.name)), TopologyError::UnknownHost)?;
                (self.exchanges.contains_key(&new.name), new.bytes())
            }
            Change::Bind(new) => {
                let source = find(&new.source)?;
                let is_hashing = matches!(source.declaration.kind, ExchangeType::Hash(_));
                require(!is_hashing || weight(&new.key).is_some(), TopologyError::InvalidWeight)?;
                match &new.destination {
                    Destination::Queue(name) => {
                        require(has_queue(name), TopologyError::UnknownQueue)?
                    }
                    Destination::Exchange(name) => drop(find(name)?),
                }
                (source.with_key(&new.key).is_some_and(|all| all.contains(new)), new.bytes())
            }
            Change::SetPolicies(all) => return self.check_policies(all),
            Change::PreferQuorum { host, .. } => {
                return require(self.has_host(host), TopologyError::UnknownHost);
            }
            Change::Delete { name, id, if_unused: true } => {
                let is_unused = self.identified(name, *id).is_none_or(|it| it.by_key.is_empty());
                return require(is_unused, TopologyError::InUse);
            }
            Change::Delete { .. }
            | Change::Unbind(_)
            | Change::DeleteHost(_)
            | Change::DeletePolicy(_) => return Ok(()),
        };
        let fits = bytes <= TOPOLOGY_ITEM_BYTES_MAX && self.bytes + bytes <= TOPOLOGY_BYTES_MAX;
        require(exists || fits, TopologyError::Full)
    }

    /// Applies a change that has passed [`Self::check`], or that comes from another topology.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::CreateHost(host) if !self.has_host(&host) => {
                self.bytes += ITEM_BYTES + host.len();
                self.hosts.insert(host);
            }
            Change::Declare(new) => self.declare(new),
            Change::Bind(new) => self.bind(Arc::new(new)),
            Change::Unbind(old) => self.unbind(vec![Arc::new(old)]),
            Change::Delete { name, id, .. } if self.identified(&name, id).is_some() => {
                let bindings = self.remove_exchange(&name);
                self.unbind(bindings);
            }
            Change::DeleteHost(host) if self.hosts.remove(&host) => {
                self.bytes -= ITEM_BYTES + host.len();
                self.quorum_hosts.remove(&host);
                let own = self.exchanges.keys().filter(|name| names::host(name) == host);
                let own: Vec<_> = own.cloned().collect();
                let bindings = own.iter().flat_map(|name| self.remove_exchange(name)).collect();
                self.unbind(bindings);
                for id in Arc::clone(&self.policies).keys().filter(|id| id.host == host) {
                    self.delete_policy(id);
                }
            }
            Change::SetPolicies(all) => {
                for new in all {
                    self.delete_policy(&new.id);
                    self.bytes += new.bytes();
                    Arc::make_mut(&mut self.policies).insert(new.id.clone(), new);
                }
            }
            Change::DeletePolicy(id) => self.delete_policy(&id),
            Change::PreferQuorum { host, is_preferred } => {
                if is_preferred {
                    self.quorum_hosts.insert(host);
                } else {
                    self.quorum_hosts.remove(&host);
                }
            }
            Change::CreateHost(_) | Change::Delete { .. } | Change::DeleteHost(_) => {}
        }
    }

    /// Removes the bindings to a deleted queue.
    pub fn forget(&mut self, queue: &Destination) {
        self.unbind(self.bindings_to(queue).into_iter().flatten().cloned().collect());
    }

    fn check_policies(&self, all: &[Policy]) -> Result<(), TopologyError> {
        if !all.iter().all(|it| self.has_host(&it.id.host)) {
            return Err(TopologyError::UnknownHost);
        }
        let added = all.iter().filter(|it| !self.policies.contains_key(&it.id)).count();
        let bytes: usize = all.iter().map(Policy::bytes).sum();
        if self.policies.len() + added > POLICIES_MAX || bytes > POLICIES_BYTES_MAX {
            return Err(TopologyError::TooManyPolicies);
        }
        let is_large = all.iter().any(|it| it.bytes() > TOPOLOGY_ITEM_BYTES_MAX);
        if is_large || self.bytes + bytes > TOPOLOGY_BYTES_MAX {
            return Err(TopologyError::Full);
        }
        Ok(())
    }

    fn delete_policy(&mut self, id: &PolicyId) {
        if let Some(old) = Arc::make_mut(&mut self.policies).remove(id) {
            self.bytes -= old.bytes();
        }
    }

    fn identified(&self, name: &str, id: u32) -> Option<&Arc<Exchange>> {
        self.exchanges.get(name).filter(|it| it.declaration.id == id)
    }

    fn declare(&mut self, new: Declaration) {
        if !self.exchanges.contains_key(&new.name) {
            self.bytes += new.bytes();
            self.exchanges.insert(new.name.clone(), Exchange::new(new));
        }
    }

    fn bind(&mut self, new: Arc<Binding>) {
        Declaration::predefined(&new.source).into_iter().for_each(|it| self.declare(it));
        let Some(source) = self.exchanges.get_mut(&new.source) else { return };
        if self.by_destination.entry(new.destination.clone()).or_default().insert(Arc::clone(&new))
        {
            self.bytes += new.bytes();
            Arc::make_mut(source).by_key.entry(new.key.clone()).or_default().insert(new);
        }
    }

    /// Removes bindings, and the auto-delete exchanges that lose their last one.
    fn unbind(&mut self, mut pending: Vec<Arc<Binding>>) {
        while let Some(old) = pending.pop() {
            if !remove(&mut self.by_destination, &old.destination, &old) {
                continue;
            }
            self.bytes -= old.bytes();
            let Some(source) = self.exchanges.get_mut(&old.source).map(Arc::make_mut) else {
                continue;
            };
            remove(&mut source.by_key, &old.key, &old);
            if source.declaration.is_auto_delete && source.by_key.is_empty() {
                pending.extend(self.remove_exchange(&old.source));
            }
        }
    }

    /// Removes an exchange. Returns the bindings from it and to it, which the caller must remove.
    fn remove_exchange(&mut self, name: &str) -> Vec<Arc<Binding>> {
        let Some(old) = self.exchanges.remove(name) else { return Vec::new() };
        self.bytes -= old.declaration.bytes();
        let incoming = self.bindings_to(&Destination::Exchange(name.to_owned()));
        old.bindings().chain(incoming.into_iter().flatten()).cloned().collect()
    }
}

/// Removes a binding from an index. Returns whether it was there.
fn remove<K: Ord>(index: &mut BTreeMap<K, Bindings>, key: &K, binding: &Binding) -> bool {
    let Some(bindings) = index.get_mut(key) else { return false };
    let was_there = bindings.remove(binding);
    if bindings.is_empty() {
        index.remove(key);
    }
    was_there
}
