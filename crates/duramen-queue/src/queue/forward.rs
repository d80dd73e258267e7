//! Forwards the messages of a queue to a topic. A message ends in the entry that has its outputs.
//!
//! While the topic is slow, the messages wait. While it is missing or forbidden, workers may take them.

use std::time::Duration;

use duramen_record::PlainRecord;

use super::messages::Messages;
use super::mover::JOB_STEP;
use crate::error::ReadError;
use crate::format::{End, Message, StoredRecord};
use crate::partition::{Admission, Sponsor};
use crate::round::{Phase, Round};
use crate::routes::{Hop, Selected};
use crate::{headers, limits};

/// Records that are examined at a time. An entry merges the changes of consecutive messages.
const EXAMINED: usize = 255;

#[derive(Debug, Default)]
pub(super) struct Forwarder {
    /// When to try again.
    retry_at: Duration,
    /// Why the topic gets no messages.
    pub(super) refusal: Option<String>,
}

impl Forwarder {
    pub(super) fn run(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<(), ReadError> {
        self.refusal = None;
        let Some(topic) = messages.policy.forward.clone() else { return Ok(()) };
        let partition = round.partition;
        let now = round.now.monotonic;
        messages.promote_due(round);
        let hop = match partition.next_hop(&messages.policy.queue, &topic) {
            Ok(hop) => hop,
            Err(refusal) => {
                self.refusal = Some(refusal);
                messages.index.forward(&messages.ledger, &messages.policy, None);
                return Ok(());
            }
        };
        messages.index.forward(
            &messages.ledger,
            &messages.policy,
            messages.ledger.routing.forward_from,
        );
        while round.has_budget(Phase::Prepare) {
            let Some(offset) = messages.index.outgoing.first() else {
                messages.examine(round, |it, _| it.index.outgoing.len() < EXAMINED)?;
                if messages.index.outgoing.is_empty() {
                    break;
                }
                continue;
            };
            let admission = partition.admit_copy(Sponsor::Forward(&messages.policy.queue), &topic);
            if admission != Admission::Now || !round.has_room_to_forward(hop.destination.topic) {
                self.retry_at = now + admission.wait().max(JOB_STEP);
                break;
            }
            let Some(message) = messages.message(offset) else { break };
            if !messages.load_or_wait(round, offset) {
                self.retry_at = now + limits::COLD_INTERVAL;
                break;
            }
            if let Some(stored) = messages.living(round, offset, message)? {
                forward(messages, round, &hop, stored, message);
            }
        }
        Ok(())
    }

    /// Returns the time at which forwarding needs the next round.
    pub(super) fn due(&self, messages: &Messages, round: &Round<'_>) -> Option<Duration> {
        messages.policy.forward.as_ref()?;
        if !messages.index.outgoing.is_empty() {
            return Some(self.retry_at);
        }
        let is_held_up = messages.ledger.frontier < round.offsets.end
            || (self.refusal.is_some() && !messages.ledger.messages.is_empty());
        let retry = is_held_up.then(|| round.now.monotonic + limits::COPY_RETRY);
        retry.into_iter().chain(messages.promotion_due(round)).min()
    }
}

fn forward(
    messages: &mut Messages,
    round: &mut Round<'_>,
    hop: &Hop<'_>,
    stored: StoredRecord,
    message: Message,
) {
    let offset = stored.record.offset;
    let selected = messages.select_again(round, &stored, &message);
    match outputs(hop, stored.record, selected, &message) {
        Ok(records) => {
            messages.remove(round, offset, End::Moved);
            for record in records {
                round
                    .partition
                    .charge_copy(Sponsor::Forward(&messages.policy.queue), record.memory_bytes());
                round.output_to_topic(hop.destination, record);
            }
        }
        Err(error) => messages.reject(round, offset, message, error),
    }
}

/// Returns the records for the destination, or the error of a dead letter.
fn outputs(
    hop: &Hop<'_>,
    record: PlainRecord,
    selected: Selected,
    message: &Message,
) -> Result<Vec<PlainRecord>, String> {
    let hops = match message.redrives {
        0 => headers::hops(&record),
        _ => 0,
    };
    if hops >= limits::FORWARD_HOPS {
        return Err(format!("it was already forwarded {} times", limits::FORWARD_HOPS));
    }
    let key = record.key.clone();
    let mut records = match selected {
        Selected::Nothing | Selected::Unchanged => vec![record],
        Selected::Copies(first, further) => std::iter::once(first).chain(further).collect(),
        Selected::Failed(error) => return Err(error.to_owned()),
    };
    for record in &mut records {
        if hop.is_compacted {
            record.key =
                Some(key.clone().ok_or("it has no key, but its destination is compacted")?);
        }
        headers::make_due(record);
        (hop.readdress)(record);
        if record.memory_bytes() > hop.bytes_max {
            return Err(format!(
                "it exceeds max.message.bytes = {} of its destination",
                hop.bytes_max
            ));
        }
        record.set_header(headers::HOPS, (hops + 1).to_string());
    }
    Ok(records)
}
