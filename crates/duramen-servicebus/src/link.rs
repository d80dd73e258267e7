//! The work of each kind of link.

mod holding;
mod inlet;
mod intake;
mod publisher;
mod receiver;
mod requests;
mod sender;
mod session;

pub(crate) use self::inlet::Inlet;
