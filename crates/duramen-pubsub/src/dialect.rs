//! What the broker needs to know about the labels of this listener.

use std::time::{Duration, UNIX_EPOCH};

use duramen_broker::{Dialect, PlainRecord};
use duramen_metadata::Settings;
use duramen_types::Timestamp;

use crate::labels::{DEAD_SUBSCRIPTION, EXPIRATION, IAM_POLICY};

/// The end of the year 9999, the last time that RFC 3339 can express.
const LAST_MS: u64 = 253_402_300_799_999;

/// The labels of Pub/Sub.
#[derive(Clone, Copy, Debug)]
pub struct Labels;

impl Dialect for Labels {
    fn unenforced_labels(&self) -> &'static [(&'static str, &'static str)] {
        &[(IAM_POLICY, "IAM policy"), (EXPIRATION, "expiration_policy")]
    }

    /// Filters can test these attributes, so they are stored.
    fn annotate(&self, queue: &Settings, copy: &mut PlainRecord, failures: u16) {
        let Some(subscription) = queue.get(DEAD_SUBSCRIPTION) else { return };
        let (project, name) = subscription.split_once('/').unwrap_or_default();
        let since =
            Duration::from_millis(copy.timestamp.millis_since(Timestamp::EPOCH).min(LAST_MS));
        let published = humantime::format_rfc3339_millis(UNIX_EPOCH + since).to_string();
        for (part, value) in [
            ("DeliveryCount", failures.to_string()),
            ("Subscription", name.to_owned()),
            ("SubscriptionProject", project.to_owned()),
            ("TopicPublishTime", published.replace('Z', "+00:00")),
        ] {
            copy.set_header(&format!("CloudPubSubDeadLetterSource{part}"), value);
        }
    }
}
