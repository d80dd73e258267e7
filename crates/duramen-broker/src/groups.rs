//! Consumer groups. Each group belongs to a shard, whose leader is its coordinator.
//!
//! The shards are the partitions of an internal topic without records. Their replicas are placed,
//! moved and replaced like those of other partitions. Their Raft groups use the state machine of
//! `duramen-group`. The topic is created when the first group is requested.

mod claims;
mod classic;
mod consumer;
mod coordinator;
mod describe;
mod due;
pub(crate) mod gauges;
mod pauses;
mod permissions;
mod plan;
mod resolve;
mod session;
pub(crate) mod shard;
mod shards;
mod transactions;
mod unfinished;

use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_group::{
    Action, Committer, ExpiryCause, GroupName, MemberEpoch, MemberId, OffsetCommit, Outcome, Phase,
    Refusal,
};
use duramen_metadata::{GROUPS_TOPIC, Node};
use duramen_node::{bounds, wait_formed};
use duramen_raft::RaftGroup;
use duramen_types::{MetadataIndex, PartitionId, Term, TopicId, TopicPartition};

use self::coordinator::ShardHandle;
use self::shard::{Shard, ShardCopy};
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::gate::Gate;
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::options::GroupOptions;

pub use self::classic::calls::ClassicDescription;
pub use self::consumer::{ConsumerAnswer, ConsumerDescription, ConsumerHeartbeat, ConsumerState};
pub use self::describe::{GroupDescription, GroupPartition, Lag, MemberDescription};
pub use self::session::{Assignment, Beat, Done, Granted, GroupSession, JoinRequest, MemberAction};
pub(crate) use self::shards::{find, is_electing, known_shards, shard_of, shards};

/// A summary of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    /// The group's name.
    pub group: GroupName,
    /// The group's phase.
    pub phase: Phase,
    /// The kind of group, such as `consumer`; empty if it never had members.
    pub protocol_type: String,
    /// Whether the group uses the classic protocol, or never had members.
    pub is_classic: bool,
    /// Number of members.
    pub members: usize,
    /// Number of committed offsets.
    pub offsets: usize,
}

/// The groups that a node coordinates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupList {
    /// The groups.
    pub groups: Vec<ListedGroup>,
    /// All shards that the node leads.
    pub shards: Vec<PartitionId>,
    /// The total number of shards; 0 before the first group exists.
    pub shard_count: usize,
    /// Whether a shard with a replica on this node has no coordinator, so that no node lists its
    /// groups.
    pub is_electing: bool,
}

/// The coordinator and the shard of a group.
#[derive(Clone, Debug)]
pub struct Coordinator {
    /// The node.
    pub node: Node,
    /// The shard.
    pub shard: PartitionId,
}

/// A shard that this node coordinates.
pub(crate) struct Led {
    pub(crate) local: Arc<ServingNode>,
    pub(crate) shard: Arc<Shard>,
    pub(crate) term: Term,
}

/// Coordinates consumer groups, and stores their offsets.
#[derive(Debug)]
pub struct Groups {
    gate: Arc<Gate>,
    options: GroupOptions,
}

impl Groups {
    pub(crate) const fn new(gate: Arc<Gate>, options: GroupOptions) -> Self {
        Self { gate, options }
    }

    /// Returns how long the first rebalance of an empty group of Kafka clients waits for more
    /// members.
    #[must_use]
    pub const fn group_initial_delay(&self) -> Duration {
        self.options.initial_delay
    }

    /// Returns how long a group without members and commits is kept.
    #[must_use]
    pub const fn group_retention(&self) -> Duration {
        self.options.retention
    }

    /// Starts the coordinator of a shard that was opened.
    pub(crate) fn start_shard(
        &self,
        local: &ServingNode,
        id: PartitionId,
        group: &Arc<RaftGroup>,
        copy: Arc<ShardCopy>,
    ) -> ShardHandle {
        let shard = Shard::new(local, &self.options, id, Arc::clone(group), copy);
        ShardHandle::start(shard, self.options.assignor)
    }

    /// Returns the coordinator of a group, which need not exist.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or the shard has no leader.
    #[boxed]
    pub async fn find_coordinator(
        &self,
        session: &Session,
        group: &GroupName,
    ) -> Result<Coordinator, BrokerError> {
        let local = self.gate.admit_user(session)?;
        // The name may be that of a share group, which is a queue.
        if !local.guard.allows(session, Operation::Describe, Resource::Queue(group.as_str())) {
            self.gate.admit(session, Operation::Describe, Resource::Group(group.as_str()))?;
        }
        self.coordinator_of(local, group.as_str()).await
    }

