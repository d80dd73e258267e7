//! Fills new topics from a backup.
//!
//! A restore creates its topics with a mark that keeps clients, queues and retention away. Each step
//! reads the committed state of a partition, and its entry is appended only directly after that
//! state. So a repeated or concurrent step never stores anything twice. A tiered topic is uploaded and
//! trimmed meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_metadata::{
    Command, ConfigKey, Outcome, RESTORED_FROM, RESTORED_UNTIL, RESTORING, RESTORING_WITH_UPLOADS,
    SCHEMAS_TOPIC, TierConfig, Topic, TopicChange, TopicRequest, plan_restore_topic,
};
use duramen_node::{find_fresh, wait_formed};
use duramen_queue::limits::RESTORED_COUNT_MAX;
use duramen_queue::{Destination, ImportTarget, Ledgers};
use duramen_raft::tier::{Change, List};
use duramen_raft::{Batches, Proposal, RaftGroup, Restored};
use duramen_record::{Batch, BatchError, Compression, split_batches};
use duramen_types::{
    FeatureLevel, LogIndex, MetadataIndex, Offset, Term, Timestamp, TopicId, TopicPartition,
};
use tokio::time::timeout;

use super::{Backup, find_ledger, objects};
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::{BrokerError, refused};
use crate::limits;
use crate::log::Log;
use crate::log::fetch::PartitionName;
use crate::log::produce::checks::check_replicable;

/// The steps that restore a partition, in their order.
#[derive(Debug)]
pub enum RestoreStep {
    /// Moves the start and the end of an empty log towards an offset.
    SkipTo(Offset),
    /// Adopts the objects of an encoded list of another cluster, after a skip to its end.
    Adopt(Bytes),
    /// Appends batches if their first offset is the end of the log.
    Batches(Bytes),
    /// Adds a page to the ledger of this queue, or to the unsent outputs if the name is empty.
    Page(String, Bytes),
    /// Prepares the partition for clients.
    Complete {
        /// The expected end of the log.
        end_offset: Offset,
        /// A client had deleted the records before this offset.
        delete_before: Offset,
    },
    /// Like [`Self::Batches`], for an import into a topic that is open for clients.
    Imported(Bytes),
}

