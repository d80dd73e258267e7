//! Finds the key and the timestamp in a JSON value. Numbers keep their digits.

use bytes::Bytes;
use duramen_client::Timestamp;
use duramen_command::output;
use duramen_report::spelling::{child, members};

use super::dates::Times;
use super::parse::LineError;

/// The names that an error lists.
const LISTED_FIELDS: usize = 20;

pub(super) fn key(json: &str, field: &str) -> Result<Option<Bytes>, LineError> {
    let value = find(json, field)?;
    if value.starts_with(['[', '{']) {
        return Err(LineError::NoKey { field: field.to_owned() });
    }
    Ok(text(value)?.map(Bytes::from))
}

/// Says how the time was understood, if its spelling is unusual and new.
pub(super) fn timestamp(
    json: &str,
    field: &str,
    times: &mut Times,
) -> Result<Option<Timestamp>, LineError> {
    let value = find(json, field)?;
    let Some(text) = text(value)? else { return Ok(None) };
    let (at, note) = times.read(&text).map_err(|problem| LineError::NoTime {
        field: field.to_owned(),
        found: value.to_owned(),
        problem,
    })?;
    if let Some(note) = note {
        output::note(&format!("field {field:?}: {note}"));
    }
    Ok(Some(at))
}

/// Returns a string's content, `None` for null, and any other value as it is written.
fn text(value: &str) -> serde_json::Result<Option<String>> {
    if value.starts_with(['"', 'n']) {
        serde_json::from_str(value)
    } else {
        Ok(Some(value.to_owned()))
    }
}

/// Finds a field by its name, or by a JSON pointer (RFC 6901) if it starts with a slash.
fn lookup<'a>(json: &'a str, field: &str) -> Option<&'a str> {
    let Some(pointer) = field.strip_prefix('/') else { return members(json)?.remove(field) };
    let mut steps = pointer.split('/');
    steps.try_fold(json, |parent, step| child(parent, &step.replace("~1", "/").replace("~0", "~")))
}

fn find<'a>(json: &'a str, field: &str) -> Result<&'a str, LineError> {
    lookup(json, field).ok_or_else(|| {
        let pointer = format!("/{}", field.trim_start_matches(['$', '.']).replace('.', "/"));
        let names: Vec<_> = members(json).unwrap_or_default().into_keys().collect();
        let similar = names.iter().find(|it| it.eq_ignore_ascii_case(field));
        let advice = match lookup(json, &pointer).map(|_| &pointer).or(similar) {
            Some(other) => format!("did you mean {other}?"),
            None => {
                format!("the fields are {:?}", Vec::from_iter(names.iter().take(LISTED_FIELDS)))
            }
        };
        LineError::NoField { field: field.to_owned(), advice }
    })
}
