//! Reads the files of a state machine without changing them.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Disk;
use duramen_log::{FrameKind, verify_dir};

use crate::entry;
use crate::types::SnapshotFile;

/// Passes each readable command in a replica's directory to `on_command`, committed or not. Returns
/// the state in the replica's snapshot, unless that is missing or damaged.
pub fn read_state_machine(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    on_command: &mut dyn FnMut(&[u8]),
) -> Option<Bytes> {
    let report = verify_dir(disk, dir, &mut |frame| {
        if frame.header.kind == FrameKind::Internal(entry::COMMAND) {
            on_command(frame.payload);
        }
    });
    let snapshot = SnapshotFile::load(disk.as_ref(), dir, report.ok()?.identity).ok()??;
    Some(snapshot.state)
}
