//! The life of a cluster, with real processes: it grows from one node to five, loses machines for
//! good, gets new addresses, shrinks and restarts as a whole, while clients use it.
//!
//! Each round has one [`Event`]. After it, all partitions must have all of their replicas again,
//! the consumer group must process every record, every group must have its last committed offset,
//! and no acknowledged record may be missing. The operator only runs `duramen topic alter
//! --replicas` and `duramen node remove`. Nothing is repaired by hand.

mod event;
mod machines;
mod offsets;
mod reader;
mod run;

pub use event::Event;
pub use machines::Machines;
pub use run::{LifeOptions, run};

/// The topic that the clients use.
const TOPIC: &str = "life";

/// Number of its partitions.
const PARTITIONS: u32 = 4;
