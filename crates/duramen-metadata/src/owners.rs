//! The owners of a queue's dead-letter settings, push endpoint, forwarding and rules.
//!
//! An owner is not a label, because a client can write any label. The node that authorizes a change
//! names its author in the command.

use duramen_auth::Owner;
use duramen_types::label::PUSH_ENDPOINT;

use crate::config::Settings;
use crate::dead_exchange::DeadExchange;
use crate::queue::QueueChange;

/// The setting that names the topic for copies of dead letters.
pub const DEAD_TOPIC: &str = "dead.letters";

/// The users whose permissions a queue's dead letters and pushes need. A setting has no owner if it was
/// made anonymously, by a restore, or below feature level 7.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owners {
    /// The last author of [`DEAD_TOPIC`].
    pub dead_topic: Option<Owner>,
    /// The last author of the [`DeadExchange`] or its routing key.
    pub dead_exchange: Option<Owner>,
    /// The owner of the endpoint to which messages are pushed.
    pub push: Option<Owner>,
    /// The last author of the forwarding, from feature level 14.
    pub forward: Option<Owner>,
    /// The last author of a rule, from feature level 14.
    pub rules: Option<Owner>,
}

impl Owners {
    /// Gives each setting that a change writes to the change's author, even if it has none.
    /// `settings` are those after the change.
    pub(crate) fn update(&mut self, change: &QueueChange, settings: &Settings) {
        if change.writes(PUSH_ENDPOINT) {
            self.push = change.author.clone().filter(|_| settings.contains_key(PUSH_ENDPOINT));
        }
        if change.writes(DEAD_TOPIC) {
            self.dead_topic = change.author.clone().filter(|_| dead_topic(settings).is_some());
        }
        if change.writes_dead_exchange() {
            self.dead_exchange =
                change.author.clone().filter(|_| DeadExchange::of(settings).is_some());
        }
    }
}

/// Returns the topic that receives copies of a queue's dead letters.
#[must_use]
pub fn dead_topic(settings: &Settings) -> Option<&str> {
    Some(settings.get(DEAD_TOPIC)?.trim()).filter(|it| !matches!(*it, "keep" | "drop"))
}

impl QueueChange {
    /// Whether the change sets or resets a setting that has an owner.
    #[must_use]
    pub fn writes_owned_setting(&self) -> bool {
        self.writes(DEAD_TOPIC)
            || self.writes(PUSH_ENDPOINT)
            || self.writes_dead_exchange()
            || self.writes_forwarding()
            || self.sets_rule()
    }

    /// Whether the change sets or resets a key.
    #[must_use]
    pub fn writes(&self, key: &str) -> bool {
        self.set.contains_key(key) || self.unset.iter().any(|it| it == key)
    }
}
