//! Translates between the attributes of a subscription and the labels of its topic.

use duramen_broker::hashed_id;
use duramen_broker::labels::sns::{REDRIVE, SUBSCRIPTION};
use duramen_metadata::Settings;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::filter::Filter;
use super::topic::SnsTopic;
use crate::attributes::Queue;
use crate::call::Call;
use crate::error::{Failure, invalid};
use crate::format::{self, ACCOUNT, Texts};
use crate::policies;

/// A queue's subscription to a topic. Its label stores it as JSON, without the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Subscription {
    /// Is in the label's key.
    #[serde(skip)]
    pub(super) queue: String,
    /// The target of the `RedrivePolicy`. It has its own label, which the broker authorizes.
    #[serde(skip)]
    pub(super) dead_queue: Option<String>,
    /// The queue's ARN as it was given.
    endpoint: String,
    #[serde(rename = "raw", skip_serializing_if = "is_default")]
    pub(super) is_raw: bool,
    #[serde(skip_serializing_if = "is_default")]
    filter: String,
    #[serde(rename = "body", skip_serializing_if = "is_default")]
    pub(super) filters_body: bool,
    /// The attributes that have no effect on a queue.
    #[serde(skip_serializing_if = "is_default")]
    inert: Texts,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns the id in the ARN of a subscription.
pub(super) fn id(topic: &SnsTopic, queue: &str) -> String {
    hashed_id(&format!("{} {queue}", topic.name()))
}

pub(super) fn arn(topic: &SnsTopic, queue: &str, region: &str) -> String {
    format!("{}:{}", topic.arn(region), id(topic, queue))
}

/// Returns the keys of the labels that a subscription can have.
pub(super) fn keys(queue: &str) -> [String; 2] {
    [format!("{SUBSCRIPTION}{queue}"), format!("{REDRIVE}{queue}")]
}

/// Returns the name in the ARN of a queue that can get the messages of a topic.
pub(super) fn queue_in<'a>(arn: &'a str, topic: &SnsTopic) -> Result<&'a str, Failure> {
    let name = format::queue_of_arn(arn)?;
    if !duramen_metadata::is_topic_name(name) {
        return Err(invalid(format!("{name:?} is not the name of a queue with its own topic")));
    }
    if name.ends_with(".fifo") && !topic.is_fifo() {
        return Err(invalid("a FIFO queue can only subscribe to a FIFO topic"));
    }
    Ok(name)
}

impl Subscription {
    pub(super) fn new(queue: &str, endpoint: &str) -> Self {
        Self { queue: queue.to_owned(), endpoint: endpoint.to_owned(), ..Self::default() }
    }

    /// Returns `None` unless the queue is subscribed. Other programs can store any text in a label.
    pub(super) fn read(topic: &SnsTopic, queue: &str) -> Result<Option<Self>, Failure> {
        let [key, redrive_key] = keys(queue);
        let Some(text) = topic.stored.settings.get(&key) else { return Ok(None) };
        let stored: Self = serde_json::from_str(text).map_err(|_| {
            invalid(format!("the subscription of {queue:?} is damaged: unsubscribe it"))
        })?;
        let dead_queue = topic.stored.settings.get(&redrive_key).cloned();
        Ok(Some(Self { queue: queue.to_owned(), dead_queue, ..stored }))
    }

    /// Returns the labels to set, and the keys of those to remove.
    pub(super) fn to_labels(&self) -> (Settings, Vec<String>) {
        let [key, redrive_key] = keys(&self.queue);
        let mut set = Settings::from([(key, json!(self).to_string())]);
        let Some(dead_queue) = &self.dead_queue else { return (set, vec![redrive_key]) };
        set.insert(redrive_key, dead_queue.clone());
        (set, Vec::new())
    }

    pub(super) fn has_filter(&self) -> bool {
        !self.filter.is_empty()
    }

    pub(super) fn filter(&self) -> Result<Filter, Failure> {
        if !self.has_filter() {
            return Ok(Filter::default());
        }
        let filter =
            Filter::parse(&self.filter).map_err(|it| invalid(format!("FilterPolicy: {it}")))?;
        if filter.is_nested() && !self.filters_body {
            return Err(invalid("a nested FilterPolicy needs the FilterPolicyScope MessageBody"));
        }
        Ok(filter)
    }

