//! The events of a group consumer.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use duramen_types::Offset;
use tokio::sync::Notify;

use crate::{ClientError, NamedPartition, limits};

/// An event of a group consumer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum GroupEvent {
    /// The consumer joined the group with this member id.
    Joined {
        /// The id.
        member_id: String,
    },
    /// The consumer reads these partitions from now on.
    Granted(Vec<NamedPartition>),
    /// These partitions were revoked. The consumer returns no further records of them. When the
    /// returned records are processed, they are committed and the partitions are released.
    Revoked(Vec<NamedPartition>),
    /// These partitions were released to other members.
    Released(Vec<NamedPartition>),
    /// These partitions were lost, including uncommitted progress. Other members may already read
    /// them.
    Lost(Vec<NamedPartition>),
    /// This partition's committed offset was reset. The consumer continues at the new offset.
    Reset(NamedPartition),
    /// The position was no longer retained, so the consumer continues at another one.
    Jumped {
        /// The partition.
        partition: NamedPartition,
        /// The old position.
        from: Offset,
        /// The new position.
        to: Offset,
    },
    /// A commit of this partition was rejected. Its uncommitted progress is lost.
    Fenced {
        /// The partition.
        partition: NamedPartition,
        /// The reason.
        error: ClientError,
    },
    /// A record was dropped without being processed. Later records of its partition are not
    /// committed.
    GivenUp {
        /// The partition.
        partition: NamedPartition,
        /// The record.
        offset: Offset,
    },
    /// A handler of [`run_keyed`](crate::GroupConsumer::run_keyed) failed and will be retried.
    HandlerFailed {
        /// The partition.
        partition: NamedPartition,
        /// The record.
        offset: Offset,
        /// The text of the error, panic or timeout.
        reason: String,
    },
    /// A commit failed and will be retried.
    CommitFailed(ClientError),
    /// The coordinator is unreachable; the consumer keeps retrying. It returns no records once the
    /// session may have expired. The first rejected joins are not reported, because the coordinator
    /// of a new group may need some time to start.
    Disconnected(ClientError),
    /// This many events were dropped because they were not read in time.
    Missed(u64),
}

impl fmt::Display for GroupEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined { member_id } => write!(f, "joined as {member_id}"),
            Self::Granted(partitions) => write!(f, "granted {}", list(partitions)),
            Self::Revoked(partitions) => write!(f, "revoked {}", list(partitions)),
            Self::Released(partitions) => write!(f, "released {}", list(partitions)),
            Self::Lost(partitions) => write!(f, "lost {}", list(partitions)),
            Self::Reset(partition) => write!(f, "the offset of {partition} was reset"),
            Self::Jumped { partition, from, to } => {
                write!(f, "jumped from {from} to {to} in {partition}")
            }
            Self::Fenced { partition, error } => write!(f, "could not commit {partition}: {error}"),
            Self::GivenUp { partition, offset } => {
                write!(f, "{partition} at {offset} was not processed")
            }
            Self::HandlerFailed { partition, offset, reason } => {
                write!(f, "the handler of {partition} at {offset} failed: {reason}")
            }
            Self::CommitFailed(error) => write!(f, "could not commit, retrying: {error}"),
            Self::Disconnected(error) => write!(f, "could not reach the coordinator: {error}"),
            Self::Missed(count) => write!(f, "{count} events were dropped"),
        }
    }
}

fn list(partitions: &[NamedPartition]) -> String {
    partitions.iter().map(NamedPartition::to_string).collect::<Vec<_>>().join(", ")
}

/// The events of one consumer. If they are not read in time, the oldest are dropped and counted.
#[derive(Clone, Debug)]
pub struct GroupEvents(pub(super) Arc<EventQueue>);

impl GroupEvents {
    /// Returns the next event, or `None` after the consumer was closed or dropped. Cancel safe.
    pub async fn next(&self) -> Option<GroupEvent> {
        loop {
            let changed = self.0.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            {
                let mut state = self.0.lock();
                if let Some(event) = state.pop() {
                    return Some(event);
                }
                if state.ended {
                    return None;
                }
            }
            changed.await;
        }
    }

    /// Returns the next event, if any.
    #[must_use]
    pub fn try_next(&self) -> Option<GroupEvent> {
        self.0.lock().pop()
    }
}

/// Receives the events of a consumer in order. All methods do nothing by default. A slow listener
/// delays neither heartbeats nor records.
///
/// A listener that panics receives no further events. The consumer continues.
pub trait RebalanceListener: Send + 'static {
    /// See [`GroupEvent::Granted`].
    fn granted(&mut self, _partitions: &[NamedPartition]) {}

    /// See [`GroupEvent::Revoked`].
    fn revoked(&mut self, _partitions: &[NamedPartition]) {}

    /// See [`GroupEvent::Lost`].
    fn lost(&mut self, _partitions: &[NamedPartition]) {}

    /// See [`GroupEvent::Reset`].
    fn reset(&mut self, _partition: &NamedPartition) {}

    /// See [`GroupEvent::Fenced`].
    fn fenced(&mut self, _partition: &NamedPartition, _error: &ClientError) {}

    /// Called for every event, including those above.
    fn event(&mut self, _event: &GroupEvent) {}
}

/// Passes events to a listener until the consumer ends.
pub(super) async fn listen(events: GroupEvents, mut listener: impl RebalanceListener) {
    while let Some(event) = events.next().await {
        match &event {
            GroupEvent::Granted(partitions) => listener.granted(partitions),
            GroupEvent::Revoked(partitions) => listener.revoked(partitions),
            GroupEvent::Lost(partitions) => listener.lost(partitions),
            GroupEvent::Reset(partition) => listener.reset(partition),
            GroupEvent::Fenced { partition, error } => listener.fenced(partition, error),
            _ => {}
        }
        listener.event(&event);
    }
}

/// Unread events.
#[derive(Debug, Default)]
pub(super) struct EventQueue {
    group: Arc<str>,
    state: Mutex<Queue>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    events: VecDeque<GroupEvent>,
    missed: u64,
    ended: bool,
}

impl Queue {
    fn pop(&mut self) -> Option<GroupEvent> {
        match std::mem::take(&mut self.missed) {
            0 => self.events.pop_front(),
            missed => Some(GroupEvent::Missed(missed)),
        }
    }
}

impl EventQueue {
    pub(super) fn new(group: Arc<str>) -> Self {
        Self { group, ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, event: GroupEvent) {
        tracing::info!(group = %self.group, "{event}");
        let mut state = self.lock();
        if state.events.len() >= limits::EVENTS_MAX {
            state.events.pop_front();
            state.missed += 1;
        }
        state.events.push_back(event);
        drop(state);
        self.changed.notify_waiters();
    }

    pub(super) fn end(&self) {
        self.lock().ended = true;
        self.changed.notify_waiters();
    }
}
