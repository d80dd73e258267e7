//! The background work that ends every transaction: coordinators abort after the timeout and send
//! verdicts again, and participants ask about transactions that stay open.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_transaction::{Action, Reply, Transaction};
use duramen_types::{FeatureLevel, TopicPartition};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{MissedTickBehavior, interval};

use super::{Transactions, participant};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::values::TransactionCall;
use crate::groups::shard::Shard;
use crate::groups::{self, shards};
use crate::{limits, metrics};

/// A transaction in a shard or partition that this node leads.
type Found = (TopicPartition, Transaction);

impl Transactions {
    /// Ends overdue transactions. Never returns.
    pub(crate) async fn run(&self, local: &Arc<ServingNode>) {
        let finish = |found| self.end_overdue(local, found);
        let inquire = |found| self.inquire(local, found);
        let finishing = repeat(local, limits::TRANSACTION_SWEEP_INTERVAL, overdue, finish);
        let inquiring = repeat(local, limits::TRANSACTION_INQUIRY_INTERVAL, open, inquire);
        tokio::join!(finishing, inquiring);
    }

    async fn end_overdue(
        &self,
        local: &Arc<ServingNode>,
        (at, transaction): Found,
    ) -> Result<(), BrokerError> {
        let (shard, id) = (groups::find(local, at.partition)?, &transaction.id);
        if shard.state().coordinator().verify(id, transaction.producer, &[]) == Ok(&transaction) {
            let now = local.host.time().now();
            let is_expired =
                shard.state().coordinator().session(id).is_some_and(|it| it.is_expired(now));
            shard.coordinate(id, Action::Abort(transaction.number)).await?;
            if is_expired {
                tracing::info!(transactional_id = %id, "aborted a transaction after its timeout");
                metrics::transaction_timed_out();
            }
        }
        self.finish(local, &shard, id).await
    }

    async fn inquire(
        &self,
        local: &Arc<ServingNode>,
        (at, transaction): Found,
    ) -> Result<(), BrokerError> {
        // A recovery may have lost the shards.
        self.groups.make_topic(local).await?;
        match self
            .ask(local, &transaction.id, TransactionCall::Inquire(transaction.clone()))
            .await?
        {
            Reply::Decided(verdict) => {
                participant::end(&self.log.pace, local, at, transaction, verdict).await
            }
            _ => Ok(()),
        }
    }
}

/// Starts `work` for the transactions that `find` returns twice in a row. Most end in between.
async fn repeat<F: Future<Output = Result<(), BrokerError>>>(
    local: &ServingNode,
    period: std::time::Duration,
    find: fn(&ServingNode) -> Vec<Found>,
    work: impl Fn(Found) -> F,
) {
    let key = |(at, it): &Found| (*at, it.producer.id, it.number);
    let (mut seen, mut started) = (BTreeSet::new(), BTreeSet::new());
    let (mut waiting, mut running) = (Vec::new(), FuturesUnordered::new());
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        while running.len() < limits::TRANSACTIONS_IN_PARALLEL
            && let Some(found) = waiting.pop()
        {
            let key = key(&found);
            started.insert(key);
            let working = work(found);
            running.push(async move { (key, working.await) });
        }
        tokio::select! {
            biased;
            Some((key, result)) = running.next() => {
                started.remove(&key);
                if let Err(error) = result {
                    tracing::debug!(partition = %key.0, %error, "could not end a transaction yet");
                }
            }
            // All found transactions get their turn before any gets a second one.
            _ = ticks.tick(), if waiting.is_empty() => {
                if local.metadata().level() >= FeatureLevel::FIVE {
                    waiting = find(local);
                    let before = std::mem::replace(&mut seen, waiting.iter().map(key).collect());
                    waiting.retain(|it| before.contains(&key(it)) && !started.contains(&key(it)));
                }
            }
        }
    }
}

/// Returns the transactions of this node's coordinators that have a verdict, have timed out, or
/// belong to a commit with outputs that has ended.
fn overdue(local: &ServingNode) -> Vec<Found> {
    let (now, mut found) = (local.host.time().now(), Vec::new());
    for id in shards(local) {
        let Some(handle) = local.replicas.get(id) else { continue };
        let Some(shard) = Shard::of(&handle).filter(|shard| shard.term().is_some()) else {
            continue;
        };
        let state = shard.state();
        let due = state.coordinator().ongoing().filter(|(session, it)| {
            it.verdict.is_some()
                || session.is_expired(now)
                || shard.claims.is_abandoned(&it.transaction.id)
        });
        found.extend(due.map(|(_, it)| (id, it.transaction.clone())));
    }
    found
}

/// Reports the unfinished transactions of this node's coordinators as metrics.
pub(crate) fn report(local: &ServingNode) {
    let (now, mut count, mut age_ms) = (local.host.time().now(), 0, 0);
    for handle in shards(local).into_iter().filter_map(|id| local.replicas.get(id)) {
        let Some(shard) = Shard::of(&handle).filter(|shard| shard.term().is_some()) else {
            continue;
        };
        for (_, ongoing) in shard.state().coordinator().ongoing() {
            count += 1;
            age_ms = age_ms.max(now.millis_since(ongoing.started_at));
        }
    }
    metrics::open_transactions(count, age_ms);
}

/// Returns the open transactions of the participants that this node leads.
fn open(local: &ServingNode) -> Vec<Found> {
    let mut found = Vec::new();
    for (id, handle) in local.replicas.all() {
        match Shard::of(&handle) {
            _ if handle.group.serving_term().is_none() => {}
            Some(shard) => found.extend(shard.state().staged().open().map(|it| (id, it.clone()))),
            None => handle
                .group
                .with_transactions(|all| found.extend(all.open().map(|(it, _)| (id, it.clone())))),
        }
    }
    found
}
