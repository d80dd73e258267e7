//! Tests power failures of real processes: the disk that loses unsynced writes, and clusters on
//! such disks.
//!
//! `DURAMEN_POWERCUT_ROUNDS` makes the cluster tests longer. `DURAMEN_PROGRAM` selects another
//! program to test, such as a release build.

mod cluster;
mod disk;
