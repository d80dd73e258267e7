//! Tests power failures of real processes: the disk that loses unsynced writes, and clusters on
//! such disks.
//!
//! If FUSE disks cannot be mounted, all tests are skipped with a message. `DURAMEN_POWERCUT_ROUNDS`
//! makes the cluster tests longer. `DURAMEN_PROGRAM` selects another program to test, such as a
//! release build.

mod cluster;
mod disk;

use duramen_tests::faultfs::FaultFs;
use duramen_tests::processes::say;

/// Returns whether FUSE disks can be mounted. Prints a message if not.
fn can_mount(test: &str) -> bool {
    match FaultFs::available() {
        Ok(()) => true,
        Err(reason) => {
            say(format_args!("SKIPPED {test}: {reason}"));
            false
        }
    }
}
