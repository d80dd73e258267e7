//! Estimates what the replicas behind one link have yet to copy.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use duramen_env::panics::lock;
use duramen_proto::internal as pb;
use duramen_types::{LogIndex, NodeId, ReplicaId};

use crate::replica::Replica;
use crate::types::GroupId;

/// The replicas that are catching up over a link.
#[derive(Default)]
pub(super) struct Backlogs(Mutex<BTreeMap<(GroupId, ReplicaId), Position>>);

#[derive(Clone)]
struct Position {
    leader: Weak<Replica>,
    next: LogIndex,
}

/// Keeps a follower among the [`Backlogs`] until it is dropped.
pub(super) struct Listed {
    backlogs: Arc<Backlogs>,
    key: (GroupId, ReplicaId),
}

impl Backlogs {
    /// Lists a follower that lacks the entries from `next` on.
    pub(super) fn list(
        self: &Arc<Self>,
        leader: &Arc<Replica>,
        follower: ReplicaId,
        next: LogIndex,
    ) -> Listed {
        let key = (leader.group, follower);
        lock(&self.0).insert(key, Position { leader: Arc::downgrade(leader), next });
        Listed { backlogs: Arc::clone(self), key }
    }

    /// Adds up the listed followers, which are on `node`.
    pub(super) fn sum(&self, node: NodeId) -> pb::Backlog {
        let mut sum = pb::Backlog { node_id: node.get(), bytes: 0, voter_bytes: 0 };
        let positions = lock(&self.0).clone();
        for ((_, follower), Position { leader, next }) in positions {
            let Some(leader) = leader.upgrade() else { continue };
            let bytes = leader.log.bytes_from(next);
            sum.bytes += bytes;
            let is_voter = leader.lock_tracker(|tracker| {
                tracker.membership.membership().voter_ids().any(|id| id == follower.get())
            });
            if is_voter {
                sum.voter_bytes += bytes;
            }
        }
        sum
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        lock(&self.backlogs.0).remove(&self.key);
    }
}