    /// Returns the subscription with changed attributes.
    pub(super) fn with(mut self, attributes: &Texts, topic: &SnsTopic) -> Result<Self, Failure> {
        for (name, text) in attributes {
            match name.as_str() {
                "RawMessageDelivery" => self.is_raw = is_second(name, text, ["false", "true"])?,
                "FilterPolicy" => self.filter.clone_from(text),
                "FilterPolicyScope" => {
                    self.filters_body =
                        is_second(name, text, ["MessageAttributes", "MessageBody"])?;
                }
                "RedrivePolicy" if text.is_empty() => self.dead_queue = None,
                "RedrivePolicy" => {
                    let policy = policies::parse(text).unwrap_or_default();
                    let arn = policy["deadLetterTargetArn"].as_str();
                    let arn =
                        arn.ok_or_else(|| invalid("RedrivePolicy needs a deadLetterTargetArn"))?;
                    self.dead_queue = Some(queue_in(arn, topic)?.to_owned());
                }
                "DeliveryPolicy" | "SubscriptionRoleArn" => {
                    self.inert.insert(name.clone(), text.clone());
                    self.inert.retain(|_, value| !value.is_empty());
                }
                _ => return Err(invalid(format!("the attribute {name:?} is not supported"))),
            }
        }
        self.filter()?;
        Ok(self)
    }

    /// Returns the attributes that a list shows.
    pub(super) fn summary(&self, topic: &SnsTopic, region: &str) -> Texts {
        let endpoint = if self.endpoint.is_empty() {
            format::arn(region, &self.queue)
        } else {
            self.endpoint.clone()
        };
        let all = [
            ("SubscriptionArn", arn(topic, &self.queue, region)),
            ("TopicArn", topic.arn(region)),
            ("Owner", ACCOUNT.to_owned()),
            ("Protocol", "sqs".to_owned()),
            ("Endpoint", endpoint),
        ];
        all.map(|(name, value)| (name.to_owned(), value)).into()
    }

    pub(super) fn attributes(&self, topic: &SnsTopic, region: &str) -> Texts {
        let mut own = vec![
            ("PendingConfirmation", "false".to_owned()),
            ("ConfirmationWasAuthenticated", "true".to_owned()),
            ("RawMessageDelivery", self.is_raw.to_string()),
        ];
        if self.has_filter() {
            let scope = if self.filters_body { "MessageBody" } else { "MessageAttributes" };
            own.extend([
                ("FilterPolicy", self.filter.clone()),
                ("FilterPolicyScope", scope.to_owned()),
            ]);
        }
        if let Some(queue) = &self.dead_queue {
            let policy = json!({ "deadLetterTargetArn": format::arn(region, queue) });
            own.push(("RedrivePolicy", policy.to_string()));
        }
        let mut all = self.inert.clone();
        all.extend(self.summary(topic, region));
        all.extend(own.into_iter().map(|(name, value)| (name.to_owned(), value)));
        all
    }
}

/// Returns a queue that reads the topic with its name, or `None` if the queue is missing.
pub(super) fn find_queue(call: &Call, name: &str) -> Result<Option<Queue>, Failure> {
    let (queue, topic) = call
        .broker
        .metadata()
        .read(|state| (state.queues().get(name).cloned(), state.topic(name).map(|it| it.id)))?;
    // A queue that is being deleted loses its topic first.
    let Some(queue) = queue.filter(|it| !it.topics.is_empty() || it.holder.is_some()) else {
        return Ok(None);
    };
    if !topic.is_some_and(|id| queue.topics.contains_key(&id)) {
        return Err(invalid(format!("the queue {name:?} does not read the topic with its name")));
    }
    Queue::new(name.to_owned(), queue.settings.clone(), Vec::new()).map(Some)
}

fn is_second(name: &str, text: &str, [first, second]: [&str; 2]) -> Result<bool, Failure> {
    if !text.eq_ignore_ascii_case(first) && !text.eq_ignore_ascii_case(second) {
        return Err(invalid(format!("{name} must be {first} or {second}")));
    }
    Ok(text.eq_ignore_ascii_case(second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_has_these_labels() {
        let subscription = Subscription {
            dead_queue: Some("d".to_owned()),
            is_raw: true,
            filter: "{}".to_owned(),
            filters_body: true,
            inert: [("DeliveryPolicy".to_owned(), "p".to_owned())].into(),
            ..Subscription::new("q", "e")
        };
        let expected = json!({
            "label.sns.subscription.q": r#"{"endpoint":"e","raw":true,"filter":"{}","body":true,"inert":{"DeliveryPolicy":"p"}}"#,
            "label.sns.redrive.q": "d",
        });
        assert_eq!(json!(subscription.to_labels().0), expected);
    }
}
