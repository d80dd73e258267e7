//! Writes the topology to the labels of queues, where nodes below feature level 9 expect it.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{Command, Queue, QueueChange, Refusal, State};
use duramen_node::catch_up;
use duramen_topology::names::exchange_queue;
use duramen_topology::{Binding, Change, Declaration, Destination, ExchangeType, labels};
use duramen_types::{FeatureLevel, QueueId};

use super::{Exchanges, is_labelled, propose};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

impl Exchanges {
    /// Removes the bindings to deleted queues. From feature level 9, the deletion itself does that.
    #[boxed]
    pub(crate) async fn remove_stale_bindings(&self) -> Result<(), BrokerError> {
        prune(self.gate.local()?, None).await
    }

    #[boxed]
    pub(super) async fn change_labels(
        &self,
        local: &ServingNode,
        change: &Change,
    ) -> Result<(), BrokerError> {
        catch_up(local).await?;
        let require = |level| local.metadata().state().require(level);
        require(FeatureLevel::SIX)?;
        self.read(|topology| topology.check(change, |_| true))?.map_err(Refusal::from)?;
        match change {
            Change::SetPolicies(_)
            | Change::DeletePolicy(_)
            | Change::PreferQuorum { .. }
            | Change::Declare(Declaration { kind: ExchangeType::Hash(_), .. }) => {
                Ok(require(FeatureLevel::FOURTEEN)?)
            }
            Change::CreateHost(_)
            | Change::DeleteHost(_)
            | Change::Declare(Declaration { is_delaying: true, .. }) => {
                Ok(require(FeatureLevel::NINE)?)
            }
            Change::Declare(new) => store(local, new).await,
            Change::Bind(new) => bind(local, new).await,
            Change::Unbind(old) => prune(local, Some(old)).await,
            Change::Delete { name, id, .. } => {
                let has_id = |it: &Arc<Queue>| {
                    labels::read_exchange(&it.name, &it.settings).is_some_and(|it| it.id == *id)
                };
                if let Some(queue) = find(local, &exchange_queue(name)).ok().filter(has_id) {
                    delete(local, &queue).await?;
                }
                prune(local, None).await
            }
        }
    }
}

fn find(local: &ServingNode, name: &str) -> Result<Arc<Queue>, Refusal> {
    local.metadata().state().queues().get(name).cloned().ok_or(Refusal::UnknownQueue)
}

fn change_of(queue: &Queue) -> QueueChange {
    QueueChange { name: queue.name.clone(), id: queue.id, ..QueueChange::default() }
}

async fn store(local: &ServingNode, new: &Declaration) -> Result<(), BrokerError> {
    let (name, id) = (exchange_queue(&new.name), QueueId::new(local.env.random.next_u64()));
    let queue = QueueChange { name, id, set: labels::of_exchange(new), ..QueueChange::default() };
    match propose(local, Command::CreateQueue(queue)).await {
        Err(BrokerError::Refused(Refusal::QueueExists)) => Ok(()),
        result => result,
    }
}

async fn delete(local: &ServingNode, queue: &Queue) -> Result<(), BrokerError> {
    propose(local, Command::DeleteQueue { name: queue.name.clone(), id: queue.id }).await
}

async fn bind(local: &ServingNode, new: &Binding) -> Result<(), BrokerError> {
    let mut predefined = Vec::from_iter(Declaration::predefined(&new.source));
    if let Destination::Exchange(name) = &new.destination {
        predefined.extend(Declaration::predefined(name));
    }
    for exchange in predefined {
        store(local, &exchange).await?;
    }
    let (source, destination) =
        (find(local, &exchange_queue(&new.source))?, find(local, &new.destination.queue())?);
    let set = [labels::of_binding(new, &destination.settings)].into();
    propose(local, Command::AlterQueue(QueueChange { set, ..change_of(&source) })).await
}

/// Removes a binding and those without a destination. An auto-delete exchange ends with its last one.
async fn prune(local: &ServingNode, unbound: Option<&Binding>) -> Result<(), BrokerError> {
    while is_labelled(local) {
        let Some(change) = next_to_prune(&local.metadata().state(), unbound) else { break };
        match propose(local, Command::AlterQueue(change.clone())).await {
            Err(BrokerError::Refused(Refusal::UnknownQueue)) => continue,
            result => result?,
        }
        if let Ok(left) = find(local, &change.name)
            && left.id == change.id
            && duramen_types::label::is_set(&left.settings, labels::AUTO_DELETE)
            && !left.settings.keys().any(|key| key.starts_with(labels::BINDING))
        {
            delete(local, &left).await?;
        }
    }
    Ok(())
}

fn next_to_prune(state: &State, unbound: Option<&Binding>) -> Option<QueueChange> {
    let labelled = state.labelled();
    state.queues().iter().find_map(|queue| {
        let exchange = labels::read_exchange(&queue.name, &queue.settings)?;
        let all = labelled.bindings(&exchange.name, &queue.settings);
        let stale = all.filter(|(_, it)| it.is_none() || it.as_ref() == unbound);
        let unset: Vec<_> = stale.map(|(key, _)| key.to_owned()).collect();
        (!unset.is_empty()).then(|| QueueChange { unset, ..change_of(queue) })
    })
}
