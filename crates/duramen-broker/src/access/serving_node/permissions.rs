//! Permissions for topics that a call names by their ids, and for the items of lists.

use std::collections::BTreeSet;

use duramen_types::TopicId;

use super::ServingNode;
use crate::access::authorize::{Caller, Operation, Resource};
use crate::error::BrokerError;

impl ServingNode {
    /// Authorizes the topic that [`Self::find_topic`] returns for the same name and id.
    pub(crate) fn authorize_topic(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &str,
        id: TopicId,
    ) -> Result<(), BrokerError> {
        if name.is_empty() && !id.is_nil() {
            return self.authorize_resolved(
                caller,
                operation,
                &self.find_topic(name, id)?.name,
                id,
            );
        }
        self.guard.authorize(caller, operation, Resource::Topic(name))
    }

    /// Authorizes those of the topics that exist. Groups and queues may refer to deleted ones.
    pub(crate) fn authorize_topics(
        &self,
        caller: &Caller,
        operation: Operation,
        topics: impl IntoIterator<Item = TopicId>,
    ) -> Result<(), BrokerError> {
        if self.guard.is_off() {
            return Ok(());
        }
        let names = self.topic_names(topics);
        names
            .iter()
            .try_for_each(|(id, name)| self.authorize_resolved(caller, operation, name, *id))
    }

    /// The error contains the topic's name only if the caller may know it.
    fn authorize_resolved(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &str,
        id: TopicId,
    ) -> Result<(), BrokerError> {
        let mut result = self.guard.authorize(caller, operation, Resource::Topic(name));
        if let Err(BrokerError::Denied { name: shown, .. }) = &mut result
            && !self.is_topic_visible(caller, name)
        {
            *shown = id.to_string();
        }
        result
    }

    pub(crate) fn is_topic_visible(&self, caller: &Caller, name: &str) -> bool {
        self.guard.allows(caller, Operation::Describe, Resource::Topic(name))
    }

    /// Returns those of the topics that exist and that the caller may not describe.
    pub(crate) fn hidden_topics(
        &self,
        caller: &Caller,
        topics: impl IntoIterator<Item = TopicId>,
    ) -> BTreeSet<TopicId> {
        let names = self.topic_names(topics).into_iter();
        names.filter(|(_, name)| !self.is_topic_visible(caller, name)).map(|(id, _)| id).collect()
    }

    /// Whether a group or a queue appears in the caller's lists.
    pub(crate) fn is_listed(&self, caller: &Caller, resource: Resource<'_>) -> bool {
        self.guard.allows(caller, Operation::Describe, Resource::Cluster)
            || self.guard.allows(caller, Operation::Describe, resource)
    }
}
