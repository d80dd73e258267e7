//! A queue's `Policy`, which is stored but not enforced, and its `RedriveAllowPolicy`.

use serde_json::Value;

use crate::{format, limits};

/// Returns `None` unless the text is a JSON object within the limit.
pub(crate) fn parse(text: &str) -> Option<Value> {
    (text.len() <= limits::POLICY_BYTES_MAX)
        .then(|| serde_json::from_str(text).ok().filter(Value::is_object))?
}

/// Whether a `RedriveAllowPolicy` accepts the dead letters of a queue; `None` if it is invalid.
pub(crate) fn allows_source(text: &str, source: &str) -> Option<bool> {
    let policy = parse(text)?;
    let arns = policy["sourceQueueArns"].as_array().map_or(&[][..], Vec::as_slice);
    let names: Vec<_> =
        arns.iter().map(|it| format::queue_of_arn(it.as_str()?).ok()).collect::<Option<_>>()?;
    match (policy["redrivePermission"].as_str()?, names.len()) {
        ("allowAll", _) => Some(true),
        ("denyAll", 0) => Some(false),
        ("byQueue", 1..=limits::ALLOWED_SOURCES_MAX) => Some(names.contains(&source)),
        _ => None,
    }
}
