//! Plain records, for listeners whose clients cannot process batches.

use bytes::Bytes;
use duramen_record::{RecordView, split_batches};
use duramen_types::{Offset, Timestamp};

use crate::error::BrokerError;
use crate::limits;

/// A record. `None` means null, which differs from an empty value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainRecord {
    /// Its key.
    pub key: Option<Bytes>,
    /// Its value.
    pub value: Option<Bytes>,
    /// Its headers, in order.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// Its time.
    pub timestamp: Timestamp,
    /// Its offset. Only set in records that were read.
    pub offset: Offset,
}

impl PlainRecord {
    /// Copies the parts, so that they do not reference the batch's payload.
    fn copy_out(&mut self) {
        let headers = self.headers.iter_mut().filter_map(|(_, value)| value.as_mut());
        for bytes in self.key.iter_mut().chain(&mut self.value).chain(headers) {
            *bytes = Bytes::copy_from_slice(bytes);
        }
    }
}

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
/// [`BrokerError::Batch`] if a batch is malformed, [`BrokerError::TooManyHeaders`] or
/// [`BrokerError::RecordNotPlain`] if the first record alone exceeds the limits of a response.
pub(crate) fn plain_records(
    batches: &[Bytes],
    from: Offset,
    below: Offset,
) -> Result<PlainRecords, BrokerError> {
    let mut plain = PlainRecords { next_offset: below, ..PlainRecords::default() };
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
            let bytes = record_bytes(&record);
            if bytes > limits::PLAIN_RECORD_BYTES_MAX && plain.records.is_empty() {
                return Err(BrokerError::RecordNotPlain { offset: record.offset, bytes });
            }
            let is_large = plain.bytes + bytes > limits::PLAIN_BYTES_MAX;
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
            plain.records.push(plain_record(record, &payload));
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

/// Converts a record. Its parts are slices of the batch's payload.
fn plain_record(record: RecordView<'_>, payload: &Bytes) -> PlainRecord {
    let mut headers = Vec::with_capacity(record.headers.len());
    for header in record.headers {
        let value = header.value.map(|value| payload.slice_ref(value));
        headers.push((String::from_utf8_lossy(header.key).into_owned(), value));
    }
    PlainRecord {
        key: record.key.map(|key| payload.slice_ref(key)),
        value: record.value.map(|value| payload.slice_ref(value)),
        headers,
        timestamp: record.timestamp,
        offset: record.offset,
    }
}

/// Returns the size of a record's key, value and headers.
fn record_bytes(record: &RecordView<'_>) -> usize {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers = record.headers.clone().map(|header| header.key.len() + len(header.value));
    len(record.key) + len(record.value) + headers.sum::<usize>()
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
        let half = vec![b'x'; limits::PLAIN_BYTES_MAX / 2];
        assert_eq!(answers(&batch(5, &half, 0), 5), [2, 2, 1]);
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
    fn record_larger_than_a_message_must_be_fetched_as_a_batch() {
        let fetch = |bytes| {
            let batch = batch(1, &vec![b'x'; bytes], 0);
            plain_records(&[batch], Offset::ZERO, Offset::new(1))
        };
        let max = limits::PLAIN_RECORD_BYTES_MAX;
        assert_eq!(fetch(max).unwrap().records.len(), 1);
        let refused = fetch(max + 1);
        assert!(matches!(refused, Err(BrokerError::RecordNotPlain { bytes, .. }) if bytes > max));
    }
}
