//! Shows a dispatcher its partition, the definitions of its queues, and the time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use bytes::Bytes;
use duramen_auth::{Owner, QuotaKind};
use duramen_env::panics::lock;
use duramen_log::LogError;
use duramen_metadata::{Queue, dead_topic};
use duramen_queue::{
    Admission, Definitions, Destination, Now, Partition, Policy, QueueError, ReadError, Sponsor,
    Start, StoredBatches, Ticket,
};
use duramen_raft::RaftGroup;
use duramen_types::{
    ErrorKind, FeatureLevel, LedgerEntry, LedgerId, Offset, PartitionId, Timestamp, TopicId,
    TopicPartition,
};
use tokio::time::Instant;

use super::Queues;
use super::carry::has_room_for_copies;
use super::next_starts::NextStarts;
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::cold::Loaded;
use crate::error::BrokerError;
use crate::limits;
use crate::log::publish::destination;

#[derive(Debug)]
pub(super) struct View {
    pub(super) queues: Queues,
    pub(super) local: Arc<ServingNode>,
    pub(super) group: Arc<RaftGroup>,
    pub(super) id: TopicPartition,
    pub(super) topic: String,
    pub(super) next_starts: NextStarts,
    /// The block of the tier that the current round reads.
    pub(super) block: Mutex<Option<Loaded>>,
    /// Makes the partition reject producers.
    pub(super) is_full: Arc<AtomicBool>,
    /// The zero of the dispatcher's monotonic clock.
    pub(super) started: Instant,
    /// The callers of the unanswered calls that settle messages or start jobs.
    pub(super) workers: Mutex<BTreeMap<Ticket, Caller>>,
}

/// The definitions that a dispatcher has, and the metadata that they were parsed from.
#[derive(Debug, Default)]
pub(super) struct Parsed {
    queues: BTreeMap<LedgerId, Arc<Queue>>,
    pub(super) definitions: Definitions,
    /// Below feature level 14, the sender applies the rules.
    applies_rules: bool,
}

impl View {
    pub(super) fn now(&self) -> Now {
        let cluster = self.group.time();
        let (time, own) = (cluster.now(), self.local.env.clock.now());
        // If both clocks are plausible, a delay ends only when both have reached its end.
        let (time, reached) = match cluster.confirmed() {
            Some(_) => (time, time.min(own)),
            None if cluster.is_known() => (time, time),
            // This follows the later of two clocks, so no delay becomes too short.
            None => (self.group.next_append_time(), Timestamp::MIN),
        };
        Now { monotonic: self.started.elapsed(), time, reached }
    }

    /// Updates the definitions from the metadata. Returns whether a command has touched them.
    ///
    /// Even if two commands cancel each other, the ledgers must record their index. Otherwise, a later
    /// leader could have only the first one, and drop messages by a setting that was withdrawn.
    pub(super) fn update(&self, parsed: &mut Parsed) -> Result<bool, QueueError> {
        let first_offset = self.local.first_offset(self.id);
        let queues: BTreeMap<_, _> = {
            let state = self.local.metadata().state();
            parsed.definitions.index = state.applied();
            if !parsed.applies_rules && state.level() >= FeatureLevel::FOURTEEN {
                parsed.applies_rules = true;
                parsed.queues.clear();
            }
            state.queues().of_topic(self.id.topic).map(|(id, it)| (id, Arc::clone(it))).collect()
        };
        let Definitions { policies, rules, first_offset: known_offset, .. } =
            &mut parsed.definitions;
        let is_untouched = queues.len() == parsed.queues.len()
            && queues.len() == policies.len()
            && queues.values().zip(parsed.queues.values()).all(|(new, old)| Arc::ptr_eq(new, old));
        if std::mem::replace(known_offset, first_offset) == first_offset && is_untouched {
            return Ok(false);
        }
        policies.retain(|id, _| queues.contains_key(id));
        rules.retain(|id, _| queues.contains_key(id));
        for (id, queue) in queues.iter().filter(|(id, it)| parsed.queues.get(id) != Some(it)) {
            let mut policy = Policy::parse(&queue.name, &queue.settings)?;
            let topic = self.local.metadata().state().topic_by_id(self.id.topic).cloned();
            policy.restored_until = topic.and_then(|topic| topic.restored_until());
            let subscription = queue.topics.get(&self.id.topic);
            if subscription.is_some_and(|it| self.id.partition.get() >= it.partitions) {
                policy.start = Start::Earliest;
            }
            policies.insert(*id, Arc::new(policy));
            match &self.queues.rules {
                Some(language) if parsed.applies_rules && language.has_rules(queue) => {
                    rules.insert(*id, language.rules_of(queue).into())
                }
                _ => rules.remove(id),
            };
        }
        parsed.queues = queues;
        Ok(true)
    }