impl Backup {
    /// Creates a topic for the restore of a backup, unless an earlier attempt has done so.
    ///
    /// # Errors
    /// [`BrokerError`], also if another topic has the name.
    #[boxed]
    pub async fn begin_restore(
        &self,
        session: &Session,
        mut request: TopicRequest,
        backup: &str,
        producer_id_end: u64,
    ) -> Result<(Arc<Topic>, MetadataIndex), BrokerError> {
        let local =
            self.gate.admit_operator(session, &format!("restore the topic {:?}", request.name))?;
        local.metadata().state().require(FeatureLevel::FOUR)?;
        if backup.len() != 32 || !backup.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(BrokerError::invalid("backup", "must have 32 hexadecimal digits"));
        }
        check_count("producer_id_end", producer_id_end)?;
        let found = find_fresh(local, |state| state.topic(&request.name).cloned()).await?;
        if let Some(topic) = found.filter(|topic| topic.restored_from() == Some(backup)) {
            return Ok((topic, local.metadata().applied()));
        }
        let can_tier = self.topics.check_tier(&request.settings).is_ok()
            && local.metadata().level() >= FeatureLevel::THIRTEEN;
        if TierConfig::is_enabled(&request.settings) && !can_tier {
            // The local retention then has no effect, so all records stay on disk.
            request.settings.remove(ConfigKey::RemoteStorageEnable.name());
            tracing::warn!(topic = ?request.name, "restoring a tiered topic without a tier");
        }
        let (mut command, count) = {
            let state = local.metadata().state();
            request.avoid = local.nodes_to_avoid(&state);
            let (now, random) = (local.host.time().now(), &mut || local.env.random.next_u64());
            let count = producer_id_end.saturating_sub(state.producer_id_end());
            (plan_restore_topic(&state, &request, now, random)?, count)
        };
        if let Command::CreateTopic(new) = &mut command {
            let may_upload = local.metadata().level() >= FeatureLevel::FOURTEEN;
            let mark = if may_upload { RESTORING_WITH_UPLOADS } else { backup };
            new.settings.insert(RESTORING.into(), mark.into());
            new.settings.insert(RESTORED_FROM.into(), backup.into());
        }
        if count > 0 {
            change(local, &Command::AllocateProducers { count }).await?;
        }
        let index = change(local, &command).await?;
        let topic = local.find_topic(&request.name, TopicId::NIL)?;
        let index = wait_formed(local, topic.id, index).await;
        Ok((topic, index))
    }

    /// Opens a restored topic for clients.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn finish_restore(
        &self,
        session: &Session,
        name: &str,
        backup: &str,
        index: MetadataIndex,
    ) -> Result<(Arc<Topic>, MetadataIndex), BrokerError> {
        let local = self.gate.admit_at(session, Operation::Alter, Resource::Cluster, index).await?;
        let topic = local.find_topic(name, TopicId::NIL)?;
        if topic.restored_from() != Some(backup) {
            return Err(BrokerError::invalid("topic", "was not created from this backup"));
        }
        // The clocks of the partitions' leaders may be ahead.
        let ahead = i64::try_from(duramen_raft::limits::CLOCK_TOLERANCE.as_millis()).unwrap_or(0);
        let latest = local.host.time().now().saturating_add_millis(ahead);
        let until = topic.restored_until().unwrap_or(latest).as_millis();
        let command = Command::AlterTopic(TopicChange {
            name: name.to_owned(),
            topic: topic.id,
            set: [(RESTORED_UNTIL.to_owned(), until.to_string())].into(),
            unset: vec![RESTORING.to_owned()],
            replication_factor: None,
        });
        let index = change(local, &command).await?;
        Ok((local.find_topic(name, topic.id)?, index))
    }

    /// Executes a step in a partition that this node leads. Returns the high watermark.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn restore_partition(
        &self,
        session: &Session,
        name: &PartitionName,
        step: RestoreStep,
    ) -> Result<Offset, BrokerError> {
        let local = self
            .gate
            .admit_at(session, Operation::Alter, Resource::Cluster, name.metadata_index)
            .await?;
        let _slot = self.restore_steps.try_acquire().map_err(|_| BrokerError::Overloaded)?;
        let is_import = matches!(step, RestoreStep::Imported(_));
        if is_import {
            local.authorize_topic(session, Operation::Write, &name.topic, name.topic_id)?;
            local.metadata().state().require(FeatureLevel::EIGHT)?;
        }
        if let RestoreStep::Batches(batches) = &step {
            self.pace.admit(local, name, batches.len() as u64).await?;
        }
        let mut target = Target::open(&self.log, local, name, is_import).await?;
        match step {
            RestoreStep::Imported(batches) => target.append_imported(batches).await?,
            RestoreStep::SkipTo(offset) => target.skip_to(offset).await?,
            RestoreStep::Adopt(list) => target.adopt(&list).await?,
            RestoreStep::Batches(batches) => target.append(batches).await?,
            RestoreStep::Page(queue, page) => target.import(&queue, page).await?,
            RestoreStep::Complete { end_offset, delete_before } => {
                target.complete(end_offset, delete_before).await?;
            }
        }
        Ok(target.end_offset)
    }
}

/// A partition that is being restored, in the state before the entry at `index`.
struct Target<'a> {
    log: &'a Log,
    local: &'a Arc<ServingNode>,
    id: TopicPartition,
    group: Arc<RaftGroup>,
    term: Term,
    index: LogIndex,
    end_offset: Offset,
    ledgers: Ledgers,
}