    /// Returns the coordinator of a group's name or of a transactional id.
    pub(crate) async fn coordinator_of(
        &self,
        local: &Arc<ServingNode>,
        name: &str,
    ) -> Result<Coordinator, BrokerError> {
        self.make_topic(local).await?;
        let shard = shard_of(local, name)?.partition;
        let found = local.find(GROUPS_TOPIC, TopicId::NIL, shard)?;
        // Another call may have created the shards a moment ago.
        if found.topic.partition(shard).is_some_and(|partition| !partition.formed) {
            wait_formed(local, found.id.topic, MetadataIndex::ZERO).await;
        }
        let leader = match find(local, shard) {
            Ok(_) => Some(local.host.identity().node),
            // The redirect would be a guess, and Kafka clients cannot follow another.
            Err(BrokerError::NotLeader { .. } | BrokerError::NoLeader)
                if local.replicas.get(found.id).is_none() || local.sickness().is_some() =>
            {
                bounds::find_leaders(local, [found.id]).await.get(&found.id).map(|(node, _)| *node)
            }
            Err(BrokerError::NotLeader { leader: Some(node), .. }) => Some(node.id),
            Err(error) => return Err(error),
        };
        let node = leader.and_then(|id| local.metadata().state().node(id).cloned());
        node.map(|node| Coordinator { node, shard }).ok_or(BrokerError::NoLeader)
    }

    /// Checks that this node is the coordinator for a queue, which does not have to exist.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or this node is not the coordinator.
    #[boxed]
    pub async fn check_coordinator(
        &self,
        session: &Session,
        group: &GroupName,
    ) -> Result<(), BrokerError> {
        let local =
            self.gate.admit(session, Operation::Describe, Resource::Queue(group.as_str()))?;
        self.make_topic(local).await?;
        find(local, shard_of(local, group.as_str())?.partition).map(drop)
    }