    pub(super) fn queue(&self, name: &str) -> Option<Arc<Queue>> {
        self.local.metadata().state().queues().get(name).cloned()
    }

    /// Returns `None` if the sponsor is unknown. Forwarding and rules from before an upgrade count for the
    /// creator of their queue.
    pub(super) fn caller_of(&self, sponsor: Sponsor<'_>) -> Option<Caller> {
        match sponsor {
            Sponsor::Checked => None,
            Sponsor::Owner(name) => {
                self.queue(name)?.owners.dead_topic.as_ref().map(Caller::of_owner)
            }
            Sponsor::Forward(name) => {
                let owners = &self.queue(name)?.owners;
                owners.forward.as_ref().or(owners.dead_topic.as_ref()).map(Caller::of_owner)
            }
            Sponsor::Rules(name) => {
                let owners = &self.queue(name)?.owners;
                owners.rules.as_ref().or(owners.dead_topic.as_ref()).map(Caller::of_owner)
            }
            Sponsor::Job(_, user) | Sponsor::Return(_, user) => {
                Some(Caller::of_owner(&Owner::decode(user).ok()?))
            }
        }
    }

    /// A replica with a damaged log is closed, so that another one becomes the leader.
    pub(super) fn checked<T>(&self, read: Result<T, LogError>) -> Result<T, ReadError> {
        read.map_err(|error| {
            if error.kind() == ErrorKind::Corrupt {
                self.local.replicas.take_out(self.id, self.group.replica(), error.to_string());
            }
            ReadError::new(error)
        })
    }
}

impl Partition for View {
    fn name(&self) -> (&str, PartitionId) {
        (&self.topic, self.id.partition)
    }

    fn partition_count(&self) -> u32 {
        let state = self.local.metadata().state();
        state.topic_by_id(self.id.topic).map_or(1, |topic| destination(topic).partitions)
    }

    fn offsets(&self) -> Range<Offset> {
        let next_start = self.next_starts.log();
        let progress = *self.group.progress().borrow();
        let start = progress.first_stored_offset().max(next_start);
        start..progress.last_stable_offset.max(start.min(progress.high_watermark))
    }

    fn level(&self) -> FeatureLevel {
        self.local.metadata().level()
    }

    fn message_bytes_max(&self) -> usize {
        duramen_queue::limits::message_bytes_max(self.local.metadata().level())
    }

    fn read(&self, offset: Offset) -> Result<Vec<StoredBatches>, ReadError> {
        let read = self.group.read_for_queue(offset);
        if self.is_only_in_tier(offset) {
            return self.read_cold(offset);
        }
        self.checked(read)
    }

    fn cold_end(&self) -> Offset {
        let now = *self.group.progress().borrow();
        self.next_starts.local().max(now.local_start_offset).min(now.tier_end_offset)
    }

    fn is_loaded(&self, offset: Offset) -> bool {
        !self.is_only_in_tier(offset) || self.cold_block(offset).is_some()
    }

    fn has_room_for_copies(&self) -> bool {
        has_room_for_copies(&self.local, self.id.topic, &self.group)
    }

    fn find_cold(&self, time: Timestamp) -> Poll<Option<Offset>> {
        self.search_tier(time)
    }

    fn append_time(&self, offset: Offset) -> Result<Option<Timestamp>, ReadError> {
        Ok(self
            .checked(self.group.read_append_time(offset))?
            .or_else(|| self.cold_append_time(offset)))
    }

