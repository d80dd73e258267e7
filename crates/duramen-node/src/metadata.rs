//! The node's copy of the metadata, and changes of the metadata. Any node can create the commands
//! for a change, and the leader of the metadata group proposes them.

pub(crate) mod error;
mod leader_channel;
mod recent;
mod topic_names;
mod watchers;

pub use self::error::MetadataError;
pub use self::recent::RecentChange;

use std::sync::{Arc, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use duramen_auth::Access;
use duramen_boxed::boxed;
use duramen_env::panics::poisoned;
use duramen_metadata::{Command, Outcome, Refusal, State};
use duramen_net::ChannelError;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_raft::{
    ClusterLevel, FailStop, GroupId, Proposal, ProposeError, RaftGroup, RaftHost, RestoreError,
    Sickness, StateImage, StateMachine, check_entry_bytes,
};
use duramen_types::{
    ClusterId, FeatureLevel, MetadataIndex, NodeId, ProducerId, ReplicaId, TopicId,
};
use tokio::sync::watch;
use tokio::time::Instant;

use self::leader_channel::LeaderChannel;
use self::recent::RecentChanges;
use self::topic_names::TopicNames;
use self::watchers::Watchers;
use crate::identity::Founder;
use crate::limits;

/// The metadata after the last entry that this node has applied.
#[derive(Debug)]
pub struct MetadataCopy {
    state: RwLock<State>,
    applied: watch::Sender<MetadataIndex>,
    recent: RecentChanges,
    watchers: Watchers,
    /// Why this node receives no metadata, although others may.
    pub(crate) stalled: watch::Sender<Option<Sickness>>,
    topic_names: TopicNames,
    /// Set to the feature level of the state.
    level: ClusterLevel,
    /// The newest feature level that this node supports.
    supported: FeatureLevel,
    /// Set to the users and permissions of the state.
    access: watch::Sender<Arc<Access>>,
}

/// Why a node cannot be part of a cluster with a newer feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {level} and this node supports {supported} at most: install \
     the version of Duramen that the other nodes run"
)]
pub(crate) struct UnsupportedLevel {
    /// The cluster's level.
    pub(crate) level: FeatureLevel,
    /// The newest level that the node supports.
    pub(crate) supported: FeatureLevel,
}

impl MetadataCopy {
    /// Creates an empty copy, which publishes its feature level and its permissions.
    pub fn new(
        level: ClusterLevel,
        supported: FeatureLevel,
        access: watch::Sender<Arc<Access>>,
    ) -> Arc<Self> {
        let applied = watch::Sender::new(MetadataIndex::ZERO);
        Arc::new(Self {
            state: RwLock::new(State::default()),
            applied,
            recent: RecentChanges::default(),
            watchers: Watchers::default(),
            stalled: watch::Sender::default(),
            topic_names: TopicNames::default(),
            level,
            supported,
            access,
        })
    }

    /// The cluster's feature level. Callers check it before they propose or write something new,
    /// but never while they apply an entry.
    pub fn level(&self) -> FeatureLevel {
        self.state().level()
    }

    /// Publishes the feature level of a new state. Fails if this node does not support it.
    fn note_level(&self, level: FeatureLevel) -> Result<(), UnsupportedLevel> {
        self.level.raise(level);
        check_level(level, self.supported)
    }

    /// Publishes the users and permissions if they have changed.
    fn note_access(&self) {
        let new = Arc::clone(self.state().access());
        if !Arc::ptr_eq(&self.access.borrow(), &new) {
            self.access.send_replace(new);
        }
    }