impl<'a> Target<'a> {
    async fn open(
        log: &'a Log,
        local: &'a Arc<ServingNode>,
        name: &PartitionName,
        is_import: bool,
    ) -> Result<Self, BrokerError> {
        let found = local.find_for_clients(&name.topic, name.topic_id, name.partition)?;
        let group = Arc::clone(&local.led(&found)?.group);
        let term = group.serving_term().ok_or(BrokerError::NoLeader)?;
        let progress = *group.progress().borrow();
        let ledgers = group.with_ledgers(Clone::clone);
        // If a queue has used the partition, this node learns here that the restore has ended.
        local.metadata().wait_for(ledgers.metadata_index()).await?;
        if is_import {
            found.check_writable()?;
            found.check_complete()?;
        } else if !local.find_by_id(found.id)?.topic.is_restoring() {
            return Err(BrokerError::invalid("topic", "is not being restored"));
        }
        if !local.host.may_lead_records(&group) {
            return Err(BrokerError::DiskFull);
        }
        let (index, end_offset) = (progress.applied_end, progress.high_watermark);
        if group.log_end() != index || group.is_disk_behind() {
            return Err(BrokerError::Overloaded);
        }
        Ok(Self { log, local, id: found.id, group, term, index, end_offset, ledgers })
    }

    async fn commit(&mut self, entry: Restored) -> Result<(), BrokerError> {
        if matches!(&entry, Restored::Ledger(changes) if changes.is_empty()) {
            return Ok(());
        }
        let proposal = Proposal::Restore(self.index, Box::new(entry));
        let committing = async { self.group.propose(proposal, self.term).await?.outcome().await };
        let applied = timeout(limits::LEADER_CALL_TIMEOUT, committing).await;
        if applied.map_err(|_| BrokerError::UnknownOutcome)??.rejected {
            return Err(BrokerError::Overloaded);
        }
        self.index = self.index.next();
        Ok(())
    }

    /// Skips offsets and trims the entries that stand for them. The log is then in the same state as
    /// after retention.
    async fn skip_to(&mut self, offset: Offset) -> Result<(), BrokerError> {
        check_count("skip_to", offset.get())?;
        let count = u32::try_from(offset.distance_from(self.end_offset)).unwrap_or(u32::MAX);
        if count > 0 {
            self.commit(Restored::Skip(count)).await?;
            self.end_offset = self.end_offset.saturating_add(count.into());
        }
        let mut progress = self.group.progress();
        let is_trimmed = progress.borrow().local_start_offset >= offset;
        if self.end_offset != offset || is_trimmed || !self.ledgers.is_empty() {
            return Ok(());
        }
        let trimming = async {
            self.group.propose_log_start(self.index, self.term).await?;
            let trimmed = progress.wait_for(|now| now.local_start_offset >= offset).await;
            trimmed.map(drop).map_err(|_| BrokerError::NoLeader)
        };
        timeout(limits::LEADER_WAIT, trimming).await.map_err(|_| BrokerError::UnknownOutcome)?
    }

    async fn adopt(&mut self, list: &[u8]) -> Result<(), BrokerError> {
        let invalid = |rule: &'static str| BrokerError::invalid("list", rule);
        let list = objects::decode_foreign(self.local, list)?;
        if list.items.is_empty() && self.group.tier().is_none() {
            return Ok(());
        }
        if !TierConfig::is_enabled(&self.local.find_by_id(self.id)?.topic.settings) {
            return Err(invalid("needs a tiered topic: start every node with --tier URL"));
        }
        match self.group.tier() {
            // An earlier run has adopted the list, and uploads may have extended it.
            Some(known) if known.end >= list.end => {
                return self.skip_gone(&known, list.offsets().start).await;
            }
            None if list.end == self.end_offset && list.end == self.group.local_start_offset() => {}
            _ => return Err(invalid("must follow a skip to its end")),
        }
        objects::check_readable(self.log, &list).await?;
        self.commit(Restored::Tier(Change::Adopt(Box::new(list)).encode())).await
    }

    /// Drops the adopted objects before `start`, which have left the store since an earlier run.
    async fn skip_gone(&mut self, known: &List, start: Offset) -> Result<(), BrokerError> {
        if start == known.offsets().start {
            return Ok(());
        }
        if start < known.offsets().start {
            let rule =
                "has objects that the earlier run lacked: delete the topic, and restore it again";
            return Err(BrokerError::invalid("list", rule));
        }
        let change = match self.log.cold.find_object(known, start, &|_| true).await? {
            Some(first) => Change::Expire(known.generation, Box::new(first)),
            None => Change::ExpireAll(known.generation, known.end),
        };
        self.commit(Restored::Tier(change.encode())).await
    }

