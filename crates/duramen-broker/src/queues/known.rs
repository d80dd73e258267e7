//! Finds queues and their topics in this node's copy of the metadata, without a wait.

use std::sync::Arc;

use duramen_metadata::{Queue, Topic};

use super::Queues;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;

impl Queues {
    /// Returns a queue if this node knows it. This never refreshes the metadata, so an unknown name
    /// is cheap.
    ///
    /// # Errors
    /// [`BrokerError`] if the call is denied or the node is not ready.
    pub fn known_queue(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Option<Arc<Queue>>, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Queue(name))?;
        Ok(local.metadata().state().queues().get(name).cloned())
    }

    /// Like [`Self::known_queue`], for a topic that a queue can read.
    ///
    /// # Errors
    /// [`BrokerError`] if the call is denied or the node is not ready.
    pub fn known_topic(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Option<Arc<Topic>>, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Topic(name))?;
        Ok(local.metadata().state().topic(name).filter(|topic| !topic.is_reserved()).cloned())
    }

    /// Like [`Self::known_queue`], for a caller that reports a missing queue without a refresh.
    ///
    /// # Errors
    /// [`BrokerError`], also if the queue is missing and this node's metadata is too old to tell.
    pub fn look_up_queue(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Option<Arc<Queue>>, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Queue(name))?;
        local.look_up(|state| state.queues().get(name).cloned())
    }

    /// Like [`Self::look_up_queue`], for a topic that a queue can read.
    ///
    /// # Errors
    /// [`BrokerError`], also if the topic is missing and this node's metadata is too old to tell.
    pub fn look_up_topic(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Option<Arc<Topic>>, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Topic(name))?;
        local.look_up(|state| state.topic(name).filter(|topic| !topic.is_reserved()).cloned())
    }
}
