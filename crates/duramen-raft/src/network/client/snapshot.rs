//! Sends a snapshot to a replica that cannot catch up by appends.

use std::sync::Arc;

use bytes::Bytes;
use duramen_env::rare::Rare;
use duramen_proto::internal as pb;
use duramen_types::{FeatureLevel, LogIndex};
use openraft::errors::{RPCError, Unreachable};

use super::{GroupNetwork, accepted, failed, unreachable};
use crate::limits;
use crate::log_transfer::{LogPart, LogTransferError};
use crate::network::feed::Feed;
use crate::network::link::Link;
use crate::network::window::Turn;
use crate::state_transfer::{StateId, StatePart, install_timeout};
use crate::types::{LogId, Snapshot, TypeConfig, Vote, end_of};
use crate::wire;

impl GroupNetwork {
    /// Sends a snapshot. Its records and a large state are sent in parts, before the rest.
    pub(super) async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<pb::raft_reply::Reply, RPCError<TypeConfig>> {
        let link = self.wait_for_link().await?;
        let feed = Feed::new(Arc::clone(&link), self.target.to);
        let (meta, mut file) = (snapshot.meta, snapshot.snapshot);
        let mut sent = None;
        if let Some(last) = meta.last_log_id.filter(|_| file.keeps_records) {
            self.send_records(&link, &feed, vote, last).await?;
        }
        let level = self.link(pb::LinkClass::Urgent)?.level().unwrap_or(FeatureLevel::BASE);
        if file.state.len() > link.scale().size(whole_state_bytes(level)) {
            let state = std::mem::take(&mut file.state);
            let bytes = state.len() as u64;
            let id = StateId { vote, last: meta.last_log_id, bytes };
            sent = Some(pb::SentState {
                bytes,
                crc32: self.send_state(&link, &feed, id, &state).await?,
            });
        }
        let mut turn = None;
        if file.state.len() > feed.small_bytes() {
            turn = Some(feed.snapshot_turn(&self.replica).await);
        }
        let call = pb::raft_call::Call::Snapshot(pb::SnapshotCall {
            vote: Some(wire::vote_to_wire(&vote)),
            last_log_id: meta.last_log_id.map(wire::log_id_to_wire),
            membership: Some(wire::membership_to_wire(&meta.last_membership)),
            data: file.encode(),
            sent,
        });
        match turn {
            Some(turn) => self.call_in_turn(&link, call, turn).await,
            None => {
                let timeout = install_timeout(sent.map_or(0, |sent| sent.bytes));
                self.call_on(pb::LinkClass::Urgent, call, timeout).await
            }
        }
    }

    /// Sends a call over the bulk link. It fails if the link makes no progress.
    async fn call_in_turn(
        &self,
        link: &Link,
        call: pb::raft_call::Call,
        mut turn: Turn,
    ) -> Result<pb::raft_reply::Reply, RPCError<TypeConfig>> {
        turn.fill(call.encoded_len());
        accepted(link.call(self.target.address(), call, Some(turn)).await.map_err(failed)?)
    }

    /// Sends a state in parts, starting with the first one that the replica lacks. Returns the
    /// checksum of the whole state.
    async fn send_state(
        &self,
        link: &Link,
        feed: &Feed,
        id: StateId,
        state: &Bytes,
    ) -> Result<u32, RPCError<TypeConfig>> {
        Rare::StateIsSentInParts.reach();
        let mut crc = crc32fast::Hasher::new();
        let (mut position, mut wanted) = (0, 0);
        while position < state.len() {
            let end = state.len().min(position + link.scale().size(limits::SNAPSHOT_PART_BYTES));
            let data = state.slice(position..end);
            crc.update(&data);
            if wanted < end as u64 {
                let part = StatePart { state: id, position: position as u64, data };
                let call = pb::raft_call::Call::SnapshotPart(part.to_wire());
                let turn = feed.snapshot_turn(&self.replica).await;
                let reply = self.call_in_turn(link, call, turn).await?;
                let pb::raft_reply::Reply::SnapshotPart(reply) = reply else {
                    return Err(unreachable("the replica sent an unexpected response"));
                };
                wanted = reply.next_position;
                if wanted < end as u64 {
                    return Err(unreachable("the replica lost the parts of a state"));
                }
            } else {
                // The replica has this part from an earlier attempt.
                tokio::task::yield_now().await;
            }
            position = end;
        }
        Ok(crc.finalize())
    }

    /// Sends the frames up to a snapshot's last entry, starting with the first one that the replica
    /// lacks.
    async fn send_records(
        &self,
        link: &Link,
        feed: &Feed,
        vote: Vote,
        last: LogId,
    ) -> Result<(), RPCError<TypeConfig>> {
        Rare::SnapshotCarriesRecords.reach();
        let mut next = None;
        while next < Some(end_of(last)) {
            let _listed =
                link.backlogs().list(&self.replica, self.target.to, next.unwrap_or_default());
            let turn = feed.snapshot_turn(&self.replica).await;
            let replica = Arc::clone(&self.replica);
            let reading = move || LogPart::read(&replica, vote, last, next);
            let part = self.replica.env.tasks.blocking("log-part", reading).await;
            let part = part.map_err(|error| {
                if let LogTransferError::Log(error) = &error {
                    self.replica.note_if_corrupt(error);
                }
                RPCError::Unreachable(Unreachable::new(&error))
            })?;
            let call = pb::raft_call::Call::LogPart(part.to_wire());
            let reply = self.call_in_turn(link, call, turn).await?;
            let pb::raft_reply::Reply::LogPart(reply) = reply else {
                return Err(unreachable("the replica sent an unexpected response"));
            };
            if next.replace(LogIndex::new(reply.next_index)) >= next {
                return Err(unreachable("the replica lost the parts of a log"));
            }
        }
        Ok(())
    }
}

/// The largest state that is sent in one message to a node with this feature level. Nodes of an
/// earlier version do not accept parts.
fn whole_state_bytes(level: FeatureLevel) -> usize {
    if level >= FeatureLevel::ONE { limits::SNAPSHOT_PART_BYTES } else { limits::ENTRY_BYTES_MAX }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_an_earlier_version_get_a_state_in_one_message() {
        assert_eq!(whole_state_bytes(FeatureLevel::BASE), limits::ENTRY_BYTES_MAX);
        assert_eq!(whole_state_bytes(FeatureLevel::ONE), limits::SNAPSHOT_PART_BYTES);
    }
}
