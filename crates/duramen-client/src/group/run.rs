//! Runs: consecutive records of a partition that share one ticket.

use std::task::{Context, Poll, ready};

use super::{GroupConsumer, Ticket};
use crate::{ClientError, ConsumerRecord};

impl GroupConsumer {
    /// Like [`next`](Self::next), but passes from one to `records_max` consecutive records of a
    /// partition to `receive`. The ticket marks all of them as processed, which is cheaper than a
    /// ticket for each. They count as one record for `unprocessed_max`.
    pub fn poll_next_run(
        &mut self,
        context: &mut Context<'_>,
        records_max: usize,
        mut receive: impl FnMut(ConsumerRecord),
    ) -> Poll<Option<Result<Ticket, ClientError>>> {
        let Some(first) = ready!(self.poll_record(context)?) else { return Poll::Ready(None) };
        let (first, ticket) = first.into_parts();
        let from = first.offset.next();
        receive(first);
        if let Some(current) = self.current.as_mut().filter(|_| records_max > 1) {
            current.records.by_ref().take(records_max - 1).for_each(receive);
            let mut core = self.shared.lock();
            if let Some(part) =
                core.parts.get_mut(&current.key).filter(|it| it.life == current.life)
            {
                part.progress.skip(from, current.records.next_offset());
            }
        }
        Poll::Ready(Some(Ok(ticket)))
    }
}
