//! Makes the queues and streams of AMQP follow their policies.
//!
//! A call that changes a policy or declares a queue does so before it returns. If its node fails
//! first, or if two such calls cross, the next sweep of any node does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_auth::Proof;
use duramen_boxed::boxed;
use duramen_metadata::{Command, Queue, QueueChange, State};
use duramen_node::catch_up;
use duramen_queue::Policy;
use duramen_topology::labels::ID;
use duramen_topology::{Change, names};
use duramen_types::{FeatureLevel, MetadataIndex};
use tokio::time::sleep;

use super::Queues;
use super::admin::QueueEdit;
use super::lifetime::note_definition;
use super::removal::{is_restoring, own_topics};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::exchanges::policies::Matcher;
use crate::exchanges::routing::is_routable;
use crate::forward::send::await_applied;
use crate::labels::amqp::{self, DEAD_EXCHANGE, DEAD_ROUTING_KEY, EXPIRES, QueueType};
use crate::labels::policy;
use crate::limits;
use crate::parallel::in_parallel;

/// Whether a client of AMQP has created a queue or a stream. Policies spare all others.
#[must_use]
pub fn follows_policies(queue: &Queue) -> bool {
    queue.settings.contains_key(ID) && is_routable(queue)
}

fn followers(state: &State) -> Vec<Arc<Queue>> {
    let all = state.queues().iter().cloned().chain(state.streams());
    all.filter(|it| follows_policies(it) && !is_restoring(state, it)).collect()
}

/// The queues that followed their policies at the last sweep.
#[derive(Default)]
struct Swept {
    index: MetadataIndex,
    matcher: Arc<Matcher>,
    queues: BTreeMap<String, Arc<Queue>>,
}

impl Queues {
    /// Sets or deletes policies, and applies the result to their virtual hosts.
    ///
    /// # Errors
    /// [`BrokerError`]. The policies may be stored nevertheless.
    #[boxed]
    pub async fn change_policies(
        &self,
        session: &Session,
        change: &Change,
    ) -> Result<(), BrokerError> {
        self.exchanges.change(session, change).await?;
        let hosts: BTreeSet<&str> = change.policies().iter().map(|id| id.host.as_str()).collect();
        let mut queues = followers(&self.gate.local()?.metadata().state());
        queues.retain(|it| hosts.contains(&*names::host(&it.name)));
        in_parallel(queues.iter().map(|it| self.apply_policies(it))).await.into_iter().collect()
    }

    /// Changes a queue or a stream unless it follows its policies already.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn apply_policies(&self, queue: &Queue) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        tokio::task::coop::consume_budget().await;
        if self.planned(local, queue)?.is_none() {
            return Ok(());
        }
        // A policy that was deleted must not drop messages.
        catch_up(local).await?;
        let Some(current) = current(&local.metadata().state(), queue) else { return Ok(()) };
        let Some(change) = self.planned(local, &current)? else { return Ok(()) };
        let changed = if QueueType::of(&current.settings) == QueueType::Stream {
            self.alter_stream(&current, change).await
        } else {
            self.alter_labels(local, &current, change).await
        };
        match changed {
            Ok(()) => await_applied(local, local.metadata().applied()).await,
            Err(error) if super::is_deleted(&error) => {}
            Err(error) => {
                tracing::warn!(queue = queue.name, %error, "could not apply a policy");
                return Err(error);
            }
        }
        Ok(())
    }

    fn planned(
        &self,
        local: &ServingNode,
        queue: &Queue,
    ) -> Result<Option<QueueChange>, BrokerError> {
        if local.metadata().level() < FeatureLevel::FOURTEEN || !follows_policies(queue) {
            return Ok(None);
        }
        let settings = &queue.settings;
        let applied = self.exchanges.policies()?.of_queue(&queue.name, QueueType::of(settings));
        let mut change = policy::change_for(settings, &applied.definition);
        let owner = &queue.owners.dead_exchange;
        let writes_route = change.writes(DEAD_EXCHANGE) || change.writes(DEAD_ROUTING_KEY);
        if !policy::routes_dead_letters(settings, &applied.definition) {
            // What a client has declared must not get the permissions of a policy.
            if writes_route {
                change.author =
                    owner.clone().filter(|it| !matches!(it.identity.proof, Proof::Node(_)));
            }
        } else if writes_route || owner.is_none() {
            policy::rewrite_dead_exchange(settings, &mut change);
            change.author = self.gate.own_session().as_owner();
        }
        if change.set.is_empty() && change.unset.is_empty() {
            return Ok(None);
        }
        Ok(Some(QueueChange { name: queue.name.clone(), id: queue.id, ..change }))
    }

    /// Changes labels, and the settings that they stand for, without a client's permission.
    pub(super) async fn alter_labels(
        &self,
        local: &ServingNode,
        old: &Queue,
        mut change: QueueChange,
    ) -> Result<(), BrokerError> {
        amqp::translate(&old.settings, &mut change, local.metadata().level())?;
        note_definition(local, old, &mut change);
        let new = local.metadata().state().altered_queue(&change)?;
        Policy::parse(&new.name, &new.settings)?;
        let lifetime = new.lifetime();
        let ends = lifetime.depends_on_use() || lifetime.holder.is_some();
        // A declared expiry proves no permission to delete the topics.
        if change.writes(EXPIRES) && (policy::is_given(&new.settings, EXPIRES) || !ends) {
            let topics = own_topics(&local.metadata().state(), old);
            for topic in topics {
                self.set_temporary(&topic, ends).await?;
            }
        }
        self.change(&new, &QueueEdit::default(), Command::AlterQueue(change)).await.map(drop)
    }

    /// Never returns.
    #[boxed]
    pub(super) async fn sweep_policies(&self, local: &Arc<ServingNode>) {
        let mut swept = Swept::default();
        loop {
            sleep(limits::POLICIES_INTERVAL).await;
            let index = local.metadata().applied();
            if index != swept.index && self.sweep_once(local, &mut swept).await.is_ok() {
                swept.index = index;
            }
        }
    }

    async fn sweep_once(&self, local: &ServingNode, swept: &mut Swept) -> Result<(), BrokerError> {
        let matcher = self.exchanges.policies()?;
        let mut known = std::mem::take(&mut swept.queues);
        if !Arc::ptr_eq(&matcher, &swept.matcher) {
            known.clear();
            swept.matcher = matcher;
        }
        let mut result = Ok(());
        let queues = followers(&local.metadata().state());
        for queue in queues {
            if known.get(&queue.name) != Some(&queue)
                && let Err(error) = self.apply_policies(&queue).await
                && error.kind() != duramen_types::ErrorKind::Invalid
            {
                result = Err(error);
                continue;
            }
            swept.queues.insert(queue.name.clone(), queue);
        }
        result
    }
}

fn current(state: &State, queue: &Queue) -> Option<Arc<Queue>> {
    let is_same = |it: &Arc<Queue>| it.id == queue.id;
    let stored = state.queues().get(&queue.name).cloned().filter(is_same);
    stored.or_else(|| state.stream(&queue.name).filter(is_same))
}
