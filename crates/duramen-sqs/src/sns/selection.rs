//! Finds the subscriptions whose filters accept the messages of a publish.

use std::cell::LazyCell;

use serde::de::IgnoredAny;
use serde_json::Value;

use super::filter::Work;
use super::message::Message;
use super::subscription::Subscription;
use crate::error::{Failure, invalid};

/// A subscription, and the indexes of the messages that its filter accepts.
pub(super) type Selection = (Subscription, Vec<usize>);

/// Applies the filters. Omits the subscriptions that get no message.
pub(super) fn select(
    subscriptions: Vec<Subscription>,
    messages: &[Message],
) -> Result<Vec<Selection>, Failure> {
    let filters = subscriptions.iter().map(Subscription::filter).collect::<Result<Vec<_>, _>>()?;
    let reads_bodies = subscriptions.iter().any(|it| it.has_filter() && it.filters_body);
    let mut selections: Vec<Selection> =
        subscriptions.into_iter().map(|it| (it, Vec::new())).collect();
    let work = Work::default();
    for (at, message) in messages.iter().enumerate() {
        let body = if reads_bodies { parse_body(&message.text)? } else { Value::Null };
        let attributes = LazyCell::new(|| message.attribute_values());
        for ((subscription, indexes), filter) in selections.iter_mut().zip(&filters) {
            let tested = || if subscription.filters_body { &body } else { &*attributes };
            if !subscription.has_filter() || filter.accepts(tested(), &work) {
                indexes.push(at);
            }
        }
    }
    if work.is_exceeded() {
        return Err(invalid(
            "the topic's filter policies need too many comparisons for these messages",
        ));
    }
    selections.retain(|(_, indexes)| !indexes.is_empty());
    Ok(selections)
}

/// No filter matches a text that is not JSON. Valid JSON that cannot be tested must not vanish in that way.
fn parse_body(text: &[u8]) -> Result<Value, Failure> {
    match serde_json::from_slice(text) {
        Ok(body) => Ok(body),
        Err(error) if serde_json::from_slice::<IgnoredAny>(text).is_ok() => {
            Err(invalid(format!("a filter policy cannot read the message: {error}")))
        }
        Err(_) => Ok(Value::Null),
    }
}
