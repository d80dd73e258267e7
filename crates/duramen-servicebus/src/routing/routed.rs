//! Records with their topics, until they are stored.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use duramen_broker::limits::PUBLISH_BATCH_BYTES;
use duramen_broker::{OutputTopic, PlainRecord, Published, Queues, Session};
use duramen_metadata::Topic;
use duramen_queue::Output;
use futures::future::join_all;

use crate::client::transactions::unsupported;
use crate::error::{Condition, Failure, persist};
use crate::limits::ROUTED_BYTES_MAX;
use crate::work::Work;

#[derive(Default)]
pub(crate) struct Routed {
    records: Vec<(Arc<Topic>, PlainRecord)>,
    pub(crate) bytes: usize,
}

impl Routed {
    pub(super) const fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn push(&mut self, topic: &Arc<Topic>, record: PlainRecord) -> Result<(), Failure> {
        // The broker would reject the records of other transfers with this one.
        let (bytes, most) = (record.memory_bytes(), topic.config().max_message_bytes as usize);
        if bytes > most {
            return Err(Condition::TooLarge
                .because(format!("the message exceeds max.message.bytes = {most}")));
        }
        self.bytes += bytes;
        self.records.push((Arc::clone(topic), record));
        self.check_size()
    }

    pub(crate) fn check_size(&self) -> Result<(), Failure> {
        if self.bytes <= ROUTED_BYTES_MAX {
            return Ok(());
        }
        Err(Condition::TooLarge.because(format!(
            "with their copies, the messages have more than {ROUTED_BYTES_MAX} bytes"
        )))
    }

    pub(super) fn append(&mut self, more: Self) -> Range<usize> {
        let start = self.len();
        self.bytes += more.bytes;
        self.records.extend(more.records);
        start..self.len()
    }

    /// Whether some places are one record of a topic.
    pub(crate) fn is_one_in(&self, places: Range<usize>, topic: &Topic) -> bool {
        matches!(&self.records[places], [(own, _)] if own.id == topic.id)
    }

    /// Fails unless the broker stores all of the records or none.
    pub(crate) fn check_one_batch(&self) -> Result<(), Failure> {
        let [(topic, first), rest @ ..] = &*self.records else { return Ok(()) };
        if rest.iter().any(|(own, it)| {
            own.id != topic.id || (topic.partitions.len() > 1 && it.key != first.key)
        }) {
            return Err(unsupported());
        }
        let most = PUBLISH_BATCH_BYTES.min(topic.config().max_message_bytes as usize);
        if rest.is_empty() || self.bytes <= most {
            return Ok(());
        }
        Err(Condition::Limit
            .because(format!("a transaction that only sends may have {most} bytes")))
    }

    pub(crate) fn into_outputs(self) -> Vec<Output<OutputTopic>> {
        self.records
            .into_iter()
            .map(|(topic, record)| Output {
                destination: OutputTopic { topic: topic.name.clone(), partition: None },
                record,
            })
            .collect()
    }

    /// Waits until the queues will apply their rules to these records.
    pub(crate) async fn await_routing(&self, queues: &Queues) -> Result<(), Failure> {
        for run in self.records.chunk_by(|one, other| one.0.id == other.0.id) {
            let records: Vec<_> = run.iter().map(|it| &it.1).collect();
            persist(|| queues.await_routing_of(&run[0].0, &records)).await?;
        }
        Ok(())
    }

    /// Returns the result of each record.
    pub(crate) async fn store(
        self,
        work: Work<'_>,
        user: &Session,
    ) -> Vec<Result<Published, Failure>> {
        let client = work.client();
        let _charge = match work.finish(user, self.bytes).await {
            Ok(charge) => charge,
            Err(failure) => return vec![Err(failure); self.len()],
        };
        if let Err(failure) = self.await_routing(client.node.broker.queues()).await {
            return vec![Err(failure); self.len()];
        }
        let mut by_topic: BTreeMap<_, (_, Vec<_>, Vec<_>)> = BTreeMap::new();
        for (place, (topic, record)) in self.records.into_iter().enumerate() {
            let (_, places, records) =
                by_topic.entry(topic.id).or_insert((topic, Vec::new(), Vec::new()));
            places.push(place);
            records.push(record);
        }
        let calls = by_topic.into_values().map(|(topic, places, records)| async move {
            let stored = client
                .node
                .broker
                .log()
                .publish(user, &topic.name, records)
                .await
                .map_err(Failure::from);
            places.into_iter().enumerate().map(move |(index, place)| {
                (place, stored.as_ref().map(|all| all[index]).map_err(Failure::clone))
            })
        });
        let mut results: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
        results.sort_by_key(|(place, _)| *place);
        results.into_iter().map(|(_, result)| result).collect()
    }
}
