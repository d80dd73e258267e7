//! The receipts that clients get with their messages. Numbers are big-endian.
//!
//! ```text
//! 0          16          20       28       32       40         44
//! | topic id | partition | ledger | resets | offset | delivery |
//! ```

use duramen_queue::DeliveryId;
use duramen_types::{LedgerId, Offset, PartitionId, TopicId, TopicPartition};

/// Identifies a delivery in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The message's partition.
    pub partition: TopicPartition,
    /// The queue's ledger in the partition.
    pub ledger: LedgerId,
    /// The delivery.
    pub delivery: DeliveryId,
}

impl Receipt {
    /// The size of an encoded receipt.
    pub const BYTES: usize = 44;

    /// Appends the opaque form that clients receive.
    pub fn encode(&self, to: &mut impl bytes::BufMut) {
        to.put_slice(self.partition.topic.as_bytes());
        to.put_u32(self.partition.partition.get());
        to.put_u64(self.ledger.get());
        to.put_u32(self.delivery.resets);
        to.put_u64(self.delivery.offset.get());
        to.put_u32(self.delivery.number);
    }

    /// Decodes the result of [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        use bytes::Buf as _;
        let (topic, mut rest) = bytes.split_first_chunk().filter(|_| bytes.len() == Self::BYTES)?;
        let (topic, partition) = (TopicId::from_bytes(*topic), PartitionId::new(rest.get_u32()));
        let ledger = LedgerId::new(rest.get_u64());
        let (resets, offset, number) =
            (rest.get_u32(), Offset::new(rest.get_u64()), rest.get_u32());
        let delivery = DeliveryId { resets, offset, number };
        Some(Self { partition: TopicPartition { topic, partition }, ledger, delivery })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_has_fixed_bytes() {
        let bytes = Vec::from_iter(0..44);
        let receipt = Receipt::decode(&bytes).unwrap();
        let offset = Offset::new(0x2021_2223_2425_2627);
        assert_eq!(
            receipt.delivery,
            DeliveryId { resets: 0x1c1d_1e1f, offset, number: 0x2829_2a2b }
        );
        assert_eq!(receipt.ledger.get(), 0x1415_1617_1819_1a1b);
        let mut encoded = Vec::new();
        receipt.encode(&mut encoded);
        assert_eq!(encoded, bytes);
        assert_eq!(Receipt::decode(&bytes[1..]), None);
    }
}
