//! Slows the restore of tiered topics to the speed of their uploads, so that other topics keep most
//! of the free space on every node.

use std::collections::BTreeMap;

use duramen_metadata::{NodeReport, State};
use duramen_node::{RESTORED_SEGMENT_BYTES, is_restored_through_tier, reports};
use duramen_types::{NodeId, TopicPartition};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::limits;
use crate::log::fetch::PartitionName;

/// Admits the restored batches of the partitions that this node leads.
#[derive(Debug, Default)]
pub(super) struct Pace(Mutex<Disks>);

#[derive(Debug, Default)]
struct Disks {
    asked_at: Option<Instant>,
    rooms: BTreeMap<NodeId, Room>,
}

#[derive(Debug)]
struct Room {
    /// Free bytes above the reserve.
    free: u64,
    /// Bytes that this node may send there until the next report.
    share: u64,
}

impl Pace {
    /// Waits briefly until the replicas of a tiered partition have room for batches.
    pub(super) async fn admit(
        &self,
        local: &ServingNode,
        name: &PartitionName,
        bytes: u64,
    ) -> Result<(), BrokerError> {
        let found = local.find_for_clients(&name.topic, name.topic_id, name.partition)?;
        let Some(tier) = found.topic.tier().filter(|_| found.topic.is_restoring_with_uploads())
        else {
            return Ok(());
        };
        let handle = local.led(&found)?;
        let partition = found.topic.partition(name.partition);
        let nodes: Vec<_> =
            partition.iter().flat_map(|it| it.members()).map(|it| it.node).collect();
        let started = Instant::now();
        while started.elapsed() < limits::RESTORE_ROOM_WAIT {
            let mut disks = self.0.lock().await;
            disks.refresh(local).await;
            let segments = handle.group.segments();
            let is_drained = !segments.iter().any(|it| it.sealed && it.end_offset > it.base_offset);
            if disks.take(&nodes, bytes, is_drained || tier.is_paused) {
                return Ok(());
            }
            drop(disks);
            sleep(limits::RESTORE_REPORT_INTERVAL).await;
        }
        let advice = if tier.is_paused {
            "set remote.log.copy.disable=false for the topic"
        } else {
            "see `duramen topic describe`"
        };
        let reason = format!("the restore waits for uploads to free the disks: {advice}");
        Err(BrokerError::Tier { reason })
    }
}

impl Disks {
    async fn refresh(&mut self, local: &ServingNode) {
        if self.asked_at.is_some_and(|at| at.elapsed() < limits::RESTORE_REPORT_INTERVAL) {
            return;
        }
        let reports = reports::collect(local).await.0;
        let state = local.metadata().state();
        let leaders = reports.len() as u64;
        // Like any write, a restore continues without a minority that is down or full.
        let usable = reports.iter().filter(|(_, report)| report.room_bytes > 0);
        let rooms = usable.map(|(node, report)| {
            let allowed = limits::RESTORE_HELD_BYTES_MAX.min(report.room_bytes / 2);
            let share = allowed.saturating_sub(held_bytes(&state, report)) / leaders;
            (*node, Room { free: report.room_bytes, share })
        });
        self.rooms = rooms.collect();
        self.asked_at = Some(Instant::now());
    }

    /// Charges the nodes if all have room. A drained or paused partition is exempt from the shares,
    /// because it has no upload to wait for.
    fn take(&mut self, nodes: &[NodeId], bytes: u64, is_exempt: bool) -> bool {
        let all_steps = bytes.saturating_mul(limits::RESTORE_STEPS_IN_PARALLEL as u64);
        let fits = |room: &Room| room.share >= bytes || (is_exempt && room.free >= all_steps);
        if !nodes.iter().filter_map(|node| self.rooms.get(node)).all(fits) {
            return false;
        }
        for (_, room) in self.rooms.iter_mut().filter(|(node, _)| nodes.contains(node)) {
            room.share = room.share.saturating_sub(bytes);
            room.free = room.free.saturating_sub(bytes);
        }
        true
    }
}

/// Estimates the restored bytes that will leave a disk. The active segments stay.
fn held_bytes(state: &State, report: &NodeReport) -> u64 {
    let is_passing = |id: &TopicPartition| {
        state.topic_by_id(id.topic).is_some_and(|it| is_restored_through_tier(it))
    };
    let passing = report.replicas.iter().filter(|(id, _)| is_passing(id));
    let sealed = passing.map(|(_, load)| load.bytes.saturating_sub(RESTORED_SEGMENT_BYTES));
    sealed.fold(0, u64::saturating_add)
}
