//! The last hour of the queues in the partitions that this node leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use duramen_env::panics::lock;
use duramen_queue::{End, Summary};
use duramen_types::{LedgerId, TopicPartition};

use super::Queues;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::values::Rates;
use crate::limits::QUEUE_METRICS_MAX;
use crate::series::{STEP_MS, Samples, Table, float};

/// The name of a queue, one of its ledgers, and the counts of that.
pub(super) type Report = (String, (TopicPartition, LedgerId), Summary);

#[derive(Debug, Default)]
pub(super) struct History(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    table: Table<String, 4>,
    step: u64,
    /// The messages that each ledger had received and finished at that step.
    totals: BTreeMap<(TopicPartition, LedgerId), [u64; 2]>,
    /// The queues with a ledger that also answered at the step before.
    measured: BTreeSet<String>,
}

impl History {
    /// Records a step. `reports` has `None` for each ledger that did not answer.
    pub(super) fn record(&self, step: u64, reports: Vec<Option<Report>>) {
        // At the limit, the sums would lack partitions.
        if reports.len() >= QUEUE_METRICS_MAX {
            return;
        }
        let state = &mut *lock(&self.0);
        let steps = step.saturating_sub(std::mem::replace(&mut state.step, step)).max(1);
        let seconds = float(steps) * float(STEP_MS) / 1e3;
        let earlier = std::mem::take(&mut state.totals);
        state.measured.clear();
        let mut queues = BTreeMap::<_, [f32; 4]>::new();
        for (queue, ledger, it) in reports.into_iter().flatten() {
            let open = [it.ready, it.leased, it.waiting, it.parked]
                .into_iter()
                .fold(it.backlog, u64::saturating_add);
            let received =
                it.ended.iter().map(|it| it.1).chain([it.dead]).fold(open, u64::saturating_add);
            let totals =
                [received, it.ended.iter().find(|it| it.0 == End::Done).map_or(0, |it| it.1)];
            if earlier.contains_key(&ledger) {
                state.measured.insert(queue.clone());
            }
            let before = earlier.get(&ledger).unwrap_or(&totals);
            let rate = |at: usize| float(totals[at].saturating_sub(before[at])) / seconds;
            let (new, done) = (rate(0), rate(1));
            let sample = [float(open), float(it.dead), new, done];
            queues
                .entry(queue)
                .or_default()
                .iter_mut()
                .zip(sample)
                .for_each(|(sum, part)| *sum += part);
            state.totals.insert(ledger, totals);
        }
        state.table.record(step, queues.into_iter());
    }

    /// Returns the rates of the last step, unless that is too long ago or was the queue's first.
    pub(super) fn rates(&self, name: &str, current_step: u64) -> Option<Rates> {
        let state = lock(&self.0);
        if !state.measured.contains(name) {
            return None;
        }
        let [_, _, received, done] = state.table.current(&name.to_owned())?;
        (state.step.abs_diff(current_step) <= 2).then_some(Rates { received, done })
    }
}

impl Queues {
    /// Returns this node's share of a queue's open messages, dead letters, and new and finished messages per second.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or the node is not ready.
    pub fn queue_history(&self, session: &Session, name: &str) -> Result<Samples<4>, BrokerError> {
        self.gate.admit(session, Operation::Describe, Resource::Queue(name))?;
        Ok(lock(&self.history.0).table.samples(&name.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn queue_has_rates_only_from_its_second_step_on() {
        let history = History::default();
        let received_at = |step: u64, ready: u64| {
            let id = TopicPartition { topic: TopicId::NIL, partition: PartitionId::ZERO };
            let summary = Summary { ready, ..Summary::default() };
            history.record(step, vec![Some(("jobs".to_owned(), (id, LedgerId::new(1)), summary))]);
            history.rates("jobs", step).map(|it| it.received)
        };
        assert_eq!(received_at(1, 30), None);
        assert_eq!(received_at(2, 130), Some(10.0));
    }

    #[test]
    fn charts_have_a_gap_while_a_node_has_too_many_ledgers() {
        let report = |ledger: u64| {
            let id = TopicPartition { topic: TopicId::NIL, partition: PartitionId::ZERO };
            let summary = Summary { ready: 1, ..Summary::default() };
            Some(("jobs".to_owned(), (id, LedgerId::new(ledger)), summary))
        };
        let (history, most) = (History::default(), QUEUE_METRICS_MAX as u64);
        for (step, ledgers) in [(1, most - 1), (2, most), (3, 1)] {
            history.record(step, (0..ledgers).map(report).collect());
        }
        let samples = lock(&history.0).table.samples(&"jobs".to_owned());
        let open: Vec<_> = samples.iter().map(|it| (it.0, it.1[0])).collect();
        assert_eq!(open, [(1, float(most - 1)), (3, 1.0)]);
    }
}
