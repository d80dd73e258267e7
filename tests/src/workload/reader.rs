//! Polls a consumer and records the results.

use std::error::Error;
use std::time::Duration;

use duramen_checker::{Call, Key, Outcome, Process, Record, Value};
use duramen_client::{
    Client, ClientError, Consumer, ConsumerBatch, ConsumerOptions, PartitionId, Start,
};
use futures::FutureExt as _;

use super::content::value_of;
use super::recorder::{Recorder, now};

/// Value for records with unexpected content. No client sends it, so the checker reports it.
const CHANGED: Value = Value::MAX;

/// One reading process of a history. It may use several consumers, if each continues at the
/// positions of the previous one.
pub(crate) struct Reader {
    recorder: Recorder,
    process: Process,
    first_key: Key,
}

/// Why a consumer returns no more records.
pub(crate) enum PollEnd {
    Finished,
    Failed(ClientError),
}

impl Reader {
    /// Creates a reader of the topic whose partition 0 has `first_key`.
    pub(crate) fn new(recorder: &Recorder, first_key: Key) -> Self {
        Self { recorder: recorder.clone(), process: Recorder::new_process(), first_key }
    }

    fn key(&self, partition: PartitionId) -> Key {
        self.first_key + partition.get()
    }

    fn record(&self, call: Call<'_>) {
        self.recorder.with(|history| {
            let op = history.invoke(self.process, now(), call);
            history.complete(op, now(), Outcome::Done);
        });
    }

    /// Records which partitions are read, and whether reading starts at their first records.
    pub(crate) fn record_assign(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
        from_start: bool,
    ) {
        let keys: Vec<Key> = partitions.map(|partition| self.key(partition)).collect();
        self.record(Call::Assign { keys: &keys, from_start });
    }

    /// Records that reading continues at another position.
    pub(crate) fn record_seek(&self, partition: PartitionId) {
        self.record(Call::Seek(self.key(partition)));
    }

    /// Waits up to `timeout` for a batch, and adds further batches that are already available.
    pub(crate) async fn poll(
        &self,
        consumer: &mut Consumer,
        timeout: Duration,
        batches_max: usize,
    ) -> (Vec<ConsumerBatch>, Option<PollEnd>) {
        let poll = self.recorder.with(|history| history.invoke(self.process, now(), Call::Poll));
        let (mut batches, mut records) = (Vec::new(), Vec::new());
        let mut next = tokio::time::timeout(timeout, consumer.next_batch()).await.ok();
        let end = loop {
            let batch = match next {
                None => break None,
                Some(None) => break Some(PollEnd::Finished),
                Some(Some(Err(error))) => break Some(PollEnd::Failed(error)),
                Some(Some(Ok(batch))) => batch,
            };
            let key = self.key(batch.partition());
            records.extend(batch.views().map(|view| {
                let value = view.value.and_then(value_of).unwrap_or(CHANGED);
                Record { key, offset: view.offset.get(), value }
            }));
            if let Ok(mark) = consumer.high_watermark(batch.partition()) {
                self.recorder.with(|history| history.answered_watermark(poll, key, mark.get()));
            }
            batches.push(batch);
            if batches.len() == batches_max {
                break None;
            }
            next = consumer.next_batch().now_or_never();
        };
        self.recorder.end_poll(poll, &records);
        (batches, end)
    }

    /// Reads all partitions from their first record up to the current high watermark. Fails if no
    /// batch arrives for `timeout`.
    pub(crate) async fn read_all(
        self,
        client: &Client,
        topic: &str,
        timeout: Duration,
    ) -> Result<Vec<ConsumerBatch>, Box<dyn Error + Send + Sync>> {
        let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
        let mut consumer = client.consumer(topic, options).await?;
        self.record_assign(consumer.partitions(), true);
        let mut all = Vec::new();
        loop {
            match self.poll(&mut consumer, timeout, 1).await {
                (_, Some(PollEnd::Finished)) => return Ok(all),
                (_, Some(PollEnd::Failed(error))) => return Err(error.into()),
                (batches, None) if batches.is_empty() => {
                    return Err(format!("{topic}: no records within {timeout:?}").into());
                }
                (batches, None) => all.extend(batches),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_checker::{Options, check};

    use super::*;

    #[test]
    fn checker_reports_a_changed_record() {
        let recorder = Recorder::default();
        let poll = recorder.with(|history| history.invoke(0, now(), Call::Poll));
        recorder.end_poll(poll, &[Record { key: 0, offset: 0, value: CHANGED }]);
        assert!(!recorder.with(|history| check(history, &Options::default())).is_sound());
    }
}
