//! The commands, with one module for each.

pub(crate) mod acl;
pub(crate) mod bench;
pub(crate) mod certs;
pub(crate) mod cluster;
pub(crate) mod consume;
pub(crate) mod dev;
pub(crate) mod dlq;
pub(crate) mod dump;
pub(crate) mod group;
pub(crate) mod import;
pub(crate) mod produce;
pub(crate) mod queue;
pub(crate) mod quota;
pub(crate) mod replay;
pub(crate) mod topic;
pub(crate) mod user;
pub(crate) mod verify;
