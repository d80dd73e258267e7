//! The producers and consumers of a plan.

use std::time::Duration;

use duramen_client::Compression;

use super::{BULK, Load, Plan, Rng};

/// The size of the values in [`BULK`].
pub(crate) const BULK_VALUE_BYTES: usize = 6_000;

const BULK_PAUSE_MS: u64 = 40;

/// The mean rate of these values.
pub(crate) const BULK_BYTES_PER_SECOND: u64 = BULK_VALUE_BYTES as u64 * 1_000 / BULK_PAUSE_MS;

/// A producer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProducerPlan {
    pub(crate) topic: usize,
    /// Mean delay between two records, in milliseconds.
    pub(crate) pause_ms: u64,
    /// Maximum number of records in flight.
    pub(crate) window: usize,
    pub(crate) value_bytes: usize,
    pub(crate) batch_bytes: usize,
    pub(crate) requests_in_flight: usize,
    pub(crate) compression: Compression,
    pub(crate) delivery_timeout: Duration,
}

/// A consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsumerPlan {
    pub(crate) topic: usize,
    /// Percentage of polls that are followed by a jump to another position.
    pub(crate) seek_percent: u64,
    /// Number of polls after which the consumer is replaced.
    pub(crate) polls: u64,
}

/// A member of a consumer group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberPlan {
    /// Number of records between two commits.
    pub(crate) commit_every: u64,
    /// Number of records after which the member leaves or crashes.
    pub(crate) lives: u64,
    pub(crate) session: Duration,
}

impl Plan {
    pub(super) fn draw_clients(&mut self) {
        let rng = Rng::new(self.seed, 4);
        let bulk = self.topic(BULK);
        if self.has(Load::Records) {
            let topics = bulk.unwrap_or(self.recorded);
            self.producers = (0..rng.of(2..=4)).map(|_| draw_producer(&rng, topics)).collect();
            self.consumers = (0..rng.of(2..=3)).map(|_| draw_consumer(&rng, topics)).collect();
            self.members = draw_members(&rng);
            // The groups read the first topic, and can make no progress without records.
            if self.producers.iter().all(|it| it.topic != 0) {
                self.producers[0].topic = 0;
            }
        }
        let plain = ProducerPlan { compression: Compression::None, ..draw_producer(&rng, 1) };
        if self.has(Load::Group) {
            self.producers.push(ProducerPlan { pause_ms: 200, value_bytes: 400, ..plain });
        }
        if let Some(topic) = bulk {
            self.producers.push(ProducerPlan {
                topic,
                pause_ms: BULK_PAUSE_MS,
                window: 32,
                value_bytes: BULK_VALUE_BYTES,
                batch_bytes: 20_000,
                ..plain
            });
        }
    }
}

fn draw_consumer(rng: &Rng, topics: usize) -> ConsumerPlan {
    ConsumerPlan {
        topic: rng.place(topics),
        seek_percent: rng.pick(&[0, 0, 1]),
        polls: rng.pick(&[100, 1_000, u64::MAX]),
    }
}

/// Returns the members of a consumer group, or none in half of the runs.
fn draw_members(rng: &Rng) -> Vec<MemberPlan> {
    let count = if rng.percent(50) { rng.of(2..=3) } else { 0 };
    let session = Duration::from_millis(rng.of(3_000..=9_000));
    let member = |_| MemberPlan {
        commit_every: rng.of(1..=40),
        lives: rng.pick(&[60, 300, u64::MAX]),
        session,
    };
    (0..count).map(member).collect()
}

fn draw_producer(rng: &Rng, topics: usize) -> ProducerPlan {
    ProducerPlan {
        topic: rng.place(topics),
        pause_ms: rng.of(20..=70),
        window: rng.pick(&[1, 8, 32, 100]),
        value_bytes: rng.pick(&[16, 100, 400, 1_000]),
        batch_bytes: rng.pick(&[500, 4_000, 50_000]),
        requests_in_flight: rng.pick(&[1, 2, 5, 5]),
        compression: rng.pick(&[
            Compression::None,
            Compression::None,
            Compression::Lz4,
            Compression::Zstd,
            Compression::Snappy,
            Compression::Gzip,
        ]),
        delivery_timeout: Duration::from_secs(rng.pick(&[4, 15, 40])),
    }
}
