//! The messages of all supported APIs, in the versions of [`crate::api`].

mod cluster;
mod configs;
mod consumer;
mod groups;
mod members;
mod records;
mod security;
mod share;
mod topics;
mod transactions;

pub(crate) use cluster::*;
pub(crate) use configs::*;
pub(crate) use consumer::*;
pub(crate) use groups::*;
pub(crate) use members::*;
pub(crate) use records::*;
pub(crate) use security::*;
pub(crate) use share::*;
pub(crate) use topics::*;
pub(crate) use transactions::*;