    async fn append(&mut self, payload: Bytes) -> Result<(), BrokerError> {
        check_replicable(self.local, payload.len())?;
        let (mut next, mut summaries, mut max_timestamp) =
            (self.end_offset, Vec::new(), Timestamp::MIN);
        for batch in split_batches(payload.clone()) {
            let batch = batch?;
            match batch.header().base_offset {
                base if base == next => {}
                base if base < next && summaries.is_empty() => return Ok(()),
                _ => {
                    return Err(BrokerError::invalid(
                        "batches",
                        format!("must continue at offset {next}"),
                    ));
                }
            }
            max_timestamp = max_timestamp.max(self.check(&batch).await?);
            next = next.saturating_add(batch.header().offset_count().into());
            summaries.push(batch.header().into());
            tokio::task::coop::consume_budget().await;
        }
        let records = u32::try_from(next.distance_from(self.end_offset)).unwrap_or(0);
        if records == 0 {
            return Err(BrokerError::invalid("batches", "must have 1 to 2^32 - 1 records"));
        }
        self.commit(Restored::Batches(Batches { payload, summaries, records, max_timestamp }))
            .await?;
        self.end_offset = next;
        Ok(())
    }

    /// Producers can write to the topic too, so a repeated call is recognized by its first batch.
    async fn append_imported(&mut self, payload: Bytes) -> Result<(), BrokerError> {
        for batch in split_batches(payload.clone()) {
            let batch = batch?;
            if batch.header().producer.is_some() || batch.header().attributes.is_transactional() {
                return Err(BrokerError::invalid("batches", "must have no producer"));
            }
        }
        let Some(first) = split_batches(payload.clone()).next().transpose()? else { return Ok(()) };
        let (base, crc) = (first.header().base_offset, first.header().crc);
        if base >= self.end_offset {
            return self.append(payload).await;
        }
        let stored = self
            .group
            .read(base, 1)
            .await
            .map_err(|error| BrokerError::Storage { reason: error.to_string() })?;
        let mut stored = stored.batches.into_iter().flat_map(split_batches).flatten();
        if stored.any(|it| (it.header().base_offset, it.header().crc) == (base, crc)) {
            return Ok(());
        }
        Err(BrokerError::invalid("topic", format!("has other records at offset {base}")))
    }

    /// Checks a saved batch. Returns the largest timestamp of its records.
    async fn check(&self, batch: &Batch) -> Result<Timestamp, BrokerError> {
        let (local, header) = (self.local, batch.header());
        let is_whole = header.record_count == header.offset_count();
        if !is_whole || header.attributes.is_transactional() {
            local.metadata().state().require(FeatureLevel::FIVE)?;
        }
        let is_registry = local.find_by_id(self.id)?.topic.name == SCHEMAS_TOPIC;
        if is_registry && has_setting(batch, duramen_schema::Record::is_mode_key) {
            local.metadata().state().require(FeatureLevel::EIGHT)?;
        }
        if is_registry && has_setting(batch, duramen_schema::Record::is_normalize_key) {
            local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        }
        if header.attributes.is_private() {
            local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        }
        if header.attributes.is_log_append_time() {
            local.metadata().state().require(FeatureLevel::EIGHT)?;
        } else if is_whole {
            let latest = self.check_whole(batch).await?;
            if header.stated_max_timestamp().is_some_and(|stated| stated != latest) {
                return Err(BrokerError::invalid("batches", "must state their max timestamp"));
            }
            return Ok(latest);
        }
        // The backup also has an empty batch for each marker and each aborted batch.
        if header.record_count == 0 && header.attributes.compression()? == Compression::None {
            return check_rewritten(batch);
        }
        self.check_by_reading(batch).await
    }

    /// Checks a batch like a produced one, but accepts the irregular payloads that earlier versions did.
    async fn check_whole(&self, batch: &Batch) -> Result<Timestamp, BrokerError> {
        // The topic's limit may have been higher when the batch was produced.
        match self.log.checks.check(batch.bytes(), usize::MAX).await {
            Ok(checked) => Ok(checked.max_timestamp),
            Err(BrokerError::Batch(
                BatchError::Decompress { .. } | BatchError::BadRecord { .. },
            )) => self.check_by_reading(batch).await,
            Err(error) => Err(error),
        }
    }

