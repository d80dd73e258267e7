//! Authorizes and commits changes of the virtual hosts, exchanges, bindings and policies of AMQP.

mod backup;
mod before_finalize;
pub(crate) mod policies;
pub(crate) mod routing;

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::{Arc, Mutex};

use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_metadata::{Command, Outcome};
use duramen_topology::names::{self, exchange_queue};
use duramen_topology::{Change, Topology};
use duramen_types::{FeatureLevel, MetadataIndex};

use crate::access::authorize::{Operation, Resource};
use crate::access::gate::Gate;
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::send::await_applied;
use crate::labels::authorize_destination;
use crate::parallel::in_parallel;

/// Serves the topology, at any feature level.
#[derive(Debug)]
pub struct Exchanges {
    gate: Arc<Gate>,
    /// Below feature level 9: what the labels describe at an index.
    labelled: Mutex<(MetadataIndex, Topology)>,
    matcher: Mutex<Arc<policies::Matcher>>,
}

impl Exchanges {
    pub(crate) fn new(gate: Arc<Gate>) -> Self {
        Self { gate, labelled: Mutex::default(), matcher: Mutex::default() }
    }

    /// Reads this node's copy of the topology under its lock. The caller authorizes what it shows.
    ///
    /// # Errors
    /// [`BrokerError`] if the node is not ready.
    pub fn read<T>(&self, read: impl FnOnce(&Topology) -> T) -> Result<T, BrokerError> {
        let state = self.gate.local()?.metadata().state();
        if let Some(topology) = state.topology() {
            return Ok(read(topology));
        }
        let mut cached = lock(&self.labelled);
        if cached.0 != state.applied() {
            *cached = (state.applied(), state.labelled().topology());
        }
        Ok(read(&cached.1))
    }

    /// Returns the virtual hosts in which the caller may describe a queue or an exchange. Describe on
    /// the cluster shows all.
    ///
    /// # Errors
    /// [`BrokerError`] if the node is not ready.
    pub fn visible_hosts(&self, session: &Session) -> Result<Vec<String>, BrokerError> {
        let mut hosts: Vec<_> = self.read(|it| it.hosts().map(str::to_owned).collect())?;
        if session.allows(Operation::Describe, Resource::Cluster) {
            return Ok(hosts);
        }
        let mut exchanges: Vec<_> =
            self.read(|all| all.exchanges().map(|it| it.declaration.name.clone()).collect())?;
        let metadata = self.gate.local()?.metadata();
        let mut queues: Vec<_> =
            metadata.state().queues().iter().map(|it| it.name.clone()).collect();
        // A permission for the prefix of a host shows it while it is empty.
        for host in &hosts {
            exchanges.push(names::full(host, "").into());
            queues.push(names::full(host, "").into());
        }
        let is_visible = |queue: &str| session.allows(Operation::Describe, Resource::Queue(queue));
        exchanges.retain(|it| is_visible(&exchange_queue(it)));
        queues.retain(|it| is_visible(it));
        let used: BTreeSet<_> = exchanges.iter().chain(&queues).map(|it| names::host(it)).collect();
        hosts.retain(|it| used.contains(it.as_str()));
        Ok(hosts)
    }

    /// Commits a change, and waits for a limited time until all reachable nodes route by it.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn change(&self, session: &Session, change: &Change) -> Result<(), BrokerError> {
        self.authorize(session, change)?;
        self.commit_all(std::slice::from_ref(change)).await?.into_iter().collect()
    }

    fn authorize(&self, session: &Session, change: &Change) -> Result<(), BrokerError> {
        let admit = |operation, name| {
            self.gate.admit(session, operation, Resource::Queue(&exchange_queue(name)))
        };
        let of_host = |verb, host| {
            self.gate.admit_operator(session, &format!("{verb} the virtual host {host:?}"))
        };
        match change {
            Change::CreateHost(host) => of_host("create", host).map(drop),
            Change::DeleteHost(host) => of_host("delete", host).map(drop),
            Change::PreferQuorum { host, .. } => of_host("change", host).map(drop),
            Change::SetPolicies(all) => {
                self.gate
                    .admit_operator(session, &format!("set {} policies of AMQP", all.len()))?;
                all.iter().try_for_each(policies::check_policy)
            }
            Change::DeletePolicy(id) => of_host("delete a policy of", &id.host).map(drop),
            Change::Delete { name, .. } => admit(Operation::Delete, name).map(drop),
            Change::Declare(new) => {
                let local = admit(Operation::Create, &new.name)?;
                new.alternate
                    .iter()
                    .try_for_each(|it| authorize_destination(local, session, &exchange_queue(it)))
            }
            Change::Bind(it) | Change::Unbind(it) => authorize_destination(
                admit(Operation::AlterConfigs, &it.source)?,
                session,
                &it.destination.queue(),
            ),
        }
    }

    /// Neighboring changes of one kind share their syncs.
    async fn commit_all(
        &self,
        changes: &[Change],
    ) -> Result<Vec<Result<(), BrokerError>>, BrokerError> {
        let (local, mut results) = (self.gate.local()?, Vec::new());
        let runs: Vec<_> =
            changes.chunk_by(|one, next| discriminant(one) == discriminant(next)).collect();
        for run in runs {
            results.extend(in_parallel(run.iter().map(|it| self.commit(local, it))).await);
        }
        await_applied(local, local.metadata().applied()).await;
        Ok(results)
    }

    async fn commit(&self, local: &ServingNode, change: &Change) -> Result<(), BrokerError> {
        if is_labelled(local) {
            let result = self.change_labels(local, change).await;
            // Otherwise, the labels were migrated before or after the change.
            if is_labelled(local) {
                return result;
            }
        }
        propose(local, Command::ChangeTopology(change.clone())).await
    }
}

fn is_labelled(local: &ServingNode) -> bool {
    local.metadata().level() < FeatureLevel::NINE
}

async fn propose(local: &ServingNode, command: Command) -> Result<(), BrokerError> {
    match local.writer.propose(&command).await?.1 {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(()),
    }
}
