//! Reports the tiers of this node's replicas to operators. Makes no request to the store.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_metadata::{TierConfig, Topic};
use duramen_proto::v1;
use duramen_types::TopicPartition;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Tier, TierStatus};
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::metrics;

const DAY_MS: u64 = 86_400_000;

/// How long a report waits for the disk. Clients find their leaders with the same call.
const DISK_WAIT: Duration = Duration::from_millis(250);

/// An upload is overdue this long after its interval. A busy node needs time for its queue.
const OVERDUE: Duration = Duration::from_secs(900);

/// The shortest time over which a rate is taken, so that one batch does not look like a flood.
const RATE_WINDOW: Duration = Duration::from_secs(10);

impl Tier {
    /// Reports one topic, or all. Returns `None` unless the caller may describe a tiered one.
    #[boxed]
    pub async fn describe(&self, session: &Session, name: Option<&str>) -> Option<v1::TierReport> {
        let mut topics = tiered_topics(self.gate.local().ok()?, name);
        if topics.is_empty() {
            return None;
        }
        let local = self.gate.admit_user(session).ok()?;
        topics.retain(|it| local.is_topic_visible(session, &it.name));
        let is_operator = local.guard.allows(session, Operation::Describe, Resource::Cluster);
        let mut report = v1::TierReport { has_store: self.bucket.is_some(), ..Default::default() };
        if is_operator && let Some(bucket) = &self.bucket {
            report.store_error = self.health.error().map(|it| it.to_string());
            report.read_error = bucket.cold.failed_read().map(|it| it.error.to_string());
            report.catalog = self.catalog_report(local);
        }
        let deadline = Instant::now() + DISK_WAIT;
        for topic in &topics {
            let replicas = replicas(local, topic);
            if is_operator && !replicas.is_empty() {
                report.disk_full_in_ms = self.disk_full_in_ms(local);
            }
            for (id, is_led) in replicas {
                if is_led && let Ok(Some(status)) = timeout_at(deadline, self.status(id)).await {
                    report.partitions.push(self.partition_report(topic, id, status, is_operator));
                }
            }
        }
        (!topics.is_empty()).then_some(report)
    }

    /// Updates the gauges and the estimate of the growth. Never returns.
    pub(crate) async fn measure(&self, local: &ServingNode) {
        loop {
            let (mut count, mut growth, mut stalled) = (0_u64, 0_u64, 0_u32);
            for topic in tiered_topics(local, None) {
                for (id, is_led) in replicas(local, &topic) {
                    let Some(status) = self.status(id).await else { continue };
                    count += 1;
                    growth = growth.saturating_add(growth_per_day(&status));
                    if is_led {
                        let report = self.partition_report(&topic, id, status, true);
                        stalled += u32::from(report.stalled);
                        metrics::partition_tier(&report);
                    }
                }
            }
            self.growth_per_day.store(growth, Ordering::Relaxed);
            metrics::tier(stalled, self.disk_full_in_ms(local).filter(|_| count > 0));
            let catalog = self.catalog_report(local).unwrap_or_default();
            metrics::store::health(self.health.error().is_some(), &catalog);
            // Many replicas are measured less often, but before their gauges expire.
            sleep(Duration::from_millis(count.clamp(1_000, 20_000))).await;
        }
    }

    fn catalog_report(&self, local: &ServingNode) -> Option<v1::CatalogReport> {
        Some(lock(&self.catalogs).as_ref()?.report(local.env.clock.now(), self.options()?.interval))
    }

    fn disk_full_in_ms(&self, local: &ServingNode) -> Option<u64> {
        let room = local.free_space.bytes()?.saturating_sub(local.options.disk_reserve_bytes);
        let growth = self.growth_per_day.load(Ordering::Relaxed);
        full_in_ms(room, growth.max(local.free_space.loss_per_day()))
    }

