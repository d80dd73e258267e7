//! Authorizes the subscriptions of SNS, which are labels of their topic.

use duramen_metadata::Settings;

use super::{changed, is_operator};
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

/// Precedes the name of a queue that gets copies of the published messages.
pub const SUBSCRIPTION: &str = "label.sns.subscription.";

/// Precedes the name of a subscribed queue. While that is missing, the queue in the value gets its copies.
pub const REDRIVE: &str = "label.sns.redrive.";

/// Authorizes new and changed subscriptions: their author must be able to make the copies itself.
pub(crate) fn authorize_subscriptions(
    local: &ServingNode,
    caller: &Caller,
    topic: &str,
    before: &Settings,
    set: &Settings,
) -> Result<(), BrokerError> {
    for (key, value) in changed(before, set) {
        let queue =
            if key.starts_with(REDRIVE) { Some(value) } else { key.strip_prefix(SUBSCRIPTION) };
        if let Some(queue) = queue
            && !is_operator(local, caller)
        {
            local.guard.authorize_quietly(caller, Operation::Read, Resource::Topic(topic))?;
            local.guard.authorize_quietly(caller, Operation::Write, Resource::Topic(queue))?;
        }
    }
    Ok(())
}
