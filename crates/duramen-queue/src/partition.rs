//! What a dispatcher needs to know about its partition and the time.

use std::ops::Range;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use duramen_record::{PlainRecord, partition_for_key};
use duramen_types::{
    FeatureLevel, LedgerEntry, Offset, PartitionId, Timestamp, TopicId, TopicPartition,
};

use crate::call::Ticket;
use crate::error::ReadError;
use crate::limits;
use crate::routes::Routes;

/// The committed log of a partition. Reads may block. They return nothing for trimmed parts.
pub trait Partition: Routes {
    /// The topic's name and the partition's number.
    fn name(&self) -> (&str, PartitionId);

    /// The topic's number of partitions. It is at least one, and fixed while a queue has sessions.
    fn partition_count(&self) -> u32 {
        1
    }

    /// The offsets from the log start to the last stable offset. While a deletion is being prepared,
    /// they must begin at its new start. They begin earlier again if it is abandoned.
    fn offsets(&self) -> Range<Offset>;

    /// The cluster's feature level.
    fn level(&self) -> FeatureLevel {
        FeatureLevel::NEWEST
    }

    /// The size of the largest deliverable message.
    fn message_bytes_max(&self) -> usize {
        limits::MESSAGE_BYTES_MAX
    }

    /// Reads the entry that contains an offset, and perhaps some later ones.
    ///
    /// # Errors
    /// If the log is damaged.
    fn read(&self, offset: Offset) -> Result<Vec<StoredBatches>, ReadError>;

    /// The records before this offset are only in the tier, or will be after the current trim.
    fn cold_end(&self) -> Offset {
        Offset::ZERO
    }

    /// Whether a record before [`Self::cold_end`] can be read next. Otherwise, starts to load it.
    fn is_loaded(&self, _offset: Offset) -> bool {
        true
    }

    /// Whether the disks have room for further copies of records that the tier has.
    fn has_room_for_copies(&self) -> bool {
        true
    }

    /// Finds the first record that was appended at a time or later, if only the tier has it. Does not
    /// wait for the tier.
    fn find_cold(&self, _time: Timestamp) -> Poll<Option<Offset>> {
        Poll::Ready(None)
    }

    /// Reads the append time of a record.
    ///
    /// # Errors
    /// If the log is damaged.
    fn append_time(&self, offset: Offset) -> Result<Option<Timestamp>, ReadError>;

    /// Reads the payload of a ledger entry.
    ///
    /// # Errors
    /// If the log is damaged.
    fn read_entry(&self, entry: LedgerEntry) -> Result<Option<Bytes>, ReadError>;

    /// Checks that the worker of a call may send a reply of this size to a topic.
    ///
    /// # Errors
    /// The reason why it may not.
    fn check_reply(&self, ticket: Ticket, topic: &str, bytes: usize) -> Result<(), String>;

    /// Finds a topic that can receive outputs.
    fn destination(&self, topic: &str) -> Option<Destination>;

    /// The number of queues that read a topic.
    fn queue_count(&self, _topic: TopicId) -> usize {
        1
    }

    /// Finds the topic through which a queue gets a message of some size. With `dead_topic`, the queue must
    /// send its dead letters there.
    ///
    /// # Errors
    /// The reason why there is none.
    fn queue_destination(
        &self,
        _queue: &str,
        _dead_topic: Option<&str>,
        _bytes: usize,
    ) -> Result<Destination, &'static str> {
        Err("this queue has no outputs")
    }

    /// Returns the user of a call that starts a job, in its stored form; empty without a login.
    fn user_of(&self, ticket: Ticket) -> Bytes;

    /// Returns whether a sponsor may write the next copy to a topic.
    fn admit_copy(&self, sponsor: Sponsor<'_>, topic: &str) -> Admission;

    /// Counts a copy against its sponsor's quota.
    fn charge_copy(&self, sponsor: Sponsor<'_>, bytes: usize);
}

/// Whether a copy may be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It may.
    Now,
    /// Its sponsor is within the quota again after this time.
    After(Duration),
    /// It would use the reserve of the disk.
    DiskFull,
    /// Its sponsor lacks a permission.
    Denied,
}

impl Admission {
    /// Returns when to ask again. Quotas and permissions can change at any time.
    pub(crate) fn wait(self) -> Duration {
        match self {
            Self::Now => Duration::ZERO,
            Self::After(delay) => delay.min(limits::COPY_RETRY),
            Self::DiskFull | Self::Denied => limits::COPY_RETRY,
        }
    }
}

/// The user whose permissions and quota apply to a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sponsor<'a> {
    /// The owner of the setting `dead.letters` of the queue with this name.
    Owner(&'a str),
    /// The name of a queue, and the [user](Partition::user_of) who has started its running job.
    Job(&'a str, &'a [u8]),
    /// Like `Job`, if the record has named the destination. The user must also be allowed to see that queue.
    Return(&'a str, &'a [u8]),
    /// The owner of the setting `forward` of the queue with this name. [`Routes::next_hop`] checks its permissions.
    Forward(&'a str),
    /// The last author of a rule of the queue with this name. [`Routes::topic_for_copies`] checks the permissions.
    Rules(&'a str),
    /// The node has checked and charged the user already.
    Checked,
}

/// The record batches of one log entry.
#[derive(Clone, Debug)]
pub struct StoredBatches {
    /// The batches, back to back.
    pub batches: Bytes,
    /// When the leader appended them.
    pub append_time: Timestamp,
}

/// A topic that receives outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Destination {
    /// The topic.
    pub topic: TopicId,
    /// Its number of partitions, at least one.
    pub partitions: u32,
}

impl Destination {
    /// Chooses a partition by the record's key. Records without a key keep their order if they come
    /// from the same `source`.
    #[must_use]
    pub fn partition_for(self, record: &PlainRecord, source: PartitionId) -> TopicPartition {
        let partition = match &record.key {
            Some(key) => partition_for_key(key, self.partitions),
            None => PartitionId::new(source.get() % self.partitions),
        };
        TopicPartition { topic: self.topic, partition }
    }
}

/// The time of a round.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The leader's monotonic clock, for leases and waiting calls.
    pub monotonic: Duration,
    /// The best estimate of the time. New due times count from it.
    pub time: Timestamp,
    /// A time that has certainly been reached; [`Timestamp::MIN`] while the clocks disagree.
    /// Messages become due or expire only if their time is earlier.
    pub reached: Timestamp,
}

impl Now {
    /// Returns when to check whether `time` has passed, on the monotonic clock.
    pub(crate) fn check_at(&self, time: Timestamp) -> Duration {
        if self.reached == Timestamp::MIN {
            return self.monotonic + Duration::from_millis(100);
        }
        let wait = time.saturating_add_millis(1).millis_since(self.reached);
        // The clock may be corrected meanwhile.
        self.monotonic + Duration::from_millis(wait.min(10_000))
    }
}

/// Finds the first record in a range that was appended at `time` or later.
pub(crate) fn first_appended_since(
    partition: &dyn Partition,
    Range { mut start, mut end }: Range<Offset>,
    time: Timestamp,
) -> Result<Offset, ReadError> {
    while start < end {
        let middle = start.saturating_add(end.distance_from(start) / 2);
        if partition.append_time(middle)? < Some(time) {
            start = middle.next();
        } else {
            end = middle;
        }
    }
    Ok(start)
}
