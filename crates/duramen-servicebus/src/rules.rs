//! The rules of subscriptions.

use duramen_broker::Session;
use duramen_env::Env;
use duramen_metadata::Settings;
use serde_amqp::Value;

use crate::error::Failure;
use crate::message::Message;
use crate::node::Node;

pub(crate) struct Rules;

/// What a subscription gets of a message.
pub(crate) struct Matches {
    /// Whether a rule without an action matches.
    pub(crate) is_unchanged: bool,
    /// A copy for each matching rule with an action.
    pub(crate) changed: Vec<Message>,
}

impl Rules {
    pub(crate) fn of(_: &Settings) -> Self {
        todo!()
    }
    pub(crate) fn apply(&self, _: &Message, _: &Env) -> Matches {
        todo!()
    }
}

/// Returns the label of the rule `$Default`, which accepts all messages.
pub(crate) fn default_label() -> (String, String) {
    todo!()
}

/// Executes `add-rule`, `remove-rule` or `enumerate-rules`. Returns the body of the reply.
pub(crate) async fn manage(
    _: &Node,
    _: &Session,
    _queue: &str,
    _operation: &str,
    _body: &Value,
) -> Result<Value, Failure> {
    todo!()
}
