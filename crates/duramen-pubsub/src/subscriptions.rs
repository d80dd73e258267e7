//! Creates, changes, lists and deletes subscriptions.

use std::sync::Arc;

use duramen_broker::{EXCHANGE_PREFIX, Operation, QueueEdit, Resource};
use duramen_metadata::{Queue, Settings, Topic};
use duramen_queue::keys;
use duramen_types::label::PUSH_ENDPOINT;
use prost::Message;
use tonic::Code;

use crate::call::Call;
use crate::error::{CallError, reject_used};
use crate::labels::{
    self, CREATED, Changes, DEAD_SUBSCRIPTION, DEAD_TOPIC_PATH, DETACHED, EXACTLY_ONCE, RETENTION,
};
use crate::names::{self, Project, SUBSCRIPTIONS, TOPICS};
use crate::page::Page;
use crate::{projects, settings, time, topics, v1};

pub(crate) async fn create(
    call: Call,
    mut wanted: v1::Subscription,
) -> Result<v1::Subscription, CallError> {
    if wanted.name.is_empty() {
        wanted.name = call.invent_name(names::parse(TOPICS, &wanted.topic)?.0, SUBSCRIPTIONS);
    }
    let call = &call;
    let (project, name) = names::parse(SUBSCRIPTIONS, &wanted.name)?;
    if name.starts_with(EXCHANGE_PREFIX) {
        let rule = format_args!("must not start with {EXCHANGE_PREFIX}, which AMQP exchanges use");
        return Err(CallError::invalid("name", rule));
    }
    reject_used(&[("detached", wanted.detached)])?;
    let topic = &*projects::find::<Topic>(call, &wanted.topic).await?;
    let mut changes = settings::initial(&wanted, call.level())?;
    if wanted.message_retention_duration.is_some() {
        call.refresh().await?;
    }
    fit_retention(call, &topic.name, &mut changes)?;
    complete(call, &wanted, &Settings::new(), &mut changes).await?;
    // Programs create their subscriptions at each start, and must learn that these exist.
    let exists = call.metadata(|state| projects::lookup::<Queue>(state, project, name))?.is_some();
    let now = if exists { call.broker().now() } else { call.broker().agreed_now().await? };
    changes.insert(CREATED, Some(now.as_millis().to_string()));
    let queue =
        projects::create(call, &wanted.name, labels::split(changes).0, |name, set| async move {
            if set.contains_key(PUSH_ENDPOINT) {
                call.session.authorize(Operation::Read, Resource::Queue(&name))?;
            }
            let edit = QueueEdit {
                name,
                topics: vec![(topic.name.clone(), 1)],
                set,
                ..QueueEdit::default()
            };
            Ok(call.broker().queues().create_queue(&call.session, edit, 0).await.map(drop)?)
        })
        .await?;
    describe(call, project, &queue)
}

/// Checks and completes those changes that depend on the cluster.
async fn complete(
    call: &Call,
    wanted: &v1::Subscription,
    before: &Settings,
    changes: &mut Changes,
) -> Result<(), CallError> {
    let [is_push, is_exactly_once] = [PUSH_ENDPOINT, EXACTLY_ONCE]
        .map(|key| changes.get(key).map_or(before.contains_key(key), Option::is_some));
    if is_push && is_exactly_once {
        return Err(CallError::invalid(
            "enable_exactly_once_delivery",
            "needs a pull subscription",
        ));
    }
    if is_push || is_exactly_once {
        call.require_level_ten()?;
    }
    if let Some(Some(endpoint)) = changes.get(PUSH_ENDPOINT) {
        call.node.push_hosts.admit(endpoint)?;
    }
    if let (Some(Some(name)), Some(policy)) =
        (changes.get_mut(keys::DEAD_LETTERS.name()), &wanted.dead_letter_policy)
    {
        name.clone_from(&projects::find::<Topic>(call, &policy.dead_letter_topic).await?.name);
        let (project, id) = names::parse(SUBSCRIPTIONS, &wanted.name)?;
        changes.insert(DEAD_TOPIC_PATH, Some(policy.dead_letter_topic.clone()));
        changes.insert(DEAD_SUBSCRIPTION, Some(format!("{}/{id}", project.0)));
    }
    Ok(())
}

/// Returns the topics of a queue, ordered by name.
pub(crate) fn topics_of(call: &Call, queue: &Queue) -> Result<Vec<Arc<Topic>>, CallError> {
    let mut all = call.metadata(|state| {
        Vec::from_iter(queue.topics.keys().filter_map(|id| state.topic_by_id(*id).cloned()))
    })?;
    all.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(all)
}

/// Of several topics, the first one is reported.
fn describe(
    call: &Call,
    project: Project<'_>,
    queue: &Queue,
) -> Result<v1::Subscription, CallError> {
    let dead_topic =
        call.metadata(|state| state.topic(keys::DEAD_LETTERS.topic(&queue.settings)?).cloned())?;
    settings::describe(
        project,
        queue,
        topics_of(call, queue)?.first().map(Arc::as_ref),
        dead_topic.as_deref(),
    )
}

pub(crate) async fn get(
    call: Call,
    request: v1::GetSubscriptionRequest,
) -> Result<v1::Subscription, CallError> {
    let (project, queue) = projects::find_fresh::<Queue>(&call, &request.subscription).await?;
    // A client that finds its subscription expects it to receive all later messages.
    await_partitions(&call, &queue.name).await?;
    describe(&call, project, &queue)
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
    let fields = topics::masked(request.update_mask.as_ref(), &settings::MUTABLE)?;
    change(&call, &request.subscription.unwrap_or_default(), &fields).await
}

