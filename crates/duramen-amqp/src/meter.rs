//! Charges the work of parsing and routing to its user, and divides it into slices.
//!
//! Between two slices, other tasks run. The channels of one user take turns, so more channels do not
//! get more of a thread.

use duramen_broker::Session;

use crate::limits;
use crate::node::Node;

/// The work for one batch of messages. Its first slice is part of the batch's own request.
pub(crate) struct Meter<'a> {
    node: &'a Node,
    payer: &'a Session,
    /// The work of the current slice.
    work: usize,
}

impl<'a> Meter<'a> {
    pub(crate) const fn new(node: &'a Node, payer: &'a Session) -> Self {
        Self { node, payer, work: 0 }
    }

    /// Announces work. If it does not fit the slice, waits for the payer's quota and turn.
    pub(crate) async fn spend(&mut self, work: usize) {
        self.work += work;
        let slices = self.work / limits::SLICE_WORK;
        if slices > 0 {
            self.work %= limits::SLICE_WORK;
            self.payer.requests().pay(slices).await;
            self.node.turns.wait(self.payer.name()).await;
        }
    }
}
