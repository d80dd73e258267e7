//! The virtual hosts, exchanges, bindings and policies of AMQP, as a pure state machine.
//!
//! The [`Topology`] is part of the metadata. All names in it are [full names](names), so routing
//! knows nothing of virtual hosts. Below feature level 9, it is stored in [`labels`].

mod change;
mod exchange;
mod format;
pub mod hashing;
pub mod labels;
pub mod limits;
pub mod names;
mod patterns;
mod policy;
#[cfg(test)]
mod tests;
mod topology;

pub use change::{Binding, Change, Declaration, Destination, ExchangeType, TopologyError};
pub use exchange::{Bindings, Exchange};
pub use policy::{ApplyTo, Policies, Policy, PolicyId, PolicyRole};
pub use topology::Topology;
