//! Passes a leader's entries to openraft, within the node's memory for received entries.
//!
//! The link limits the requests that wait for their response, and the log counts the entries that
//! wait for the disk. But while openraft waits for a hanging disk, its queue keeps even the requests
//! that have timed out, and the leader sends them again. They are counted here.

use openraft::raft::{AppendEntriesRequest, AppendResult};

use super::RaftGroup;
use crate::DiskRoom;
use crate::types::{GroupId, TypeConfig};

/// Requests up to this size need no memory of the node, so that leaders and members can change.
const UNCOUNTED_BYTES: u64 = 16 << 10;

impl RaftGroup {
    /// Returns openraft's response, or the reason why the request was refused.
    pub(crate) async fn append_entries(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, String> {
        let frames = request.entries.iter().filter_map(|entry| entry.frame.as_ref());
        let bytes: u64 = frames.map(|frame| frame.payload.len() as u64).sum();
        let is_counted = bytes > UNCOUNTED_BYTES && self.id() != GroupId::Metadata;
        // On a full disk, memory becomes free only after the entries that trim the log.
        let has_room = self.condition.borrow().room == DiskRoom::Enough;
        if is_counted && has_room && self.log_memory().received.is_exceeded() {
            return Err("too many entries wait for the disk".to_owned());
        }
        let mut unanswered = Unanswered { group: self, bytes: is_counted.then_some(bytes) };
        let response = self.raft().append_entries(request).await;
        unanswered.bytes.take();
        response.map_err(|error| error.to_string())
    }
}

/// When it is dropped, counts the bytes of a request until the request has left openraft's queue.
struct Unanswered<'a> {
    group: &'a RaftGroup,
    bytes: Option<u64>,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let Some(bytes) = self.bytes else { return };
        let counted = self.group.log_memory().received.count(bytes);
        let raft = self.group.raft().clone();
        let waiting = async move {
            // This call passes through the same queue, and fails when the replica stops.
            drop(raft.with_raft_state(|_| ()).await);
            drop(counted);
        };
        self.group.replica.env.tasks.request("abandoned-append", waiting).detach();
    }
}
