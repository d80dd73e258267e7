//! Creates, changes, lists and deletes topics, and publishes messages.

use std::sync::Arc;

use duramen_broker::{BrokerError, Operation, Resource};
use duramen_metadata::{Settings, Topic, TopicRequest};
use prost::Message as _;

use crate::call::Call;
use crate::error::{CallError, is_set, reject_used};
use crate::labels::{self, Changes, LABELS, RETENTION};
use crate::names::{self, Project, TOPICS};
use crate::page::Page;
use crate::{limits, message, projects, retired, time, v1, validation};

/// The fields that a client can change.
const MUTABLE: [&str; 3] = ["labels", "message_retention_duration", "schema_settings"];

/// The `max.message.bytes` of a new topic: the largest request, and the headers that are added.
const MESSAGE_BYTES: usize = limits::PUBLISH_BYTES_MAX + (64 << 10);

/// The size of the header with the id that each published message gets.
const ID_HEADER_BYTES: usize = duramen_queue::headers::MESSAGE_ID.len() + 32;

pub(crate) async fn publish(
    call: Call,
    request: v1::PublishRequest,
) -> Result<v1::PublishResponse, CallError> {
    check_count(request.messages.len())?;
    let bytes = request.encoded_len() + request.messages.len() * ID_HEADER_BYTES;
    call.session.writes().admit(bytes).await?;
    let random = &call.node.env.random;
    let now = call.node.broker.now();
    let high = random.next_u64();
    let low = random.next_u64();
    let id = |index| format!("{high:016x}{:016x}", low.wrapping_add(index as u64));
    let message_ids: Vec<_> = (0..request.messages.len()).map(id).collect();
    let messages = request.messages.into_iter().zip(&message_ids);
    let mut records: Vec<_> =
        messages.map(|(it, id)| message::to_record(it, id, now)).collect::<Result<_, _>>()?;
    let topic: Arc<Topic> = projects::find(&call, &request.topic).await?;
    if topic.settings.contains_key(validation::SETTINGS) {
        Box::pin(validation::check_and_mark(&call, &topic, &mut records)).await?;
        // Meanwhile, another project may have got the stored name.
        if projects::find::<Topic>(&call, &request.topic).await?.id != topic.id {
            return Err(CallError::new(tonic::Code::Unavailable, "the topic was replaced"));
        }
    }
    call.broker().log().publish(&call.session, &topic.name, records).await?;
    Ok(v1::PublishResponse { message_ids })
}

fn check_count(messages: usize) -> Result<(), CallError> {
    let max = limits::PUBLISH_MESSAGES_MAX;
    if (1..=max).contains(&messages) {
        return Ok(());
    }
    Err(CallError::invalid("messages", format_args!("a request must have 1 to {max}")))
}

pub(crate) async fn create(call: Call, topic: v1::Topic) -> Result<v1::Topic, CallError> {
    let call = &call;
    let (project, id) = names::parse(TOPICS, &topic.name)?;
    let (mut settings, _) = labels::split(changes(&topic, &MUTABLE)?);
    settings.insert("max.message.bytes".to_owned(), MESSAGE_BYTES.to_string());
    let schema = validation::settings_label(call, topic.schema_settings.clone()).await?;
    settings.extend(schema.map(|it| (validation::SETTINGS.to_owned(), it)));
    let earlier: Vec<Arc<Topic>> =
        call.metadata(|state| projects::created_as(state, project, id).cloned().collect())?;
    for topic in earlier {
        call.broker().queues().remove_if_retired(&topic).await;
    }
    let created: Arc<Topic> =
        projects::create(call, &topic.name, settings, |name, settings| async move {
            let request = TopicRequest { name, settings, ..TopicRequest::default() };
            Ok(call
                .broker()
                .topics()
                .create_topic(&call.session, request, false)
                .await
                .map(drop)?)
        })
        .await?;
    retired::redirect_dead_letters(call, &topic.name, &created.name).await?;
    Ok(describe(topic.name, &created.settings))
}

pub(crate) async fn get(call: Call, request: v1::GetTopicRequest) -> Result<v1::Topic, CallError> {
    let (project, topic) = projects::find_fresh::<Topic>(&call, &request.topic).await?;
    call.session.authorize(Operation::Describe, Resource::Topic(&topic.name))?;
    let mut shown = show(&call, project, &topic);
    if let Some(settings) = &mut shown.schema_settings {
        validation::mark_if_deleted(&call, settings).await;
    }
    Ok(shown)
}

pub(crate) async fn update(
    call: Call,
    request: v1::UpdateTopicRequest,
) -> Result<v1::Topic, CallError> {
    let wanted = request.topic.unwrap_or_default();
    let fields =
        masked(request.update_mask.as_ref(), &[&MUTABLE[..], &validation::FIELDS].concat())?;
    let mut changes = changes(&wanted, &fields)?;
    let (project, topic) = projects::find_fresh::<Topic>(&call, &wanted.name).await?;
    if fields.iter().any(|it| it.starts_with("schema_settings")) {
        call.session.authorize(Operation::AlterConfigs, Resource::Topic(&topic.name))?;
        let merged = validation::merge(&topic, wanted.schema_settings, &fields);
        changes.insert(validation::SETTINGS, validation::settings_label(&call, merged).await?);
    }
    call.alter_topic(&topic.name, changes).await?;
    Ok(show(&call, project, &*projects::find(&call, &wanted.name).await?))
}

