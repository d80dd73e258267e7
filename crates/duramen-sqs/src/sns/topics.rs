//! The actions that create, list, describe, change and delete topics.

use std::collections::BTreeSet;

use duramen_broker::labels::sns::SUBSCRIPTION;
use duramen_broker::{BrokerError, Operation, Resource};
use duramen_metadata::{PlanError, Refusal, Settings, TopicRequest};
use serde_json::{Value, json};

use super::query::Request;
use super::topic::{self, FLAG, SnsTopic, label};
use super::{policy, xml};
use crate::attributes::check_tags;
use crate::call::Call;
use crate::error::{Code, Failure, invalid};
use crate::format::{ACCOUNT, Texts};
use crate::{limits, policies};

const TAG: &str = "label.sns.tag.";

/// The attributes of FIFO topics, each with its default and its other value.
const CHOICES: [(&str, [&str; 2]); 2] = [
    ("ContentBasedDeduplication", ["false", "true"]),
    ("FifoThroughputScope", ["Topic", "MessageGroup"]),
];

/// Whether an attribute is only stored, and shown as it was set.
fn is_verbatim(name: &str) -> bool {
    let is_for_logs = ["Application", "Firehose", "HTTP", "Lambda", "SQS"].iter().any(|protocol| {
        matches!(
            name.strip_prefix(protocol),
            Some("FailureFeedbackRoleArn" | "SuccessFeedbackRoleArn" | "SuccessFeedbackSampleRate")
        )
    });
    is_for_logs
        || matches!(
            name,
            "DeliveryPolicy"
                | "DisplayName"
                | "KmsMasterKeyId"
                | "SignatureVersion"
                | "TracingConfig"
        )
}

/// Returns the label that stores an attribute, if it needs one.
fn to_label(name: &str, text: &str, is_fifo: bool) -> Result<Option<(String, String)>, Failure> {
    let stored = |value: &str| Ok(Some((label(name), value.to_owned())));
    if let Some((_, values)) = CHOICES.iter().find(|it| it.0 == name) {
        return match values.iter().position(|it| it.eq_ignore_ascii_case(text)) {
            Some(index) if is_fifo => stored(values[index]),
            Some(0) => Ok(None),
            Some(_) => Err(invalid(format!("{name} needs a FIFO topic"))),
            None => Err(invalid(format!("{name} must be {} or {}", values[0], values[1]))),
        };
    }
    match name {
        "FifoTopic" if text.eq_ignore_ascii_case(&is_fifo.to_string()) => Ok(None),
        "FifoTopic" => Err(invalid("FifoTopic must be true exactly if the name ends with .fifo")),
        "Policy" if text.is_empty() || policies::parse(text).is_some() => stored(text),
        "Policy" => Err(invalid(format!(
            "Policy must be a JSON object of up to {} bytes",
            limits::POLICY_BYTES_MAX
        ))),
        "ArchivePolicy" if matches!(text, "" | "{}") => Ok(None),
        _ if is_verbatim(name) => stored(text),
        _ => Err(invalid(format!("the attribute {name:?} is not supported"))),
    }
}

