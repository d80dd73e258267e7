//! The layouts of ack ids and of stored snapshots.
//!
//! An ack id is these bytes in URL-safe Base64. The stream is big-endian, and 0 for a unary pull.
//!
//! ```text
//! 0         44       52
//! | receipt | stream |
//! ```
//!
//! A snapshot is the value of a label of its topic: `EXPIRY;OFFSET,OFFSET,…;LABELS`. The expiry is
//! in milliseconds since 1970, and there is one offset for each partition.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use duramen_broker::Receipt;
use duramen_types::{Offset, Timestamp};

/// Identifies a delivery, and the stream whose flow control counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AckId {
    pub(crate) receipt: Receipt,
    pub(crate) stream: u64,
}

impl AckId {
    const BYTES: usize = Receipt::BYTES + 8;

    pub(crate) fn encode(&self) -> String {
        let mut bytes = Vec::with_capacity(Self::BYTES);
        self.receipt.encode(&mut bytes);
        bytes.extend(self.stream.to_be_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        let mut bytes = [0; Self::BYTES];
        let length = URL_SAFE_NO_PAD.decode_slice(text, &mut bytes).ok()?;
        let (receipt, stream) = bytes.get(..length)?.split_last_chunk()?;
        Some(Self { receipt: Receipt::decode(receipt)?, stream: u64::from_be_bytes(*stream) })
    }
}

/// The position of a subscription at some time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub(crate) expires_at: Timestamp,
    /// The first unacknowledged message of each partition.
    pub(crate) offsets: Vec<Offset>,
    /// The encoded labels.
    pub(crate) labels: String,
}

impl Snapshot {
    pub(crate) fn encode(&self) -> String {
        let offsets: Vec<_> = self.offsets.iter().map(|offset| offset.get().to_string()).collect();
        format!("{};{};{}", self.expires_at.as_millis(), offsets.join(","), self.labels)
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        let (expiry, rest) = text.split_once(';')?;
        let (offsets, labels) = rest.split_once(';')?;
        let offsets = offsets.split(',').map(|offset| offset.parse().ok().map(Offset::new));
        Some(Self {
            expires_at: Timestamp::from_millis(expiry.parse().ok()?),
            offsets: offsets.collect::<Option<_>>()?,
            labels: labels.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ack_id_has_fixed_bytes() {
        let id = AckId { receipt: Receipt::decode(&[0; Receipt::BYTES]).unwrap(), stream: 0x0102 };
        let text = format!("{}ABAg", "A".repeat(66));
        assert_eq!(id.encode(), text);
        assert_eq!(AckId::decode(&text), Some(id));
        assert_eq!([AckId::decode(&text[4..]), AckId::decode(&format!("AAAA{text}"))], [None; 2]);
    }

    #[test]
    fn snapshot_has_fixed_text() {
        let (expires_at, offsets) =
            (Timestamp::from_millis(99), vec![Offset::new(7), Offset::ZERO]);
        let snapshot = Snapshot { expires_at, offsets, labels: "a=b".to_owned() };
        assert_eq!(snapshot.encode(), "99;7,0;a=b");
        assert_eq!(Snapshot::decode("99;7,0;a=b"), Some(snapshot));
        assert_eq!(["", "99;;", "99;-1;", "99;7"].map(Snapshot::decode), [None, None, None, None]);
    }

    proptest! {
        #[test]
        fn accepted_ack_id_has_one_spelling(text in "[A-Za-z0-9_-]{68,70}[AQgw=é]?") {
            prop_assert!(AckId::decode(&text).is_none_or(|id| id.encode() == text));
        }
    }
}
