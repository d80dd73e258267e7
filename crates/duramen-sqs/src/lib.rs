//! The listener for clients of Amazon SQS, in its JSON protocol, and of Amazon SNS.
//!
//! An SQS queue is the queue with its name, and sending stores a record in the topic with that name.
//! Attributes for which queues have no setting are labels. `docs/use/sqs.md` lists the differences.

mod attributes;
mod call;
mod dialect;
mod error;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod limits;
mod message;
mod moves;
mod permissions;
mod policies;
mod queues;
mod receive;
mod send;
mod server;
mod signature;
mod sns;

pub use dialect::Labels;
pub use server::serve;
