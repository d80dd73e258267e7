//! Tests queues on clusters of real processes.
//!
//! `DURAMEN_PROGRAM` selects another program to test, such as a release build.

#[path = "queues/command_line.rs"]
mod command_line;
#[path = "queues/delivery.rs"]
mod delivery;
#[path = "queues/load.rs"]
mod load;
#[path = "queues/worker.rs"]
mod worker;

use std::path::PathBuf;

/// Returns the path of the program under test.
fn program() -> PathBuf {
    std::env::var_os("DURAMEN_PROGRAM")
        .map_or_else(|| env!("CARGO_BIN_EXE_duramen-under-test").into(), PathBuf::from)
}