fn shown_attributes(topic: &SnsTopic, region: &str) -> Texts {
    let mut all = vec![
        ("TopicArn", topic.arn(region)),
        ("Owner", ACCOUNT.to_owned()),
        ("DisplayName", String::new()),
        ("Policy", policy::text(topic, region)),
        ("SubscriptionsConfirmed", topic.labels(SUBSCRIPTION).count().to_string()),
        ("SubscriptionsPending", "0".to_owned()),
        ("SubscriptionsDeleted", "0".to_owned()),
    ];
    let prefix = label("");
    let verbatim =
        topic.labels(&prefix).filter(|(name, value)| is_verbatim(name) && !value.is_empty());
    all.extend(verbatim.map(|(name, value)| (name, value.to_owned())));
    if topic.is_fifo() {
        all.push(("FifoTopic", "true".to_owned()));
        all.extend(
            CHOICES.map(|(name, it)| (name, topic.attribute(name).unwrap_or(it[0]).to_owned())),
        );
    }
    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn check_name(name: &str) -> Result<(), Failure> {
    let stem = name.strip_suffix(".fifo").unwrap_or(name);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let most = limits::TOPIC_NAME_BYTES_MAX;
    if stem.is_empty() || name.len() > most || !stem.bytes().all(is_allowed) {
        return Err(invalid(format!(
            "Name must have 1 to {most} of the characters A-Z a-z 0-9 _ -, and may end with .fifo"
        )));
    }
    Ok(())
}

/// Returns the labels of new tags, given the keys of the existing ones.
fn tag_labels<'a>(
    tags: &'a Texts,
    existing: impl Iterator<Item = &'a str>,
) -> Result<Settings, Failure> {
    check_tags(tags)?;
    let keys: BTreeSet<_> = existing.chain(tags.keys().map(String::as_str)).collect();
    if !tags.is_empty() && keys.len() > limits::TOPIC_TAGS_MAX {
        return Err(Code::TagLimitExceeded
            .because(format!("a topic has at most {} tags", limits::TOPIC_TAGS_MAX)));
    }
    Ok(tags.iter().map(|(key, value)| (format!("{TAG}{key}"), value.clone())).collect())
}

pub(super) async fn create(call: &Call, request: &Request) -> Result<Value, Failure> {
    let name = request.name.as_str();
    check_name(name)?;
    let is_fifo = name.ends_with(".fifo");
    if is_fifo && !request.attributes.contains_key("FifoTopic") {
        return Err(invalid("a name with .fifo needs the attribute FifoTopic"));
    }
    let mut requested = tag_labels(&request.tags, std::iter::empty())?;
    for (attribute, value) in &request.attributes {
        requested.extend(to_label(attribute, value, is_fifo)?);
    }
    let mut settings = requested.clone();
    settings.insert(FLAG.to_owned(), "true".to_owned());
    let stored = topic::stored_name(name);
    let new = TopicRequest { name: stored.clone(), settings, ..TopicRequest::default() };
    let existed = match call.broker.topics().create_topic(&call.session, new, false).await {
        Ok(_) => false,
        Err(
            BrokerError::Refused(Refusal::TopicExists { .. })
            | BrokerError::Plan(PlanError::TopicExists { .. }),
        ) => true,
        Err(error) => return Err(error.into()),
    };
    let topic = SnsTopic::find(call, name, Operation::Create).await?;
    let topic = topic
        .ok_or_else(|| invalid(format!("the name is in use: {stored:?} is not a topic of SNS")))?;
    if !existed {
        call.broker.metadata().spread().await;
    } else if !requested.is_empty() {
        call.session.authorize(Operation::DescribeConfigs, Resource::Topic(&stored))?;
        if !requested.iter().all(|(key, value)| current_value(&topic, key) == value) {
            return Err(invalid("the topic already exists with different attributes or tags"));
        }
    }
    Ok(json!({ "TopicArn": topic.arn(&call.region) }))
}

/// Returns the value of a label, or its default.
fn current_value<'a>(topic: &'a SnsTopic, key: &str) -> &'a str {
    let default = CHOICES.iter().find(|it| label(it.0) == key).map_or("", |it| it.1[0]);
    topic.stored.settings.get(key).map_or(default, String::as_str)
}

pub(super) async fn delete(call: &Call, request: &Request) -> Result<Value, Failure> {
    let name = topic::name_in(&request.topic_arn)?;
    if let Some(SnsTopic { stored }) = SnsTopic::find(call, name, Operation::Delete).await? {
        call.broker.topics().delete_topic(&call.session, &stored.name, stored.id).await?;
        call.broker.metadata().spread().await;
    }
    Ok(Value::Null)
}

