//! The coordinator of a shard: it resolves subscriptions, computes assignments, checks session
//! timeouts and notifies members.
//!
//! A new coordinator derives everything else from the replicated state, including the unfinished
//! work of its predecessor.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::TaskHandle;
use duramen_group::{Action, Assignor, Change, Effect, Group, GroupName};
use duramen_node::{MetadataCopy, OpenReplica};
use duramen_raft::limits::APPEND_TIME_AHEAD_MAX;
use duramen_types::{FeatureLevel, MetadataIndex, Term, TopicId};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;

use super::classic;
use super::due::Due;
use super::pauses::Pauses;
use super::plan::{Plan, Planner};
use super::resolve::{Topics, racks};
use super::shard::{Effects, Shard, is_stale};
use crate::error::BrokerError;
use crate::limits;

/// A shard, and the task that coordinates it while this node is the leader.
#[derive(Debug)]
pub(crate) struct ShardHandle {
    shard: Arc<Shard>,
    _coordinator: TaskHandle<()>,
}

impl Shard {
    /// Returns the consumer groups of a replica, if its partition is a group shard.
    pub(crate) fn of(replica: &OpenReplica) -> Option<&Arc<Self>> {
        replica.attached::<ShardHandle>().map(|handle| &handle.shard)
    }
}

impl ShardHandle {
    pub(crate) fn start(shard: Shard, assignor: &'static dyn Assignor) -> Self {
        let shard = Arc::new(shard);
        let run = run(Arc::clone(&shard), assignor);
        let coordinator = shard.env.tasks.critical("group-coordinator", run);
        Self { shard, _coordinator: coordinator }
    }
}

/// Runs until the replica stops. A new task is started when the replica is reopened.
async fn run(shard: Arc<Shard>, assignor: &'static dyn Assignor) {
    let mut progress = shard.group.progress();
    loop {
        let status = shard.group.status();
        if status.stopped {
            return;
        }
        if let Some(term) = shard.group.serving_term() {
            let lead = Leading::begin(&shard, term);
            tokio::select! {
                biased;
                () = Coordinator::new(&shard, &shard.metadata, assignor, term).run() => {}
                () = classic::run(&shard, term) => {}
            }
            drop(lead);
            continue;
        }
        tokio::select! {
            biased;
            _ = shard.group.status_changed(status) => {}
            changed = progress.changed() => if changed.is_err() { return },
        }
    }
}

/// Ends the coordination when it is dropped.
struct Leading<'a>(&'a Shard);

impl<'a> Leading<'a> {
    fn begin(shard: &'a Shard, term: Term) -> Self {
        shard.lead(term);
        Self(shard)
    }
}

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        self.0.give_up_lead();
    }
}

/// The result of a proposal.
struct Answer {
    group: GroupName,
    /// The metadata that was used for a resolution of subscriptions, if the action is one.
    looked_up: Option<LookedUp>,
    result: Result<(), BrokerError>,
}

/// A resolution of subscriptions that was sent to a group.
#[derive(Clone, Copy)]
struct LookedUp {
    /// The index of the metadata.
    at: MetadataIndex,
    /// Whether it was complete. Otherwise, the next part follows after the response.
    is_whole: bool,
}

struct Coordinator<'a> {
    shard: &'a Shard,
    metadata: &'a MetadataCopy,
    term: Term,
    planner: Planner,
    /// Notifies about metadata changes since the planner's topics were read.
    changes: watch::Receiver<MetadataIndex>,
    due: Due,
    pauses: Pauses,
    plans: FuturesUnordered<BoxFuture<'a, (GroupName, Plan)>>,
    pending: FuturesUnordered<BoxFuture<'static, Answer>>,
}

impl<'a> Coordinator<'a> {
    fn new(
        shard: &'a Shard,
        metadata: &'a MetadataCopy,
        assignor: &'static dyn Assignor,
        term: Term,
    ) -> Self {
        // Subscribed before the topics are read, so that no change is missed.
        let changes = metadata.changes();
        let mut due = Due::default();
        due.add_all(&shard.state());
        Self {
            shard,
            metadata,
            term,
            planner: Planner { assignor, topics: Arc::new(Topics::of(&metadata.state())) },
            changes,
            due,
            pauses: Pauses::default(),
            plans: FuturesUnordered::new(),
            pending: FuturesUnordered::new(),
        }
    }

