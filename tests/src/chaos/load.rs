//! Runs producers, consumers and observers of one topic at the same time.

use std::time::Duration;

use duramen_client::{Client, ProducerOptions};

use super::Testbed;
use super::observer::Observer;
use super::reader::LiveReader;
use crate::processes::{Load, LoadOptions};
use crate::workload::{Reader, Recorder};

/// Batch size of every third producer. It holds only a few records, so that several batches are in
/// flight and retries could change their order.
const SMALL_BATCH_BYTES: usize = 200;

/// Delivery timeout of every third producer. It is shorter than most faults, so that the outcome of
/// some records is unknown.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The usual load. The producers pause, so that long runs do not fill the disk.
pub const LOAD: LoadOptions = LoadOptions {
    partitions: 3,
    window: 8,
    value_bytes: 64,
    records: u64::MAX,
    pause: Duration::from_millis(2),
    producer: producer_options,
};

/// Starts the producers of a topic, two consumers, and an observer of each node.
pub(super) fn start_load(
    testbed: &Testbed,
    client: &Client,
    topic: &str,
    recorder: &Recorder,
    options: LoadOptions,
) -> Load {
    let mut load = Load::resume(client, topic, options, recorder);
    for jumps in [false, true] {
        let (reader, partitions) = (Reader::new(recorder, 0), options.partitions);
        load.spawn(|stop| {
            LiveReader { reader, partitions, stop, jumps }.run(client.clone(), topic.to_owned())
        });
    }
    for node in &testbed.cluster.nodes {
        let (wire, lives) = (node.wire(), testbed.lives());
        let (topic, recorder) = (topic.to_owned(), recorder.clone());
        load.spawn(|stop| Observer { node: node.id, wire, lives, topic, recorder, stop }.run());
    }
    load
}

/// Returns one of three kinds of options in turn: the defaults, a short timeout, or small batches.
fn producer_options(partition: u32) -> ProducerOptions {
    match partition % 3 {
        0 => ProducerOptions::default(),
        1 => ProducerOptions { delivery_timeout: SHORT_TIMEOUT, ..ProducerOptions::default() },
        _ => ProducerOptions {
            linger: Duration::ZERO,
            batch_bytes: SMALL_BATCH_BYTES,
            ..ProducerOptions::default()
        },
    }
}
