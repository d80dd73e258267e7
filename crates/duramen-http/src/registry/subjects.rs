//! Registers, reads and deletes the versions of subjects.

use axum::Extension;
use axum::extract::Path;
use duramen_broker::BrokerError;
use duramen_schema::{Change, Deletion, Outcome, Registered, Version};
use serde_json::json;

use super::{Admitted, format};
use crate::call::{Call, Reply};
use crate::error::Failure;

/// A subject and a version.
type VersionPath = Path<(String, String)>;

pub(super) async fn list(Extension(call): Admitted) -> Reply {
    let (reader, prefix) =
        (call.broker.schemas().reader(&call.session).await?, format::prefix(&call));
    call.reply(&call.page(reader.subjects(&prefix, format::shown(&call)))?.collect::<Vec<_>>())
}

pub(super) async fn versions(Extension(call): Admitted, Path(subject): Path<String>) -> Reply {
    let all = call
        .broker
        .schemas()
        .reader(&call.session)
        .await?
        .versions(&subject, format::shown(&call))?;
    call.reply(&call.page(all)?.collect::<Vec<_>>())
}

pub(super) async fn version(Extension(call): Admitted, path: VersionPath) -> Reply {
    let found = find(&call, path).await?;
    call.reply(&format::version_json(&found))
}

pub(super) async fn text(Extension(call): Admitted, path: VersionPath) -> Reply {
    let found = find(&call, path).await?;
    call.reply_with(found.schema.text.clone().into_bytes())
}

async fn find(call: &Call, Path((subject, version)): VersionPath) -> Result<Registered, Failure> {
    let (version, shown) = (format::version(&version)?, format::shown(call));
    let found =
        call.broker.schemas().reader(&call.session).await?.version(&subject, version, shown)?;
    Ok(Registered { schema: format::formatted(call, found.schema).await?, ..found })
}

pub(super) async fn referrers(
    Extension(call): Admitted,
    Path((subject, version)): VersionPath,
) -> Reply {
    let version = format::version(&version)?;
    let ids = call.broker.schemas().reader(&call.session).await?.referrers(&subject, version)?;
    call.reply(&call.page(ids)?.collect::<Vec<_>>())
}

pub(super) async fn look_up(Extension(call): Admitted, Path(subject): Path<String>) -> Reply {
    let (schema, shown) = (format::schema(&call.body)?.schema, format::shown(&call));
    let found = call.broker.schemas().look_up_schema(&call.session, subject, schema, shown).await?;
    let found = Registered { schema: format::formatted(&call, found.schema).await?, ..found };
    call.reply(&format::version_json(&found))
}

pub(super) async fn register(Extension(call): Admitted, Path(subject): Path<String>) -> Reply {
    // A serializer fails if its registration is rejected, so only later records are delayed.
    call.session.writes().count(call.body.len());
    let sent = format::schema(&call.body)?;
    let change = match (sent.id, sent.version) {
        (Some(id), version) => Change::Import(subject, sent.schema, id, version),
        (None, None) => {
            Change::RegisterForm { subject, schema: sent.schema, normalize: call.flag("normalize") }
        }
        (None, Some(_)) => {
            return Err(Failure::new(42205, "a version needs an id, in mode IMPORT"));
        }
    };
    match call.broker.schemas().change_schemas(&call.session, change).await? {
        Outcome::Registered(id) => call.reply(&json!({"id": id})),
        _ => Err(BrokerError::UnexpectedAnswer.into()),
    }
}

pub(super) async fn delete(Extension(call): Admitted, Path(subject): Path<String>) -> Reply {
    let deleted = delete_versions(&call, subject, None).await?;
    call.reply(&deleted)
}

pub(super) async fn delete_version(
    Extension(call): Admitted,
    Path((subject, version)): VersionPath,
) -> Reply {
    let deleted = delete_versions(&call, subject, Some(format::version(&version)?)).await?;
    call.reply(&deleted.first())
}

async fn delete_versions(
    call: &Call,
    subject: String,
    version: Option<Version>,
) -> Result<Vec<Version>, Failure> {
    let how = if call.flag("permanent") { Deletion::Permanent } else { Deletion::Soft };
    match call
        .broker
        .schemas()
        .change_schemas(&call.session, Change::Delete(subject, version, how))
        .await?
    {
        Outcome::Deleted(versions) => Ok(versions),
        _ => Err(BrokerError::UnexpectedAnswer.into()),
    }
}
