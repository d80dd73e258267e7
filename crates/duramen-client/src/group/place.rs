//! The partitions and positions of a group consumer, and how to change them.

use duramen_types::{Offset, PartitionId, TopicPartition};

use super::GroupConsumer;
use super::part::{Part, Stage};
use crate::{ClientError, NamedPartition, Start};

impl GroupConsumer {
    /// The partitions that the consumer currently reads.
    #[must_use]
    pub fn assignment(&self) -> Vec<NamedPartition> {
        let core = self.shared.lock();
        let granted = core.parts.values().filter(|part| !part.revoked);
        granted.map(|part| part.name.clone()).collect()
    }

    /// The offset of the next record of a partition, or `None` while it is being looked up.
    ///
    /// # Errors
    /// [`ClientError::NotAssigned`].
    pub fn position(
        &self,
        topic: &str,
        partition: PartitionId,
    ) -> Result<Option<Offset>, ClientError> {
        let core = self.shared.lock();
        let part = core.find(topic, partition).ok_or_else(|| not_assigned(topic, partition))?;
        if part.stage == Stage::Locating {
            return Ok(None);
        }
        let current = self.current.as_ref().filter(|current| current.life == part.life);
        let position = current.map(|current| current.records.next_offset());
        Ok(Some(position.unwrap_or_else(|| part.slot.position())))
    }

    /// Returns no records of a partition until it is resumed. The partition stays assigned and
    /// continues to fill its share of the buffer.
    ///
    /// # Errors
    /// [`ClientError::NotAssigned`].
    pub fn pause(&mut self, topic: &str, partition: PartitionId) -> Result<(), ClientError> {
        self.set_paused(topic, partition, true)
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// [`ClientError::NotAssigned`].
    pub fn resume(&mut self, topic: &str, partition: PartitionId) -> Result<(), ClientError> {
        self.set_paused(topic, partition, false)
    }

    fn set_paused(
        &mut self,
        topic: &str,
        partition: PartitionId,
        paused: bool,
    ) -> Result<(), ClientError> {
        let mut core = self.shared.lock();
        let found = core.find(topic, partition).map(|part| part.name.clone());
        let name = found.ok_or_else(|| not_assigned(topic, partition))?;
        let key = TopicPartition { topic: name.topic_id, partition };
        let Some(part) = core.parts.get_mut(&key) else { return Ok(()) };
        part.paused = paused;
        part.slot.set_paused(paused);
        let life = part.life;
        core.may_have_abandoned |= !paused;
        if paused && let Some(current) = self.current.take_if(|current| current.life == life) {
            current.slot.put_back(current.records.into_batch());
        }
        Ok(())
    }

    /// Continues at another position of a partition. This also restarts a failed partition. Records
    /// returned before are ignored. A seek never lowers the committed offset; only an offset reset
    /// does.
    ///
    /// # Errors
    /// [`ClientError::NotAssigned`], or a timeout when looking up the position.
    pub async fn seek(
        &mut self,
        topic: &str,
        partition: PartitionId,
        start: Start,
    ) -> Result<(), ClientError> {
        let not_assigned = || not_assigned(topic, partition);
        let found = self.shared.lock().find(topic, partition).map(Part::pinned);
        let pinned = found.ok_or_else(not_assigned)?;
        let to = match start {
            Start::Offset(offset) => offset,
            _ => {
                let asked = [(partition, start)].into();
                let found = self.shared.terms.cluster.list_offsets(&pinned, &asked).await?;
                found.get(&partition).map(|found| found.offset).unwrap_or_default()
            }
        };
        let key = TopicPartition { topic: pinned.id, partition };
        let mut core = self.shared.lock();
        if !core.moved(key, to) {
            return Err(not_assigned());
        }
        if let Some(part) = core.parts.get(&key) {
            part.slot.begin(to, start == Start::First);
        }
        self.current.take_if(|current| current.key == key);
        self.last.take_if(|(last, ..)| *last == key);
        Ok(())
    }
}

fn not_assigned(topic: &str, partition: PartitionId) -> ClientError {
    ClientError::NotAssigned { topic: topic.into(), partition }
}
