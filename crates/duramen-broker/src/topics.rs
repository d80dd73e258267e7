//! Topics: create, alter, delete, list, describe.

pub(crate) mod internal;
pub(crate) mod replacement;
pub(crate) mod routes;

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{
    Command, ConfigError, ConfigKey, InertKey, Outcome, PartitionsRequest, PlanError, Settings,
    TierConfig, Topic, TopicEdit, TopicRequest, plan_add_partitions, plan_alter_topic,
    plan_create_topic, plan_delete_topic,
};
use duramen_node::{catch_up, is_caught_up, try_catch_up, wait_formed};
use duramen_types::{
    FeatureLevel, MetadataIndex, NodeId, Offset, PartitionId, Term, TopicId, TopicPartition,
};

use self::replacement::ReplacementDescription;
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::gate::Gate;
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::access::session::Session;
use crate::error::{BrokerError, refused};

/// A description of a topic.
#[derive(Clone, Debug)]
pub struct TopicDescription {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: TopicId,
    /// The number of replicas per partition.
    pub replication_factor: u32,
    /// The partitions, starting at 0.
    pub partitions: Vec<PartitionDescription>,
    /// The values of all supported keys; empty if the caller may not see the settings.
    pub config: Vec<ConfigValue>,
    /// Its labels, with their full keys.
    pub labels: Settings,
    /// The explicit settings that have no effect.
    pub inert_settings: BTreeMap<String, String>,
}

/// A description of a partition as seen by this node.
#[derive(Clone, Debug)]
pub struct PartitionDescription {
    /// Its number.
    pub id: PartitionId,
    /// The leader and its term, if known.
    pub leader: Option<(NodeId, Term)>,
    /// The nodes with replicas.
    pub replicas: Vec<NodeId>,
    /// The nodes whose replicas are caught up. Only known on the leader.
    pub in_sync: Vec<NodeId>,
    /// The first retained offset and the high watermark of this node's replica, if it has one.
    pub offsets: Option<(Offset, Offset)>,
    /// The current replacement of a replica, if any.
    pub replacement: Option<ReplacementDescription>,
    /// Why this node's replica is not participating, if it is not.
    pub problem: Option<String>,
}

/// The value of a configuration key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigValue {
    /// The key.
    pub name: &'static str,
    /// The effective value.
    pub value: String,
    /// Whether the value was set explicitly for this topic.
    pub explicit: bool,
    /// A description of the key.
    pub documentation: &'static str,
}

/// Creates, changes and describes topics.
#[derive(Debug)]
pub struct Topics {
    gate: Arc<Gate>,
    has_tier: bool,
}

impl Topics {
    pub(crate) const fn new(gate: Arc<Gate>, has_tier: bool) -> Self {
        Self { gate, has_tier }
    }

    /// Rejects settings that switch the tier on if this node has no object store.
    pub(crate) fn check_tier(&self, settings: &Settings) -> Result<(), PlanError> {
        if TierConfig::is_enabled(settings) && !self.has_tier {
            return Err(ConfigError::NoTier.into());
        }
        Ok(())
    }

