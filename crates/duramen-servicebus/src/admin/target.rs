//! The meaning of a request's path and query.

use percent_encoding::percent_decode_str;

use crate::entity::SUBSCRIPTIONS;
use crate::entity::properties::Kind;
use crate::error::{Condition, Failure};
use crate::limits::PAGE_ENTRIES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target<'a> {
    Namespace,
    /// With the topic, for subscriptions.
    List(Kind, &'a str),
    Entity(&'a str),
    Rules(&'a str),
    /// The path of the subscription, and the rule's name.
    Rule(&'a str, &'a str),
}

impl<'a> Target<'a> {
    pub(super) fn parse(path: &'a str) -> Result<Self, Failure> {
        let lower = path.to_ascii_lowercase();
        let invalid =
            || Condition::Argument.because(format!("'{path}' is not the path of an entity"));
        if let Some((topic, rest)) = lower.split_once(SUBSCRIPTIONS) {
            let Some((own, rest)) = rest.split_once('/') else { return Ok(Self::Entity(path)) };
            let subscription = &path[..topic.len() + SUBSCRIPTIONS.len() + own.len()];
            return match rest.split_once('/') {
                None if rest == "rules" => Ok(Self::Rules(subscription)),
                Some(("rules", name)) => {
                    Ok(Self::Rule(subscription, &path[path.len() - name.len()..]))
                }
                _ => Err(invalid()),
            };
        }
        match (lower.as_str(), lower.strip_suffix("/subscriptions")) {
            ("$namespaceinfo", _) => Ok(Self::Namespace),
            ("$resources/queues", _) => Ok(Self::List(Kind::Queue, "")),
            ("$resources/topics", _) => Ok(Self::List(Kind::Topic, "")),
            // NServiceBus checks its permissions by asking for the missing queue `$nservicebus-…`.
            _ if path.is_empty() || (path.contains('$') && path.contains('/')) => Err(invalid()),
            (_, Some(topic)) => Ok(Self::List(Kind::Subscription, &path[..topic.len()])),
            _ => Ok(Self::Entity(path)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) skip: usize,
    pub(super) top: usize,
}

impl Page {
    pub(super) fn parse(query: Option<&str>) -> Result<Self, Failure> {
        let query = percent_decode_str(query.unwrap_or_default()).decode_utf8_lossy();
        let number = |key: &str, default: usize| {
            let given = query.split('&').find_map(|it| it.strip_prefix(key));
            given
                .map_or(Ok(default), str::parse::<usize>)
                .map_err(|_| Condition::Argument.because(format!("{key} needs a number")))
        };
        Ok(Self {
            skip: number("$skip=", 0)?,
            top: number("$top=", 100)?.clamp(1, PAGE_ENTRIES_MAX),
        })
    }

    /// Returns the items of this page, and the next page if there is one.
    pub(super) fn cut<T>(self, all: &[T]) -> (&[T], Option<Self>) {
        let rest = all.get(self.skip..).unwrap_or_default();
        if rest.len() <= self.top {
            return (rest, None);
        }
        (&rest[..self.top], Some(Self { skip: self.skip + self.top, ..self }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_keep_the_case_of_names() {
        for (path, expected) in [
            ("A/rules", Some(Target::Entity("A/rules"))),
            ("A/Subscriptions", Some(Target::List(Kind::Subscription, "A"))),
            ("A/Subscriptions/B/Rules/$C", Some(Target::Rule("A/Subscriptions/B", "$C"))),
            ("$check", Some(Target::Entity("$check"))),
            ("A/$DeadLetterQueue", None),
        ] {
            assert_eq!(Target::parse(path).ok(), expected);
        }
    }

    #[test]
    fn page_of_entities_is_limited() {
        let page = Page::parse(Some("%24skip=1&$top=99999")).unwrap();
        let next = Page { skip: PAGE_ENTRIES_MAX + 1, top: PAGE_ENTRIES_MAX };
        assert_eq!(page.cut(&[(); PAGE_ENTRIES_MAX + 2]).1, Some(next));
    }
}
