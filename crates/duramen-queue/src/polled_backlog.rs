//! Reads the times to live in the backlog of an AMQP queue that feature level 14 has converted.
//!
//! Its listeners stored no header `ttl`, because the queue would have dropped those messages. The time
//! is only in the encoded properties: 16 flags, and then the value of each property that is present.

use duramen_record::PlainRecord;

use crate::headers::IMMEDIATE;

/// What those listeners used for a time to live of 0.
const SHORTEST_MS: i64 = 100;

/// The properties up to `expiration`, each with the bytes of its length. Without those, it has one byte.
const LENGTH_BYTES: [usize; 8] = [1, 1, 4, 0, 0, 1, 1, 1];

pub(crate) fn ttl_ms(record: &PlainRecord) -> Option<i64> {
    let ([flags, _], mut rest) = record.header("amqp-properties")?.split_first_chunk()?;
    if flags & 1 == 0 || record.header(IMMEDIATE).is_some() {
        return None;
    }
    let mut value: &[u8] = &[];
    for (index, bytes) in LENGTH_BYTES.into_iter().enumerate() {
        if flags & (0x80 >> index) != 0 {
            let digits = rest.split_off(..bytes)?;
            let length = digits.iter().fold(0, |sum, it| sum << 8 | usize::from(*it));
            value = rest.split_off(..if bytes == 0 { 1 } else { length })?;
        }
    }
    match str::from_utf8(value).ok()?.parse().ok()? {
        ..0 => None,
        0 => Some(SHORTEST_MS),
        millis => Some(millis),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiration_is_found_behind_other_properties() {
        let read = |bytes: &[u8]| {
            let mut record = PlainRecord::default();
            record.set_header("amqp-properties", bytes.to_vec());
            ttl_ms(&record)
        };
        let full = b"\x7b\0\x02gz\0\0\0\x03\x01aV\x02\x05\x01r\x042500";
        assert_eq!(read(full), Some(2_500));
        assert_eq!(read(b"\x01\0\x010"), Some(SHORTEST_MS));
        assert_eq!(read(b"\x02\0\x015"), None);
        assert!((0..full.len()).all(|end| read(&full[..end]).is_none()));
    }
}