    async fn check_by_reading(&self, batch: &Batch) -> Result<Timestamp, BrokerError> {
        let batch = batch.clone();
        self.log
            .opening_reads
            .reserve()
            .await
            .run("batch-check", move || check_rewritten(&batch))
            .await
    }

    async fn import(&mut self, queue: &str, page: Bytes) -> Result<(), BrokerError> {
        let ledger = match queue {
            "" => None,
            _ => Some(find_ledger(self.local, queue, self.id.topic).await?),
        };
        // A remaining clone would make the append copy the ledger.
        let ledgers = std::mem::take(&mut self.ledgers);
        let (local, end_offset) = (Arc::clone(self.local), self.end_offset);
        let level = local.metadata().level();
        let importing = move || match ledger {
            Some(ledger) => {
                ledgers.import_ledger(ImportTarget { ledger, end_offset, level }, &page)
            }
            None => ledgers.import_outputs(&page, level, |name| {
                let topic = local.find_topic(name, TopicId::NIL).ok()?;
                let partitions = u32::try_from(topic.partitions.len()).ok()?;
                topic.restored_from().map(|_| Destination { topic: topic.id, partitions })
            }),
        };
        let entry = self.log.opening_reads.reserve().await.run("ledger-import", importing).await?;
        self.commit(Restored::Ledger(entry.into())).await
    }

    async fn complete(&mut self, end: Offset, first_offset: Offset) -> Result<(), BrokerError> {
        if end != self.end_offset || first_offset > end {
            let rule = format!("the partition ends at offset {}", self.end_offset);
            return Err(BrokerError::invalid("complete", rule));
        }
        let start = self.group.progress().borrow().log_start_offset.max(first_offset);
        let entry = {
            let state = self.local.metadata().state();
            self.ledgers.begin_missing(state.queues().of_topic(self.id.topic).map(|it| it.0), start)
        };
        self.commit(Restored::Ledger(entry.into())).await?;
        self.commit(Restored::End).await?;
        if first_offset > Offset::ZERO {
            change(self.local, &Command::DeleteRecords { partition: self.id, first_offset })
                .await?;
        }
        Ok(())
    }
}

/// Checks a batch that a node has compacted or given its time. Returns its largest timestamp.
fn check_rewritten(batch: &Batch) -> Result<Timestamp, BrokerError> {
    let (records, attributes) = (batch.header().offset_count(), batch.header().attributes);
    if records > limits::BATCH_RECORDS_MAX {
        return Err(BrokerError::TooManyRecords { records });
    }
    if attributes.is_control() || attributes.has_delete_horizon() {
        return Err(BrokerError::invalid("batches", "must have the flags of produced batches"));
    }
    batch.view().validate()?;
    let payload = batch.payload(limits::DECOMPRESSED_BYTES_MAX)?;
    batch.records(&payload).try_fold(Timestamp::MIN, |max, record| Ok(max.max(record?.timestamp)))
}

/// Whether a batch of the schema registry sets or removes a setting. Such a batch is small.
fn has_setting(batch: &Batch, is_key: fn(&[u8]) -> bool) -> bool {
    let Ok(payload) = batch.payload(limits::OPENED_IN_PLACE_BYTES) else { return false };
    batch.records(&payload).map_while(Result::ok).any(|it| it.key.is_some_and(is_key))
}

fn check_count(field: &'static str, count: u64) -> Result<(), BrokerError> {
    if count > RESTORED_COUNT_MAX {
        return Err(BrokerError::invalid(field, format!("must be at most {RESTORED_COUNT_MAX}")));
    }
    Ok(())
}

async fn change(local: &ServingNode, command: &Command) -> Result<MetadataIndex, BrokerError> {
    match local.writer.propose(command).await? {
        (_, outcome @ Outcome::Refused(_)) => Err(refused(outcome)),
        (index, _) => Ok(index),
    }
}