    /// Creates a topic. Then waits for a limited time until its partitions are formed.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn create_topic(
        &self,
        session: &Session,
        request: TopicRequest,
        validate_only: bool,
    ) -> Result<(TopicDescription, MetadataIndex), BrokerError> {
        let (topic, index) = self.register_topic(session, request, validate_only).await?;
        if validate_only {
            return Ok((topic, index));
        }
        let local = self.gate.local()?;
        let index = wait_formed(local, topic.id, index).await;
        Ok((describe(local, session, &local.find_topic(&topic.name, topic.id)?), index))
    }

    /// Waits for a limited time until the partitions of a topic are formed, if the topic exists.
    #[boxed]
    pub async fn wait_for_topic(&self, topic: TopicId) {
        if let Ok(local) = self.gate.local() {
            wait_formed(local, topic, MetadataIndex::ZERO).await;
        }
    }

    /// Creates a topic without waiting for its partitions.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn register_topic(
        &self,
        session: &Session,
        request: TopicRequest,
        validate_only: bool,
    ) -> Result<(TopicDescription, MetadataIndex), BrokerError> {
        let local = self.gate.local()?;
        let is_taken = local.metadata().state().topic(&request.name).is_some();
        if is_taken && session.allows(Operation::Create, Resource::Topic(&request.name)) {
            try_catch_up(local).await;
        }
        self.register_further_topic(session, request, validate_only).await
    }

    /// Like [`Self::register_topic`], after that has found another name of the same request taken. This node
    /// has then caught up, so it answers from its copy of the metadata.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn register_further_topic(
        &self,
        session: &Session,
        mut request: TopicRequest,
        validate_only: bool,
    ) -> Result<(TopicDescription, MetadataIndex), BrokerError> {
        let name = request.name.clone();
        let local = self.gate.admit(session, Operation::Create, Resource::Topic(&name))?;
        let before = &Settings::new();
        let set = &request.settings;
        crate::labels::pubsub::authorize_schema(local, session, before, set)?;
        crate::labels::sns::authorize_subscriptions(local, session, &name, before, set)?;
        self.check_tier(&request.settings)?;

        let command = {
            let state = local.metadata().state();
            request.avoid = local.nodes_to_avoid(&state);
            let now = local.host.time().now();
            plan_create_topic(&state, &request, now, &mut || local.env.random.next_u64())?
        };
        if validate_only {
            let Command::CreateTopic(new) = command else { return Err(unexpected(&command)) };
            let topic = Arc::new(Topic::from(new));
            return Ok((describe(local, session, &topic), local.metadata().applied()));
        }
        let (index, outcome) = local.writer.propose(&command).await?;
        let Outcome::TopicCreated { topic } = outcome else { return Err(refused(outcome)) };
        local.metadata().wait_for(index).await?;
        let topic = local.find_topic(&name, topic)?;
        Ok((describe(local, session, &topic), index))
    }

    /// Changes a topic's configuration and its number of replicas. Replicas are added and removed
    /// in the background.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn alter_topic(
        &self,
        session: &Session,
        edit: &TopicEdit,
        validate_only: bool,
    ) -> Result<(TopicDescription, MetadataIndex), BrokerError> {
        let (operation, resource) = if edit.replication_factor > 0 {
            (Operation::Alter, Resource::Cluster)
        } else {
            (Operation::AlterConfigs, Resource::Topic(&edit.name))
        };
        self.gate.catch_up_for(session, operation, resource).await?;
        self.alter_known_topic(session, edit, validate_only).await
    }

    /// Like [`Self::alter_topic`], but fails if another topic has replaced the one that this node knows.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn alter_known_topic(
        &self,
        session: &Session,
        edit: &TopicEdit,
        validate_only: bool,
    ) -> Result<(TopicDescription, MetadataIndex), BrokerError> {
        let name = edit.name.as_str();
        let local = self.gate.admit_user(session)?;
        if edit.replication_factor > 0 {
            let act = format!("give {name:?} {} replicas", edit.replication_factor);
            self.gate.admit_operator(session, &act)?;
        }
        if edit.replication_factor == 0 || !edit.set.is_empty() || !edit.unset.is_empty() {
            self.gate.admit(session, Operation::AlterConfigs, Resource::Topic(name))?;
            crate::labels::authorize_topic_labels(local, session, name, &edit.set)?;
        }
        self.check_tier(&edit.set)?;
        let command = plan_alter_topic(&local.metadata().state(), edit)?;
        let mut index = local.metadata().applied();
        if !validate_only {
            let (at, outcome) = local.writer.propose(&command).await?;
            let Outcome::TopicAltered { .. } = outcome else { return Err(refused(outcome)) };
            index = at;
        }
        let topic = local.find_topic(name, TopicId::NIL)?;
        Ok((describe(local, session, &topic), index))
    }

    /// Adds partitions to a topic, up to a total number. Then waits for a limited time until they
    /// are formed.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn add_partitions(
        &self,
        session: &Session,
        mut request: PartitionsRequest,
        validate_only: bool,
    ) -> Result<MetadataIndex, BrokerError> {
        let local = self.gate.admit(session, Operation::Alter, Resource::Topic(&request.name))?;
        catch_up(local).await?;
        let mut command = {
            let state = local.metadata().state();
            request.avoid = local.nodes_to_avoid(&state);
            if state.topic(&request.name).is_some_and(|it| state.has_sessions(it.id)) {
                return Err(BrokerError::invalid(
                    "topic",
                    "has a queue with sessions, whose keys must stay in their partitions",
                ));
            }
            plan_add_partitions(&state, &request, &mut || local.env.random.next_u64())?
        };
        if let Command::AddPartitions(new) = &mut command
            && local.metadata().level() >= FeatureLevel::FOUR
        {
            new.set_time(local.host.time().now());
        }
        if validate_only {
            return Ok(local.metadata().applied());
        }
        match local.writer.propose(&command).await? {
            (index, Outcome::TopicAltered { topic }) => Ok(wait_formed(local, topic, index).await),
            (_, outcome) => Err(refused(outcome)),
        }
    }

    /// Deletes a topic and its records.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn delete_topic(
        &self,
        session: &Session,
        name: &str,
        id: TopicId,
    ) -> Result<MetadataIndex, BrokerError> {
        let local = self.gate.admit(session, Operation::Delete, Resource::Topic(name))?;
        // A client that retries takes "does not exist" for a success, so that answer must be current.
        if local.metadata().state().topic_by_id(id).is_none() {
            catch_up(local).await?;
        }
        let command = plan_delete_topic(&local.metadata().state(), name, id)?;
        let (index, outcome) = local.writer.propose(&command).await?;
        match outcome {
            Outcome::TopicDeleted { .. } => Ok(index),
            outcome => Err(refused(outcome)),
        }
    }

    /// Returns the topics that the caller may describe, ordered by id.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn list_topics(
        &self,
        session: &Session,
        index: MetadataIndex,
    ) -> Result<(Vec<TopicDescription>, MetadataIndex), BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.metadata().wait_for(index).await?;
        local.check_metadata_is_current()?;
        let mut topics: Vec<_> = local.metadata().state().topics().cloned().collect();
        topics.retain(|topic| local.is_topic_visible(session, &topic.name));
        let elsewhere = routes::find_remote_leaders(local, topics.iter()).await;
        let mut described: Vec<_> = topics.iter().map(|it| describe(local, session, it)).collect();
        for topic in &mut described {
            for partition in &mut topic.partitions {
                let id = TopicPartition { topic: topic.id, partition: partition.id };
                if let Some((node, term)) = elsewhere.get(&id) {
                    partition.leader = Some((*node, term.unwrap_or(Term::ZERO)));
                }
            }
        }
        Ok((described, local.metadata().applied()))
    }

    /// Returns the users' topics that this node knows and that the caller may describe.
    ///
    /// # Errors
    /// [`BrokerError`] if the caller has no identity, or the node's metadata is not current.
    pub fn known_topics(&self, session: &Session) -> Result<Vec<Arc<Topic>>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.check_metadata_is_current()?;
        let mut topics: Vec<_> = local.metadata().state().topics().cloned().collect();
        topics.retain(|it| !it.is_reserved() && local.is_topic_visible(session, &it.name));
        Ok(topics)
    }

    /// Returns one topic.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn describe_topic(
        &self,
        session: &Session,
        name: &str,
        index: MetadataIndex,
    ) -> Result<(TopicDescription, MetadataIndex), BrokerError> {
        let resource = Resource::Topic(name);
        let local = self.gate.admit_at(session, Operation::Describe, resource, index).await?;
        let topic = local.find_topic(name, TopicId::NIL)?;
        Ok((describe(local, session, &topic), local.metadata().applied()))
    }

    /// Returns a topic with its settings, but without its partitions.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn topic_settings(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<TopicDescription, BrokerError> {
        let local = self.gate.admit(session, Operation::DescribeConfigs, Resource::Topic(name))?;
        let described = describe_all(local, &local.find_topic(name, TopicId::NIL)?);
        Ok(TopicDescription { partitions: Vec::new(), ..described })
    }

    /// Waits until this node knows the metadata up to `index`. Returns the index that it knows.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn wait_for_metadata(
        &self,
        session: &Session,
        index: MetadataIndex,
    ) -> Result<MetadataIndex, BrokerError> {
        let metadata = self.gate.admit_user(session)?.metadata();
        metadata.wait_for(index).await?;
        Ok(metadata.applied())
    }

    /// Returns the names of existing topics. This checks no permission, so the ids must come from an
    /// authorized call.
    #[must_use]
    pub fn topic_names(
        &self,
        topics: impl IntoIterator<Item = TopicId>,
    ) -> BTreeMap<TopicId, String> {
        self.gate.local().map(|local| local.topic_names(topics)).unwrap_or_default()
    }
}

