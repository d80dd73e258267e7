//! Reconstructs what happened to one message from the ledger entries after its record.

use std::collections::VecDeque;

use duramen_types::{LedgerId, Offset, Timestamp};
use serde::{Deserialize, Serialize};

use crate::error::DecodeError;
use crate::format::{self, Attachment, Change, End, LedgerChange, Message, State};
use crate::report::{Explanation, Reason, time_text};

/// Only the latest events are kept.
const EVENTS: usize = 200;

/// Something that happened to a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// When it was recorded.
    pub time: Timestamp,
    /// What happened.
    pub text: String,
}

/// Collects the events of one message.
#[derive(Debug)]
pub struct History {
    ledger: LedgerId,
    offset: Offset,
    /// The message after the last change.
    message: Message,
    end: Option<(End, Timestamp)>,
    events: VecDeque<Event>,
}

impl History {
    /// Creates a history without events.
    #[must_use]
    pub fn new(ledger: LedgerId, offset: Offset) -> Self {
        Self { ledger, offset, message: Message::default(), end: None, events: VecDeque::new() }
    }

    /// Reads the next ledger entry.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn read(&mut self, payload: &[u8], time: Timestamp) -> Result<(), DecodeError> {
        let mut worker = String::new();
        for change in format::decode(payload) {
            let text = match change? {
                Change::Ledger(_, LedgerChange::Worker(name)) => {
                    worker = name;
                    None
                }
                Change::Ledger(id, change) if id == self.ledger => {
                    self.apply(change, &worker, time)
                }
                _ => None,
            };
            self.events.extend(text.map(|text| Event { time, text }));
            if self.events.len() > EVENTS {
                self.events.pop_front();
            }
        }
        Ok(())
    }

    /// Whether the entries so far have ended the message.
    #[must_use]
    pub const fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the events, and completes the explanation of a message that has ended.
    #[must_use]
    pub fn finish(self, explanation: &mut Explanation) -> Vec<Event> {
        if let (Reason::Ended(_), Some((end, time))) = (explanation.reason, self.end) {
            let (offset, time) = (Some(self.offset), Some(time));
            *explanation = Explanation { offset, time, ..Explanation::ended(end) };
        }
        self.events.into()
    }

    fn apply(&mut self, change: LedgerChange, worker: &str, time: Timestamp) -> Option<String> {
        match change {
            LedgerChange::Begin(origin) if origin.resets > 0 => {
                (self.message, self.end) = (Message::default(), None);
                Some(format!("the queue was reset to offset {}", origin.offset))
            }
            LedgerChange::Set(run, new) if run.range().contains(&self.offset) => {
                describe(&std::mem::replace(&mut self.message, new), &new, worker)
            }
            LedgerChange::End(run, end) if run.range().contains(&self.offset) => {
                self.end = Some((end, time));
                Some(end.name().to_owned())
            }
            LedgerChange::Attach(offset, attachment) if offset == self.offset => {
                match *attachment {
                    Attachment::Error(text) => Some(format!("error: {text}")),
                    Attachment::Record(_) => {
                        Some("copied forward for retention, or with new headers".to_owned())
                    }
                    Attachment::State(_) => None,
                }
            }
            _ => None,
        }
    }
}

fn describe(old: &Message, new: &Message, worker: &str) -> Option<String> {
    let failure = if new.is_unanswered { "the lease expired" } else { "failed" };
    let attempt = new.failures.saturating_add(1);
    Some(match (old.state, new.state) {
        (State::Leased { .. }, State::Leased { .. }) => return None,
        (_, State::Leased { .. }) => format!("attempt {attempt}: leased to worker {worker:?}"),
        (State::Leased { .. }, State::Waiting { due }) => {
            format!("{failure}; the next attempt is due at {}", time_text(due))
        }
        (_, State::Waiting { due }) => format!("scheduled for {}", time_text(due)),
        (State::Leased { .. }, State::Ready) if new.failures > old.failures => failure.to_owned(),
        (State::Leased { .. }, State::Ready) => "released".to_owned(),
        (State::Dead { .. }, State::Ready) => "redriven".to_owned(),
        (State::Dead { .. }, State::Dead { .. }) | (_, State::Ready) => return None,
        (_, State::Deferred) => "deferred".to_owned(),
        (_, State::Dead { cause, .. }) => format!("dead: {}", cause.name()),
    })
}
