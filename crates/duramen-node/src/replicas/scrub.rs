//! Continuously reads the logs of all replicas at a low rate, so that damage is found before a
//! reader encounters it.
//!
//! The first pass starts when a replica is opened, because sealed segments are not verified at that
//! time to keep restarts short. A replica with a damaged log is removed immediately.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use duramen_raft::RaftGroup;
use duramen_types::{ErrorKind, LogIndex, TopicPartition};
use tokio::time::Instant;

use crate::limits;
use crate::local_node::LocalNode;
use crate::local_node::scan::Scan;

/// The progress in an open replica.
struct Scrubbed {
    group: Weak<RaftGroup>,
    pass: Pass,
}

enum Pass {
    /// Entries that were appended after the start of the pass are left for the next one. They were
    /// verified when they were written, and would otherwise be read immediately afterwards.
    Reading {
        next: LogIndex,
        end: LogIndex,
    },
    Done(Instant),
}

impl Pass {
    fn to(end: LogIndex) -> Self {
        Self::Reading { next: LogIndex::ZERO, end }
    }
}

/// Runs forever.
pub(crate) async fn run(local: &LocalNode) {
    let mut scrubbed: BTreeMap<TopicPartition, Scrubbed> = BTreeMap::new();
    let mut scan = Scan::default();
    loop {
        let open = scan.next(local);
        if scrubbed.len() > local.replicas.count() {
            scrubbed.retain(|_, scrubbed| scrubbed.group.strong_count() > 0);
        }
        for (id, handle) in open {
            let group = &handle.group;
            let pass = pass_of(&mut scrubbed, id, group);
            if matches!(pass, Pass::Done(at) if at.elapsed() >= limits::SCRUB_INTERVAL) {
                *pass = Pass::to(group.log_end());
            }
            if let Pass::Reading { next, end } = pass
                && scrub(local, id, group, (next, *end)).await
            {
                *pass = Pass::Done(Instant::now());
            }
        }
        tokio::time::sleep(limits::SCRUB_POLL).await;
    }
}

/// Returns the state of a replica. If it is unknown, starts the first pass since the replica was
/// opened.
fn pass_of<'a>(
    scrubbed: &'a mut BTreeMap<TopicPartition, Scrubbed>,
    id: TopicPartition,
    group: &Arc<RaftGroup>,
) -> &'a mut Pass {
    let first =
        || Scrubbed { group: Arc::downgrade(group), pass: Pass::to(group.end_when_opened()) };
    let scrubbed = scrubbed.entry(id).or_insert_with(first);
    if !std::ptr::eq(scrubbed.group.as_ptr(), Arc::as_ptr(group)) {
        *scrubbed = first();
    }
    &mut scrubbed.pass
}

/// Reads the committed part of a replica. Returns whether it has reached the end.
async fn scrub(
    local: &LocalNode,
    id: TopicPartition,
    group: &RaftGroup,
    (next, end): (&mut LogIndex, LogIndex),
) -> bool {
    loop {
        match group.scrub(*next, end, limits::SCRUB_STEP_BYTES).await {
            Ok(Some(after)) if after == *next => return false,
            Ok(Some(after)) => *next = after,
            Ok(None) => return true,
            Err(error) => {
                if error.kind() == ErrorKind::Corrupt {
                    local.replicas.take_out(id, group.replica(), error.to_string());
                } else {
                    tracing::debug!(partition = %id, %error, "a scrub was cancelled");
                }
                return false;
            }
        }
        let pause = limits::SCRUB_STEP_BYTES.saturating_mul(1_000) / limits::SCRUB_BYTES_PER_SECOND;
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}
