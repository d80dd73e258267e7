//! Shows the states of sessions without locking them.

use duramen_report::session::SessionStateJson;
use duramen_types::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limits;
use crate::v1::route::{Nothing, Reply};
use crate::v1::{ApiError, Context};

/// Each state takes a call, and up to 256 KiB.
const PAGE_SESSIONS: usize = 20;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::v1) struct SessionQuery {
    /// Selects one session.
    key: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct SessionStateList {
    /// Up to 20, in no order. While sessions begin or end, pages may miss or repeat one.
    sessions: Vec<SessionStateJson>,
    next: Option<String>,
}

pub(in crate::v1) async fn list(
    context: Context,
    query: SessionQuery,
    _: Nothing,
) -> Reply<SessionStateList> {
    let queue: String = context.path("queue")?;
    let queues = context.broker.queues();
    let _slot = context.shared.start_read(context.session.name())?;
    let after = query.after.as_deref().unwrap_or("0").parse::<u32>();
    let skip = after.map_err(|_| ApiError::invalid("after must be the `next` of a page"))? as usize;
    let mut keys = Vec::from_iter(query.key.map(String::into_bytes));
    if keys.is_empty() {
        let since = Some(Timestamp::from_millis(0));
        // A call lists one partition.
        while keys.len() <= PAGE_SESSIONS {
            let more = queues.list_sessions(&context.session, &queue, since, skip + keys.len());
            let more = more.await?;
            if more.is_empty() {
                break;
            }
            keys.extend(more);
        }
    }
    let mut sessions = Vec::new();
    let mut bytes = 0;
    for (place, key) in keys.iter().enumerate() {
        if place == PAGE_SESSIONS || bytes >= limits::READ_BUFFER_BYTES {
            return Ok(SessionStateList { sessions, next: Some((skip + place).to_string()) });
        }
        if let Some(state) = queues.peek_session(&context.session, &queue, key).await? {
            bytes += state.len();
            sessions.push(SessionStateJson::new(key, &state));
        }
    }
    Ok(SessionStateList { sessions, next: None })
}
