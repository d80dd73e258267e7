//! The full check of a cluster: reads all records from the beginning, verifies the histories of all
//! clients, and compares the files of all nodes.

use std::collections::BTreeMap;

use duramen_checker::{Observation, Options, ProducedBatch, Report, check};
use duramen_client::{Client, ConsumerBatch};

use super::Testbed;
use crate::processes::{DEADLINE, Outcome};
use crate::workload::{Reader, Recorder};

/// An observer number that no node's observer uses.
const FINAL_OBSERVER: u32 = u32::MAX;

/// The result of an audit.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// Anomalies in the histories.
    pub report: Report,
    /// Number of pairs of replicas that end at the same entry with the same chain hash.
    pub alike: usize,
    /// Descriptions of all other problems.
    pub problems: Vec<String>,
}

impl Audit {
    /// Counts the anomalies with these names.
    fn count(&self, names: &[&str]) -> u64 {
        names.iter().map(|name| self.report.count(name)).sum()
    }

    /// Returns the number of acknowledged records that are missing.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.count(&["lost-write", "unseen", "contradicted", "inconsistent-offsets"])
    }

    /// Returns the number of records that are stored twice.
    #[must_use]
    pub fn duplicated(&self) -> u64 {
        self.count(&["duplicate", "sequence-repeated"])
    }

    /// Returns the number of records that were stored or read in the wrong order.
    #[must_use]
    pub fn reordered(&self) -> u64 {
        self.count(&[
            "nonmonotonic-send",
            "int-nonmonotonic-send",
            "nonmonotonic-poll",
            "int-nonmonotonic-poll",
        ])
    }

    /// Returns descriptions of all problems.
    #[must_use]
    pub fn findings(&self) -> Vec<String> {
        let mut findings = self.problems.clone();
        if !self.report.is_sound() {
            findings.push(format!("the histories have anomalies: {}", self.report));
        }
        findings
    }
}

/// Audits a cluster whose clients have stopped. Shuts the nodes down.
///
/// # Errors
/// The topic cannot be read, or a node is not available.
pub async fn audit(
    testbed: &mut Testbed,
    client: &Client,
    topic: &str,
    recorder: &Recorder,
) -> Outcome<Audit> {
    testbed.cluster.wait_ready().await?;
    let stored = Reader::new(recorder, 0).read_all(client, topic, DEADLINE).await?;
    let starts = client.admin().list_offsets(topic, &BTreeMap::new()).await?;
    // The nodes need a moment to find flipped bits. If they miss one, the check of the files fails.
    drop(testbed.wait_repaired().await);
    testbed.cluster.wait_in_sync(topic, testbed.replicas()).await?;
    let mut audit = Audit::default();
    match testbed.verify().await {
        Ok(alike) => audit.alike = alike,
        Err(problem) => audit.problems.push(problem.to_string()),
    }
    for node in &testbed.cluster.nodes {
        let log = node.log()?;
        let panicked = log.lines().filter(|line| line.contains("panicked at"));
        audit.problems.extend(panicked.map(|line| format!("node {}: {line}", node.id)));
    }
    // Work on a copy: the content of the log may be recorded only once, and another audit may
    // follow.
    let mut history = recorder.with(|history| history.clone());
    for (partition, offsets) in starts {
        let log_start = Some(offsets.log_start_offset.get());
        let seen = Observation { log_start, ..Observation::default() };
        history.observe(FINAL_OBSERVER, partition.get(), seen);
    }
    for batch in stored.iter().filter_map(produced) {
        history.stored_batch(batch);
    }
    audit.report = check(&history, &Options::default());
    Ok(audit)
}

/// Returns the batch's producer data, if an idempotent producer sent it.
fn produced(batch: &ConsumerBatch) -> Option<ProducedBatch> {
    let header = batch.batch().header();
    let stamp = header.producer?;
    Some(ProducedBatch {
        producer: stamp.id.get(),
        epoch: stamp.epoch.get().into(),
        key: batch.partition().get(),
        sequence: stamp.base_sequence.get(),
        records: header.record_count,
        offset: header.base_offset.get(),
    })
}
