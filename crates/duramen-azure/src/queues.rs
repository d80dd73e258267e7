//! The operations that create, list, describe, clear and delete queues.

use std::collections::BTreeMap;

use duramen_broker::QueueEdit;
use duramen_metadata::{Queue, Settings};
use duramen_queue::Start;
use http::{HeaderMap, StatusCode};

use crate::call::Call;
use crate::error::{Code, Failure, Reply};
use crate::format::{Xml, empty, set_header};
use crate::{limits, target};

/// The label with a queue's metadata, as lines `NAME:VALUE`. One label is replaced atomically.
const METADATA: &str = "label.azure.metadata";

const HEADER_PREFIX: &str = "x-ms-meta-";

impl Call<'_> {
    pub(crate) async fn create_queue(&self, name: &str) -> Reply {
        if !is_queue_name(name) {
            return Err(Code::InvalidResourceName.because(
                "a name has 3 to 63 lower-case letters and digits, with single hyphens between them",
            ));
        }
        let settings = to_settings(&self.request.head.headers)?;
        if self
            .broker
            .queues()
            .create_queue_with_topic(self.session, name, settings.clone())
            .await?
        {
            return Ok(empty(StatusCode::CREATED));
        }
        let (existing, _) = self.broker.queues().find_queue(self.session, name).await?;
        if existing.topics.is_empty() {
            let reason = "the queue exists without a topic: delete the queue, then create it";
            return Err(Code::QueueBeingDeleted.because(reason));
        }
        if metadata(&existing.settings).ne(metadata(&settings)) {
            return Err(Code::QueueAlreadyExists.because("the queue exists with other metadata"));
        }
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn delete_queue(&self, name: &str) -> Reply {
        // A client whose endpoint lacks the account clears a queue with `DELETE /QUEUE/messages`.
        if name == "messages" {
            let account = target::account(self.request.head.uri.path());
            let is_account = |queue: &Queue| queue.name == account;
            let (queues, _) =
                self.broker.queues().select_queues(self.session, "", 1, is_account)?;
            if !queues.is_empty() {
                let reason = format!("{account:?} is a queue: end the endpoint with an account");
                return Err(Code::InvalidUri.because(reason));
            }
        }
        self.broker.queues().delete_queue_with_topic(self.session, name).await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn clear(&self, name: &str) -> Reply {
        self.broker
            .queues()
            .reset_queue(self.session, name, |_| Some(Start::Latest), Some(0))
            .await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn properties(&self, name: &str) -> Reply {
        let (queue, _) = self.broker.queues().find_queue(self.session, name).await?;
        let mut count = 0;
        for (_, summary) in self.broker.queues().describe_queue(self.session, name).await? {
            let it = summary?;
            let parts = [it.backlog, it.ready, it.leased, it.waiting, it.parked];
            count = parts.into_iter().fold(count, u64::saturating_add);
        }
        let mut response = empty(StatusCode::OK);
        set_header(&mut response, "x-ms-approximate-messages-count", &count.to_string());
        for (name, value) in metadata(&queue.settings) {
            set_header(&mut response, &format!("{HEADER_PREFIX}{name}"), value);
        }
        Ok(response)
    }

    pub(crate) async fn set_metadata(&self, name: &str) -> Reply {
        let set = to_settings(&self.request.head.headers)?;
        let edit = QueueEdit { name: name.to_owned(), set, ..QueueEdit::default() };
        self.broker.queues().alter_queue(self.session, edit).await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(crate) fn list_queues(&self) -> Reply {
        let [prefix, marker] =
            ["prefix", "marker"].map(|it| self.query.get(it).unwrap_or_default());
        let most = self.query.number("maxresults", 1..=usize::MAX)?;
        let count = most.unwrap_or(usize::MAX).min(limits::LISTED_QUEUES_MAX);
        let is_listed = |queue: &Queue| queue.name.starts_with(prefix);
        let (queues, has_more) =
            self.broker.queues().select_queues(self.session, marker, count, is_listed)?;
        let has_metadata = self.query.get("include") == Some("metadata");
        let write = |xml: &mut Xml, queue: &Queue| {
            xml.text("Name", &queue.name);
            if has_metadata {
                xml.element("Metadata", |xml| {
                    metadata(&queue.settings).for_each(|(name, value)| xml.text(name, value));
                });
            }
        };
        let account = self.request.head.uri.path().trim_end_matches('/');
        let endpoint = format!("{}{account}/", self.request.base_url());
        let mut xml = Xml::new();
        xml.element_with("EnumerationResults", Some(("ServiceEndpoint", &endpoint)), |xml| {
            xml.text("Prefix", prefix);
            xml.text("Marker", marker);
            xml.text("MaxResults", &count.to_string());
            xml.element("Queues", |xml| {
                queues.iter().for_each(|queue| xml.element("Queue", |xml| write(xml, queue)));
            });
            xml.text("NextMarker", queues.last().filter(|_| has_more).map_or("", |it| &it.name));
        });
        Ok(xml.response(StatusCode::OK))
    }
}

fn is_queue_name(name: &str) -> bool {
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit())
    };
    (3..=63).contains(&name.len()) && name.split('-').all(is_word)
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Returns the names and values of a queue's metadata. Other programs can store any text there.
fn metadata(settings: &Settings) -> impl Iterator<Item = (&str, &str)> {
    let lines = settings.get(METADATA).into_iter().flat_map(|text| text.lines());
    lines.filter_map(|line| line.split_once(':')).filter(|(name, _)| is_identifier(name))
}

/// Returns the label for the metadata in a request.
fn to_settings(headers: &HeaderMap) -> Result<Settings, Failure> {
    let mut all = BTreeMap::new();
    for (header, value) in headers {
        let Some(name) = header.as_str().strip_prefix(HEADER_PREFIX) else { continue };
        let value = value.to_str().ok().filter(|_| is_identifier(name));
        if value.is_none_or(|value| all.insert(name, value).is_some()) {
            let reason = format!("{name:?} must be a unique identifier with a value in ASCII");
            return Err(Code::InvalidMetadata.because(reason));
        }
    }
    let most = limits::METADATA_BYTES_MAX;
    if all.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > most {
        return Err(Code::MetadataTooLarge.because(format!("metadata has at most {most} bytes")));
    }
    let lines: Vec<_> = all.iter().map(|(name, value)| format!("{name}:{value}")).collect();
    Ok([(METADATA.to_owned(), lines.join("\n"))].into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(name: &str, value: &str) -> Result<Settings, Code> {
        let header = format!("{HEADER_PREFIX}{name}").parse().unwrap();
        to_settings(&HeaderMap::from_iter([(header, value.parse().unwrap())])).map_err(|it| it.code)
    }

    #[test]
    fn metadata_has_identifiers_and_a_limited_size() {
        let value = ":".repeat(limits::METADATA_BYTES_MAX - 2);
        assert!(metadata(&store("_1", &value).unwrap()).eq([("_1", value.as_str())]));
        assert_eq!(store("_12", &value), Err(Code::MetadataTooLarge));
        for name in ["", "1a", "a-b"] {
            assert_eq!(store(name, "v"), Err(Code::InvalidMetadata));
        }
    }

    #[test]
    fn queue_names_follow_the_rules_of_azure() {
        assert!(["abc", "a-1", &"a".repeat(63)].into_iter().all(is_queue_name));
        assert!(
            !["ab", "-ab", "a--b", "Abc", "a_b", &"a".repeat(64)].into_iter().any(is_queue_name)
        );
    }
}