    /// The state. The guard must not be held across an await.
    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(poisoned)
    }

    /// Returns the name of a current or recently deleted topic, without locking the state.
    pub(crate) fn topic_name(&self, id: TopicId) -> Option<String> {
        self.topic_names.get(id)
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> MetadataIndex {
        *self.applied.borrow()
    }

    /// Returns the last change of the queues and topics with these names, if another node may still
    /// route without it.
    pub fn recent_change(&self, names: &[&str]) -> Option<RecentChange> {
        self.recent.last_of(names)
    }

    /// Returns a receiver of [`Self::applied`].
    pub fn changes(&self) -> watch::Receiver<MetadataIndex> {
        self.applied.subscribe()
    }

    /// Returns a receiver that learns when nodes, topics or replicas may have changed.
    pub(crate) fn layout_changes(&self) -> watch::Receiver<()> {
        self.watchers.layout.subscribe()
    }

    /// Returns a receiver that learns when the queues or first offsets of a topic may have changed.
    /// It does so before [`Self::applied`] includes the change.
    pub fn queue_changes(&self, topic: TopicId) -> watch::Receiver<()> {
        self.watchers.of_queues(topic)
    }

    /// Waits until this node receives no metadata, and returns why.
    pub async fn until_stalled(&self) -> Sickness {
        let mut stalled = self.stalled.subscribe();
        let cause = stalled.wait_for(Option::is_some).await;
        cause.ok().and_then(|cause| *cause).expect("the copy keeps its sender")
    }

    /// Waits until this node has applied everything up to an index.
    pub async fn wait_for(&self, index: MetadataIndex) -> Result<(), MetadataError> {
        if self.applied() >= index {
            return Ok(());
        }
        let mut applied = self.applied.subscribe();
        let waited = applied.wait_for(|applied| *applied >= index);
        let waited = tokio::select! {
            biased;
            waited = tokio::time::timeout(limits::METADATA_WAIT, waited) => waited,
            cause = self.until_stalled() => return Err(MetadataError::SteppedAside(cause)),
        };
        match waited {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MetadataError::ShuttingDown),
            Err(_) => Err(MetadataError::Unavailable {
                reason: format!("this node has not received metadata index {index} yet"),
            }),
        }
    }

    /// Checks that a producer id was allocated. Another node may have allocated it a moment ago, so
    /// this waits for the allocation to be applied on this node.
    ///
    /// # Errors
    /// [`MetadataError::UnissuedProducer`] if the id is still unknown after a short time.
    pub async fn check_issued(&self, id: ProducerId) -> Result<(), MetadataError> {
        let is_issued = || self.state().is_issued(id);
        if is_issued() {
            return Ok(());
        }
        let mut applied = self.applied.subscribe();
        let issued = applied.wait_for(|_| is_issued());
        match tokio::time::timeout(limits::ISSUED_WAIT, issued).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(MetadataError::UnissuedProducer { id }),
        }
    }

    /// Creates the state machine that updates this copy.
    pub fn machine(self: &Arc<Self>, fail_stop: FailStop) -> Box<dyn StateMachine> {
        Box::new(Machine { copy: Arc::clone(self), fail_stop })
    }
}

struct Machine {
    copy: Arc<MetadataCopy>,
    fail_stop: FailStop,
}

fn decode(state: &[u8]) -> Result<State, RestoreError> {
    State::decode(state).map_err(|source| RestoreError { source: source.into() })
}

/// Checks that a node supports the cluster's feature level.
pub(crate) fn check_level(
    level: FeatureLevel,
    supported: FeatureLevel,
) -> Result<(), UnsupportedLevel> {
    if level <= supported { Ok(()) } else { Err(UnsupportedLevel { level, supported }) }
}

