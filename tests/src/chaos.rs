//! Tests clusters of real processes under faults. The checker verifies the histories of all
//! clients.
//!
//! A [`run`](campaign::run) consists of rounds. In each round, a [`Nemesis`] injects a fault into
//! a [`Testbed`] of nodes under load and then removes it. All partitions must then work again
//! within a limited time. Occasionally, and at the end, all records are read from the beginning and
//! checked, including the files on disk. There are also [`scenarios`], which repeat the failures of
//! other systems.

mod audit;
pub mod campaign;
mod disk;
mod inject;
mod links;
mod load;
pub mod namespaces;
mod nemesis;
mod observer;
mod reader;
pub mod scenarios;
mod tally;
mod testbed;

pub use audit::{Audit, audit};
pub use disk::{NodeDisk, SmallDisk};
pub use inject::{ActiveFault, inject};
pub use links::{Link, Links};
pub use load::LOAD;
pub use nemesis::Nemesis;
pub use tally::Tally;
pub use testbed::{Disks, Network, Testbed, TestbedOptions};
