//! The listener for clients of Azure Storage Queue, in its REST protocol.
//!
//! An Azure queue is the queue with its name, and putting a message stores a record in the topic
//! with that name. `docs/use/azure.md` lists the differences from the original service.

mod call;
mod dialect;
mod document;
mod error;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod limits;
mod message;
mod messages;
mod operation;
mod policies;
mod queues;
mod server;
mod service;
mod shared_access;
mod signature;
mod target;
mod update;

pub use dialect::Labels;
pub use server::serve;