impl StateMachine for Machine {
    fn apply(&mut self, index: MetadataIndex, command: &[u8]) -> Bytes {
        match Command::decode(command) {
            Ok(command) => {
                let (outcome, level) = {
                    let mut state = self.copy.state.write().unwrap_or_else(poisoned);
                    // The lock keeps the watchers from reading the old state.
                    match state.queue_topics_of(&command) {
                        Some(topics) => self.copy.watchers.notify(&command, &topics),
                        None => self.copy.watchers.notify_all(),
                    }
                    let outcome = state.apply(index, &command);
                    if let Command::CreateTopic(topic) = &command {
                        self.copy.topic_names.add(&state, topic.id);
                    }
                    self.copy.recent.note(index, &command);
                    (outcome, state.level())
                };
                if let Err(error) = self.copy.note_level(level) {
                    self.fail_stop.fail(error.to_string());
                }
                outcome.encode()
            }
            Err(error) => {
                // The command comes from a later version, and this node does not know its meaning.
                self.fail_stop.fail(format!("could not apply metadata index {index}: {error}"));
                Bytes::new()
            }
        }
    }

    fn snapshot(&self) -> StateImage {
        let state = self.copy.state().clone();
        StateImage::new(move |to| to.write_all(&state.encode()))
    }

    fn check(&self, state: &[u8]) -> Result<(), RestoreError> {
        decode(state).map(|_| ())
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), RestoreError> {
        let state = decode(state)?;
        let noted = self.copy.note_level(state.level());
        noted.map_err(|source| RestoreError { source: source.into() })?;
        let applied = state.applied();
        for topic in state.topics() {
            self.copy.topic_names.add(&state, topic.id);
        }
        self.copy.recent.note_all(applied);
        *self.copy.state.write().unwrap_or_else(poisoned) = state;
        self.copy.watchers.notify_all();
        // After a restart, no entry may follow the snapshot for a long time.
        self.advanced(applied);
        Ok(())
    }

    fn advanced(&mut self, index: MetadataIndex) {
        {
            let mut state = self.copy.state.write().unwrap_or_else(poisoned);
            if index > state.applied() {
                state.advance(index);
            }
        }
        self.copy.note_access();
        self.copy.applied.send_replace(index);
    }
}

/// Changes the metadata.
#[derive(Clone, Debug)]
pub struct MetadataWriter {
    pub(crate) host: Arc<RaftHost>,
    /// This node's copy of the metadata.
    pub copy: Arc<MetadataCopy>,
    pub(crate) env: duramen_env::Env,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The nodes of the founding replicas. Used until the metadata contains all nodes.
    pub founders: Vec<Founder>,
    pub(crate) leader: Arc<LeaderChannel>,
}

enum Attempt {
    Done(MetadataIndex, Outcome),
    /// Nothing was appended. This replica may be the leader.
    Elsewhere(Option<ReplicaId>),
    /// The command may have been appended. Repeating a command is harmless.
    Unknown(String),
}

impl MetadataWriter {
    /// Proposes a command through the leader, until its outcome is known. Then waits until this
    /// node has applied it.
    #[boxed]
    pub async fn propose(
        &self,
        command: &Command,
    ) -> Result<(MetadataIndex, Outcome), MetadataError> {
        self.copy.state().require(command.needs())?;
        let encoded = command.encode();
        check_entry_bytes(encoded.len())?;
        let deadline = Instant::now() + limits::PROPOSE_TIMEOUT;
        let mut wait = Duration::from_millis(10);
        let mut uncertain = false;
        loop {
            if let Some(cause) = *self.copy.stalled.borrow() {
                if uncertain {
                    return Err(ProposeError::Unknown.into());
                }
                return Err(MetadataError::SteppedAside(cause));
            }
            let reason = match self.attempt(&encoded).await {
                Attempt::Done(index, outcome) => {
                    // It is committed, so the error must not say that nothing has happened.
                    self.copy.wait_for(index).await.map_err(|_| ProposeError::Unknown)?;
                    return Ok((index, settled(command, outcome, uncertain)));
                }
                Attempt::Elsewhere(_) => "the metadata group has no leader".to_owned(),
                Attempt::Unknown(reason) => {
                    uncertain = true;
                    reason
                }
            };
            if Instant::now() + wait > deadline {
                if uncertain {
                    return Err(ProposeError::Unknown.into());
                }
                return Err(MetadataError::Unavailable { reason });
            }
            tokio::time::sleep(wait).await;
            wait = (wait * 2).min(Duration::from_millis(500));
        }
    }

