//! Charges the work of parsing and routing to its user, and divides it into slices.

use super::session::Session;

/// Work that counts as one request, and after which other tasks run. It takes up to a millisecond.
const SLICE: usize = 16 << 10;

/// The work for one batch of messages. Its first slice is part of the batch's own request. The unit is
/// the parsing of one byte.
#[derive(Debug)]
pub struct Work<'a> {
    payer: &'a Session,
    unpaid: usize,
}

impl<'a> Work<'a> {
    /// Begins a batch.
    #[must_use]
    pub const fn new(payer: &'a Session) -> Self {
        Self { payer, unpaid: 0 }
    }

    /// Announces work. If it does not fit the slice, waits for the payer's quota and turn.
    pub async fn spend(&mut self, work: usize) {
        self.unpaid += work;
        self.payer.pay_slices(self.unpaid / SLICE).await;
        self.unpaid %= SLICE;
    }
}
