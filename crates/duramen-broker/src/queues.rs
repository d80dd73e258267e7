//! Queues. Their definitions are in the metadata. The leader of each partition runs the dispatcher
//! of `duramen-queue` in an [`actor`]. Any node accepts calls and asks the leaders.

mod actor;
mod admin;
mod admitted;
mod background;
mod backlog;
mod before_finalize;
mod busy;
pub(crate) mod carry;
mod census;
mod clients;
mod commit;
mod consumers;
mod copies;
mod courier;
mod cycles;
mod delays;
mod format;
mod history;
mod inspect;
mod jobs;
mod known;
mod leader;
mod lease;
mod letters;
mod lifetime;
mod memory;
pub(crate) mod next_starts;
mod outputs;
pub(crate) mod own_topic;
pub(crate) mod owners;
pub(crate) mod permissions;
mod policies;
mod rates;
mod reaper;
mod receive;
mod removal;
mod request;
mod resend;
mod retired;
mod route_changes;
mod routes;
mod rule_settings;
mod search;
mod sessions;
pub(crate) mod settle;
pub(crate) mod shared;
mod shown_settings;
mod since;
mod single;
mod sources;
mod streams;
mod view;

use std::sync::Arc;

use duramen_metadata::Refusal;
use duramen_net::ClientMemory;
use duramen_queue::QueueError;

use self::memory::InMemory;
use self::shared::NodeQueues;
use crate::access::gate::Gate;
use crate::compute::ComputeSlots;
use crate::dialect::Dialects;
use crate::error::BrokerError;
use crate::exchanges::Exchanges;
use crate::limits;
use crate::log::Log;
use crate::topics::Topics;

pub use self::admin::{QueueDefinition, QueueEdit};
pub use self::copies::{Copies, Recipient, Terms};
pub use self::format::Receipt;
pub use self::inspect::{Explained, PeekPage, PeekRequest};
pub use self::jobs::{JobRequest, StartedJob};
pub use self::lease::{ReceiveRequest, Received};
pub use self::letters::{DeadLetter, Envelope, ExchangeFormat};
pub use self::lifetime::{Counted, Taking};
pub use self::owners::DeadLetterReport;
pub use self::policies::follows_policies;
pub use self::routes::{NewRuleLanguage, Readdress, RuleLanguage};
pub use self::sessions::HeldSession;
pub use self::settle::OutputTopic;
pub use self::shown_settings::ShownSetting;
pub use self::sources::{MessageId, Source};

/// Defines queues, and delivers and settles their messages. Clones share their state.
#[derive(Clone, Debug)]
pub struct Queues {
    gate: Arc<Gate>,
    log: Arc<Log>,
    topics: Arc<Topics>,
    exchanges: Arc<Exchanges>,
    client_memory: Arc<ClientMemory>,
    shared: Arc<NodeQueues>,
    clients: Arc<clients::Clients>,
    absences: Arc<census::Absences>,
    usage_locks: Arc<before_finalize::UsageLocks>,
    couriers: Arc<courier::Couriers>,
    formats: Formats,
    in_memory: Arc<InMemory>,
    history: Arc<history::History>,
    rules: Option<Arc<dyn RuleLanguage>>,
    /// Limits how many dispatchers read and decompress at the same time.
    rounds: Arc<ComputeSlots>,
}

/// What a node needs to know about the stored data of listeners, even if it runs none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Formats {
    /// Without this, no queue has rules.
    pub rules: Option<NewRuleLanguage>,
    /// Without this, dead letters do not reach their exchange.
    pub exchanges: Option<&'static dyn ExchangeFormat>,
    /// The labels of further protocols.
    pub dialects: Dialects,
}

impl Queues {
    pub(crate) fn new(
        gate: Arc<Gate>,
        log: Arc<Log>,
        topics: Arc<Topics>,
        exchanges: Arc<Exchanges>,
        client_memory: Arc<ClientMemory>,
        formats: Formats,
    ) -> Self {
        let rounds = ComputeSlots::new(gate.env.tasks.clone(), limits::ROUNDS_IN_PARALLEL);
        Self {
            rules: formats.rules.map(|new| new(&gate.env)),
            shared: Arc::new(NodeQueues::new(gate.options.memory)),
            gate,
            log,
            topics,
            exchanges,
            client_memory,
            formats,
            clients: Arc::default(),
            absences: Arc::default(),
            usage_locks: Arc::default(),
            couriers: Arc::default(),
            in_memory: Arc::default(),
            history: Arc::default(),
            rounds: Arc::new(rounds),
        }
    }
}

/// Whether a call has failed because its queue or its topic is gone.
const fn is_deleted(error: &BrokerError) -> bool {
    matches!(
        error,
        BrokerError::UnknownQueue { .. }
            | BrokerError::UnknownTopic { .. }
            | BrokerError::TopicReplaced { .. }
            | BrokerError::Queue(QueueError::UnknownLedger)
            | BrokerError::Refused(Refusal::UnknownQueue)
    )
}
