//! The last hour of a node's rates, latencies and free space, and of the lag of its groups.
//!
//! A step is the cluster's time divided by [`crate::limits::HISTORY_STEP_MS`], so the samples of all nodes
//! line up. The history is in memory, and starts empty.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_group::GroupName;
use duramen_types::{TopicId, TopicPartition};
use tokio::time::Instant;

use super::Admin;
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::groups::{self, Lag};
use crate::log::partition::WriteQueue;
use crate::log::traffic::Traffic;
use crate::series::{STEP_MS, Samples, Series, Table, float, next_step, now_ms};

/// Produced records, produced bytes and read bytes per second, the 99th percentiles of produce
/// requests and of syncs in milliseconds, and free bytes. An unknown value is NaN.
pub type NodeSample = [f32; 6];

#[derive(Debug, Default)]
pub(crate) struct History {
    node: Mutex<Series<6>>,
    /// Records and bytes per second.
    topics: Mutex<Table<TopicId>>,
    /// Lag in records and in seconds.
    groups: Mutex<Table<String>>,
}

impl History {
    fn record_groups(&self, step: u64, lags: Vec<(String, Lag)>) {
        let sample = |lag: Lag| [float(lag.records), float(lag.millis) / 1_000.0];
        lock(&self.groups).record(step, lags.into_iter().map(|(name, lag)| (name, sample(lag))));
    }

    pub(crate) fn topic_rates(&self, topic: TopicId) -> Option<[f32; 2]> {
        lock(&self.topics).current(&topic)
    }
}

impl Admin {
    /// Returns the current step of the history.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the node is not ready.
    pub fn history_step(&self) -> Result<u64, BrokerError> {
        Ok(now_ms(self.gate.local()?) / STEP_MS)
    }

    /// Returns the history of this node.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or the node is not ready.
    pub fn node_history(&self, session: &Session) -> Result<Samples<6>, BrokerError> {
        self.gate.admit(session, Operation::Describe, Resource::Cluster)?;
        Ok(lock(&self.history.node).samples())
    }

    /// Returns the records and the bytes per second that this node has accepted for a topic.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or the topic does not exist.
    pub fn topic_history(&self, session: &Session, name: &str) -> Result<Samples<2>, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Topic(name))?;
        let id = local.find_topic(name, TopicId::NIL)?.id;
        Ok(lock(&self.history.topics).samples(&id))
    }

    /// Returns a group's lag in records and in seconds, for the time that this node coordinated it.
    /// The lag includes topics that the caller may not describe.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or the node is not ready.
    pub fn group_history(
        &self,
        session: &Session,
        name: &GroupName,
    ) -> Result<Samples<2>, BrokerError> {
        self.gate.admit(session, Operation::Describe, Resource::Group(name.as_str()))?;
        Ok(lock(&self.history.groups).samples(&name.to_string()))
    }

    /// Takes the samples of the node and its topics. Never returns.
    pub(super) async fn record_traffic(&self, local: &Arc<ServingNode>) {
        let (mut totals, mut measured) =
            (BTreeMap::<TopicPartition, Traffic>::new(), Instant::now());
        loop {
            let step = next_step(local).await;
            let seconds = std::mem::replace(&mut measured, Instant::now()).elapsed().as_secs_f32();
            let current = local
                .replicas
                .all()
                .into_iter()
                .map(|(id, it)| (id, WriteQueue::of(&it).traffic.get()));
            let earlier = std::mem::replace(&mut totals, current.collect());
            let (mut node, mut topics) = ([0.0; 3], BTreeMap::<TopicId, [f32; 2]>::new());
            for (id, total) in &totals {
                let rates = growth(earlier.get(id), total).map(|it| float(it) / seconds.max(1.0));
                node.iter_mut().zip(rates).for_each(|(sum, rate)| *sum += rate);
                let topic = topics.entry(id.topic).or_default();
                topic.iter_mut().zip(rates).for_each(|(sum, rate)| *sum += rate);
            }
            let millis =
                |time: Option<Duration>| time.map_or(f32::NAN, |it| it.as_secs_f32() * 1e3);
            let [records, bytes, read] = node;
            let (produce, sync) =
                (millis(self.log.latencies.take_p99()), millis(local.host.sync_p99()));
            let free = local.free_space.bytes().map_or(f32::NAN, float);
            lock(&self.history.node).record(step, [records, bytes, read, produce, sync, free]);
            lock(&self.history.topics).record(step, topics.into_iter());
        }
    }

    /// Records the lag of the groups that this node coordinates. Never returns.
    pub(super) async fn record_lag(&self, local: &Arc<ServingNode>) {
        loop {
            let step = next_step(local).await;
            self.history.record_groups(step, groups::gauges::report(local).await);
        }
    }
}

/// Returns the traffic between two totals. A replica that was opened again starts at zero.
fn growth(earlier: Option<&Traffic>, now: &Traffic) -> [u64; 3] {
    let counters = |it: &Traffic| [it.produced_records, it.produced_bytes, it.read_bytes];
    let (earlier, now) = (earlier.map(counters).unwrap_or_default(), counters(now));
    std::array::from_fn(|at| now[at].checked_sub(earlier[at]).unwrap_or(now[at]))
}