    fn partition_report(
        &self,
        topic: &Topic,
        id: TopicPartition,
        status: TierStatus,
        shows_size: bool,
    ) -> v1::PartitionTier {
        let paused = TierConfig::of(&topic.settings).is_some_and(|it| it.is_paused);
        let interval = self.options().map(|it| it.interval).filter(|_| !paused);
        let stalled = is_stalled(&status, interval);
        v1::PartitionTier {
            topic: topic.name.clone(),
            partition: id.partition.get(),
            local_start_offset: status.local_start_offset.get(),
            tier_end_offset: status.tier_end_offset.get(),
            local_bytes: shows_size.then_some(status.local_bytes),
            tier_bytes: shows_size.then_some(status.tier_bytes),
            pending_bytes: shows_size.then_some(status.pending_bytes),
            pending_age_ms: status.pending_age.and_then(|it| u64::try_from(it.as_millis()).ok()),
            last_error: status.last_error,
            paused,
            stalled,
        }
    }
}

fn tiered_topics(local: &ServingNode, name: Option<&str>) -> Vec<Arc<Topic>> {
    let state = local.metadata().state();
    let is_tiered = |topic: &&Arc<Topic>| TierConfig::is_enabled(&topic.settings);
    match name {
        Some(name) => state.topic(name).into_iter().filter(is_tiered).cloned().collect(),
        None => state.topics().filter(is_tiered).cloned().collect(),
    }
}

/// Returns this node's replicas of a topic, and whether each one leads.
fn replicas(local: &ServingNode, topic: &Topic) -> Vec<(TopicPartition, bool)> {
    let open = topic.partitions().filter_map(|(partition, _)| {
        let id = TopicPartition { topic: topic.id, partition };
        Some((id, local.replicas.get(id)?.group.serving_term().is_some()))
    });
    open.collect()
}

/// `interval` is `None` if no uploads are expected.
fn is_stalled(status: &TierStatus, interval: Option<Duration>) -> bool {
    let waited = status.pending_age.unwrap_or_default().saturating_sub(OVERDUE);
    status.last_error.is_some() || interval.is_some_and(|interval| waited > interval)
}

/// Returns the rate at which the pending records have arrived. The history of the free space would
/// take hours to show an outage.
fn growth_per_day(status: &TierStatus) -> u64 {
    let age = status.pending_age.unwrap_or_default().max(RATE_WINDOW);
    status.pending_bytes.saturating_mul(DAY_MS / 1_000) / age.as_secs()
}

/// Returns `None` if the space lasts for more than a year.
fn full_in_ms(room_bytes: u64, bytes_per_day: u64) -> Option<u64> {
    let ms =
        (u128::from(room_bytes) * u128::from(DAY_MS)).checked_div(u128::from(bytes_per_day))?;
    u64::try_from(ms).ok().filter(|ms| *ms <= 365 * DAY_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(seconds: u64) -> TierStatus {
        let pending_age = Some(Duration::from_secs(seconds));
        TierStatus { pending_bytes: 1_000, pending_age, ..TierStatus::default() }
    }

    #[test]
    fn error_or_overdue_upload_is_a_stall() {
        let interval = Some(Duration::from_secs(100));
        assert!(!is_stalled(&pending(1_000), interval) && is_stalled(&pending(1_001), interval));
        assert!(!is_stalled(&pending(1_001), None));
        assert!(is_stalled(&TierStatus { last_error: Some("denied".into()), ..pending(0) }, None));
    }

    #[test]
    fn disk_fills_at_the_rate_of_the_pending_records() {
        assert_eq!(full_in_ms(2_000, growth_per_day(&pending(60))), Some(120_000));
        assert_eq!(full_in_ms(2_000, growth_per_day(&pending(0))), Some(20_000));
        assert_eq!([full_in_ms(1, 0), full_in_ms(366, 1), full_in_ms(u64::MAX, 1)], [None; 3]);
    }
}
