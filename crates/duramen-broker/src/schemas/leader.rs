//! Decides and appends the changes of the registry at the leader of its partition.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::SCHEMAS_TOPIC;
use duramen_raft::{Batches, Proposal, RaftGroup, Restored};
use duramen_record::PlainRecord;
use duramen_schema::{Change, Outcome, Record, RegistryError};
use duramen_types::{Offset, Term, TopicPartition};
use tokio::time::timeout;

use super::Schemas;
use super::slots::Share;
use crate::access::authorize::Caller;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::Answer;
use crate::limits;
use crate::log::produce;

impl Schemas {
    /// Executes a change after the earlier ones of its user.
    #[boxed]
    pub(crate) async fn execute(
        &self,
        local: &Arc<ServingNode>,
        caller: Option<&Caller>,
        id: TopicPartition,
        change: Change,
    ) -> Result<Answer, BrokerError> {
        let share = self.plans.share(caller.map_or("", Caller::name));
        let share =
            timeout(limits::LEADER_WAIT, share).await.map_err(|_| BrokerError::Overloaded)?;
        let changing = timeout(
            limits::SCHEMAS_WAIT,
            Box::pin(self.decide_and_append(local, &share, id, change)),
        );
        changing.await.map_err(|_| BrokerError::UnknownOutcome)?.map(Answer::Schemas)
    }

    /// The first plan is made without the turn, so that a costly schema does not delay other users.
    /// If their changes come first, the plan is made again with the turn.
    async fn decide_and_append(
        &self,
        local: &Arc<ServingNode>,
        share: &Share<'_>,
        id: TopicPartition,
        change: Change,
    ) -> Result<Result<Outcome, RegistryError>, BrokerError> {
        let mut turn = None;
        loop {
            let found = local.find(SCHEMAS_TOPIC, id.topic, id.partition)?;
            let group = Arc::clone(&local.led(&found)?.group);
            let term = group.serving_term().ok_or(BrokerError::NoLeader)?;
            let slot = share.reserve().await;
            let (registry, end) = self.catch_up(local, id).await?;
            let (change, cluster) = (change.clone(), local.writer.cluster.to_string());
            let plan =
                slot.run("schema-plan", move |budget| registry.plan(change, &cluster, budget));
            let plan = match plan.await {
                Ok(plan) => plan,
                Err(error) => return Ok(Err(error)),
            };
            if plan.records.is_empty() {
                return Ok(Ok(plan.outcome));
            }
            if turn.is_none() {
                let locked = timeout(limits::LEADER_WAIT, self.turn.lock()).await;
                turn = Some(locked.map_err(|_| BrokerError::Overloaded)?);
            }
            if self.append_at(local, &group, term, end, &plan.records).await? {
                return Ok(Ok(plan.outcome));
            }
        }
    }

    /// Commits records as one batch at an offset. Returns `false`, and stores nothing, if the log has
    /// grown: another change or a leader in between may have added records.
    async fn append_at(
        &self,
        local: &ServingNode,
        group: &RaftGroup,
        term: Term,
        offset: Offset,
        records: &[Record],
    ) -> Result<bool, BrokerError> {
        if !local.host.may_lead_records(group) {
            return Err(BrokerError::DiskFull);
        }
        let batches = self.build_batches(local, records).await?;
        group.wait_for_write_lease().await;
        let (log_end, mut progress) = (group.log_end(), group.progress());
        let applied = progress.wait_for(|now| now.applied_end >= log_end || now.leader_term > term);
        let before = tokio::select! {
            biased;
            applied = applied => *applied.map_err(|_| BrokerError::NoLeader)?,
            () = group.abandoned(term) => return Err(BrokerError::NoLeader),
        };
        if before.high_watermark != offset {
            return Ok(false);
        }
        // This kind of proposal is stored only if it gets the given log index.
        let proposal = Proposal::Restore(before.applied_end, Box::new(Restored::Batches(batches)));
        if group.propose(proposal, term).await?.outcome().await?.rejected {
            return Ok(false);
        }
        // Reads must find the records before the change is acknowledged.
        let is_visible = progress.wait_for(|now| now.high_watermark > offset).await.is_ok();
        is_visible.then_some(true).ok_or(BrokerError::UnknownOutcome)
    }

    async fn build_batches(
        &self,
        local: &ServingNode,
        records: &[Record],
    ) -> Result<Batches, BrokerError> {
        let plain = records.iter().map(Record::encode).map(|(key, value)| PlainRecord {
            key: Some(key.into()),
            value: value.map(Into::into),
            ..PlainRecord::default()
        });
        let payload = produce::build(&plain.collect::<Vec<_>>(), None, local.host.time().now())?;
        let checked = self.log.checks.check(&payload, usize::MAX).await?;
        let (records, max_timestamp) = (checked.records, checked.max_timestamp);
        Ok(Batches { payload, summaries: checked.summaries, records, max_timestamp })
    }
}
