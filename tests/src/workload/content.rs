//! The content of a record: a unique value, followed by bytes that are computed from the value and
//! the length. A reader therefore detects changed and truncated records.

use bytes::Bytes;
use duramen_checker::Value;

/// Returns the content for a value. It has this many bytes, but at least 12.
#[must_use]
pub fn content_of(value: Value, bytes: usize) -> Bytes {
    let len = bytes.max(12);
    let mut content = value.to_be_bytes().to_vec();
    let mut state = value ^ ((len as u64) << 32);
    while content.len() < len {
        // The content must differ between values and must not compress well.
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        content.extend_from_slice(&state.to_be_bytes()[..4]);
    }
    content.truncate(len);
    content.into()
}

/// Returns the value of a record's content, or `None` if the content was changed.
#[must_use]
pub fn value_of(content: &[u8]) -> Option<Value> {
    let value = Value::from_be_bytes(*content.first_chunk()?);
    (content_of(value, content.len()) == content).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_and_truncated_content_is_detected() {
        for bytes in [8, 17, 400] {
            let good = content_of(77, bytes);
            assert_eq!(value_of(&good), Some(77));
            for at in 0..good.len() {
                let mut changed = good.to_vec();
                changed[at] ^= 1;
                assert_eq!((value_of(&changed), value_of(&good[..at])), (None, None));
            }
        }
    }
}
