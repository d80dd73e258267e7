//! Gives dispatchers the language of rules, and the topics to which their queues may write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use duramen_auth::QuotaKind;
use duramen_boxed::boxed;
use duramen_env::Env;
use duramen_env::panics::lock;
use duramen_metadata::{Queue, Settings, State, Topic};
use duramen_queue::{Candidate, Hop, Routes, Rule, Selected, Sponsor, Transfer, keys};
use duramen_record::PlainRecord;
use duramen_types::{FeatureLevel, PartitionId, TopicId, TopicPartition};

use super::sources::OpenQueue;
use super::view::View;
use super::{Queues, owners};

use crate::error::BrokerError;
use crate::labels::servicebus;
use crate::limits;
use crate::log::publish::destination;
use crate::parallel::in_parallel;

/// Partitions that a node remembers as prepared. Beyond that, it asks their leaders again.
const PREPARED_PARTITIONS: usize = 100_000;

/// Creates the [`RuleLanguage`] of a node.
pub type NewRuleLanguage = fn(&Env) -> Arc<dyn RuleLanguage>;

/// Makes a forwarded record what it would be if it had been sent to its destination.
pub type Readdress = Box<dyn Fn(&mut PlainRecord)>;

/// Knows how rules and the properties of messages are written. Every node needs the same one, even
/// without a listener, because any node may lead a partition.
pub trait RuleLanguage: std::fmt::Debug + Send + Sync {
    /// Whether a queue gets only the records that match one of its rules.
    fn has_rules(&self, queue: &Queue) -> bool;

    /// Returns these rules, ordered by name.
    fn rules_of(&self, queue: &Queue) -> Vec<Rule>;

    /// Checks a new rule.
    ///
    /// # Errors
    /// What is wrong with it.
    fn check(&self, rule: &Rule) -> Result<(), String>;

    /// Checks all rules of a queue that gets a new one.
    ///
    /// # Errors
    /// The limit that they exceed together.
    fn check_size(&self, rules: &[Rule]) -> Result<(), String>;

    /// Returns the stored form of a rule that a user has given with its name and its text.
    ///
    /// # Errors
    /// Why a queue with this name and these settings cannot have it.
    fn store(&self, queue: &str, settings: &Settings, rule: (&str, &str))
    -> Result<String, String>;

    /// Returns a stored rule as a text for [`Self::store`].
    fn show(&self, stored: &str) -> String;

    /// See [`Routes::select`].
    fn select(&self, topic: &Topic, candidate: &Candidate<'_>, work: &mut usize) -> Selected;

    /// Whether a message of a queue keeps the marks of its rules in another topic.
    fn keeps_marks(&self, queue: &str, topic: &str) -> bool;

    /// Removes the marks of rules, so that every queue examines the record.
    fn unmark(&self, record: &mut PlainRecord);

    /// Prepares to forward to a topic.
    fn open(&self, state: &State, topic: &Topic) -> Readdress;
}

impl Queues {
    /// Waits until the ledgers of the partitions for some records have their rules and forwarding. After an
    /// upgrade or a restore, these apply only to the records that are stored later.
    ///
    /// # Errors
    /// [`BrokerError`] if such a partition has no leader. A record without a key may go to any.
    #[boxed]
    pub async fn await_routing_of(
        &self,
        topic: &Topic,
        records: &[&PlainRecord],
    ) -> Result<(), BrokerError> {
        let mut ids = BTreeSet::new();
        if records.iter().all(|it| it.key.is_some()) {
            ids.extend(
                records.iter().map(|it| destination(topic).partition_for(it, PartitionId::ZERO)),
            );
        } else {
            ids.extend(
                topic
                    .partitions()
                    .map(|(partition, _)| TopicPartition { topic: topic.id, partition }),
            );
        }
        ids.retain(|id| !lock(&self.shared.prepared).contains(id));
        in_parallel(ids.into_iter().map(|id| self.await_routing(id))).await.into_iter().collect()
    }

