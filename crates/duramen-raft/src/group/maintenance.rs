//! A replica's background work besides Raft: writes checkpoints, trims the log and releases memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Semaphore;

use super::RaftHandle;
use crate::limits;
use crate::replica::Replica;

/// Does the pending work each time it is woken, until Raft has stopped.
pub(super) async fn maintain(replica: Arc<Replica>, raft: RaftHandle, upkeep: Arc<Semaphore>) {
    loop {
        replica.wake.notified().await;
        let working = Arc::clone(&replica);
        let permit = Arc::clone(&upkeep).acquire_owned().await;
        let work = move || {
            let _permit = permit;
            if working.is_to_shed.swap(false, Ordering::Relaxed) {
                working.log.shed();
            }
            working.log_inbox.clear_if_passed(&working);
            (working.save_checkpoints(), working.trim())
        };
        let (saved, trimmed) = replica.env.tasks.blocking("group-maintenance", work).await;
        if let Err(error) = saved {
            tracing::warn!(group = %replica.group, %error, "could not write a checkpoint");
        }
        if let Err(error) = trimmed {
            tracing::warn!(group = %replica.group, %error, "could not trim the log yet");
            tokio::time::sleep(limits::NO_ROOM_WAIT).await;
            replica.wake.notify_one();
        }
        let is_due = replica.is_snapshot_due.swap(false, Ordering::Relaxed);
        if (is_due || replica.snapshot_target().is_some())
            && raft.trigger().snapshot().await.is_err()
        {
            return;
        }
    }
}
