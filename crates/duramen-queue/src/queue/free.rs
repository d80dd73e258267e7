//! Finds the sessions that a worker may take, and rejects the messages that no session can have.
//!
//! Invariant: only the home partition of a key has its session. The number of partitions never changes
//! while a queue has sessions, so a key cannot get a second holder elsewhere.

use std::num::NonZeroU64;

use duramen_record::{PlainRecord, partition_for_key};
use duramen_types::{Offset, PartitionId};

use super::locks::Locks;
use super::messages::Messages;
use crate::error::ReadError;
use crate::format::Message;
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::{headers, limits};

/// The first message of a session that nobody holds.
pub(super) struct Free {
    pub(super) key: NonZeroU64,
    pub(super) message: Message,
    pub(super) record: PlainRecord,
}

/// Returns the home partition of a key, unless it is this one.
pub(super) fn other_home(round: &Round<'_>, key: &[u8]) -> Option<PartitionId> {
    let count = round.partition.partition_count();
    let home = partition_for_key(key, count);
    (count > 1 && home != round.partition.name().1).then_some(home)
}

impl Messages {
    /// Returns the hash of the key that orders a record in this partition.
    pub(super) fn key_of(&self, round: &Round<'_>, record: &PlainRecord) -> Option<NonZeroU64> {
        let key = self.policy.key(record)?;
        if self.policy.has_sessions && other_home(round, record.key.as_deref()?).is_some() {
            return None;
        }
        Some(key)
    }

    /// Whether a rule has given a record the key of a session in another partition.
    pub(super) fn leaves_its_home(
        &self,
        round: &Round<'_>,
        old: &PlainRecord,
        new: &PlainRecord,
    ) -> bool {
        self.policy.has_sessions
            && old.key != new.key
            && new.key.as_deref().is_some_and(|key| other_home(round, key).is_some())
    }

    /// Returns the oldest deliverable message whose key has no lock.
    pub(super) fn first_free(&self, locks: &Locks) -> Option<(Offset, Message)> {
        let ready = self.index.ready.iter();
        let mut heads = ready.filter_map(|(offset, _)| Some((offset, self.message(offset)?)));
        heads.find(|(_, it)| it.key.is_some_and(|key| !locks.contains(key)))
    }

    /// Like [`Self::first_free`], but reads the record, and removes the messages that must not be delivered.
    pub(super) fn next_free(
        &mut self,
        round: &mut Round<'_>,
        locks: &Locks,
    ) -> Result<Option<Free>, ReadError> {
        while round.has_budget(Phase::Deliver)
            && let Some((offset, message)) = self.first_free(locks)
            && self.load_or_wait(round, offset)
        {
            let Some(stored) = self.deliverable(round, offset, message)? else { continue };
            // A queue that had an order before has hashed keys of any length, and in any partition.
            let key = self.key_of(round, &stored.record);
            if let Some(key) = key.filter(|it| message.key == Some(*it)) {
                return Ok(Some(Free { key, message, record: stored.record }));
            }
            self.set(round, offset, Message { key, ..message });
            self.find_keys(round)?;
        }
        Ok(None)
    }

    /// Reads the keys of the messages from before the queue had sessions. One without a usable key dies.
    pub(super) fn find_keys(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        while round.has_budget(Phase::Deliver)
            && let Some(offset) = self.index.keyless.first()
            && let Some(message) = self.message(offset)
            && self.load_or_wait(round, offset)
        {
            let record = match self.record(round, offset)? {
                Found::Record(stored) => stored.record,
                _ => PlainRecord::default(),
            };
            if let Some(key) = self.key_of(round, &record) {
                self.set(round, offset, Message { key: Some(key), ..message });
            } else {
                let error = self.why_unusable(round, &record);
                self.reject(round, offset, message, error);
            }
        }
        Ok(())
    }

    fn why_unusable(&self, round: &Round<'_>, record: &PlainRecord) -> String {
        let key = record.key.as_deref().filter(|_| self.policy.key(record).is_some());
        match key.and_then(|key| other_home(round, key)) {
            Some(home) => format!(
                "the session of this key is in partition {home}, where a redrive with --to and its own \
                 topic sends it; let the key choose the partition, in librdkafka with \
                 partitioner=murmur2_random"
            ),
            None => format!(
                "{}, which is missing or has more than {} bytes",
                headers::NEEDS_KEY,
                limits::SESSION_NAME_BYTES_MAX
            ),
        }
    }
}