    #[boxed]
    pub(super) async fn await_routing(&self, id: TopicPartition) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        if local.metadata().level() < FeatureLevel::FOURTEEN
            || lock(&self.shared.prepared).contains(&id)
        {
            return Ok(());
        }
        local.find_by_id(id)?.check_complete()?;
        let has_routing = |queue: &Queue| {
            keys::forward_topic(&queue.settings).is_some()
                || self.rules.as_ref().is_some_and(|it| it.has_rules(queue))
        };
        let name = local
            .metadata()
            .state()
            .queues()
            .of_topic(id.topic)
            .find(|(_, it)| has_routing(it))
            .map(|(_, it)| it.name.clone());
        if let Some(name) = name {
            // A dispatcher answers only after it has defined all its queues.
            let open = OpenQueue::find(self, local, None, &name)
                .await
                .map_err(|_| BrokerError::NoLeader)?;
            let source =
                open.sources().into_iter().find(|it| it.id == id).ok_or(BrokerError::NoLeader)?;
            match open.summary(&source).await {
                Ok(_) | Err(BrokerError::Queue(duramen_queue::QueueError::UnknownLedger)) => {}
                Err(error) => return Err(error),
            }
        }
        let mut prepared = lock(&self.shared.prepared);
        if prepared.len() >= PREPARED_PARTITIONS {
            prepared.clear();
        }
        prepared.insert(id);
        Ok(())
    }
}

impl View {
    fn own_topic(&self) -> Option<Arc<Topic>> {
        self.local.metadata().state().topic_by_id(self.id.topic).cloned()
    }
}

impl Routes for View {
    fn select(&self, candidate: &Candidate<'_>, work: &mut usize) -> Selected {
        match (&self.queues.rules, self.own_topic()) {
            (Some(language), Some(topic)) => language.select(&topic, candidate, work),
            _ => Selected::Nothing,
        }
    }

    fn annotate(&self, queue: &str, copy: &mut PlainRecord, failures: u16) {
        let Some(queue) = self.queue(queue) else { return };
        for dialect in self.queues.formats.dialects {
            dialect.annotate(&queue.settings, copy, failures);
        }
    }

    fn unmark(&self, queue: &str, topic: &str, by: Transfer, record: &mut PlainRecord) {
        let Some(language) = &self.queues.rules else { return };
        let is_own = self.own_topic().is_some_and(|own| own.name == topic);
        // A dead letter that returns to its topic passes the rules again.
        let keeps_marks =
            if is_own { by == Transfer::Job } else { language.keeps_marks(queue, topic) };
        if !keeps_marks {
            language.unmark(record);
        }
    }

    fn charge_rules(&self, queue: &str, requests: usize) -> Duration {
        let Some(owner) = self.caller_of(Sponsor::Rules(queue)) else { return Duration::ZERO };
        let debt = self.local.guard.charge(&owner, QuotaKind::Requests, requests as u64);
        debt.saturating_sub(limits::COPY_DEBT)
    }

    fn topic_for_copies(&self, queue: &str) -> Option<TopicId> {
        // In a compacted topic, a copy could be removed before it is received.
        let topic = self.own_topic().filter(|it| it.compaction().is_none())?;
        servicebus::may_write(&self.local, &*self.queue(queue)?, &topic.name).then_some(topic.id)
    }

    fn next_hop(&self, queue: &str, topic: &str) -> Result<Hop<'_>, String> {
        // The dispatcher may still have the topic of the previous owner.
        let queue = self.queue(queue).filter(|it| keys::forward_topic(&it.settings) == Some(topic));
        let topic =
            owners::forward_topic(&self.local, &*queue.ok_or("the setting has changed")?, topic)?;
        Ok(Hop {
            destination: destination(&topic),
            bytes_max: topic.config().max_message_bytes as usize,
            is_compacted: topic.compaction().is_some(),
            readdress: match &self.queues.rules {
                Some(language) => language.open(&self.local.metadata().state(), &topic),
                None => Box::new(|_| {}),
            },
        })
    }
}
