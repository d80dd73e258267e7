//! Reads schemas by their ids.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Path;
use duramen_schema::{Registered, Schema, SchemaType};
use serde_json::json;

use super::{Admitted, format};
use crate::call::{Call, Reply};
use crate::error::Failure;
use crate::limits::LIST_BYTES_MAX;

/// The memory of a version in a list, without its schema and its subject.
const LISTED_BYTES: usize = 512;

pub(super) async fn types(Extension(call): Admitted) -> Reply {
    call.reply(&[SchemaType::Json, SchemaType::Protobuf, SchemaType::Avro])
}

pub(super) async fn contexts(Extension(call): Admitted) -> Reply {
    call.reply(&["."])
}

pub(super) async fn list(Extension(call): Admitted) -> Reply {
    let (reader, prefix) =
        (call.broker.schemas().reader(&call.session).await?, format::prefix(&call));
    let all = reader.all_versions(&prefix, format::shown(&call), call.flag("latestOnly"));
    let (mut listed, mut bytes) = (Vec::new(), 0);
    for found in call.page(all)? {
        bytes += found.schema.bytes() + found.subject.len() + LISTED_BYTES;
        if bytes > LIST_BYTES_MAX {
            return Err(Failure::new(42205, "the list is too long: use offset and limit"));
        }
        listed.push(found);
    }
    drop(reader);
    let schemas = listed.iter().map(|it| Arc::clone(&it.schema)).collect();
    let listed = listed.into_iter().zip(format::all_formatted(&call, schemas).await?);
    let listed = listed.map(|(it, schema)| format::version_json(&Registered { schema, ..it }));
    call.reply(&listed.collect::<Vec<_>>())
}

pub(super) async fn get(Extension(call): Admitted, Path(id): Path<String>) -> Reply {
    let schema = find(&call, &id).await?;
    call.reply(&format::schema_json(&schema))
}

pub(super) async fn text(Extension(call): Admitted, Path(id): Path<String>) -> Reply {
    let schema = find(&call, &id).await?;
    call.reply_with(schema.text.clone().into_bytes())
}

async fn find(call: &Call, id: &str) -> Result<Arc<Schema>, Failure> {
    let schema = call.broker.schemas().reader(&call.session).await?.schema(format::id(id)?)?;
    format::formatted(call, schema).await
}

pub(super) async fn subjects(Extension(call): Admitted, Path(id): Path<String>) -> Reply {
    let uses = uses(&call, &id).await?;
    let mut subjects: Vec<&str> = uses.iter().map(|it| &*it.subject).collect();
    subjects.dedup();
    call.reply(&call.page(subjects)?.collect::<Vec<_>>())
}

pub(super) async fn versions(Extension(call): Admitted, Path(id): Path<String>) -> Reply {
    let uses = call.page(uses(&call, &id).await?)?;
    let uses = uses.map(|it| json!({"subject": *it.subject, "version": it.version}));
    call.reply(&uses.collect::<Vec<_>>())
}

async fn uses(call: &Call, id: &str) -> Result<Vec<Registered>, Failure> {
    let (reader, has_deleted) =
        (call.broker.schemas().reader(&call.session).await?, call.flag("deleted"));
    Ok(reader.uses(format::id(id)?)?.filter(|it| has_deleted || !it.is_deleted).collect())
}
