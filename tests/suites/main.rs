//! The suites, in one program, because each program is linked with the whole workspace.
//!
//! `security` is a program of its own: it reads the log of its process.

mod chaos;
mod cluster;
mod compaction;
mod different_nodes;
mod disk;
mod full_disks;
mod fuzz;
mod groups;
mod hostile;
mod kafka;
mod pipeline;
mod powercut;
mod queues;
mod replacement;
mod simulation;
mod stale_metadata;
mod tier;

use std::path::PathBuf;

/// Returns the program under test. `DURAMEN_PROGRAM` selects another one, such as a release build.
fn program() -> PathBuf {
    std::env::var_os("DURAMEN_PROGRAM")
        .map_or_else(|| env!("CARGO_BIN_EXE_duramen-under-test").into(), PathBuf::from)
}
