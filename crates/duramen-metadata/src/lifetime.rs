//! What ends a queue, and the command that records its use or deletes it.

use std::time::Duration;

use duramen_types::{QueueId, Timestamp, TopicId, parse_stored_duration};

use crate::aliases::amqp;
use crate::config::Settings;
use crate::queue::{Holder, Queue};

pub(crate) const AUTO_DELETE: &str = "auto.delete";
pub(crate) const IDLE_TIMEOUT: &str = "idle.timeout";
pub(crate) const IDLE_SENDS: &str = "idle.sends";
pub(crate) const USAGE: &str = "usage";
pub(crate) const USED_AT: &str = "used.at";

/// What a precondition compares. The state machine uses this list, so it must never change.
const COMPARED: [&str; 6] = [AUTO_DELETE, IDLE_TIMEOUT, IDLE_SENDS, USAGE, USED_AT, amqp::OWNER];

/// What ends a queue. With the default, only a user does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifetime {
    /// The connection with which it ends.
    pub holder: Option<Holder>,
    /// How far it has come, if it ends with its last worker.
    pub auto_delete: Option<Usage>,
    /// It ends after this time without a use.
    pub idle_timeout: Option<Duration>,
    /// Whether it is idle although messages arrive or are scheduled.
    pub ignores_sends: bool,
    /// Its last recorded use.
    pub used_at: Option<Timestamp>,
}

/// The state of a queue that ends with its last worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// It waits for its first worker.
    New,
    /// It has had a worker.
    Consumed,
    /// Its last worker has left, and it only collects messages for a successor.
    Lingering,
}

impl Usage {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Consumed => "consumed",
            Self::Lingering => "lingering",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Self::New, Self::Consumed, Self::Lingering].into_iter().find(|it| it.name() == text)
    }
}

impl Lifetime {
    /// Whether the queue ends if it is not used.
    #[must_use]
    pub const fn depends_on_use(&self) -> bool {
        self.auto_delete.is_some() || self.idle_timeout.is_some()
    }
}

impl Queue {
    /// Returns what ends the queue, at any feature level.
    #[must_use]
    pub fn lifetime(&self) -> Lifetime {
        let is_converted =
            self.settings.contains_key(AUTO_DELETE) || self.settings.contains_key(IDLE_TIMEOUT);
        let labelled =
            if is_converted { Settings::new() } else { amqp::lifetime_of_labels(&self.settings) };
        let text = |key| self.settings.get(key).or(labelled.get(key)).map_or("", |it| it.trim());
        let usage = Usage::parse(text(USAGE)).unwrap_or(Usage::New);
        Lifetime {
            holder: self.holder.or_else(|| amqp::labelled_holder(&self.settings)),
            auto_delete: (text(AUTO_DELETE) == "on").then_some(usage),
            idle_timeout: duration(text(IDLE_TIMEOUT)),
            ignores_sends: text(IDLE_SENDS) == "ignore",
            used_at: text(USED_AT).parse().ok().map(Timestamp::from_millis),
        }
    }

    /// Whether the queue is [lingering](Usage::Lingering). This is cheap enough for each message.
    #[must_use]
    pub fn is_lingering(&self) -> bool {
        (self.settings.get(USAGE).is_some_and(|it| it.trim() == Usage::Lingering.name())
            || self.settings.contains_key(amqp::ENDED_AT))
            && self.lifetime().auto_delete == Some(Usage::Lingering)
    }

    /// Returns the precondition that the queue's lifetime is still the same.
    #[must_use]
    pub fn lifetime_settings(&self) -> Settings {
        let found = COMPARED.iter().filter_map(|key| self.settings.get_key_value(*key));
        found.map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

fn duration(text: &str) -> Option<Duration> {
    if text.is_empty() {
        return None;
    }
    text.parse().map(Duration::from_millis).or_else(|_| parse_stored_duration(text)).ok()
}

/// A step in the life of a queue. Needs feature level 14.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LifetimeChange {
    /// The queue's name.
    pub name: String,
    /// The queue's id.
    pub id: QueueId,
    /// Unless this is empty, a queue with other [`Queue::lifetime_settings`] counts as unknown.
    pub expected: Settings,
    /// What happens.
    pub step: LifetimeStep,
}

/// What a [`LifetimeChange`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LifetimeStep {
    /// Records the time of a use, and perhaps a new state.
    Use(Timestamp, Option<Usage>),
    /// Deletes the queue, if it exists.
    Delete {
        /// These are deleted too, unless another queue reads them.
        topics: Vec<TopicId>,
        /// So is the queue with this id, if its name adds [`DEAD_LETTERS`](crate::aliases::DEAD_LETTERS).
        dead_letter_queue: Option<QueueId>,
    },
}
