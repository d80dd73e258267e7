//! Workers that fail, crash, reject messages, and answer late or twice.

use std::time::Duration;

use duramen_checker::Micros;
use duramen_checker::queue::{Answer, Delivery, Verdict};
use duramen_client::{Message, ProducerRecord, ReceiveOptions, SettleResult, Settled, Settlement};
use duramen_env::Random as _;
use tokio::time::{Instant, sleep};

use super::audit::output_of;
use super::{QueueLoad, RESULTS, RETRY, Stage};
use crate::workload::now;

/// How long a worker waits for messages before it sends its postponed answers.
const WAIT: Duration = Duration::from_secs(1);

/// How often workers do something other than finish a message at once, per 1,000 deliveries.
#[derive(Clone, Copy)]
pub(crate) struct Mishaps {
    pub(crate) fail: u64,
    /// The worker forgets all messages that it holds.
    pub(crate) crash: u64,
    pub(crate) reject: u64,
    pub(crate) release: u64,
    /// The worker answers after up to two leases. It extends some of these leases once.
    pub(crate) late: u64,
    pub(crate) repeat: u64,
}

/// A message that a worker holds.
struct Held {
    message: Message,
    /// The indexes of the message and of its delivery in the history.
    place: (usize, usize),
    verdict: Verdict,
    /// When the worker makes its next call for this message.
    call_at: Micros,
    /// Whether that call only extends the lease.
    extends: bool,
}

impl Held {
    fn settlement(&self) -> Settlement {
        self.message.settled(match self.verdict {
            _ if self.extends => return self.message.extend(None),
            Verdict::Release => return self.message.release(),
            Verdict::Done => Settled::done(),
            Verdict::DoneWithOutput => {
                let output = output_of(self.place.0, self.message.deliveries);
                Settled::done().send(RESULTS, ProducerRecord::new(output))
            }
            Verdict::Retry(None) => Settled::retry("failed"),
            Verdict::Retry(Some(delay)) => Settled::retry_in(Duration::from_micros(delay), "busy"),
            Verdict::Reject => Settled::reject("invalid"),
        })
    }
}

impl QueueLoad<'_> {
    pub(super) async fn work(&self, number: usize) {
        let (mut held, mut crashes) = (Vec::new(), 0_u64);
        while self.stage.get() != Stage::Drained {
            let received = self.receive(format!("worker-{number}-{crashes}")).await;
            if received.iter().any(|_| self.happens(self.plan.mishaps.crash)) {
                self.summary.borrow_mut().crashes += 1;
                crashes += 1;
                held.clear();
                continue;
            }
            held.extend(received);
            let now = now();
            let due = held.extract_if(.., |it| it.call_at <= now).collect();
            held.extend(self.settle(due).await);
        }
    }

    /// Waits for messages in a single call, and finishes them.
    pub(super) async fn finish_next(&self) {
        self.settle(self.receive("last".to_owned()).await).await;
    }

    fn happens(&self, per_mille: u64) -> bool {
        self.stage.get() == Stage::Load && self.is_drawn(per_mille)
    }

    fn draw_verdict(&self) -> Verdict {
        let mishaps = &self.plan.mishaps;
        if self.happens(mishaps.fail) {
            Verdict::Retry(self.is_drawn(200).then(|| self.random.below(self.plan.delay)))
        } else if self.happens(mishaps.reject) {
            Verdict::Reject
        } else if self.happens(mishaps.release) {
            Verdict::Release
        } else if self.happens(500) {
            Verdict::DoneWithOutput
        } else {
            Verdict::Done
        }
    }

    async fn receive(&self, worker: String) -> Vec<Held> {
        let options = ReceiveOptions::default().max_messages(self.plan.batch).max_wait(WAIT);
        let (began, began_instant) = (now(), Instant::now());
        let Ok(messages) = self.queue.receive(options.worker(worker)).await else {
            sleep(RETRY).await;
            return Vec::new();
        };
        let (arrived, lease) = (now(), self.plan.settings.lease);
        let hold = |message: Message| {
            let (partition, offset) = (message.partition.get(), message.offset.get());
            let (number, attempt) = (message.deliveries, message.attempt);
            (self.trace)(format_args!(
                "delivery {number} of {partition}/{offset}: attempt {attempt}"
            ));
            let index = self.identify(message.value.as_deref(), partition, offset)?;
            let promised = message.lease_end.saturating_duration_since(began_instant);
            let lease_end = began + Micros::try_from(promised.as_micros()).unwrap_or(0).max(lease);
            let deliveries = &mut self.history.borrow_mut().messages[index].deliveries;
            let (place, granted) = ((index, deliveries.len()), lease_end - lease..arrived);
            deliveries.reserve_exact(1);
            deliveries.push(Delivery { number, attempt, granted, lease_end, answer: None });
            let mut summary = self.summary.borrow_mut();
            summary.deliveries += 1;
            summary.carried += u64::from(Some(&offset) < self.log_starts.borrow().get(&partition));
            let is_late = self.happens(self.plan.mishaps.late);
            let call_at = arrived + if is_late { self.random.below(2 * lease) } else { 0 };
            let extends = is_late && self.is_drawn(300);
            Some(Held { message, place, verdict: self.draw_verdict(), call_at, extends })
        };
        messages.into_iter().filter_map(hold).collect()
    }

    /// Makes one call for these messages. Returns those that need another call.
    async fn settle(&self, mut due: Vec<Held>) -> Vec<Held> {
        if due.is_empty() {
            return due;
        }
        let (at, lease) = (now(), self.plan.settings.lease);
        let results = self.queue.settle(due.iter().map(Held::settlement).collect()).await;
        let mut results = results.unwrap_or_default().into_iter();
        let mut history = self.history.borrow_mut();
        due.retain_mut(|held| {
            let (result, verdict) = (results.next(), held.verdict);
            let is_accepted = result == Some(SettleResult::Accepted);
            let delivery = &mut history.messages[held.place.0].deliveries[held.place.1];
            held.call_at = at + self.random.below(lease);
            if std::mem::take(&mut held.extends) {
                if is_accepted {
                    delivery.lease_end = at + lease;
                }
                return true;
            }
            let (partition, offset) = (held.message.partition, held.message.offset);
            (self.trace)(format_args!("{verdict:?} of {partition}/{offset}: {result:?}"));
            let first = Answer { verdict, at, accepted: 0, is_lease_lost: false };
            let answer = delivery.answer.get_or_insert(first);
            answer.accepted += u8::from(is_accepted);
            answer.is_lease_lost |= result == Some(SettleResult::LeaseLost);
            self.happens(if result.is_some() { self.plan.mishaps.repeat } else { 500 })
        });
        due
    }
}
