//! Queues. Their definitions are in the metadata. The leader of each partition runs the dispatcher
//! of `duramen-queue` in an [`actor`]. Any node accepts calls and asks the leaders.

mod actor;
mod admin;
mod admitted;
mod background;
mod backlog;
pub(crate) mod carry;
mod consumers;
mod format;
mod history;
mod inspect;
mod jobs;
mod leader;
mod lease;
mod memory;
pub(crate) mod next_starts;
mod outputs;
pub(crate) mod own_topic;
pub(crate) mod owners;
pub(crate) mod permissions;
mod receive;
mod request;
mod resend;
mod route_changes;
mod routes;
mod sessions;
pub(crate) mod settle;
pub(crate) mod shared;
mod single;
mod sources;
mod view;

use std::sync::Arc;

use self::memory::InMemory;
use self::shared::NodeQueues;
use crate::access::gate::Gate;
use crate::compute::ComputeSlots;
use crate::limits;
use crate::log::Log;
use crate::topics::Topics;

pub use self::admin::{QueueDefinition, QueueEdit};
pub use self::format::Receipt;
pub use self::inspect::{Explained, PeekPage, PeekRequest};
pub use self::jobs::{JobRequest, StartedJob};
pub use self::lease::{ReceiveRequest, Received};
pub use self::owners::DeadLetterReport;
pub use self::receive::{hashed_id, random_id};
pub use self::routes::{NewRuleLanguage, Readdress, RuleLanguage};
pub use self::sessions::HeldSession;
pub use self::settle::OutputTopic;
pub use self::sources::{MessageId, Source};

/// Defines queues, and delivers and settles their messages. Clones share their state.
#[derive(Clone, Debug)]
pub struct Queues {
    gate: Arc<Gate>,
    log: Arc<Log>,
    topics: Arc<Topics>,
    shared: Arc<NodeQueues>,
    in_memory: Arc<InMemory>,
    history: Arc<history::History>,
    rules: Option<Arc<dyn RuleLanguage>>,
    /// Limits how many dispatchers read and decompress at the same time.
    rounds: Arc<ComputeSlots>,
}

impl Queues {
    pub(crate) fn new(
        gate: Arc<Gate>,
        log: Arc<Log>,
        topics: Arc<Topics>,
        rules: Option<NewRuleLanguage>,
    ) -> Self {
        let rounds = ComputeSlots::new(gate.env.tasks.clone(), limits::ROUNDS_IN_PARALLEL);
        Self {
            rules: rules.map(|new| new(&gate.env)),
            shared: Arc::new(NodeQueues::new(gate.options.memory)),
            gate,
            log,
            topics,
            in_memory: Arc::default(),
            history: Arc::default(),
            rounds: Arc::new(rounds),
        }
    }
}
