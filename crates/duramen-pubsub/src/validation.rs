//! The schema settings of topics, and the validation of messages.

use std::sync::Arc;

use bytes::Bytes;
pub(crate) use duramen_broker::labels::pubsub::SCHEMA as SETTINGS;
use duramen_broker::{Operation, PlainRecord, Resource, Session};
use duramen_metadata::Topic;
use duramen_schema::{Budget, Encoding, Registered, Schema, Validator};
use tonic::Code;

use crate::call::Call;
use crate::error::{CallError, is_set};
use crate::schemas::{self, Revisions, revision_id};
use crate::v1::validate_message_request::SchemaSpec;
use crate::{labels, limits, v1};

/// The parts of these settings that an update can name.
pub(crate) const FIELDS: [&str; 4] = [
    "schema_settings.schema",
    "schema_settings.encoding",
    "schema_settings.first_revision_id",
    "schema_settings.last_revision_id",
];

/// Returns the settings that a topic has after an update.
pub(crate) fn merge(
    topic: &Topic,
    wanted: Option<v1::SchemaSettings>,
    fields: &[&str],
) -> Option<v1::SchemaSettings> {
    if fields.contains(&"schema_settings") {
        return wanted;
    }
    let old = labels::unpack(&topic.settings, SETTINGS).unwrap_or_default();
    let new = wanted.unwrap_or_default();
    let [schema, encoding, first, last] =
        FIELDS.map(|it| if fields.contains(&it) { &new } else { &old });
    Some(v1::SchemaSettings {
        schema: schema.schema.clone(),
        encoding: encoding.encoding,
        first_revision_id: first.first_revision_id.clone(),
        last_revision_id: last.last_revision_id.clone(),
    })
}

/// Checks new settings, and returns their label.
pub(crate) async fn settings_label(
    call: &Call,
    settings: Option<v1::SchemaSettings>,
) -> Result<Option<String>, CallError> {
    let Some(mut settings) = settings.filter(|it| is_set(Some(it))) else { return Ok(None) };
    call.require_level_ten()?;
    if settings.encoding() == v1::Encoding::Unspecified {
        settings.set_encoding(v1::Encoding::Json);
    }
    if settings.schema.contains('@') {
        return Err(CallError::invalid(
            "schema_settings",
            "select revisions with first_revision_id and last_revision_id",
        ));
    }
    allowed_revisions(call, &call.session, &settings).await?;
    Ok(Some(labels::pack(&settings)))
}

pub(crate) async fn mark_if_deleted(call: &Call, settings: &mut v1::SchemaSettings) {
    let found = Revisions::of(call, &call.broker().gate().own_session(), &settings.schema).await;
    if found.is_err_and(|it| it.0.code() == Code::NotFound) {
        "_deleted-schema_".clone_into(&mut settings.schema);
    }
}

/// Returns the revisions that settings allow, newest first.
async fn allowed_revisions(
    call: &Call,
    session: &Session,
    settings: &v1::SchemaSettings,
) -> Result<Vec<Registered>, CallError> {
    let all = Revisions::of(call, session, &settings.schema).await?;
    let first = if settings.first_revision_id.is_empty() {
        0
    } else {
        all.position(&settings.first_revision_id)?
    };
    let last = all.position(&settings.last_revision_id)?;
    if first > last {
        return Err(CallError::invalid(
            "schema_settings",
            "the first revision is newer than the last",
        ));
    }
    Ok(all.0[first..=last].iter().rev().take(limits::REVISIONS_MAX).cloned().collect())
}

fn encoding(wire: v1::Encoding) -> Result<Encoding, CallError> {
    match wire {
        v1::Encoding::Json => Ok(Encoding::Json),
        v1::Encoding::Binary => Ok(Encoding::Binary),
        v1::Encoding::Unspecified => Err(CallError::invalid("encoding", "must be JSON or BINARY")),
    }
}

/// Returns for each message the first of some schemas that it fits.
fn match_schemas(
    schemas: &[Arc<Schema>],
    messages: &[Bytes],
    encoding: Encoding,
    budget: &mut Budget,
) -> Result<Vec<usize>, CallError> {
    let mut for_messages = budget.for_messages();
    // A message that fits no schema keeps the first schema's error.
    let mut results: Vec<Result<usize, Option<String>>> = vec![Err(None); messages.len()];
    for (place, schema) in schemas.iter().enumerate() {
        let validator = Validator::new(schema, budget)?;
        for (message, result) in messages.iter().zip(&mut results) {
            if let Err(first) = result {
                *result = validator
                    .check(message, encoding, &mut for_messages)
                    .map(|()| place)
                    .map_err(|it| first.take().or(Some(it)));
            }
        }
        if results.iter().all(Result::is_ok) {
            break;
        }
        if for_messages.is_used_up() {
            let rule = "checking it takes too many steps: send fewer or smaller messages at a time";
            return Err(CallError::invalid("request", rule));
        }
    }
    let all: Result<_, _> = results.into_iter().collect();
    all.map_err(|it| {
        CallError::invalid(
            "message",
            format_args!("it does not fit the schema: {}", it.unwrap_or_default()),
        )
    })
}

/// Checks published records against their topic's schema, and adds the attributes that name it.
pub(crate) async fn check_and_mark(
    call: &Call,
    topic: &Topic,
    records: &mut [PlainRecord],
) -> Result<(), CallError> {
    call.session.authorize(Operation::Write, Resource::Topic(&topic.name))?;
    let settings: v1::SchemaSettings =
        labels::unpack(&topic.settings, SETTINGS).unwrap_or_default();
    // As at Google, a publisher needs no permission for the schema.
    let revisions = allowed_revisions(call, &call.broker().gate().own_session(), &settings).await?;
    let schemas: Vec<_> = revisions.iter().map(|it| Arc::clone(&it.schema)).collect();
    let messages: Vec<_> = records.iter().map(|it| it.value.clone().unwrap_or_default()).collect();
    let encoding = encoding(settings.encoding())?;
    let places = call
        .broker()
        .schemas()
        .validate(&call.session, move |budget| match_schemas(&schemas, &messages, encoding, budget))
        .await??;
    for (record, place) in records.iter_mut().zip(places) {
        record.set_header("googclient_schemaname", settings.schema.clone());
        record.set_header("googclient_schemaencoding", settings.encoding().as_str_name());
        record.set_header("googclient_schemarevisionid", revision_id(&revisions[place]));
    }
    Ok(())
}

pub(crate) async fn validate_schema(
    call: Call,
    request: v1::ValidateSchemaRequest,
) -> Result<v1::ValidateSchemaResponse, CallError> {
    schemas::checked(&call, request.schema).await.map(|_| v1::ValidateSchemaResponse {})
}

pub(crate) async fn validate_message(
    call: Call,
    request: v1::ValidateMessageRequest,
) -> Result<v1::ValidateMessageResponse, CallError> {
    let encoding = encoding(request.encoding())?;
    let schema = match request.schema_spec {
        Some(SchemaSpec::Name(name)) => schemas::find(&call, &name).await?.schema,
        Some(SchemaSpec::Schema(sent)) => schemas::checked(&call, Some(sent)).await?.into(),
        None => return Err(CallError::invalid("request", "needs a name or a schema")),
    };
    call.broker()
        .schemas()
        .validate(&call.session, move |budget| {
            match_schemas(&[schema], &[request.message], encoding, budget)
        })
        .await??;
    Ok(v1::ValidateMessageResponse {})
}
