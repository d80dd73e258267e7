//! Reads and sets compatibility levels and `normalize`, and tests schemas against the levels.

use axum::Extension;
use axum::extract::Path;
use duramen_broker::BrokerError;
use duramen_schema::{Change, Level, Outcome, Version};
use serde_json::json;

use super::{Admitted, Scope, format};
use crate::call::{Call, Reply};
use crate::error::Failure;

pub(super) async fn get(Extension(call): Admitted, scope: Scope) -> Reply {
    let reader = call.broker.schemas().reader(&call.session).await?;
    let (level, normalize) = match scope.as_ref().map(|path| path.as_str()) {
        Some(subject) if !call.flag("defaultToGlobal") => reader.own_settings(subject)?,
        subject => reader.settings(subject).map(|(level, normalize)| (Some(level), normalize))?,
    };
    call.reply(&format::config_json("compatibilityLevel", level, normalize))
}

pub(super) async fn set(Extension(call): Admitted, scope: Scope) -> Reply {
    let (level, normalize) = format::config(&call.body)?;
    let subject = scope.map(|path| path.0);
    let change = match normalize {
        Some(normalize) => Change::SetNormalize { subject, normalize, level },
        None => Change::SetLevel(subject, level),
    };
    apply(&call, change).await?;
    call.reply(&format::config_json("compatibility", level, normalize))
}

pub(super) async fn reset(Extension(call): Admitted, scope: Scope) -> Reply {
    let before = apply(&call, Change::SetLevel(scope.map(|path| path.0), None)).await?;
    call.reply(&json!({"compatibilityLevel": before}))
}

/// Returns the level that applied before.
async fn apply(call: &Call, change: Change) -> Result<Level, Failure> {
    match call.broker.schemas().change_schemas(&call.session, change).await? {
        Outcome::LevelSet(before) => Ok(before),
        _ => Err(BrokerError::UnexpectedAnswer.into()),
    }
}

pub(super) async fn check_subject(Extension(call): Admitted, Path(subject): Path<String>) -> Reply {
    check(&call, subject, None).await
}

pub(super) async fn check_version(
    Extension(call): Admitted,
    Path((subject, version)): Path<(String, String)>,
) -> Reply {
    check(&call, subject, Some(format::version(&version)?)).await
}

async fn check(call: &Call, subject: String, version: Option<Version>) -> Reply {
    let schema = format::schema(&call.body)?.schema;
    let problems =
        call.broker.schemas().check_schema(&call.session, subject, schema, version).await?;
    let mut result = json!({"is_compatible": problems.is_empty()});
    if call.flag("verbose") {
        result["messages"] = json!(problems);
    }
    call.reply(&result)
}
