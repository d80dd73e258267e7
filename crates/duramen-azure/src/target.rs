//! The path and the parameters of a request.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use http::Uri;
use percent_encoding::percent_decode_str;

use crate::error::{Code, Failure};

/// What a path of the form `/ACCOUNT/QUEUE/messages/ID` names. All accounts have the same queues.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Account,
    Queue(String),
    Messages(String),
    Message { queue: String, id: String },
}

impl Resource {
    /// Returns the queue's name; empty for the account.
    pub(crate) fn queue(&self) -> &str {
        match self {
            Self::Account => "",
            Self::Queue(queue) | Self::Messages(queue) | Self::Message { queue, .. } => queue,
        }
    }

    /// Returns the message's id; empty for other resources.
    pub(crate) fn message(&self) -> &str {
        if let Self::Message { id, .. } = self { id } else { "" }
    }

    pub(crate) fn parse(path: &str) -> Result<Self, Failure> {
        match path.trim_matches('/').splitn(4, '/').collect::<Vec<_>>()[..] {
            [_] => Ok(Self::Account),
            [_, queue] => Ok(Self::Queue(decode(queue))),
            [_, queue, "messages"] => Ok(Self::Messages(decode(queue))),
            [_, queue, "messages", id] => {
                Ok(Self::Message { queue: decode(queue), id: decode(id) })
            }
            _ => Err(Code::InvalidUri.because("expected the path /ACCOUNT/QUEUE/messages/ID")),
        }
    }
}

/// Returns the first segment of a path.
pub(crate) fn account(path: &str) -> String {
    decode(path.trim_start_matches('/').split('/').next().unwrap_or_default())
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The decoded parameters, by their names in lower case.
#[derive(Debug, Default)]
pub(crate) struct Query(pub(crate) BTreeMap<String, String>);

impl Query {
    pub(crate) fn parse(uri: &Uri) -> Result<Self, Failure> {
        let mut all = BTreeMap::new();
        for pair in uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if all.insert(decode(name).to_ascii_lowercase(), decode(value)).is_some() {
                return Err(Code::InvalidUri.because(format!("{name} occurs twice")));
            }
        }
        Ok(Self(all))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn required(&self, name: &str) -> Result<&str, Failure> {
        let missing = || Code::MissingRequiredQueryParameter.because(format!("{name} is missing"));
        self.get(name).ok_or_else(missing)
    }

    pub(crate) fn number<T: FromStr + PartialOrd + Display>(
        &self,
        name: &str,
        range: RangeInclusive<T>,
    ) -> Result<Option<T>, Failure> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let rule = || format!("{name} must be {} to {}", range.start(), range.end());
        match text.parse() {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            Ok(_) => Err(Code::OutOfRangeQueryParameterValue.because(rule())),
            Err(_) => Err(Code::InvalidQueryParameterValue.because(rule())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_names_a_resource_of_any_account() {
        let message = Resource::Message { queue: "a b".into(), id: "c/d".into() };
        assert_eq!(Resource::parse("/x/a%20b/messages/c/d"), Ok(message));
        assert_eq!(Resource::parse("/y/messages/"), Ok(Resource::Queue("messages".into())));
        assert_eq!(Resource::parse("/"), Ok(Resource::Account));
        assert!(Resource::parse("/x/q/other").is_err());
    }

    #[test]
    fn parameter_occurs_once_and_within_its_range() {
        let query = Query::parse(&Uri::from_static("/?A=3&b=x")).unwrap();
        assert_eq!((query.number("a", 1..=3), query.number("c", 1..=3)), (Ok(Some(3)), Ok(None)));
        assert!(query.number("a", 1..=2).is_err() && query.number("b", 1..=2).is_err());
        assert!(Query::parse(&Uri::from_static("/?a=1&A=2")).is_err());
    }
}