pub(super) fn list(call: &Call, request: &Request) -> Result<Value, Failure> {
    let all = SnsTopic::all(call)?;
    let items =
        all.iter().map(|it| (it.name().to_owned(), json!({ "TopicArn": it.arn(&call.region) })));
    Ok(page("Topics", items.filter(|(name, _)| *name > request.next_token)))
}

/// Returns the first items as a response. Each item has the token of the page that would follow it.
pub(super) fn page(name: &str, mut items: impl Iterator<Item = (String, Value)>) -> Value {
    let (mut tokens, page): (Vec<_>, Vec<_>) =
        items.by_ref().take(limits::SNS_PAGE_ITEMS_MAX).unzip();
    json!({ name: xml::list(page), "NextToken": items.next().and(tokens.pop()) })
}

pub(super) async fn attributes(call: &Call, request: &Request) -> Result<Value, Failure> {
    let topic = SnsTopic::open(call, &request.topic_arn, Operation::DescribeConfigs).await?;
    Ok(json!({ "Attributes": xml::map(shown_attributes(&topic, &call.region)) }))
}

pub(super) async fn set_attribute(call: &Call, request: &Request) -> Result<Value, Failure> {
    let topic = SnsTopic::open(call, &request.topic_arn, Operation::AlterConfigs).await?;
    if let Some(label) =
        to_label(&request.attribute_name, &request.attribute_value, topic.is_fifo())?
    {
        topic.alter(call, [label].into(), Vec::new()).await?;
    }
    Ok(Value::Null)
}

/// The actions for tags have their own error for a missing topic.
async fn open_resource(
    call: &Call,
    request: &Request,
    operation: Operation,
) -> Result<SnsTopic, Failure> {
    SnsTopic::open(call, &request.topic_arn, operation).await.map_err(|failure| {
        match failure.code {
            Code::NotFound => Code::ResourceNotFoundException.because(failure.message),
            _ => failure,
        }
    })
}

pub(super) async fn change_tags(call: &Call, request: &Request) -> Result<Value, Failure> {
    let topic = open_resource(call, request, Operation::AlterConfigs).await?;
    let set = tag_labels(&request.tags, topic.labels(TAG).map(|(key, _)| key))?;
    let unset = request.tag_keys.iter().map(|key| format!("{TAG}{key}")).collect();
    topic.alter(call, set, unset).await?;
    Ok(json!({}))
}

pub(super) async fn list_tags(call: &Call, request: &Request) -> Result<Value, Failure> {
    let topic = open_resource(call, request, Operation::DescribeConfigs).await?;
    let tags = topic.labels(TAG).map(|(key, value)| json!({ "Key": key, "Value": value }));
    Ok(json!({ "Tags": xml::list(tags) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sns_topic_has_a_limited_name_and_limited_tags() {
        let longest = "a".repeat(limits::TOPIC_NAME_BYTES_MAX);
        assert!(check_name(&longest).is_ok());
        assert_eq!(topic::stored_name(&longest).len(), 249);
        for name in [&(longest + "a"), "", ".fifo", "a.b", "a:b"] {
            assert!(check_name(name).is_err(), "{name}");
        }
        let tags = (0..limits::TOPIC_TAGS_MAX).map(|it| (it.to_string(), String::new())).collect();
        assert!(tag_labels(&tags, ["0"].into_iter()).is_ok());
        assert!(tag_labels(&tags, ["other"].into_iter()).is_err());
    }

    #[test]
    fn only_a_page_that_omits_items_has_a_token() {
        let token = |count| {
            page("A", (1..=count).map(|it| (it.to_string(), json!(it))))["NextToken"].take()
        };
        assert_eq!(token(limits::SNS_PAGE_ITEMS_MAX), Value::Null);
        assert_eq!(token(limits::SNS_PAGE_ITEMS_MAX + 1), "100");
    }
}
