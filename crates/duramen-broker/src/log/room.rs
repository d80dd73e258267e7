//! Delays producers whose protocol has no error for an overloaded partition.

use std::time::Duration;

use duramen_boxed::boxed;
use duramen_types::{PartitionId, TopicId};
use tokio::time::Instant;

use super::Log;
use super::partition::WriteQueue;
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::limits;

impl Log {
    /// Waits until the queue of a partition has room for a request, or until the deadline. Returns
    /// immediately if this node does not lead the partition.
    ///
    /// The result is the duration of the wait. The request needs it as its `refused_for` to use
    /// the room.
    #[boxed]
    pub async fn wait_for_room(
        &self,
        session: &Session,
        (name, id, partition): (&str, TopicId, PartitionId),
        bytes: usize,
        deadline: Instant,
    ) -> Duration {
        let started = Instant::now();
        while Instant::now() < deadline {
            let found = self.gate.local().and_then(|local| {
                let found = local.find_for_clients(name, id, partition)?;
                Ok(local.replicas.get(found.id).filter(|it| it.group.status().is_leader))
            });
            let Ok(Some(handle)) = found else { break };
            // The usable reserve grows with the duration of the wait.
            if WriteQueue::of(&handle).has_room(bytes, started.elapsed()) {
                break;
            }
            // The duration must not tell other callers that the topic exists.
            if self
                .gate
                .local()
                .and_then(|local| local.authorize_topic(session, Operation::Write, name, id))
                .is_err()
            {
                break;
            }
            tokio::time::sleep(limits::OVERLOADED_RETRY).await;
        }
        started.elapsed()
    }
}
