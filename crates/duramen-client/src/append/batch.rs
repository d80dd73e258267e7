//! Checks the records of a conditional append, and builds their batch.

use bytes::Bytes;
use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef, record_bytes};
use duramen_types::{PartitionId, Timestamp};

use crate::{ClientError, ProducerRecord, limits};

/// Rejects records that no partition would accept as one batch, or that belong elsewhere.
pub(super) fn check(partition: PartitionId, records: &[ProducerRecord]) -> Result<(), ClientError> {
    if records.is_empty() {
        let rule = "must contain at least one record";
        return Err(ClientError::InvalidOption { option: "records", rule });
    }
    let mut bytes = 0_usize;
    for record in records {
        if record.partition.is_some_and(|own| own != partition) {
            let rule = "must not name another partition than that of the append";
            return Err(ClientError::InvalidOption { option: "records", rule });
        }
        let size =
            record_bytes(record.key.as_deref(), record.value.as_deref(), record.header_refs());
        bytes = bytes.saturating_add(size);
    }
    if bytes > limits::RECORD_BYTES_LIMIT {
        return Err(ClientError::RecordTooLarge { bytes, limit: limits::RECORD_BYTES_LIMIT });
    }
    Ok(())
}

/// Returns the batch and the number of its records. Records without a timestamp get `now`.
pub(super) fn build(
    records: &[ProducerRecord],
    producer: ProducerStamp,
    now: Timestamp,
) -> Result<(Bytes, u32), ClientError> {
    let mut builder = BatchBuilder::new(Compression::None);
    for record in records {
        let plain = RecordRef {
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            timestamp: record.timestamp.unwrap_or(now),
        };
        builder.append(plain, record.header_refs())?;
    }
    let count = builder.record_count();
    Ok((builder.finish(Some(producer))?, count))
}
