//! The work of each kind of link.

mod inlet;
mod intake;
mod receiver;
mod requests;
mod sender;
mod session;

pub(crate) use self::inlet::Inlet;