    /// Returns the queues for whose names this node is the coordinator.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied.
    pub fn coordinated_queues(&self, session: &Session) -> Result<Vec<GroupName>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let state = local.metadata().state();
        let mut names: Vec<_> =
            state.queues().iter().filter_map(|it| GroupName::new(&it.name)).collect();
        // The look-ups lock the metadata again.
        drop(state);
        names.retain(|name| self.is_coordinator(name.as_str()));
        names.retain(|name| local.is_listed(session, Resource::Queue(name.as_str())));
        Ok(names)
    }

    /// Opens a member's stream.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the request is rejected or this node is not the coordinator.
    #[boxed]
    pub async fn join_group(
        &self,
        session: &Session,
        request: JoinRequest,
    ) -> Result<GroupSession, BrokerError> {
        let led = self.group_led(session, Operation::Read, &request.group).await?;
        permissions::authorize_subscription(&led.local, session, &request.join.subscription)?;
        if let Some(pattern) = &request.join.subscription.pattern {
            led.shard.check_pattern(pattern).await?;
        }
        GroupSession::open(&led.local, session, led.shard, request).await
    }

    /// Returns the groups that this node coordinates.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied, or this node's metadata is too old to tell.
    pub fn list_groups(&self, session: &Session) -> Result<GroupList, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let shard_count = known_shards(local)?.len();
        let mut list = GroupList { shard_count, ..GroupList::default() };
        for (_, handle) in local.replicas.all() {
            let Some(shard) = Shard::of(&handle) else { continue };
            let Some(term) = shard.term() else {
                list.is_electing |= is_electing(local, shard.id);
                continue;
            };
            list.is_electing |= local.check_metadata_has_caught_up().is_err();
            list.shards.push(shard.id);
            let phases = shard.with_lead(term, |_, lead| lead.classic.phases()).unwrap_or_default();
            let state = shard.state();
            list.groups.extend(state.groups().map(|(name, group)| ListedGroup {
                group: name.clone(),
                phase: phases.get(name).copied().unwrap_or_else(|| group.phase()),
                protocol_type: match group.generation() {
                    Some(generation) => generation.protocol_type.to_string(),
                    None if group.has_only_offsets() => String::new(),
                    None => "consumer".to_owned(),
                },
                is_classic: group.generation().is_some() || group.has_only_offsets(),
                members: group.members().count(),
                offsets: group.offsets().count(),
            }));
        }
        list.groups.retain(|it| local.is_listed(session, Resource::Group(it.group.as_str())));
        Ok(list)
    }

    /// Describes a group with its lag and the reasons why it makes no progress.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the group is unknown or this node is not the coordinator.
    #[boxed]
    pub async fn describe_group(
        &self,
        session: &Session,
        group: &GroupName,
    ) -> Result<(GroupDescription, Option<Node>), BrokerError> {
        let led = self.group_led(session, Operation::Describe, group).await?;
        let mut described = describe::describe(&led.local, &led.shard, group).await?;
        described.retain_topics(|name| led.local.is_topic_visible(session, name));
        let own = led.local.metadata().state().node(led.local.host.identity().node).cloned();
        Ok((described, own))
    }

    /// Commits offsets of a group without members. Returns the rejected partitions.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the request is rejected or this node is not the coordinator.
    #[boxed]
    pub async fn commit_offsets(
        &self,
        session: &Session,
        group: &GroupName,
        offsets: Vec<OffsetCommit>,
        fence: Option<MemberEpoch>,
    ) -> Result<Vec<(TopicPartition, Refusal)>, BrokerError> {
        let action = Action::Commit { committer: Committer::Standalone { fence }, offsets };
        match self.act(session, Operation::Read, group, action).await? {
            Outcome::Committed { refused } => Ok(refused),
            other => Err(unexpected(&other)),
        }
    }

    /// Sets offsets, even to lower ones. Returns the resulting fence.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the request is rejected or this node is not the coordinator.
    #[boxed]
    pub async fn reset_offsets(
        &self,
        session: &Session,
        group: &GroupName,
        offsets: Vec<OffsetCommit>,
        fence: Option<MemberEpoch>,
    ) -> Result<MemberEpoch, BrokerError> {
        let act = format!("reset offsets of the group {:?}", group.as_str());
        self.gate.admit_act(session, (Operation::Read, Resource::Group(group.as_str())), &act)?;
        let action = Action::Reset { fence, offsets };
        match self.act(session, Operation::Read, group, action).await? {
            Outcome::Reset { fence } => Ok(fence),
            other => Err(unexpected(&other)),
        }
    }

    /// Deletes unused offsets. Returns the rejected partitions.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the request is rejected or this node is not the coordinator.
    #[boxed]
    pub async fn delete_offsets(
        &self,
        session: &Session,
        group: &GroupName,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<(TopicPartition, Refusal)>, BrokerError> {
        let action = Action::DeleteOffsets { partitions };
        match self.act(session, Operation::Delete, group, action).await? {
            Outcome::OffsetsDeleted { refused } => Ok(refused),
            other => Err(unexpected(&other)),
        }
    }

    /// Deletes a group without members.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the group has members or this node is not the coordinator.
    #[boxed]
    pub async fn delete_group(
        &self,
        session: &Session,
        group: &GroupName,
    ) -> Result<(), BrokerError> {
        self.act(session, Operation::Delete, group, Action::Delete).await.map(drop)
    }

    /// Removes a member as if its session had expired.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the member is unknown or this node is not the coordinator.
    #[boxed]
    pub async fn remove_member(
        &self,
        session: &Session,
        group: &GroupName,
        member: MemberId,
    ) -> Result<(), BrokerError> {
        let act = format!("remove {:?} from the group {:?}", member.as_str(), group.as_str());
        self.gate.admit_act(session, (Operation::Read, Resource::Group(group.as_str())), &act)?;
        let led = self.group_led(session, Operation::Read, group).await?;
        let unknown = || BrokerError::Group(Refusal::UnknownMember);
        let (epoch, is_classic) = {
            let state = led.shard.state();
            let found = state.group(group).ok_or(BrokerError::Group(Refusal::UnknownGroup))?;
            (found.member(&member).ok_or_else(unknown)?.epoch, found.generation().is_some())
        };
        if is_classic {
            let left = self.leave_classic(session, group, &[(Some(member), None)]).await?;
            return left.into_iter().collect::<Result<(), _>>().map_err(|_| unknown());
        }
        let action = Action::Expire { member, epoch, cause: ExpiryCause::Session };
        led.shard.propose(led.term, group, action).await.map(drop)
    }

    /// Returns the id of a partition. With the nil id, the topic is looked up by its name.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the partition does not exist, or the caller may not know it.
    pub fn group_partition(
        &self,
        session: &Session,
        name: &str,
        id: TopicId,
        partition: PartitionId,
    ) -> Result<TopicPartition, BrokerError> {
        let local = self.gate.admit_user(session)?;
        if id.is_nil() {
            if !local.guard.allows(session, Operation::Read, Resource::Topic(name)) {
                self.gate.admit(session, Operation::Describe, Resource::Topic(name))?;
            }
            return Ok(local.find_for_clients(name, id, partition)?.id);
        }
        // The topic may have been deleted while its offsets still exist.
        Ok(TopicPartition { topic: id, partition })
    }

    async fn act(
        &self,
        caller: &Caller,
        operation: Operation,
        group: &GroupName,
        action: Action,
    ) -> Result<Outcome, BrokerError> {
        let led = self.group_led(caller, operation, group).await?;
        let topics = match &action {
            Action::Commit { offsets, .. } | Action::Reset { offsets, .. } => {
                offsets.iter().map(|it| it.partition.topic).collect()
            }
            Action::DeleteOffsets { partitions } => partitions.iter().map(|it| it.topic).collect(),
            _ => Vec::new(),
        };
        led.local.authorize_topics(caller, Operation::Read, topics)?;
        led.shard.propose(led.term, group, action).await
    }

    /// Returns the shard of a group if this node is its coordinator.
    pub(crate) async fn group_led(
        &self,
        caller: &Caller,
        operation: Operation,
        group: &GroupName,
    ) -> Result<Led, BrokerError> {
        let local = self.gate.admit(caller, operation, Resource::Group(group.as_str()))?;
        self.make_topic(local).await?;
        let shard = find(local, shard_of(local, group.as_str())?.partition)?;
        let term = shard.term().ok_or(BrokerError::NoLeader)?;
        Ok(Led { local: Arc::clone(local), shard, term })
    }
}

fn unexpected(outcome: &Outcome) -> BrokerError {
    BrokerError::Storage { reason: format!("unexpected outcome of a group command: {outcome:?}") }
}
