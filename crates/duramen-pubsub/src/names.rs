//! Resource names such as `projects/shop/topics/orders`. `projects` finds what they name.

use crate::error::CallError;
use crate::limits::NAME_BYTES_MAX;

pub(crate) const TOPICS: &str = "topics";
pub(crate) const SUBSCRIPTIONS: &str = "subscriptions";
pub(crate) const SCHEMAS: &str = "schemas";
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// Stands for the name of a deleted topic.
pub(crate) const DELETED_TOPIC: &str = "_deleted-topic_";

/// The project of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Project<'a>(pub(crate) &'a str);

impl<'a> Project<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, CallError> {
        let id = text.strip_prefix("projects/").filter(|id| is_part(id));
        id.map(Self).ok_or_else(|| malformed(text, "projects/PROJECT"))
    }

    /// Returns the full name of a resource.
    pub(crate) fn path(self, collection: &str, name: &str) -> String {
        format!("projects/{}/{collection}/{name}", self.0)
    }
}

/// Splits a full name into its project and its last part.
pub(crate) fn parse<'a>(
    collection: &str,
    text: &'a str,
) -> Result<(Project<'a>, &'a str), CallError> {
    let parts = || {
        let (project, rest) = text.strip_prefix("projects/")?.split_once('/')?;
        let name = rest.strip_prefix(collection)?.strip_prefix('/')?;
        (is_part(project) && is_part(name)).then_some((Project(project), name))
    };
    parts().ok_or_else(|| malformed(text, &format!("projects/PROJECT/{collection}/NAME")))
}

/// Checks the last part of a name by Google's rules.
pub(crate) fn check_id(id: &str) -> Result<(), CallError> {
    let is_valid = (3..=NAME_BYTES_MAX).contains(&id.len())
        && id.starts_with(|it: char| it.is_ascii_alphabetic())
        && !id.starts_with("goog")
        && id.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.~+%".contains(&it));
    let rule =
        "must have 3 to 255 letters, digits or -_.~+%, and start with a letter but not with goog";
    is_valid.then_some(()).ok_or_else(|| CallError::invalid("name", format_args!("{id:?} {rule}")))
}

fn is_part(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

fn malformed(text: &str, expected: &str) -> CallError {
    CallError::invalid("resource name", format_args!("expected {expected}, not {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_a_project_a_collection_and_a_limited_length() {
        let longest = "n".repeat(NAME_BYTES_MAX);
        let path = Project::parse("projects/shop").unwrap().path(TOPICS, &longest);
        assert_eq!(parse(TOPICS, &path).unwrap(), (Project("shop"), longest.as_str()));
        let wrong =
            ["orders", "projects//topics/t", "projects/p/topics/", "projects/p/snapshots/t"];
        for text in wrong.into_iter().chain([format!("{path}n").as_str()]) {
            assert!(parse(TOPICS, text).is_err(), "{text}");
        }
    }
}
