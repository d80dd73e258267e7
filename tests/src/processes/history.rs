//! Checks whether the cluster honours its acknowledgements.

use std::collections::BTreeMap;

use duramen_checker::{Fate, Figures, Key, Observation, Options, Report};
use duramen_client::{Client, PartitionOffsets};

use super::{DEADLINE, Outcome};
use crate::workload::{Reader, Recorder, value_of};

/// The observers before and after the final read. Different leaders may respond, so they have
/// different numbers.
const OBSERVERS: [u32; 2] = [1, 2];

impl Recorder {
    /// Returns whether a record with this content was acknowledged at this offset.
    #[must_use]
    pub fn was_acknowledged(&self, partition: u32, offset: u64, content: &[u8]) -> bool {
        let Some(value) = value_of(content) else { return false };
        let sent = self.with(|history| {
            history.sent().find(|sent| (sent.key, sent.value) == (partition, value))
        });
        sent.is_some_and(
            |sent| matches!(sent.fate, Fate::Acknowledged(at) if at.offset == Some(offset)),
        )
    }

    /// Reads the whole topic and checks it against the acknowledgements. Trimmed records are
    /// ignored.
    ///
    /// # Errors
    /// The topic cannot be read.
    ///
    /// # Panics
    /// If the cluster violated a guarantee.
    pub async fn check(&self, client: &Client, topic: &str) -> Outcome<Figures> {
        let report = self.judge(client, topic).await?;
        assert!(report.is_sound(), "{topic}: {report}");
        Ok(report.figures)
    }

    /// Like [`check`](Self::check), but returns the findings.
    ///
    /// # Errors
    /// The topic cannot be read.
    pub async fn judge(&self, client: &Client, topic: &str) -> Outcome<Report> {
        // This read must not count for a later check, which has to find every record again.
        let copy = self.snapshot();
        let starts = observe(OBSERVERS[0], &copy, client, topic).await?;
        for batch in Reader::new(&copy, 0).read_all(client, topic, DEADLINE).await? {
            let key = batch.partition().get();
            let mut offsets = batch.views().map(|view| view.offset.get());
            if let Some(offset) = offsets.find(|offset| starts.get(&key) > Some(offset)) {
                return Err(format!("{topic}-{key} returned the trimmed offset {offset}").into());
            }
        }
        // Retention may have trimmed more records in the meantime. No others may be missing at the
        // beginning.
        observe(OBSERVERS[1], &copy, client, topic).await?;
        Ok(copy.with(|history| duramen_checker::check(history, &Options::default())))
    }
}

/// Records the offsets of all partitions. Returns their log starts.
async fn observe(
    observer: u32,
    recorder: &Recorder,
    client: &Client,
    topic: &str,
) -> Outcome<BTreeMap<Key, u64>> {
    let found = client.admin().list_offsets(topic, &BTreeMap::new()).await?;
    let mut starts = BTreeMap::new();
    for (id, offsets) in found {
        let PartitionOffsets { log_start_offset, high_watermark, .. } = offsets;
        let what = Observation {
            log_start: Some(log_start_offset.get()),
            high_watermark: Some(high_watermark.get()),
            leader_epoch: None,
        };
        recorder.with(|history| history.observe(observer, id.get(), what));
        starts.insert(id.get(), log_start_offset.get());
    }
    Ok(starts)
}
