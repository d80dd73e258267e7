//! Lock tokens and sequence numbers. They need no table, so they work at every node.
//!
//! ```text
//! token:  | ledger: 24 bits | resets: 16 | delivery: 24 | sequence number: 64 |
//! number: | 0 | the partition's place in the queue: 15 | offset + 1: 48 |
//! ```

use duramen_broker::{Receipt, Source};
use duramen_queue::DeliveryId;
use duramen_types::Offset;

const OFFSETS: u64 = (1 << 48) - 1;
const THREE_BYTES: u32 = (1 << 24) - 1;

/// The number of a scheduled message of a transaction, or of one that became several records or went to
/// another topic.
pub(crate) const SCATTERED: i64 = 0x7fff << 48;

/// Is added to the place of a scheduled message in a queue that also forwarded below feature level 14.
/// The numbers from that time are those of the destination.
pub(crate) const IN_ENTITY: usize = 0x4000;

pub(crate) fn sequence_number(place: usize, offset: Offset) -> i64 {
    ((place as u64 & 0x7fff) << 48 | (offset.get().wrapping_add(1) & OFFSETS)).cast_signed()
}

/// Returns the place of the partition, and the offset unless the number is before the first one.
pub(crate) fn position(number: i64) -> (usize, Option<Offset>) {
    let number = number.max(0).cast_unsigned();
    ((number >> 48) as usize, (number & OFFSETS).checked_sub(1).map(Offset::new))
}

pub(crate) fn token(place: usize, Receipt { ledger, delivery, .. }: &Receipt) -> [u8; 16] {
    let lease = ledger.get() << 40
        | u64::from(delivery.resets & 0xffff) << 24
        | u64::from(delivery.number & THREE_BYTES);
    (u128::from(lease) << 64 | u128::from(sequence_number(place, delivery.offset).cast_unsigned()))
        .to_be_bytes()
}

/// Returns `None` if the token belongs to another queue.
pub(crate) fn receipt(given: [u8; 16], sources: &[Source]) -> Option<Receipt> {
    let [_, _, _, r1, r2, n1, n2, n3, number @ ..] = given;
    let (place, offset) = position(i64::from_be_bytes(number));
    let delivery = DeliveryId {
        resets: u16::from_be_bytes([r1, r2]).into(),
        offset: offset?,
        number: u32::from_be_bytes([0, n1, n2, n3]),
    };
    let source = sources.get(place)?;
    Some(Receipt { partition: source.id, ledger: source.ledger, delivery })
        .filter(|it| token(place, it) == given)
}

/// Returns a token as a delivery tag, which has the byte order of a GUID in .NET.
pub(crate) fn tag(mut token: [u8; 16]) -> [u8; 16] {
    for part in [0..4, 4..6, 6..8] {
        token[part].reverse();
    }
    token
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_keeps_its_bytes_and_works_only_in_its_queue() {
        use duramen_types::{LedgerId, PartitionId, TopicId, TopicPartition};
        let id = TopicPartition { topic: TopicId::NIL, partition: PartitionId::ZERO };
        let source = |ledger| Source { topic: "t".into(), id, ledger: LedgerId::new(ledger) };
        let given = Receipt {
            partition: id,
            ledger: LedgerId::new(9),
            delivery: DeliveryId { resets: 2, offset: Offset::new(4), number: 3 },
        };
        let bytes = token(1, &given);
        assert_eq!(bytes, [0, 0, 9, 0, 2, 0, 0, 3, 0, 1, 0, 0, 0, 0, 0, 5]);
        assert_eq!(receipt(bytes, &[source(8), source(9)]), Some(given));
        assert_eq!(receipt(bytes, &[source(9), source(8)]), None);
    }
}
