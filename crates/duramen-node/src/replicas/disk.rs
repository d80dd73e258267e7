//! Watches the free disk space, so that leaders reject records before the disk is full.

use duramen_raft::{DiskRoom, keep_spare, release_spare};

use crate::limits;
use crate::local_node::LocalNode;

/// Never returns.
pub(crate) async fn run(local: &LocalNode) {
    tokio::join!(watch(local), hand_over(local));
}

/// Determines the free space and informs the replicas and the other nodes.
async fn watch(local: &LocalNode) {
    let mut interval = tokio::time::interval(limits::DISK_INTERVAL);
    let reserve = local.options.disk_reserve_bytes;
    loop {
        interval.tick().await;
        let (disk, dir) = (local.env.disk.clone(), local.options.dir.clone());
        let looking = move || {
            let free = release_spare(&*disk, &dir, reserve)?;
            if DiskRoom::of(free, reserve) == DiskRoom::Enough {
                keep_spare(&*disk, &dir, reserve)?;
            }
            Ok::<_, std::io::Error>(free)
        };
        match local.env.tasks.blocking("disk-space", looking).await {
            Ok(free) => {
                crate::metrics::disk_free(free);
                local.free_space.record(local.env.clock.monotonic(), free);
                let (before, room) = (local.host.disk_room(), DiskRoom::of(free, reserve));
                local.host.set_disk_room(room);
                if room != before {
                    log_change(room, free, reserve);
                }
            }
            Err(error) => tracing::warn!(%error, "could not determine the free disk space"),
        }
    }
}

fn log_change(room: DiskRoom, free_bytes: u64, reserve_bytes: u64) {
    if room == DiskRoom::Enough {
        tracing::info!(free_bytes, "the disk has space again: this node accepts records");
    } else {
        tracing::warn!(
            free_bytes,
            reserve_bytes,
            "the disk is nearly full: this node rejects records. Free space or lower the retention"
        );
    }
}

/// While this node is short of space, transfers the leadership of its partitions to replicas that
/// can accept records.
async fn hand_over(local: &LocalNode) {
    let mut interval = tokio::time::interval(limits::DISK_HAND_OVER_INTERVAL);
    loop {
        interval.tick().await;
        if local.host.disk_room() == DiskRoom::Enough {
            continue;
        }
        for (id, handle) in local.replicas.all() {
            let is_internal = {
                let state = local.metadata().state();
                state.topic_by_id(id.topic).is_none_or(|topic| topic.is_internal())
            };
            let successor = local.host.successor_with_room(&handle.group);
            let Some(to) = successor.filter(|_| !is_internal) else { continue };
            match handle.group.transfer_leader(to).await {
                Ok(()) => tracing::info!(partition = %id, %to, "disk full: transferred leadership"),
                Err(error) => {
                    tracing::info!(partition = %id, %error, "could not transfer the leadership");
                }
            }
        }
    }
}
