//! The JSON and the parameters of Confluent's API.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_schema::limits::NUMBER_MAX;
use duramen_schema::{
    JsonSize, Level, Mode, Reference, Registered, RegistryError, Schema, SchemaId, SchemaType,
    Shown, Version,
};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use crate::call::Call;
use crate::error::Failure;
use crate::limits::{SCHEMA_REQUEST_VALUES, SETTINGS_BYTES_MAX};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaRequest {
    schema: Option<String>,
    schema_type: Option<SchemaType>,
    references: Option<Vec<ReferenceRequest>>,
    id: Option<i64>,
    version: Option<i64>,
    metadata: Option<BTreeMap<String, Option<IgnoredAny>>>,
    rule_set: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct ReferenceRequest {
    name: String,
    subject: String,
    version: i64,
}

/// A schema from a request.
pub(super) struct SentSchema {
    pub(super) schema: Schema,
    /// Tools that copy a registry also send these numbers.
    pub(super) id: Option<SchemaId>,
    pub(super) version: Option<Version>,
}

pub(super) fn schema(body: &[u8]) -> Result<SentSchema, Failure> {
    if JsonSize::of(body).commas >= SCHEMA_REQUEST_VALUES {
        let reason = format!("the request has more than {SCHEMA_REQUEST_VALUES} values");
        return Err(Failure::new(42201, reason));
    }
    let request: SchemaRequest = serde_json::from_slice(body).map_err(|error| {
        Failure::new(if error.is_data() { 42201 } else { 400 }, format!("invalid request: {error}"))
    })?;
    // Rules may require encryption, so they must not be dropped silently.
    if request.metadata.iter().flatten().any(|(_, it)| it.is_some()) || request.rule_set.is_some() {
        return Err(Failure::new(42201, "metadata and ruleSet are not supported"));
    }
    let reference = |ReferenceRequest { name, subject, version }| {
        Ok(Reference { name, subject, version: version_number(version)? })
    };
    let references = request.references.into_iter().flatten().map(reference);
    let schema = Schema {
        kind: request.schema_type.unwrap_or_default(),
        text: request.schema.ok_or_else(|| Failure::new(42201, "the schema is missing"))?,
        references: references.collect::<Result<_, Failure>>()?,
    };
    let chosen = |number: Option<i64>| {
        number.filter(|it| *it > 0).map(|it| u32::try_from(it).unwrap_or(u32::MAX))
    };
    Ok(SentSchema {
        schema,
        id: chosen(request.id).map(SchemaId),
        version: chosen(request.version).map(Version),
    })
}

/// Reads the schema in the body of a request.
#[cfg(feature = "fuzz")]
#[must_use]
pub fn read_schema(body: &[u8]) -> Option<Schema> {
    schema(body).ok().map(|sent| sent.schema)
}

/// Reads a request with settings. Returns the supported ones, with their texts in upper case.
fn settings<const N: usize>(body: &[u8], keys: [&str; N]) -> Result<[Value; N], Failure> {
    if body.len() > SETTINGS_BYTES_MAX {
        return Err(http::StatusCode::PAYLOAD_TOO_LARGE.into());
    }
    let mut settings: Map<String, Value> = serde_json::from_slice(body)
        .map_err(|error| Failure::new(400, format!("invalid request: {error}")))?;
    let values = keys.map(|key| settings.remove(key).unwrap_or_default());
    if let Some((key, _)) = settings.iter().find(|(_, value)| !value.is_null()) {
        return Err(Failure::new(42205, format!("the setting {key:?} is not supported")));
    }
    Ok(values.map(|it| it.as_str().map(str::to_uppercase).map_or(it, Value::from)))
}

pub(super) fn mode(body: &[u8]) -> Result<Mode, Failure> {
    let [mode] = settings(body, ["mode"])?;
    serde_json::from_value(mode.as_str().into())
        .map_err(|_| Failure::new(42204, "mode must be READWRITE, READONLY or IMPORT"))
}

/// Returns a level, the setting `normalize`, or both.
pub(super) fn config(body: &[u8]) -> Result<(Option<Level>, Option<bool>), Failure> {
    let [level, normalize] = settings(body, ["compatibility", "normalize"])?;
    let normalize: Option<bool> = serde_json::from_value(normalize)
        .map_err(|_| Failure::new(42205, "normalize must be true or false"))?;
    if level.is_null() && normalize.is_some() {
        return Ok((None, normalize));
    }
    let level = serde_json::from_value(level.as_str().into()).map_err(|_| {
        let levels = "NONE, or BACKWARD, FORWARD or FULL with or without _TRANSITIVE";
        Failure::new(42203, format!("compatibility must be {levels}"))
    })?;
    Ok((Some(level), normalize))
}

/// Omits what is not set. Requests and answers have different keys for the level.
pub(super) fn config_json(key: &str, level: Option<Level>, normalize: Option<bool>) -> Value {
    let settings = [(key, json!(level)), ("normalize", json!(normalize))];
    settings.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

pub(super) fn version(text: &str) -> Result<Version, Failure> {
    version_number(if text.eq_ignore_ascii_case("latest") { -1 } else { text.parse().unwrap_or(0) })
}

fn version_number(number: i64) -> Result<Version, Failure> {
    match u32::try_from(number) {
        Ok(number @ 1..=NUMBER_MAX) => Ok(Version(number)),
        _ if number == -1 => Ok(Version::LATEST),
        _ => Err(Failure::new(42202, format!("a version must be 1 to {NUMBER_MAX}, or latest"))),
    }
}

pub(super) fn id(text: &str) -> Result<SchemaId, RegistryError> {
    text.parse().map(SchemaId).map_err(|_| RegistryError::UnknownSchema)
}

pub(super) fn shown(call: &Call) -> Shown {
    match (call.flag("deletedOnly"), call.flag("deleted")) {
        (true, _) => Shown::Deleted,
        (false, true) => Shown::All,
        (false, false) => Shown::Live,
    }
}

/// Returns the prefix of the subjects in a list. `:*:` means all contexts, and there is only one.
pub(super) fn prefix(call: &Call) -> String {
    let prefix = call.parameter("subjectPrefix").unwrap_or_default();
    prefix.strip_prefix(":*:").unwrap_or(&prefix).to_owned()
}

/// Returns a schema in the form that the parameter `format` names.
pub(super) async fn formatted(call: &Call, schema: Arc<Schema>) -> Result<Arc<Schema>, Failure> {
    Ok(all_formatted(call, vec![schema]).await?.remove(0))
}

pub(super) async fn all_formatted(
    call: &Call,
    schemas: Vec<Arc<Schema>>,
) -> Result<Vec<Arc<Schema>>, Failure> {
    if call.parameter("format").is_some_and(|it| it.eq_ignore_ascii_case("serialized")) {
        Ok(call.broker.schemas().serialize(&call.session, schemas).await?)
    } else {
        Ok(call.broker.schemas().as_text(&call.session, schemas).await?)
    }
}

/// Omits the defaults, which old clients do not know.
pub(super) fn schema_json(schema: &Schema) -> Value {
    let mut object = json!({"schema": schema.text});
    if schema.kind != SchemaType::Avro {
        object["schemaType"] = json!(schema.kind);
    }
    if !schema.references.is_empty() {
        object["references"] = json!(schema.references);
    }
    object
}

pub(super) fn version_json(found: &Registered) -> Value {
    let mut object = schema_json(&found.schema);
    object["subject"] = json!(*found.subject);
    object["version"] = json!(found.version);
    object["id"] = json!(found.id);
    object
}
