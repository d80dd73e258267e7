//! Says how a time is understood, so that the console needs no parser of its own.

use duramen_types::time::TimeSpec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Context;
use super::route::{Nothing, Reply};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TimeQuery {
    text: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct TimeJson {
    /// Null if the text is not a time.
    time: Option<i64>,
    /// Why it is none, or how an unusual spelling was read.
    note: Option<String>,
}

pub(super) async fn get(context: Context, query: TimeQuery, _: Nothing) -> Reply<TimeJson> {
    Ok(match TimeSpec::parse(&query.text) {
        Ok((time, note)) => TimeJson { time: Some(context.resolve(time).await?.as_millis()), note },
        Err(reason) => TimeJson { time: None, note: Some(reason) },
    })
}