    /// Proposes a command that only prepares the call of a client. An unknown outcome is then a
    /// plain failure, after which the client may repeat its call.
    pub async fn propose_harmless(
        &self,
        command: &Command,
    ) -> Result<(MetadataIndex, Outcome), MetadataError> {
        match self.propose(command).await {
            Err(MetadataError::Propose(ProposeError::Unknown)) => {
                let reason = "the metadata group did not answer".to_owned();
                Err(MetadataError::Unavailable { reason })
            }
            other => other,
        }
    }

    async fn attempt(&self, command: &Bytes) -> Attempt {
        let Some(group) = self.host.group(GroupId::Metadata) else {
            return Attempt::Elsewhere(None);
        };
        let mut leader = match propose_here(&group, command.clone()).await {
            Attempt::Elsewhere(leader) => leader,
            done => return done,
        };
        // Follow one or two redirects, because this node's knowledge of the leader may be outdated.
        for _ in 0..2 {
            let Some(replica) = leader else { break };
            let Some(node) = self.node_of(replica) else { break };
            match self.ask(node, command.clone()).await {
                Attempt::Elsewhere(next) => leader = next.filter(|next| *next != replica),
                done => return done,
            }
        }
        Attempt::Elsewhere(None)
    }

    /// Returns the node of a metadata replica.
    fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let known = self.copy.state().node_of_incarnation(replica).map(|node| node.id);
        let founded = || {
            let founder = self.founders.iter().find(|f| f.incarnation == replica.get());
            founder.map(|founder| NodeId::new(founder.node))
        };
        known.or_else(founded)
    }

    async fn ask(&self, node: NodeId, command: Bytes) -> Attempt {
        if self.host.is_node_frozen(node) {
            return Attempt::Elsewhere(None);
        }
        let Some(address) = self.host.node_address(node) else { return Attempt::Elsewhere(None) };
        let channel = self.leader.to(&self.env, &address);
        let mut client = PeerServiceClient::new(channel.clone());
        let cluster_id = Bytes::copy_from_slice(self.cluster.as_bytes());
        let request = pb::ProposeMetadataRequest { cluster_id, command };
        let given_up =
            tokio::time::timeout(limits::PROPOSE_TIMEOUT / 3, self.host.until_frozen(node));
        let answer = tokio::select! {
            biased;
            answer = client.propose_metadata(request) => answer,
            _ = given_up => return Attempt::Unknown("the metadata leader did not respond".to_owned()),
        };
        let result = match answer {
            Ok(response) => response.into_inner().result,
            Err(status) if ChannelError::is_unsent(&status) => return Attempt::Elsewhere(None),
            Err(status) => return Attempt::Unknown(status.message().to_owned()),
        };
        self.leader.keep(channel);
        use pb::propose_metadata_response::Result as Wire;
        match result {
            Some(Wire::Done(done)) => match Outcome::decode(&done.outcome) {
                Ok(outcome) => Attempt::Done(MetadataIndex::new(done.metadata_index), outcome),
                Err(error) => Attempt::Unknown(error.to_string()),
            },
            Some(Wire::LeaderReplica(0)) | None => Attempt::Elsewhere(None),
            Some(Wire::LeaderReplica(leader)) => Attempt::Elsewhere(Some(ReplicaId::new(leader))),
            Some(Wire::Refused(_)) => Attempt::Elsewhere(None),
            Some(Wire::Unknown(reason)) => Attempt::Unknown(reason),
        }
    }
}

