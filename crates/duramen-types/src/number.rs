//! Newtypes over integers: offsets, log indexes, terms and small identifiers.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        pub struct $name($inner);

        impl $name {
            /// The smallest value.
            pub const ZERO: Self = Self(0);

            /// Creates a value from a raw number.
            #[must_use]
            pub const fn new(raw: $inner) -> Self {
                Self(raw)
            }

            /// Returns the raw number.
            #[must_use]
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

macro_rules! counting {
    ($name:ident) => {
        impl $name {
            /// Returns this value plus one.
            ///
            /// # Panics
            /// On overflow, which cannot happen in practice: no log reaches 2^64 records or
            /// entries.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// Returns this value minus one, or `None` if it is zero.
            #[must_use]
            pub const fn prev(self) -> Option<Self> {
                match self.0.checked_sub(1) {
                    Some(raw) => Some(Self(raw)),
                    None => None,
                }
            }

            /// Returns this value plus `count`, or `None` on overflow.
            #[must_use]
            pub const fn checked_add(self, count: u64) -> Option<Self> {
                match self.0.checked_add(count) {
                    Some(raw) => Some(Self(raw)),
                    None => None,
                }
            }

            /// Returns this value plus `count`, limited to the largest value.
            #[must_use]
            pub const fn saturating_add(self, count: u64) -> Self {
                Self(self.0.saturating_add(count))
            }

            /// Returns this value minus `count`, or zero if `count` is larger.
            #[must_use]
            pub const fn saturating_sub(self, count: u64) -> Self {
                Self(self.0.saturating_sub(count))
            }

            /// Returns the distance from `earlier` to this value, or zero if `earlier` is larger.
            #[must_use]
            pub const fn distance_from(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }
        }
    };
}

number! {
    /// The position of a record in its partition, as clients see it. Offsets start at 0 and have no
    /// gaps.
    Offset(u64)
}
counting!(Offset);

number! {
    /// The position of an entry in a replica's Raft log. The first entry has index 0.
    LogIndex(u64)
}
counting!(LogIndex);

number! {
    /// A log index of the metadata group. Responses contain it so that later requests can wait for
    /// at least this state.
    MetadataIndex(u64)
}

number! {
    /// A Raft term; clients see it as the leader epoch.
    Term(u64)
}

number! {
    /// A Duramen process, numbered by the operator (`--id`). Zero is not a valid id.
    NodeId(u64)
}

number! {
    /// One incarnation of a replica. Chosen at random when the replica is placed, and never reused.
    ///
    /// A rebuilt or wiped replica gets a new id: a voter that returns under its old id without its
    /// log could cause acknowledged records to be lost.
    ReplicaId(u64)
}

number! {
    /// The number of a partition within its topic, starting at 0.
    PartitionId(u32)
}

number! {
    /// Identifies an idempotent producer (KIP-98). Never reused.
    ProducerId(u64)
}

number! {
    /// The epoch of a producer id. A higher epoch fences off lower ones.
    ProducerEpoch(u16)
}

number! {
    /// The sequence number of a record for a given producer id, producer epoch and partition. 2^31
    /// - 1 is followed by 0.
    Sequence(u32)
}

number! {
    /// Identifies a queue. A queue that is deleted and created again has a new id.
    QueueId(u64)
}

number! {
    /// Identifies a queue's ledger in the partitions of one topic. It is the metadata index at
    /// which the topic was added to the queue, so later ledgers have higher ids.
    LedgerId(u64)
}

number! {
    /// A position in a partition's log, as queues refer to it. Later entries have higher numbers.
    LedgerEntry(u64)
}

impl Sequence {
    /// The largest sequence number. The next one is 0, as in Kafka.
    pub const MAX: u32 = i32::MAX as u32;

    /// Returns the sequence number `count` records later.
    #[must_use]
    pub const fn advance(self, count: u32) -> Self {
        let sum = self.0 as u64 + count as u64;
        let wrapped = sum % (Self::MAX as u64 + 1);
        #[expect(clippy::cast_possible_truncation, reason = "the remainder is below 2^31")]
        Self(wrapped as u32)
    }

    /// Returns the distance from `earlier` to this sequence number, taking the wrap to 0 into
    /// account.
    #[must_use]
    pub const fn distance_from(self, earlier: Self) -> u32 {
        let size = Self::MAX as u64 + 1;
        let sum = self.0 as u64 + size - earlier.0 as u64 % size;
        #[expect(clippy::cast_possible_truncation, reason = "the remainder is below 2^31")]
        let distance = (sum % size) as u32;
        distance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_wraps_to_zero_after_the_largest() {
        assert_eq!(Sequence::new(Sequence::MAX).advance(1), Sequence::new(0));
        assert_eq!(Sequence::new(Sequence::MAX - 1).advance(3), Sequence::new(1));
        let before = Sequence::new(Sequence::MAX - 1);
        assert_eq!(Sequence::new(1).distance_from(before), 3);
        assert_eq!(before.distance_from(Sequence::new(1)), Sequence::MAX - 2);
        assert_eq!(before.distance_from(before), 0);
    }

    #[test]
    fn distance_and_prev_do_not_underflow() {
        assert_eq!(Offset::new(3).distance_from(Offset::new(5)), 0);
        assert_eq!(Offset::ZERO.prev(), None);
    }
}
