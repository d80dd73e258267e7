//! Plain records, for listeners whose clients cannot process batches.

use bytes::Bytes;
use duramen_record::{PlainRecord, RecordView, split_batches};
use duramen_types::Offset;

use crate::error::BrokerError;
use crate::limits;

/// Plain records of a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainRecords {
    /// The records, in order.
    pub records: Vec<PlainRecord>,
    /// Where to continue: one past the last record, if the response did not have room for all of
    /// them.
    pub next_offset: Offset,
    /// Bytes of keys, values and headers.
    pub bytes: usize,
    /// The number of records and headers.
    pub items: usize,
}

/// Decodes the records of stored batches from `from` up to, but not including, `below`. Stops at
/// the limits of one response ([`limits::PLAIN_ITEMS_MAX`], [`limits::PLAIN_BYTES_MAX`]).
///
/// # Errors
/// [`BrokerError::Batch`] if a batch is malformed, [`BrokerError::TooManyHeaders`] if the first
/// record alone exceeds the limits of a response.
pub(crate) fn plain_records(
    batches: &[Bytes],
    from: Offset,
    below: Offset,
) -> Result<PlainRecords, BrokerError> {
    let mut plain = PlainRecords { next_offset: below, ..PlainRecords::default() };
    let mut encoded = 0;
    for batch in batches.iter().cloned().flat_map(split_batches) {
        let batch = batch?;
        let payload = batch.payload(limits::DECOMPRESSED_BYTES_MAX)?;
        let (first, bytes_before) = (plain.records.len(), plain.bytes);
        let mut is_full = false;
        for record in batch.records(&payload) {
            let record = record?;
            if record.offset < from || record.offset >= below {
                continue;
            }
            let items = plain.items + 1 + record.headers.len();
            let bytes = record.content_bytes();
            encoded += encoded_bytes(&record);
            let is_large = encoded > limits::PLAIN_BYTES_MAX;
            if items > limits::PLAIN_ITEMS_MAX || (is_large && !plain.records.is_empty()) {
                if plain.records.is_empty() {
                    let (offset, headers) = (record.offset, record.headers.len());
                    return Err(BrokerError::TooManyHeaders { offset, headers });
                }
                plain.next_offset = record.offset;
                is_full = true;
                break;
            }
            (plain.bytes, plain.items) = (plain.bytes + bytes, items);
            plain.records.push(PlainRecord::from_view(record, &payload));
        }
        // A few records must not keep a large payload in memory.
        if (plain.bytes - bytes_before) < payload.len() / 2 {
            plain.records.iter_mut().skip(first).for_each(PlainRecord::copy_out);
        }
        if is_full {
            break;
        }
    }
    Ok(plain)
}

/// Returns an upper bound of a record's size in a response.
fn encoded_bytes(record: &RecordView<'_>) -> usize {
    // Each invalid byte of a header's name becomes three.
    let growth: usize = record.headers.clone().map(|header| 2 * header.key.len()).sum();
    record.content_bytes() + growth + (1 + record.headers.len()) * limits::PLAIN_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use duramen_record::{BatchBuilder, Compression, HeaderRef, RecordRef};

    use super::*;

    /// A batch whose records all have this value, and this many headers without a key.
    fn batch(count: usize, value: &[u8], headers: usize) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::Zstd);
        for _ in 0..count {
            let record = RecordRef { value: Some(value), ..RecordRef::default() };
            let header = HeaderRef { key: &[], value: None };
            builder.append(record, std::iter::repeat_n(header, headers)).unwrap();
        }
        builder.finish(None).unwrap()
    }

    /// Returns the number of records in each response, until all records have been read.
    fn answers(batch: &Bytes, count: usize) -> Vec<usize> {
        let below = Offset::new(count as u64);
        let mut counts = Vec::new();
        let mut from = Offset::ZERO;
        while from < below {
            let given = plain_records(std::slice::from_ref(batch), from, below).unwrap();
            assert_eq!(given.records[0].offset, from);
            from = given.next_offset;
            counts.push(given.records.len());
        }
        counts
    }

    #[test]
    fn number_of_records_and_headers_per_response_is_limited() {
        let max = limits::PLAIN_ITEMS_MAX;
        assert_eq!(answers(&batch(2 * max + 5, b"", 0), 2 * max + 5), [max, max, 5]);
        let with_header = batch(max, b"", 1);
        assert_eq!(answers(&with_header, max), [max / 2, max / 2]);
    }

    #[test]
    fn size_of_a_response_is_limited_and_a_larger_record_is_sent_alone() {
        let half = vec![b'x'; limits::PLAIN_BYTES_MAX / 2 - limits::PLAIN_OVERHEAD_BYTES];
        assert_eq!(answers(&batch(5, &half, 0), 5), [2, 2, 1]);
        assert_eq!(answers(&batch(2, &half, 1), 2), [1, 1], "a header needs room, too");
        let larger = vec![b'x'; limits::PLAIN_BYTES_MAX + 1];
        assert_eq!(answers(&batch(2, &larger, 0), 2), [1, 1]);
    }

    #[test]
    fn record_with_too_many_headers_for_a_response_is_rejected() {
        let batch = batch(1, b"", limits::PLAIN_ITEMS_MAX);
        let refused = plain_records(&[batch], Offset::ZERO, Offset::new(1));
        let (offset, headers) = (Offset::ZERO, limits::PLAIN_ITEMS_MAX);
        assert!(matches!(
            refused,
            Err(BrokerError::TooManyHeaders { offset: at, headers: of }) if at == offset && of == headers
        ));
    }

    #[test]
    fn largest_record_is_returned_as_a_plain_record() {
        let bytes = limits::PRODUCE_BYTES_MAX - 100;
        let plain = plain_records(&[batch(1, &vec![b'x'; bytes], 0)], Offset::ZERO, Offset::new(1))
            .unwrap();
        assert_eq!((plain.records.len(), plain.bytes), (1, bytes));
    }
}