    fn read_entry(&self, entry: LedgerEntry) -> Result<Option<Bytes>, ReadError> {
        self.checked(self.group.read_ledger_entry(entry))
    }

    fn check_reply(&self, ticket: Ticket, topic: &str, bytes: usize) -> Result<(), String> {
        if let Some(worker) = lock(&self.workers).get(&ticket) {
            let allowed =
                self.local.guard.authorize(worker, Operation::Write, Resource::Topic(topic));
            allowed.map_err(|error| error.to_string())?;
        }
        let state = self.local.metadata().state();
        match state.topic(topic).map(|topic| topic.config().max_message_bytes as usize) {
            Some(bytes_max) if bytes > bytes_max => {
                Err(BrokerError::TooLarge { bytes, bytes_max }.to_string())
            }
            _ => Ok(()),
        }
    }

    fn destination(&self, topic: &str) -> Option<Destination> {
        let state = self.local.metadata().state();
        state.topic(topic).filter(|topic| !topic.is_reserved()).map(|topic| destination(topic))
    }

    fn queue_count(&self, topic: TopicId) -> usize {
        self.local.metadata().state().queues().of_topic(topic).count()
    }

    fn queue_destination(
        &self,
        name: &str,
        dead: Option<&str>,
        bytes: usize,
    ) -> Result<Destination, &'static str> {
        let state = self.local.metadata().state();
        let queue = state.queues().get(name).ok_or("its destination is unknown")?;
        if dead.is_some() && dead_topic(&queue.settings) != dead {
            return Err("its source does not send dead letters here");
        }
        let topic =
            state.topic(name).filter(|it| !it.is_reserved() && queue.topics.contains_key(&it.id));
        let topic = topic.ok_or("its destination does not read the topic with its name")?;
        if bytes > topic.config().max_message_bytes as usize {
            return Err("it exceeds max.message.bytes of its destination");
        }
        Ok(destination(topic))
    }

    fn user_of(&self, ticket: Ticket) -> Bytes {
        // A job may outlast the token of its caller.
        let owner = lock(&self.workers).get(&ticket).and_then(Caller::as_owner);
        owner.as_ref().map(Owner::encode).unwrap_or_default().into()
    }

    fn admit_copy(&self, sponsor: Sponsor<'_>, topic: &str) -> Admission {
        // The copy passes through this partition's log, and must not use up the reserve.
        if !self.local.host.may_lead_records(&self.group) {
            return Admission::DiskFull;
        }
        // The dispatcher may still have the topic of the previous owner.
        if let Sponsor::Owner(name) = sponsor
            && self.queue(name).is_none_or(|queue| dead_topic(&queue.settings) != Some(topic))
        {
            return Admission::Denied;
        }
        let Some(caller) = self.caller_of(sponsor) else { return Admission::Now };
        if authorize_copy(&self.local, &caller, sponsor, topic).is_err() {
            return Admission::Denied;
        }
        let debt = self.local.guard.charge(&caller, QuotaKind::ProduceBytes, 0);
        if debt <= limits::COPY_DEBT {
            return Admission::Now;
        }
        Admission::After(debt.saturating_sub(limits::COPY_DEBT))
    }

    fn charge_copy(&self, sponsor: Sponsor<'_>, bytes: usize) {
        if let Some(caller) = self.caller_of(sponsor) {
            self.local.guard.charge(&caller, QuotaKind::ProduceBytes, bytes as u64);
        }
    }
}

fn authorize_copy(
    local: &ServingNode,
    caller: &Caller,
    sponsor: Sponsor<'_>,
    topic: &str,
) -> Result<(), BrokerError> {
    let guard = &local.guard;
    if !matches!(sponsor, Sponsor::Forward(_) | Sponsor::Rules(_)) {
        guard.authorize(caller, Operation::Write, Resource::Topic(topic))?;
    }
    if matches!(sponsor, Sponsor::Return(..)) {
        guard.authorize(caller, Operation::Describe, Resource::Queue(topic))?;
    }
    if let Sponsor::Job(queue, _) | Sponsor::Return(queue, _) = sponsor {
        guard.authorize(caller, Operation::Read, Resource::Queue(queue))?;
    }
    Ok(())
}
