//! Finds and changes the topic that stores an SNS topic.

use std::sync::Arc;

use duramen_broker::{Operation, Resource};
use duramen_metadata::{Settings, Topic, TopicEdit};
use duramen_types::label::is_set;

use crate::call::Call;
use crate::error::{Code, Failure, invalid};
use crate::format::ACCOUNT;

/// Precedes the name, because an SQS queue with the same name has a topic too.
const PREFIX: &str = "sns.";

/// The flag that distinguishes an SNS topic from another topic with the prefix.
pub(super) const FLAG: &str = "label.sns.topic";

pub(super) fn stored_name(name: &str) -> String {
    format!("{PREFIX}{name}")
}

pub(super) fn label(attribute: &str) -> String {
    format!("label.sns.{attribute}")
}

pub(super) fn name_in(arn: &str) -> Result<&str, Failure> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "sns", _, _, name] => Ok(name),
        _ => Err(invalid(format!("{arn:?} is not the ARN of a topic"))),
    }
}

pub(super) struct SnsTopic {
    pub(super) stored: Arc<Topic>,
}

impl SnsTopic {
    fn of(stored: Arc<Topic>) -> Option<Self> {
        (stored.name.starts_with(PREFIX) && is_set(&stored.settings, FLAG))
            .then_some(Self { stored })
    }

    /// Returns the topics that the caller may describe, ordered by name.
    pub(super) fn all(call: &Call) -> Result<Vec<Self>, Failure> {
        let known = call.broker.topics().known_topics(&call.session)?;
        let mut all: Vec<_> = known.into_iter().filter_map(Self::of).collect();
        all.sort_by(|a, b| a.name().cmp(b.name()));
        Ok(all)
    }

    /// Authorizes an operation and finds its topic. For a change, the topic has all earlier changes.
    pub(super) async fn find(
        call: &Call,
        name: &str,
        operation: Operation,
    ) -> Result<Option<Self>, Failure> {
        let name = stored_name(name);
        call.session.authorize(operation, Resource::Topic(&name))?;
        let metadata = call.broker.metadata();
        let known = || metadata.read(|state| state.topic(&name).cloned().and_then(Self::of));
        if matches!(operation, Operation::AlterConfigs | Operation::Delete) {
            metadata.catch_up().await?;
        } else if known()?.is_none() {
            metadata.refresh().await?;
        }
        Ok(known()?)
    }

    /// Like [`Self::find`], for the ARN of a topic that must exist.
    pub(super) async fn open(
        call: &Call,
        arn: &str,
        operation: Operation,
    ) -> Result<Self, Failure> {
        let name = name_in(arn)?;
        let found = Self::find(call, name, operation).await?;
        found.ok_or_else(|| Code::NotFound.because(format!("the topic {name:?} does not exist")))
    }

    /// Changes labels, and waits until the other nodes know them.
    pub(super) async fn alter(
        &self,
        call: &Call,
        set: Settings,
        unset: Vec<String>,
    ) -> Result<(), Failure> {
        let edit = TopicEdit { name: self.stored.name.clone(), set, unset, ..TopicEdit::default() };
        call.broker.topics().alter_known_topic(&call.session, &edit, false).await?;
        call.broker.metadata().spread().await;
        Ok(())
    }

    pub(super) fn name(&self) -> &str {
        &self.stored.name[PREFIX.len()..]
    }

    pub(super) fn arn(&self, region: &str) -> String {
        format!("arn:aws:sns:{region}:{ACCOUNT}:{}", self.name())
    }

    pub(super) fn is_fifo(&self) -> bool {
        self.name().ends_with(".fifo")
    }

    pub(super) fn attribute(&self, name: &str) -> Option<&str> {
        self.stored.settings.get(&label(name)).map(String::as_str).filter(|it| !it.is_empty())
    }

    /// Returns the labels that have a prefix, without it.
    pub(super) fn labels<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let all = self.stored.settings.iter();
        all.filter_map(move |(key, value)| Some((key.strip_prefix(prefix)?, value.as_str())))
    }
}