pub(crate) async fn modify_push(
    call: Call,
    request: v1::ModifyPushConfigRequest,
) -> Result<(), CallError> {
    let wanted = v1::Subscription {
        name: request.subscription,
        push_config: request.push_config,
        ..Default::default()
    };
    change(&call, &wanted, &["push_config"]).await.map(drop)
}

async fn change(
    call: &Call,
    wanted: &v1::Subscription,
    fields: &[&str],
) -> Result<v1::Subscription, CallError> {
    let (project, queue) = projects::find_fresh::<Queue>(call, &wanted.name).await?;
    call.session.authorize(Operation::Describe, Resource::Queue(&queue.name))?;
    let mut changes =
        settings::changes(wanted, &describe(call, project, &queue)?, fields, call.level())?;
    if let Some(topic) = topics_of(call, &queue)?.first() {
        fit_retention(call, &topic.name, &mut changes)?;
    }
    complete(call, wanted, &queue.settings, &mut changes).await?;
    if changes.get(PUSH_ENDPOINT).is_some_and(Option::is_some) {
        call.session.authorize(Operation::Read, Resource::Queue(&queue.name))?;
    }
    call.alter_queue(&queue.name, changes).await?;
    describe(call, project, &*projects::find(call, &wanted.name).await?)
}

pub(crate) async fn detach(
    call: Call,
    request: v1::DetachSubscriptionRequest,
) -> Result<v1::DetachSubscriptionResponse, CallError> {
    let (project, queue) = projects::find_fresh::<Queue>(&call, &request.subscription).await?;
    call.require_level_ten()?;
    let set = [(DETACHED.to_owned(), describe(&call, project, &queue)?.topic)].into();
    let topics = topics_of(&call, &queue)?.iter().map(|it| (it.name.clone(), 0)).collect();
    let edit = QueueEdit { name: queue.name.clone(), topics, set, ..QueueEdit::default() };
    call.edit_queue(edit).await?;
    Ok(v1::DetachSubscriptionResponse {})
}

pub(crate) async fn delete(
    call: Call,
    request: v1::DeleteSubscriptionRequest,
) -> Result<(), CallError> {
    let (_, queue) = projects::find_fresh::<Queue>(&call, &request.subscription).await?;
    if queue.name.starts_with(EXCHANGE_PREFIX) {
        return Err(CallError::new(Code::NotFound, "this is an AMQP exchange, not a subscription"));
    }
    call.broker().queues().delete_known_queue(&call.session, &queue.name, queue.id).await?;
    call.broker().metadata().spread().await;
    for topic in topics_of(&call, &queue)? {
        call.broker().queues().remove_if_retired(&topic).await;
    }
    Ok(())
}

pub(crate) async fn list(
    call: Call,
    request: v1::ListSubscriptionsRequest,
) -> Result<v1::ListSubscriptionsResponse, CallError> {
    let project = Project::parse(&request.project)?;
    call.refresh().await?;
    let item = |queue: &Queue| {
        projects::is_listed(&call, project, queue).then(|| describe(&call, project, queue).ok())?
    };
    let (subscriptions, next_page_token) =
        page(&call, request.page_size, &request.page_token, item)?;
    Ok(v1::ListSubscriptionsResponse { subscriptions, next_page_token })
}

pub(crate) async fn of_topic(
    call: Call,
    request: v1::ListTopicSubscriptionsRequest,
) -> Result<v1::ListTopicSubscriptionsResponse, CallError> {
    let (project, topic) = projects::find_fresh::<Topic>(&call, &request.topic).await?;
    call.session.authorize(Operation::Describe, Resource::Topic(&topic.name))?;
    let item = |queue: &Queue| {
        queue.topics.contains_key(&topic.id).then(|| projects::path(project, queue))
    };
    let (subscriptions, next_page_token) =
        page(&call, request.page_size, &request.page_token, item)?;
    Ok(v1::ListTopicSubscriptionsResponse { subscriptions, next_page_token })
}

fn page<T: Message>(
    call: &Call,
    size: i32,
    token: &str,
    item: impl Fn(&Queue) -> Option<T>,
) -> Result<(Vec<T>, String), CallError> {
    let mut page = Page::new(size, token);
    let (queues, _) =
        call.broker().queues().select_queues(&call.session, token, usize::MAX, |_| true)?;
    queues.iter().for_each(|queue| page.offer(&queue.name, || item(queue)));
    Ok(page.finish())
}

/// Checks that the topic keeps messages for a new retention. As at Google, a longer retention of
/// the topic extends that of the subscription.
fn fit_retention(call: &Call, topic: &str, changes: &mut Changes) -> Result<(), CallError> {
    let Some(Some(ttl)) = changes.get_mut(keys::TTL.name()) else { return Ok(()) };
    let topic = topics::find(call, topic)?;
    let wanted = time::from_setting(ttl).unwrap_or_default();
    if topic.config().retention_ms.is_some_and(|kept| u128::from(kept) < wanted.as_millis()) {
        let problem = "the topic keeps messages for a shorter time: raise its message_retention_duration first";
        return Err(CallError::new(Code::FailedPrecondition, problem));
    }
    let of_topic = topic.settings.get(RETENTION).and_then(|text| time::from_setting(text));
    *ttl = time::to_setting(wanted.max(of_topic.unwrap_or_default()));
    Ok(())
}
