//! Starts, kills, pauses, restarts and inspects clusters of real processes on loopback.
//!
//! A [`Cluster`] owns its processes and its directory. Dropping it kills the processes and prints
//! the nodes' logs, unless the test has called [`passed`](Cluster::passed). Tests do not wait for a
//! fixed time: [`eventually`] repeats a check until it succeeds or a deadline has passed.

mod cluster;
mod damage;
mod history;
mod http;
mod load;
mod member;
mod node;
mod ports;
mod retry;
mod tool;
mod wire;

use std::io::Write as _;

pub use cluster::Cluster;
pub use damage::{append_garbage, flip_bit, segments};
pub use duramen_checker::{Fate, Placed};
pub use http::{get, request};
pub use load::{Load, LoadOptions};
pub use member::{Member, coordinator};
pub use node::Node;
pub use ports::{NodeAddresses, distinct_addresses, free_addresses};
pub use retry::{DEADLINE, eventually};
pub use tool::{Finding, Output, Tool, Verified};
pub use wire::{Wire, refused};

/// Any failure of a test.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The result of a step of a test.
pub type Outcome<T = ()> = Result<T, Failure>;

/// Prints to stderr, even if the test harness captures the output.
pub fn say(text: impl std::fmt::Display) {
    drop(writeln!(std::io::stderr().lock(), "{text}"));
}

/// Returns the size of a test from an environment variable, or the small default.
#[must_use]
pub fn size(variable: &str, small: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(small)
}
