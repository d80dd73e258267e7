//! Shows the subjects of the schema registry and their versions.

use std::sync::Arc;

use duramen_broker::{SchemaError, SchemaReader};
use duramen_schema::{Registered, RegistryError, SchemaId, Shown, Version};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::list::{ListQuery, Page};
use super::route::{Nothing, Reply};
use super::{ApiError, Context};

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct SchemaList {
    /// The latest version of each subject.
    schemas: Vec<SchemaRow>,
    #[serde(flatten)]
    page: Page,
}

#[derive(Debug, Serialize, JsonSchema)]
struct SchemaRow {
    subject: String,
    version: u32,
    id: u32,
    /// `AVRO`, `JSON` or `PROTOBUF`.
    format: &'static str,
    compatibility: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SchemaQuery {
    subject: Option<String>,
    /// A number, or `latest`, which is the default.
    version: Option<String>,
    /// Instead of a subject: selects a version that has this schema.
    id: Option<u32>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct SchemaJson {
    #[serde(flatten)]
    row: SchemaRow,
    text: String,
    is_deleted: bool,
    references: Vec<ReferenceJson>,
    /// The versions of its subject that are not deleted.
    versions: Vec<u32>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ReferenceJson {
    name: String,
    subject: String,
    version: u32,
}

pub(super) async fn list(context: Context, query: ListQuery, _: Nothing) -> Reply<SchemaList> {
    let reader = context.broker.schemas().reader(&context.session).await?;
    let (latest, page) =
        query.page(reader.all_versions("", Shown::Live, true).collect(), |it| &it.subject)?;
    Ok(SchemaList {
        schemas: latest.iter().map(|it| row(&reader, it)).collect::<Reply<_>>()?,
        page,
    })
}

pub(super) async fn get(context: Context, query: SchemaQuery, _: Nothing) -> Reply<SchemaJson> {
    let reader = context.broker.schemas().reader(&context.session).await?;
    let found = match (&query.subject, query.version.as_deref(), query.id) {
        (Some(subject), None | Some("latest"), None) => {
            Some(reader.version(subject, Version::LATEST, Shown::Live)?)
        }
        (Some(subject), Some(version), None) => {
            let version = version
                .parse::<u32>()
                .map_err(|_| ApiError::invalid("version must be a number or latest"))?;
            Some(reader.version(subject, Version(version), Shown::All)?)
        }
        (None, None, Some(id)) => reader.uses(SchemaId(id))?.min_by_key(|it| it.is_deleted),
        _ => return Err(ApiError::invalid("name either a subject or an id")),
    };
    let found = found.ok_or_else(|| ApiError::not_found(RegistryError::UnknownSchema))?;
    let references = found.schema.references.iter().cloned();
    let schemas = vec![Arc::clone(&found.schema)];
    let shown = context.broker.schemas().as_text(&context.session, schemas).await?.remove(0);
    Ok(SchemaJson {
        row: row(&reader, &found)?,
        text: shown.shown_text(),
        is_deleted: found.is_deleted,
        references: references
            .map(|it| ReferenceJson { name: it.name, subject: it.subject, version: it.version.0 })
            .collect(),
        versions: reader
            .versions(&found.subject, Shown::Live)
            .iter()
            .flatten()
            .map(|it| it.0)
            .collect(),
    })
}

fn row(reader: &SchemaReader<'_>, found: &Registered) -> Reply<SchemaRow> {
    let level = serde_json::json!(reader.level(Some(&found.subject))?);
    Ok(SchemaRow {
        subject: found.subject.to_string(),
        version: found.version.0,
        id: found.id.0,
        format: found.schema.kind.name(),
        compatibility: level.as_str().unwrap_or_default().to_owned(),
    })
}

impl From<SchemaError> for ApiError {
    fn from(error: SchemaError) -> Self {
        match error {
            SchemaError::Registry(
                error @ (RegistryError::UnknownSubject
                | RegistryError::UnknownVersion(_)
                | RegistryError::UnknownSchema),
            ) => Self::not_found(error),
            SchemaError::Registry(error) => Self::invalid(error),
            SchemaError::Broker(error) => error.into(),
        }
    }
}