pub(crate) async fn list(
    call: Call,
    request: v1::ListTopicsRequest,
) -> Result<v1::ListTopicsResponse, CallError> {
    let project = Project::parse(&request.project)?;
    call.refresh().await?;
    let mut all = call.broker().topics().topic_ids(&call.session)?;
    all.sort();
    let mut page = Page::new(request.page_size, &request.page_token);
    for (name, _) in &all {
        let listed =
            || find(&call, name).ok().filter(|it| projects::is_listed(&call, project, &**it));
        page.offer(name, || listed().map(|it| show(&call, project, &it)));
    }
    let (topics, next_page_token) = page.finish();
    Ok(v1::ListTopicsResponse { topics, next_page_token })
}

pub(crate) async fn delete(call: Call, request: v1::DeleteTopicRequest) -> Result<(), CallError> {
    let (_, topic) = projects::find_fresh::<Topic>(&call, &request.topic).await?;
    if projects::has_project(&*topic)
        && call.metadata(|state| state.queues().of_topic(topic.id).next().is_some())?
    {
        return Ok(call.broker().queues().retire_topic(&call.session, &topic).await?);
    }
    call.broker().topics().delete_topic(&call.session, &topic.name, topic.id).await?;
    call.broker().metadata().spread().await;
    Ok(())
}

/// Returns a topic as this node knows it.
pub(crate) fn find(call: &Call, name: &str) -> Result<Arc<Topic>, CallError> {
    let topic = call.broker().queues().known_topic(&call.session, name)?;
    Ok(topic.ok_or_else(|| BrokerError::UnknownTopic { name: name.to_owned() })?)
}

pub(crate) fn may_see_settings(call: &Call, name: &str) -> bool {
    call.session.allows(Operation::DescribeConfigs, Resource::Topic(name))
}

/// Returns the fields of an update mask, which must all be `mutable`.
pub(crate) fn masked<'a>(
    mask: Option<&'a prost_types::FieldMask>,
    mutable: &[&str],
) -> Result<Vec<&'a str>, CallError> {
    let fields: Vec<_> = mask.iter().flat_map(|mask| &mask.paths).map(String::as_str).collect();
    if fields.is_empty() || !fields.iter().all(|field| mutable.contains(field)) {
        let rule = format!("expected some of {}, not {fields:?}", mutable.join(", "));
        return Err(CallError::invalid("update_mask", rule));
    }
    Ok(fields)
}

fn show(call: &Call, project: Project<'_>, topic: &Topic) -> v1::Topic {
    let hidden = Settings::new();
    describe(
        projects::path(project, topic),
        if may_see_settings(call, &topic.name) { &topic.settings } else { &hidden },
    )
}

fn describe(name: String, settings: &Settings) -> v1::Topic {
    let retention = settings.get(RETENTION).and_then(|text| time::from_setting(text));
    v1::Topic {
        name,
        schema_settings: labels::unpack(settings, validation::SETTINGS),
        labels: labels::of(settings),
        message_retention_duration: retention.and_then(time::duration_to_wire),
        state: v1::topic::State::Active.into(),
        ..v1::Topic::default()
    }
}

/// Returns the settings for some fields of a topic.
fn changes(topic: &v1::Topic, fields: &[&str]) -> Result<Changes, CallError> {
    reject_used(&[
        ("message_storage_policy", is_set(topic.message_storage_policy.as_ref())),
        ("ingestion_data_source_settings", is_set(topic.ingestion_data_source_settings.as_ref())),
        ("kms_key_name", !topic.kms_key_name.is_empty()),
        ("message_transforms", !topic.message_transforms.is_empty()),
        ("tags", !topic.tags.is_empty()),
    ])?;
    let mut changes = Changes::new();
    if fields.contains(&"labels") {
        changes.insert(LABELS, labels::encode(&topic.labels)?);
    }
    let field = "message_retention_duration";
    if fields.contains(&field) {
        let retention =
            time::duration_within(field, topic.message_retention_duration, limits::RETENTIONS)?;
        changes.insert(RETENTION, retention.map(time::to_setting));
        // The topic also contains the backlog of its subscriptions, which is kept for a week.
        changes.insert("retention.ms", retention.map(|it| time::to_setting(it.max(limits::WEEK))));
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_a_request_are_limited() {
        let max = limits::PUBLISH_MESSAGES_MAX;
        assert_eq!(
            [0, 1, max, max + 1].map(|it| check_count(it).is_ok()),
            [false, true, true, false]
        );
    }

    #[test]
    fn short_retention_of_a_topic_keeps_the_backlog_of_its_subscriptions() {
        let retention = |seconds| {
            let message_retention_duration = Some(prost_types::Duration { seconds, nanos: 0 });
            let topic = v1::Topic { message_retention_duration, ..Default::default() };
            changes(&topic, &MUTABLE).unwrap().remove("retention.ms").unwrap().unwrap()
        };
        assert_eq!([600, 2_000_000].map(retention), ["604800s", "2000000s"]);
    }
}