    /// Coordinates until this node no longer leads the shard.
    async fn run(mut self) {
        let mut retire = tokio::time::interval(limits::GROUP_RETIRE_INTERVAL);
        retire.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        if self.forget_deleted().await.is_err() {
            return;
        }
        loop {
            let status = self.shard.group.status();
            if self.shard.group.serving_term() != Some(self.term) {
                return;
            }
            self.start_plans();
            let wait = self.next_session().saturating_sub(self.shard.now());
            // At the limit, further work waits for the next response, which wakes up this loop.
            let has_room = self.room() > 0;
            tokio::select! {
                biased;
                _ = self.shard.group.status_changed(status) => {}
                Some(answer) = self.pending.next() => self.answered(answer),
                () = self.shard.copy.wake.notified() => self.observe(),
                changed = self.changes.changed() => {
                    if changed.is_err() || self.follow_metadata().await.is_err() {
                        return;
                    }
                }
                _ = retire.tick(), if has_room => {
                    self.retry_excess();
                    if self.retire().await.is_err() {
                        return;
                    }
                }
                () = tokio::time::sleep(wait), if has_room => {
                    if self.expire().await.is_err() {
                        return;
                    }
                }
                Some((name, plan)) = self.plans.next(), if self.room() > 1 => {
                    if self.propose_plan(name, plan).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Returns how many more proposals may be in flight.
    fn room(&self) -> usize {
        limits::GROUP_PROPOSALS_MAX.saturating_sub(self.pending.len())
    }

    fn next_session(&mut self) -> Duration {
        let due = self.shard.with_lead(self.term, |_, lead| lead.sessions.next_due());
        let longest = self.shard.now().saturating_add(limits::GROUP_RETIRE_INTERVAL);
        self.pauses.next_run(self.shard.now(), due.flatten()).unwrap_or(longest)
    }

    /// Handles the effects of applied commands.
    fn observe(&mut self) {
        let Effects { list, overflowed } = self.shard.copy.take_effects();
        let now = self.shard.now();
        if overflowed {
            self.shard.lead(self.term);
            self.due.add_all(&self.shard.state());
            return;
        }
        self.shard.with_lead(self.term, |state, lead| {
            lead.sessions.observe(state, &list, now);
            for effect in &list {
                match effect {
                    Effect::AssignmentChanged { group, member }
                    | Effect::MemberJoined { group, member } => lead.tell(group, member),
                    Effect::MemberRemoved { group, member, .. } => {
                        let key = (group.clone(), member.clone());
                        lead.may_own.remove(&key);
                        lead.hosts.remove(&key);
                        lead.tell(group, member);
                    }
                    // A change of the group may have made room for the remaining subscriptions.
                    Effect::TargetDue { group } if lead.sessions.excess().contains_key(group) => {
                        self.due.resolve.insert(group.clone());
                    }
                    Effect::ResolutionDue { .. }
                    | Effect::TargetDue { .. }
                    | Effect::GroupRemoved { .. } => {}
                }
            }
        });
        for effect in list {
            match effect {
                Effect::ResolutionDue { group } => drop(self.due.resolve.insert(group)),
                Effect::TargetDue { group } => drop(self.due.assign.insert(group)),
                _ => {}
            }
        }
    }

    /// Starts to plan pending work up to the limits. A plan results in up to two proposals.
    fn start_plans(&mut self) {
        while self.plans.len() < limits::GROUP_COMPUTATIONS_MAX
            && self.pending.len() + 2 * (self.plans.len() + 1) <= limits::GROUP_PLANS_MAX
            && let Some((name, work)) = self.due.take()
        {
            let state = self.shard.state().view(&name);
            // A pattern is compared with all topics of the cluster.
            let is_slow =
                state.group(&name).is_some_and(|it| it.has_patterns() || it.is_slow_to_read());
            let (planner, metadata) = (self.planner.clone(), Arc::clone(&self.shard.metadata));
            let plan = move || {
                let plan = planner.plan(&state, &name, work, |group| racks(&metadata, group));
                (name, plan)
            };
            let tasks = &self.shard.env.tasks;
            self.plans.push(Box::pin(async move {
                tokio::task::coop::consume_budget().await;
                if is_slow { tasks.compute("group-plan", plan).await } else { plan() }
            }));
        }
    }

    async fn propose_plan(&mut self, name: GroupName, plan: Plan) -> Result<(), BrokerError> {
        self.due.planning.remove(&name);
        if let Some(excess) = plan.excess {
            self.shard.with_lead(self.term, |_, lead| {
                let is_new = !lead.sessions.excess().contains_key(&name);
                if is_new && let Some((member, limit)) = excess.first_key_value() {
                    tracing::warn!(group = %name, %member, %limit, "subscription exceeds a limit");
                }
                lead.sessions.set_excess(&name, excess);
            });
        }
        if let Some((part, is_whole)) = plan.resolution {
            let looked_up = LookedUp { at: part.index, is_whole };
            self.propose(name.clone(), Action::Resolve(part), Some(looked_up)).await?;
        }
        // If the group has changed during the computation, an effect requests another target.
        let current = self.shard.state().group(&name).map(Group::epoch);
        match plan.target {
            Some(target @ Action::Assign { epoch, .. }) if Some(epoch) == current => {
                self.propose(name, target, None).await
            }
            _ => Ok(()),
        }
    }

    async fn propose(
        &mut self,
        group: GroupName,
        action: Action,
        looked_up: Option<LookedUp>,
    ) -> Result<(), BrokerError> {
        let change = Change::Group { group: group.clone(), action };
        let submitted = match self.shard.submit(self.term, change).await {
            Ok(submitted) => submitted,
            // Only this group is affected. The others continue.
            Err(error @ (BrokerError::Group(_) | BrokerError::EntryTooLarge { .. })) => {
                tracing::warn!(%group, %error, "could not propose a change of a group");
                if matches!(error, BrokerError::Group(_)) {
                    self.answered(Answer { group, looked_up, result: Err(error) });
                }
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let answered = async move {
            let result = submitted.outcome().await.map(drop);
            if !matches!(result, Ok(()) | Err(BrokerError::Group(_))) {
                // Delays the next attempt.
                tokio::time::sleep(limits::NO_LEADER_RETRY).await;
            }
            Answer { group, looked_up, result }
        };
        self.pending.push(answered.boxed());
        Ok(())
    }

    fn answered(&mut self, answer: Answer) {
        let Answer { group, looked_up, result } = answer;
        if let Err(error) = &result
            && !is_stale(error)
        {
            tracing::debug!(%group, %error, "a proposal for a group was rejected");
        }
        let refused = match result {
            Ok(()) => None,
            Err(BrokerError::Group(refusal)) => {
                self.due.refused(&group, refusal);
                Some(refusal)
            }
            // Raft rejects proposals while the leader's lease has lapsed, but the term may continue.
            Err(_) => {
                self.due.resolve.insert(group.clone());
                self.due.assign.insert(group);
                return;
            }
        };
        if let Some(LookedUp { at, is_whole }) = looked_up {
            if refused.is_none() && !is_whole {
                self.due.resolve.insert(group.clone());
            }
            self.due.looked_up(group, at, self.planner.topics.index(), refused);
        }
    }

    /// Handles a metadata change, which may affect subscriptions.
    async fn follow_metadata(&mut self) -> Result<(), BrokerError> {
        let topics = Arc::new(Topics::of(&self.metadata.state()));
        let before = std::mem::replace(&mut self.planner.topics, topics);
        self.due.follow();
        if before.is_same_as(&self.planner.topics) {
            return Ok(());
        }
        self.due.resolve_all(&self.shard.state());
        self.forget_deleted().await
    }

    /// Removes offsets of topics that are known to be deleted. A topic that is missing in the
    /// metadata may just be too new for this node.
    async fn forget_deleted(&mut self) -> Result<(), BrokerError> {
        let (topics, index) = {
            let (state, metadata) = (self.shard.state(), self.metadata.state());
            let of_offsets = state.groups().flat_map(|(_, group)| group.offsets());
            let known: BTreeSet<TopicId> =
                of_offsets.map(|(partition, _)| partition.topic).collect();
            let topics: Vec<TopicId> =
                known.into_iter().filter(|topic| metadata.is_deleted(*topic)).collect();
            (topics, metadata.applied())
        };
        if topics.is_empty() {
            return Ok(());
        }
        let change = Change::ForgetTopics { index, topics };
        drop(self.shard.submit(self.term, change).await?);
        Ok(())
    }

    /// Removes members with an expired session or revocation timeout.
    async fn expire(&mut self) -> Result<(), BrokerError> {
        let (horizon, room) = (self.pauses.horizon(self.shard.now()), self.room());
        let due =
            self.shard.with_lead(self.term, |state, lead| lead.sessions.due(state, horizon, room));
        for proposal in due.unwrap_or_default() {
            if let Action::Expire { member, cause, .. } = &proposal.action {
                tracing::info!(group = %proposal.group, %member, ?cause, "removing a member");
            }
            self.propose(proposal.group, proposal.action, None).await?;
        }
        Ok(())
    }

    /// Retries the work that exceeded a limit, because the shard may have room now.
    fn retry_excess(&mut self) {
        self.due.retry();
        self.shard.with_lead(self.term, |_, lead| {
            self.due.resolve.extend(lead.sessions.excess().keys().cloned())
        });
    }

    /// Deletes groups that have not been used for a long time, unless this node's clock may be
    /// wrong.
    async fn retire(&mut self) -> Result<(), BrokerError> {
        let Some(now) = self.shard.group.time().confirmed() else { return Ok(()) };
        let ahead = Duration::from_millis(self.shard.state().clock().millis_since(now));
        if ahead > APPEND_TIME_AHEAD_MAX && self.shard.require(FeatureLevel::ONE).is_ok() {
            drop(self.shard.submit(self.term, Change::CorrectClock).await?);
        }
        let idle_ms = u64::try_from(self.shard.retention.as_millis()).unwrap_or(u64::MAX);
        let idle: Vec<GroupName> = {
            let state = self.shard.state();
            let idle = state.idle_groups(now, idle_ms);
            idle.take(self.room()).cloned().collect()
        };
        for group in idle {
            tracing::info!(%group, "deleting an unused group");
            self.propose(group, Action::Retire { idle_ms }, None).await?;
        }
        Ok(())
    }
}
