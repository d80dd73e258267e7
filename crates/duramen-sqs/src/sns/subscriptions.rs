//! The actions that create, list, describe, change and delete subscriptions.

use duramen_broker::labels::sns::SUBSCRIPTION;
use duramen_broker::{Operation, Resource};
use serde_json::{Value, json};

use super::query::Request;
use super::subscription::{self, Subscription};
use super::topic::{self, SnsTopic};
use super::{topics, xml};
use crate::call::Call;
use crate::error::{Code, Failure, invalid};

pub(super) async fn subscribe(call: &Call, request: &Request) -> Result<Value, Failure> {
    if request.protocol != "sqs" {
        return Err(invalid(format!(
            "only subscriptions with the Protocol sqs are supported, not {:?}",
            request.protocol
        )));
    }
    let topic = SnsTopic::open(call, &request.topic_arn, Operation::AlterConfigs).await?;
    let queue = subscription::queue_in(&request.endpoint, &topic)?;
    let old = Subscription::read(&topic, queue)?;
    let new = old.clone().unwrap_or_else(|| Subscription::new(queue, &request.endpoint));
    let new = new.with(&request.attributes, &topic)?;
    match old {
        None => store(call, &topic, &new).await?,
        // The call that has stored it may still wait for the other nodes.
        Some(old) if old == new => call.broker.metadata().spread().await,
        // MassTransit recognizes this error by the word "exists".
        Some(_) => {
            return Err(invalid("the subscription already exists with different attributes"));
        }
    }
    Ok(json!({ "SubscriptionArn": subscription::arn(&topic, queue, &call.region) }))
}

async fn store(call: &Call, topic: &SnsTopic, subscription: &Subscription) -> Result<(), Failure> {
    for queue in subscription.dead_queue.iter().chain([&subscription.queue]) {
        // The next error tells that the queue exists.
        call.session.authorize(Operation::Write, Resource::Topic(queue))?;
        subscription::find_queue(call, queue)?;
    }
    let (set, unset) = subscription.to_labels();
    topic.alter(call, set, unset).await
}

/// Returns the topic and the queue's name of the subscription in a request.
async fn find(
    call: &Call,
    request: &Request,
    operation: Operation,
) -> Result<Option<(SnsTopic, String)>, Failure> {
    let arn = &request.subscription_arn;
    let parts = topic::name_in(arn).ok().and_then(|it| it.split_once(':'));
    let (name, id) =
        parts.ok_or_else(|| invalid(format!("{arn:?} is not the ARN of a subscription")))?;
    let Some(topic) = SnsTopic::find(call, name, operation).await? else { return Ok(None) };
    let queue = topic
        .labels(SUBSCRIPTION)
        .map(|it| it.0.to_owned())
        .find(|it| subscription::id(&topic, it) == id);
    Ok(queue.map(|queue| (topic, queue)))
}

async fn open(
    call: &Call,
    request: &Request,
    operation: Operation,
) -> Result<(SnsTopic, Subscription), Failure> {
    let missing = || Code::NotFound.because("the subscription does not exist");
    let (topic, queue) = find(call, request, operation).await?.ok_or_else(missing)?;
    let subscription = Subscription::read(&topic, &queue)?.ok_or_else(missing)?;
    Ok((topic, subscription))
}

pub(super) async fn unsubscribe(call: &Call, request: &Request) -> Result<Value, Failure> {
    if let Some((topic, queue)) = find(call, request, Operation::AlterConfigs).await? {
        topic.alter(call, [].into(), subscription::keys(&queue).into()).await?;
    }
    Ok(Value::Null)
}

pub(super) async fn attributes(call: &Call, request: &Request) -> Result<Value, Failure> {
    let (topic, subscription) = open(call, request, Operation::DescribeConfigs).await?;
    Ok(json!({ "Attributes": xml::map(subscription.attributes(&topic, &call.region)) }))
}

pub(super) async fn set_attribute(call: &Call, request: &Request) -> Result<Value, Failure> {
    let (topic, old) = open(call, request, Operation::AlterConfigs).await?;
    let change = [(request.attribute_name.clone(), request.attribute_value.clone())].into();
    store(call, &topic, &old.with(&change, &topic)?).await?;
    Ok(Value::Null)
}

pub(super) fn list(call: &Call, request: &Request) -> Result<Value, Failure> {
    let mut all = SnsTopic::all(call)?;
    all.retain(|it| {
        call.session.allows(Operation::DescribeConfigs, Resource::Topic(&it.stored.name))
    });
    Ok(page(call, request, &all))
}

pub(super) async fn list_of_topic(call: &Call, request: &Request) -> Result<Value, Failure> {
    let topic = SnsTopic::open(call, &request.topic_arn, Operation::DescribeConfigs).await?;
    Ok(page(call, request, &[topic]))
}

/// A token is `TOPIC:QUEUE`.
fn page(call: &Call, request: &Request, topics: &[SnsTopic]) -> Value {
    let after = request.next_token.split_once(':').unwrap_or_default();
    let all =
        topics.iter().flat_map(|topic| topic.labels(SUBSCRIPTION).map(move |it| (topic, it.0)));
    let items =
        all.filter(|(topic, queue)| (topic.name(), *queue) > after).map(|(topic, queue)| {
            // A damaged subscription is listed too, so that it can be removed.
            let subscription = Subscription::read(topic, queue).ok().flatten();
            let subscription = subscription.unwrap_or_else(|| Subscription::new(queue, ""));
            (format!("{}:{queue}", topic.name()), json!(subscription.summary(topic, &call.region)))
        });
    topics::page("Subscriptions", items)
}
