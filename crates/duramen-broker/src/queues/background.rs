//! Starts the dispatchers of the partitions that this node leads, so that leases expire and jobs
//! and outputs continue without a call. Also reports the metrics of their queues.

use std::sync::Arc;

use duramen_metadata::Queue;
use duramen_node::{Scan, Scanned};
use duramen_queue::{Call, Reply};
use duramen_types::{FeatureLevel, LedgerId, MetadataIndex, TopicPartition};
use tokio::time::sleep;

use super::Queues;
use super::courier::{Duty, needs_courier};
use super::history::Report;
use crate::access::serving_node::ServingNode;
use crate::parallel::in_parallel;
use crate::series::next_step;
use crate::{limits, metrics};

/// The queues with some property. They are searched again only after a change of the metadata.
pub(super) struct Selection {
    is_selected: fn(&Queue) -> bool,
    index: MetadataIndex,
    queues: Vec<Arc<Queue>>,
}

impl Selection {
    pub(super) const fn new(is_selected: fn(&Queue) -> bool) -> Self {
        Self { is_selected, index: MetadataIndex::ZERO, queues: Vec::new() }
    }

    pub(super) fn current(&mut self, local: &ServingNode) -> &[Arc<Queue>] {
        let state = local.metadata().state();
        if std::mem::replace(&mut self.index, state.applied()) != self.index {
            self.queues = state.queues().iter().cloned().collect();
            drop(state);
            self.queues.retain(|it| (self.is_selected)(it));
        }
        &self.queues
    }
}

impl Queues {
    /// Starts missing dispatchers and couriers, and runs the reaper. Never returns.
    pub(crate) async fn run(&self, local: &Arc<ServingNode>) {
        let starting = async {
            let mut scan = Scan::default();
            let mut routed = Selection::new(needs_courier);
            let _couriers = self.couriers.until_dropped();
            loop {
                sleep(limits::QUEUES_INTERVAL).await;
                self.in_memory.forget_deleted(local);
                let led = led_with_queues(local, scan.next(local));
                led.into_iter().for_each(|id| self.start_dispatcher(local, id));
                self.couriers.forget_finished();
                for queue in routed.current(local) {
                    self.start_couriers(local, queue, &Duty::Leader);
                }
            }
        };
        let reporting = async {
            loop {
                let step = next_step(local).await;
                let reports =
                    in_parallel(reported(local).into_iter().map(|it| self.report(local, it))).await;
                self.history.record(step, reports);
            }
        };
        let reaping = async { tokio::join!(self.run_reaper(local), self.reap_topics(local)) };
        tokio::join!(starting, reporting, reaping, self.sweep_policies(local));
    }

    async fn report(
        &self,
        local: &Arc<ServingNode>,
        (id, ledger, labels): Labeled,
    ) -> Option<Report> {
        let Ok(Reply::Summary(summary)) =
            self.call_dispatcher(local, None, id, ledger, Call::Describe).await
        else {
            return None;
        };
        metrics::queue(&labels, &summary, local.host.time().now());
        let [(_, queue), ..] = labels;
        Some((queue, (id, ledger), *summary))
    }
}

fn led_with_queues(local: &ServingNode, replicas: Scanned) -> Vec<TopicPartition> {
    if local.metadata().level() < FeatureLevel::TWO {
        return Vec::new();
    }
    let led = replicas.into_iter().filter(|(id, handle)| {
        let is_read = local.metadata().state().queues().of_topic(id.topic).next().is_some();
        (is_read || !handle.group.with_ledgers(duramen_queue::Ledgers::is_empty))
            && handle.group.serving_term().is_some()
    });
    led.map(|(id, _)| id).collect()
}

/// A ledger and the labels of its metrics.
type Labeled = (TopicPartition, LedgerId, [(&'static str, String); 3]);

fn reported(local: &ServingNode) -> Vec<Labeled> {
    let mut replicas = local.replicas.all();
    replicas
        .retain(|(id, _)| local.metadata().state().queues().of_topic(id.topic).next().is_some());
    let led = led_with_queues(local, replicas.into_iter().collect());
    let state = local.metadata().state();
    let topics = led.into_iter().filter_map(|id| Some((id, state.topic_by_id(id.topic)?)));
    let ledgers = topics.flat_map(|(id, topic)| {
        state.queues().of_topic(id.topic).map(move |(ledger, queue)| {
            let queue = ("queue", metrics::label(&queue.name));
            let topic = ("topic", topic.name.clone());
            (id, ledger, [queue, topic, ("partition", id.partition.to_string())])
        })
    });
    ledgers.take(limits::QUEUE_METRICS_MAX).collect()
}
