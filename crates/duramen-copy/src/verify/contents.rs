//! The hash by which the compacted logs of two replicas are compared.

use bytes::Bytes;
use duramen_log::VerifyReport;
use duramen_record::{Batch, Compression, remove_records, split_batches};
use duramen_types::LogIndex;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::limits;

/// Extends the chain hash, which covers the original payloads, with the compacted ones.
pub(super) fn of_log(compacted: &[(LogIndex, u64)], report: &VerifyReport) -> u64 {
    let kept = compacted.iter().filter(|(index, _)| *index >= report.start_index);
    kept.fold(report.chain, |hash, (_, payload)| xxh3_64_with_seed(&payload.to_le_bytes(), hash))
}

/// Hashes a compacted payload without its compression. Each replica compresses the remaining
/// records itself, and two versions of a codec write different bytes.
pub(super) fn of_payload(payload: &[u8], chain: u64) -> u64 {
    let mut hash = Xxh3::with_seed(chain);
    for batch in split_batches(Bytes::copy_from_slice(payload)) {
        let Ok(batch) = batch else { return xxh3_64_with_seed(payload, chain) };
        if let Some((header, records)) = decompressed(&batch) {
            hash.update(&header);
            hash.update(&records);
        } else {
            hash.update(batch.bytes());
        }
    }
    hash.digest()
}

/// Returns the header and the records of a batch, unless it is uncompressed or damaged.
fn decompressed(batch: &Batch) -> Option<(Bytes, Bytes)> {
    if batch.header().attributes.compression() == Ok(Compression::None) {
        return None;
    }
    let header = remove_records(batch.header()).ok()?;
    let records = batch.payload(limits::DECOMPRESSED_BYTES).ok()?;
    Some((header, records))
}

#[cfg(test)]
mod tests {
    use duramen_record::{BatchBuilder, RecordRef};
    use duramen_types::Timestamp;

    use super::*;

    fn batch(compression: Compression, letter: u8, millis: i64) -> Bytes {
        let mut builder = BatchBuilder::new(compression);
        let timestamp = Timestamp::from_millis(millis);
        let record = RecordRef { timestamp, key: None, value: Some(&[letter; 500]) };
        builder.append(record, [].into_iter()).unwrap();
        builder.finish(None).unwrap()
    }

    #[test]
    fn hash_depends_on_the_records_and_not_on_their_compressed_bytes() {
        let hash = |compression, letter, millis| of_payload(&batch(compression, letter, millis), 7);
        let expected = hash(Compression::Lz4, b'a', 1);
        assert_eq!(hash(Compression::Gzip, b'a', 1), expected);
        assert_ne!(hash(Compression::Lz4, b'b', 1), expected);
        assert_ne!(hash(Compression::Lz4, b'a', 2), expected);
    }

    #[test]
    fn other_payloads_have_the_hash_that_earlier_versions_print() {
        let plain = batch(Compression::None, b'a', 1).repeat(2);
        for payload in [&plain[..], &plain[..700], b"no batch", b""] {
            assert_eq!(of_payload(payload, 7), xxh3_64_with_seed(payload, 7));
        }
    }
}
