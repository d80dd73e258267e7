//! Keeps this node's replicas as the metadata wants them: created, open, sound and with room.

pub(crate) mod disk;
mod initialize;
pub(crate) mod reconcile;
mod repair;
pub(crate) mod replace;
pub(crate) mod scrub;
