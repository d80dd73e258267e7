//! Creates, changes, lists and deletes subscriptions.

use duramen_broker::{EXCHANGE_PREFIX, QueueDefinition, QueueEdit};
use duramen_queue::keys;
use prost::Message;
use tonic::Code;

use crate::call::Call;
use crate::error::CallError;
use crate::labels::{self, Changes, RETENTION};
use crate::names::{self, Project, SUBSCRIPTIONS, TOPICS};
use crate::page::Page;
use crate::{settings, time, topics, v1};

pub(crate) async fn create(
    call: Call,
    wanted: v1::Subscription,
) -> Result<v1::Subscription, CallError> {
    let (project, name) = names::parse(SUBSCRIPTIONS, &wanted.name)?;
    if name.starts_with(EXCHANGE_PREFIX) {
        let rule = format_args!("must not start with {EXCHANGE_PREFIX}, which AMQP exchanges use");
        return Err(CallError::invalid("name", rule));
    }
    let (_, topic) = names::parse(TOPICS, &wanted.topic)?;
    let mut changes = settings::initial(&wanted)?;
    fit_retention(&call, topic, &mut changes).await?;
    let (set, _) = labels::split(changes);
    let topics = vec![(topic.to_owned(), 1)];
    let edit = QueueEdit { name: name.to_owned(), topics, set, ..QueueEdit::default() };
    settings::describe(project, &call.broker().queues().create_queue(&call.session, edit, 0).await?)
}

pub(crate) async fn get(
    call: Call,
    request: v1::GetSubscriptionRequest,
) -> Result<v1::Subscription, CallError> {
    let (project, name) = names::parse(SUBSCRIPTIONS, &request.subscription)?;
    call.refresh().await?;
    // A client that finds its subscription expects it to receive all later messages.
    await_partitions(&call, name).await?;
    settings::describe(project, &call.broker().queues().find_queue(&call.session, name).await?.0)
}

/// Waits until all partitions of a subscription have its current settings.
async fn await_partitions(call: &Call, name: &str) -> Result<(), CallError> {
    for (_, summary) in call.broker().queues().describe_queue(&call.session, name).await? {
        summary?;
    }
    Ok(())
}

pub(crate) async fn update(
    call: Call,
    request: v1::UpdateSubscriptionRequest,
) -> Result<v1::Subscription, CallError> {
    let wanted = request.subscription.unwrap_or_default();
    let (project, name) = names::parse(SUBSCRIPTIONS, &wanted.name)?;
    let fields = topics::masked(request.update_mask.as_ref(), &settings::MUTABLE)?;
    call.refresh().await?;
    let (queue, _) = call.broker().queues().find_queue(&call.session, name).await?;
    let current = settings::describe(project, &queue)?;
    let mut changes = settings::changes(&wanted, &current, &fields)?;
    if changes.is_empty() {
        // An earlier attempt may have failed because a partition still has a shorter retention.
        await_partitions(&call, name).await?;
        return Ok(current);
    }
    if let Some((topic, _)) = queue.topics.first() {
        fit_retention(&call, topic, &mut changes).await?;
    }
    let (set, unset) = labels::split(changes);
    let edit = QueueEdit { name: name.to_owned(), set, unset, ..QueueEdit::default() };
    settings::describe(project, &call.broker().queues().alter_queue(&call.session, edit).await?)
}

pub(crate) async fn delete(
    call: Call,
    request: v1::DeleteSubscriptionRequest,
) -> Result<(), CallError> {
    let (_, name) = names::parse(SUBSCRIPTIONS, &request.subscription)?;
    if name.starts_with(EXCHANGE_PREFIX) {
        return Err(CallError::new(Code::NotFound, "this is an AMQP exchange, not a subscription"));
    }
    Ok(call.broker().queues().delete_queue(&call.session, name).await?)
}

pub(crate) async fn list(
    call: Call,
    request: v1::ListSubscriptionsRequest,
) -> Result<v1::ListSubscriptionsResponse, CallError> {
    let project = Project::parse(&request.project)?;
    call.refresh().await?;
    let item = |queue: &QueueDefinition| settings::describe(project, queue).ok();
    let (subscriptions, next_page_token) =
        page(&call, request.page_size, &request.page_token, item)?;
    Ok(v1::ListSubscriptionsResponse { subscriptions, next_page_token })
}

pub(crate) async fn of_topic(
    call: Call,
    request: v1::ListTopicSubscriptionsRequest,
) -> Result<v1::ListTopicSubscriptionsResponse, CallError> {
    let (project, topic) = names::parse(TOPICS, &request.topic)?;
    call.refresh().await?;
    topics::find(&call, topic)?;
    let item = |queue: &QueueDefinition| {
        let reads_topic = queue.topics.iter().any(|(name, _)| name == topic);
        reads_topic.then(|| project.path(SUBSCRIPTIONS, &queue.name))
    };
    let (subscriptions, next_page_token) =
        page(&call, request.page_size, &request.page_token, item)?;
    Ok(v1::ListTopicSubscriptionsResponse { subscriptions, next_page_token })
}

fn page<T: Message>(
    call: &Call,
    size: i32,
    token: &str,
    item: impl Fn(&QueueDefinition) -> Option<T>,
) -> Result<(Vec<T>, String), CallError> {
    let (mut page, mut after) = (Page::new(size, token), token.to_owned());
    loop {
        let (mut queues, has_more) = call.broker().queues().list_queues(&call.session, &after)?;
        let listed = queues.iter().filter(|queue| !queue.name.starts_with(EXCHANGE_PREFIX));
        listed.for_each(|queue| page.offer(&queue.name, || item(queue)));
        match queues.pop() {
            Some(last) if has_more && !page.has_more() => after = last.name,
            _ => return Ok(page.finish()),
        }
    }
}

/// Checks that the topic keeps messages for a new retention. As at Google, a longer retention of
/// the topic extends that of the subscription.
async fn fit_retention(call: &Call, topic: &str, changes: &mut Changes) -> Result<(), CallError> {
    let Some(Some(ttl)) = changes.get_mut(keys::TTL.name()) else { return Ok(()) };
    call.refresh().await?;
    let (topic, wanted) = (topics::find(call, topic)?, time::from_setting(ttl).unwrap_or_default());
    if topic.config().retention_ms.is_some_and(|kept| u128::from(kept) < wanted.as_millis()) {
        let problem = "the topic keeps messages for a shorter time: raise its message_retention_duration first";
        return Err(CallError::new(Code::FailedPrecondition, problem));
    }
    let of_topic = topic.settings.get(RETENTION).and_then(|text| time::from_setting(text));
    *ttl = time::to_setting(wanted.max(of_topic.unwrap_or_default()));
    Ok(())
}
