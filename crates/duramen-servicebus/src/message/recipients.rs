//! Marks a record as the result of rules: it is only for the subscriptions that its headers name.

use duramen_broker::PlainRecord;
use duramen_broker::labels::servicebus::SUBSCRIPTIONS;

const ROUTED: &str = "servicebus-routed";
const TO: &str = "servicebus-to.";

/// Returns the filter of a subscription's queue.
pub(crate) fn filter_of(subscription: &str) -> String {
    format!("!exists header.{ROUTED} || exists header.{TO}{subscription}")
}

fn header_of(queue: &str) -> Option<String> {
    Some(format!("{TO}{}", queue.split_once(SUBSCRIPTIONS)?.1))
}

pub(crate) fn mark<'a>(record: &mut PlainRecord, queues: impl IntoIterator<Item = &'a str>) {
    let names = queues.into_iter().filter_map(header_of).chain([ROUTED.to_owned()]);
    record.headers.extend(names.map(|name| (name, Some("1".into()))));
}

pub(crate) fn unmark(record: &mut PlainRecord) {
    record.headers.retain(|(name, _)| name != ROUTED && !name.starts_with(TO));
}

pub(crate) fn is_marked(record: &PlainRecord) -> bool {
    record.header(ROUTED).is_some()
}

pub(crate) fn names(record: &PlainRecord, queue: &str) -> bool {
    header_of(queue).is_some_and(|name| record.header(&name).is_some())
}