fn unexpected(command: &Command) -> BrokerError {
    BrokerError::MetadataUnavailable { reason: format!("planned {command:?}") }
}

/// Describes a topic without the settings and offsets that the caller may not see.
pub(crate) fn describe(
    local: &ServingNode,
    caller: &Caller,
    topic: &Arc<Topic>,
) -> TopicDescription {
    let mut described = describe_all(local, topic);
    if !local.guard.allows(caller, Operation::DescribeConfigs, Resource::Topic(&topic.name)) {
        described.config.clear();
        described.inert_settings.clear();
        described.labels.clear();
    }
    if !local.is_topic_visible(caller, &topic.name) {
        described.partitions.iter_mut().for_each(|partition| partition.offsets = None);
    }
    described
}

fn describe_all(local: &ServingNode, topic: &Arc<Topic>) -> TopicDescription {
    let partitions = topic.partitions().map(|(id, partition)| {
        let found = ResolvedPartition {
            topic: Arc::clone(topic),
            id: TopicPartition { topic: topic.id, partition: id },
        };
        PartitionDescription {
            id,
            leader: local.leader_of(&found),
            replicas: partition.replicas.iter().map(|replica| replica.node).collect(),
            in_sync: in_sync(local, &found),
            offsets: local.replicas.get(found.id).map(|handle| {
                let progress = *handle.group.progress().borrow();
                (progress.log_start_offset.max(partition.first_offset), progress.high_watermark)
            }),
            replacement: ReplacementDescription::of(local, &found),
            problem: local.problem(found.id),
        }
    });
    let config = ConfigKey::ALL.iter().map(|key| ConfigValue {
        name: key.name(),
        value: key.value_in(&topic.settings),
        explicit: topic.settings.contains_key(key.name()),
        documentation: key.documentation(),
    });
    TopicDescription {
        name: topic.name.clone(),
        id: topic.id,
        replication_factor: topic.replication_factor,
        partitions: partitions.collect(),
        config: config.collect(),
        labels: topic
            .settings
            .iter()
            .filter(|(key, _)| duramen_types::label::is_label(key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
        inert_settings: topic
            .settings
            .iter()
            .filter(|(key, _)| InertKey::find(key).is_some())
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
    }
}

/// Returns the nodes whose replicas are caught up, if this node is the leader.
pub(crate) fn in_sync(local: &ServingNode, found: &ResolvedPartition) -> Vec<NodeId> {
    let Some(handle) = local.replicas.get(found.id) else { return Vec::new() };
    if handle.group.serving_term().is_none() {
        return Vec::new();
    }
    let own = handle.group.replica();
    let replication = handle.group.replication().unwrap_or_default();
    let partition = found.topic.partition(found.id.partition);
    let replicas = partition.into_iter().flat_map(|partition| &partition.replicas);
    let in_sync = replicas
        .filter(|held| held.id == own || replication.get(&held.id).is_some_and(is_caught_up));
    in_sync.map(|held| held.node).collect()
}
