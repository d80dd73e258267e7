//! Reads and sets modes.

use axum::Extension;
use duramen_broker::BrokerError;
use duramen_schema::{Change, Mode, Outcome};
use serde_json::json;

use super::{Admitted, Scope, format};
use crate::call::{Call, Reply};
use crate::error::Failure;

pub(super) async fn get(Extension(call): Admitted, scope: Scope) -> Reply {
    let reader = call.broker.schemas().reader(&call.session).await?;
    call.reply(&json!({"mode": reader.mode(scope.as_ref().map(|path| path.as_str()))}))
}

pub(super) async fn set(Extension(call): Admitted, scope: Scope) -> Reply {
    let mode = format::mode(&call.body)?;
    change(&call, scope, Some(mode)).await?;
    call.reply(&json!({"mode": mode}))
}

pub(super) async fn reset(Extension(call): Admitted, scope: Scope) -> Reply {
    let before = change(&call, scope, None).await?;
    call.reply(&json!({"mode": before}))
}

/// Returns the mode that applied before.
async fn change(call: &Call, scope: Scope, mode: Option<Mode>) -> Result<Mode, Failure> {
    let change =
        Change::SetMode { subject: scope.map(|path| path.0), mode, is_forced: call.flag("force") };
    match call.broker.schemas().change_schemas(&call.session, change).await? {
        Outcome::ModeSet(before) => Ok(before),
        _ => Err(BrokerError::UnexpectedAnswer.into()),
    }
}
