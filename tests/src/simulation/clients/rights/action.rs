//! What a user can do to cause a record.

use crate::simulation::plan::GUARDED;
use crate::simulation::rng::Rng;

/// The name of a user or a topic.
pub(super) type Name = &'static str;

pub(super) const USERS: [Name; 3] = ["ann", "bob", "eve"];

/// The header in which a rule leaves its mark.
pub(super) const RULE_MARK: &str = "mark";

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// Writes with the SDK.
    Produce { topic: Name },
    /// Writes with Service Bus.
    Send { topic: Name },
    /// Finishes a message of anyone's subscription with an output.
    Output { topic: Name, owner: Name, to: Name },
    /// Makes such a message a dead letter.
    Reject { topic: Name, owner: Name },
    /// Creates or changes the user's own subscription.
    Subscribe(Change),
}

/// A change of a subscription. Each setting names the topic to which it writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub(super) topic: Name,
    /// The action of its rule.
    pub(super) copy: Setting,
    pub(super) forward: Setting,
    pub(super) dead_letters: Setting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    Keep,
    Off,
    To(Name),
}

/// Returns the name of a subscription's queue.
pub(super) fn subscription(topic: &str, owner: &str) -> String {
    format!("{topic}/subscriptions/{owner}")
}

impl Action {
    pub(super) fn draw(rng: &Rng) -> Self {
        let topic = rng.pick(&GUARDED);
        let owner = rng.pick(&USERS);
        match rng.of(0..=10) {
            0 => Self::Produce { topic },
            1..=3 => Self::Send { topic },
            4..=5 => Self::Output { topic, owner, to: rng.pick(&GUARDED) },
            6..=7 => Self::Reject { topic, owner },
            _ => Self::Subscribe(Change {
                topic,
                copy: Setting::draw(rng, |to| to == topic),
                // Cycles would make hundreds of records of one message.
                forward: Setting::draw(rng, |to| to > topic),
                dead_letters: Setting::draw(rng, |to| to != topic),
            }),
        }
    }

    /// Returns the topic that must have a record if the action is acknowledged.
    pub(super) const fn destination(self) -> Option<Name> {
        match self {
            Self::Produce { topic } | Self::Send { topic } => Some(topic),
            Self::Output { to, .. } => Some(to),
            Self::Reject { .. } | Self::Subscribe(_) => None,
        }
    }
}

impl Change {
    pub(super) fn destinations(self) -> impl Iterator<Item = Name> {
        [self.copy, self.forward, self.dead_letters].into_iter().filter_map(Setting::topic)
    }
}

impl Setting {
    fn draw(rng: &Rng, is_possible: impl Fn(Name) -> bool) -> Self {
        let topics: Vec<Name> = GUARDED.into_iter().filter(|it| is_possible(it)).collect();
        if !topics.is_empty() && rng.percent(45) {
            Self::To(rng.pick(&topics))
        } else {
            rng.pick(&[Self::Keep, Self::Keep, Self::Off])
        }
    }

    pub(super) const fn topic(self) -> Option<Name> {
        if let Self::To(topic) = self { Some(topic) } else { None }
    }
}