async fn propose_here(group: &RaftGroup, command: Bytes) -> Attempt {
    let status = group.status();
    let Some(term) = group.serving_term() else { return Attempt::Elsewhere(status.leader) };
    let proposal = Proposal::Command(command);
    let outcome = match group.propose(proposal, term).await {
        Ok(proposed) => proposed.outcome().await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(applied) => match Outcome::decode(&applied.outcome) {
            Ok(outcome) => Attempt::Done(applied.index, outcome),
            Err(error) => Attempt::Unknown(error.to_string()),
        },
        Err(ProposeError::NotLeader { leader }) => Attempt::Elsewhere(leader),
        Err(ProposeError::Stopped) => Attempt::Elsewhere(None),
        // `MetadataWriter::propose` rejects such commands, so this one comes from another version.
        Err(error @ ProposeError::TooLarge { .. }) => Attempt::Unknown(error.to_string()),
        Err(ProposeError::Unknown) => {
            Attempt::Unknown("the leader of the metadata group has changed".to_owned())
        }
    }
}

/// Handles the request of another node to propose a command.
pub(crate) async fn answer_propose(
    group: Option<Arc<RaftGroup>>,
    command: Bytes,
) -> pb::ProposeMetadataResponse {
    use pb::propose_metadata_response::Result as Wire;
    let Some(group) = group else {
        return pb::ProposeMetadataResponse { result: Some(Wire::LeaderReplica(0)) };
    };
    let result = match propose_here(&group, command).await {
        Attempt::Done(index, outcome) => {
            Wire::Done(pb::ProposeDone { metadata_index: index.get(), outcome: outcome.encode() })
        }
        Attempt::Elsewhere(leader) => Wire::LeaderReplica(leader.map_or(0, ReplicaId::get)),
        Attempt::Unknown(reason) => Wire::Unknown(reason),
    };
    pb::ProposeMetadataResponse { result: Some(result) }
}

/// Corrects the outcome of a repeated command: it may have been refused because an earlier attempt
/// was successful.
fn settled(command: &Command, outcome: Outcome, uncertain: bool) -> Outcome {
    match (command, outcome) {
        (Command::CreateTopic(new), Outcome::Refused(Refusal::TopicExists { topic }))
            if topic == new.id =>
        {
            Outcome::TopicCreated { topic }
        }
        (Command::DeleteTopic { topic, .. }, Outcome::Refused(Refusal::UnknownTopic))
            if uncertain =>
        {
            Outcome::TopicDeleted { topic: *topic }
        }
        (_, outcome) => outcome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn producer_id_is_accepted_once_its_allocation_is_applied() {
        let copy = MetadataCopy::new(
            ClusterLevel::default(),
            FeatureLevel::NEWEST,
            watch::Sender::default(),
        );
        let mut machine = copy.machine(FailStop::new());
        let formed = Command::FormCluster {
            cluster: ClusterId::from_bytes([1; 16]),
            level: FeatureLevel::default(),
        };
        machine.apply(MetadataIndex::new(1), &formed.encode());
        let id = ProducerId::new(5);
        let refused = copy.check_issued(id).await;
        assert!(
            matches!(refused, Err(MetadataError::UnissuedProducer { id: found }) if found == id)
        );
        let (checked, ()) = tokio::join!(copy.check_issued(id), async {
            tokio::time::sleep(limits::ISSUED_WAIT / 2).await;
            let index = MetadataIndex::new(2);
            machine.apply(index, &Command::AllocateProducers { count: 6 }.encode());
            machine.advanced(index);
        });
        checked.unwrap();
        copy.check_issued(ProducerId::new(6)).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn restored_snapshot_counts_as_applied() {
        let copy = || {
            MetadataCopy::new(
                ClusterLevel::default(),
                FeatureLevel::NEWEST,
                watch::Sender::default(),
            )
        };
        let (before, after, index) = (copy(), copy(), MetadataIndex::new(33));
        before.machine(FailStop::new()).advanced(index);
        after.machine(FailStop::new()).restore(&before.state().encode()).unwrap();
        after.wait_for(index).await.unwrap();
    }
}
