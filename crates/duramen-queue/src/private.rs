//! Private records: the messages that a queue's rules make in addition to the one of the original record.
//!
//! Each message needs an offset, so the queue appends them to its own partition. Their batches have a flag
//! that clients cannot set, and only their owner reads them.

use std::num::NonZeroU64;

use duramen_record::PlainRecord;
use duramen_types::{LedgerId, Timestamp};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::ledger::Ledger;

/// Names the owner. It has no meaning outside of a private batch.
const OWNER: &str = "duramen-private";

/// A ledger between two resets. After a reset, its rules make the messages again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    seal: Option<NonZeroU64>,
    resets: u32,
}

/// Returns a number that no other ledger has. Its id alone is not enough, because a restore keeps the
/// number and changes the id.
pub(crate) fn new_seal(ledger: LedgerId, now: Timestamp) -> NonZeroU64 {
    let hash = xxh3_64_with_seed(&now.as_millis().to_le_bytes(), ledger.get());
    NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN)
}

impl Owner {
    pub(crate) const fn of(ledger: &Ledger) -> Self {
        Self { seal: ledger.routing.seal, resets: ledger.origin.resets }
    }

    pub(crate) fn sign(self, record: &mut PlainRecord) {
        debug_assert!(self.seal.is_some(), "rules that multiply must have a seal");
        record.headers.push((OWNER.to_owned(), self.signature().map(Into::into)));
    }

    /// Removes the signature of a private record. Returns whether it was this owner's.
    pub(crate) fn claims(self, record: &mut PlainRecord) -> bool {
        let last = record.headers.pop().and_then(|(_, value)| value);
        last.zip(self.signature()).is_some_and(|(found, own)| found == own)
    }

    fn signature(self) -> Option<String> {
        Some(format!("{} {}", self.seal?, self.resets))
    }
}
