//! Queues. Their definitions are in the metadata. The leader of each partition runs the dispatcher
//! of `duramen-queue` in an [`actor`]. Any node accepts calls and asks the leaders.

pub(crate) mod actor;
mod admin;
pub(crate) mod background;
mod format;
mod inspect;
mod jobs;
mod outputs;
mod own_topic;
pub(crate) mod owners;
mod polling;
mod receive;
mod request;
pub(crate) mod settle;
pub(crate) mod shared;
mod sources;
pub(crate) mod view;

pub use self::admin::{QueueDefinition, QueueEdit};
pub use self::format::Receipt;
pub use self::inspect::{Explained, PeekPage, PeekRequest};
pub use self::jobs::{JobRequest, StartedJob};
pub use self::own_topic::is_topic_of;
pub use self::owners::DeadLetterReport;
pub use self::polling::{hashed_id, random_id};
pub use self::receive::{ReceiveRequest, Received};
pub use self::settle::OutputTopic;
pub use self::sources::{MessageId, Source};
