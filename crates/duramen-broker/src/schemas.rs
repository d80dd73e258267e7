//! The schema registry. Its state is the compacted topic `__duramen_schemas` with one partition.
//!
//! - The partition's leader decides all changes. Its batch is appended only directly
//!   after the records that it has read, so two decisions never use the same id or version.
//! - Every node has a copy of the state, and brings it up to the leader's high watermark before it
//!   answers. So a read sees all changes that were acknowledged before it began.

mod copy;
mod leader;
pub(crate) mod permissions;
mod reader;
mod slots;

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{
    Outcome as Created, PlanError, Refusal, SCHEMAS_TOPIC, Topic, plan_create_schemas_topic,
};
use duramen_node::{find_fresh, wait_formed};
use duramen_schema::{
    Budget, Change, Outcome, Registered, Registry, RegistryError, Schema, SchemaId, SchemaType,
    Shown, ValueDecoder, Version,
};
use duramen_types::{FeatureLevel, PartitionId, TopicId, TopicPartition};
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::copy::RegistryCopy;
use self::slots::{SharedSlots, Slot};
use crate::access::authorize::{Caller, Operation, topic_of_subject};
use crate::access::gate::Gate;
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::{BrokerError, refused};
use crate::forward::format::{Answer, LeaderCall};
use crate::forward::send::route;
use crate::limits;
use crate::log::Log;
use crate::topics::internal::check_founders;

pub use self::reader::SchemaReader;

/// Why a call of the schema registry failed.
#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    /// The registry has rejected the request.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The caller lacks a permission, or the registry is not available.
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

/// The schema registry.
#[derive(Debug)]
pub struct Schemas {
    gate: Arc<Gate>,
    log: Arc<Log>,
    copy: Mutex<RegistryCopy>,
    /// Held from the first attempt to append a change until it is committed.
    turn: Mutex<()>,
    /// Changes have their own slots, so that checks cannot delay them.
    plans: SharedSlots,
    checks: SharedSlots,
}

impl Schemas {
    pub(crate) fn new(gate: Arc<Gate>, log: Arc<Log>) -> Self {
        let tasks = &gate.env.tasks;
        let large_work = Arc::default();
        Self {
            copy: Mutex::default(),
            turn: Mutex::default(),
            plans: SharedSlots::new(tasks.clone(), 1, Arc::clone(&large_work)),
            checks: SharedSlots::new(tasks.clone(), limits::SCHEMA_CHECKS_IN_PARALLEL, large_work),
            gate,
            log,
        }
    }

    /// Returns the registry with all changes that were acknowledged before the call. Drop it soon,
    /// because the next change must copy a registry that is still in use.
    ///
    /// # Errors
    /// [`BrokerError`] if the registry's partition has no leader.
    pub async fn reader<'a>(
        &'a self,
        session: &'a Session,
    ) -> Result<SchemaReader<'a>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        Ok(SchemaReader {
            guard: &self.gate.guard,
            caller: session,
            registry: self.current(local).await?,
        })
    }

    /// Finds the version of a subject that has a schema.
    ///
    /// # Errors
    /// [`SchemaError`].
    #[boxed]
    pub async fn look_up_schema(
        &self,
        session: &Session,
        subject: String,
        schema: Schema,
        shown: Shown,
    ) -> Result<Registered, SchemaError> {
        let local = self.admit_schema(session, &subject, &schema)?;
        self.compute(local, session, move |registry, budget| {
            registry.look_up(&subject, schema, shown, budget)
        })
        .await
    }

    /// Returns how a schema violates the level of a subject; see [`Registry::incompatibilities`].
    ///
    /// # Errors
    /// [`SchemaError`].
    #[boxed]
    pub async fn check_schema(
        &self,
        session: &Session,
        subject: String,
        schema: Schema,
        version: Option<Version>,
    ) -> Result<Vec<String>, SchemaError> {
        let local = self.admit_schema(session, &subject, &schema)?;
        self.compute(local, session, move |registry, budget| {
            registry.incompatibilities(&subject, schema, version, budget)
        })
        .await
    }

    /// Returns the decoder for values with a schema, or `None` if its language has none.
    ///
    /// # Errors
    /// [`SchemaError`], also if the caller may not read the schema or one that it refers to.
    #[boxed]
    pub async fn value_decoder(
        &self,
        session: &Session,
        id: SchemaId,
    ) -> Result<Option<ValueDecoder>, SchemaError> {
        let schema = {
            let reader = self.reader(session).await?;
            let schema = reader.schema(id)?;
            let (mut waiting, mut seen) = (schema.references.clone(), BTreeSet::new());
            while let Some(reference) = waiting.pop() {
                let found = reader.version(&reference.subject, reference.version, Shown::All)?;
                if seen.insert(found.id) {
                    waiting.extend_from_slice(&found.schema.references);
                }
            }
            schema
        };
        self.compute(self.gate.local()?, session, move |registry, budget| {
            registry.decoder(&schema, budget)
        })
        .await
    }

    /// Converts schemas that the caller has read; see [`Registry::serialize`].
    ///
    /// # Errors
    /// [`SchemaError`].
    #[boxed]
    pub async fn serialize(
        &self,
        session: &Session,
        schemas: Vec<Arc<Schema>>,
    ) -> Result<Vec<Arc<Schema>>, SchemaError> {
        let local = self.gate.admit_user(session)?;
        if schemas.iter().all(|it| it.kind != SchemaType::Protobuf) {
            return Ok(schemas);
        }
        self.compute(local, session, move |registry, budget| {
            schemas.into_iter().map(|it| registry.serialize(it, budget)).collect()
        })
        .await
    }

    /// Converts schemas that the caller has read; see [`Registry::as_text`]. Below feature level 14
    /// they stay as they are, because registering the text would add a version.
    ///
    /// # Errors
    /// [`SchemaError`].
    #[boxed]
    pub async fn as_text(
        &self,
        session: &Session,
        schemas: Vec<Arc<Schema>>,
    ) -> Result<Vec<Arc<Schema>>, SchemaError> {
        let local = self.gate.admit_user(session)?;
        if !knows_forms(local) || !schemas.iter().any(|it| it.is_descriptor()) {
            return Ok(schemas);
        }
        self.compute(local, session, move |registry, budget| {
            Ok(schemas.into_iter().map(|it| registry.as_text(it, budget)).collect())
        })
        .await
    }

    /// Runs work that parses schemas or checks messages, within the node's limit for such work.
    ///
    /// # Errors
    /// [`BrokerError::Overloaded`].
    pub async fn validate<T: Send + 'static>(
        &self,
        session: &Session,
        work: impl FnOnce(&mut Budget) -> T + Send + 'static,
    ) -> Result<T, BrokerError> {
        Ok(reserve(&self.checks, session).await?.run("schema-validate", work).await)
    }

    fn admit_schema(
        &self,
        caller: &Caller,
        subject: &str,
        schema: &Schema,
    ) -> Result<&Arc<ServingNode>, SchemaError> {
        let local = self.gate.admit(caller, Operation::Describe, topic_of_subject(subject))?;
        schema.check_size()?;
        permissions::authorize_references(&self.gate.guard, caller, schema)?;
        Ok(local)
    }

    /// Changes the registry. The first change creates its topic.
    ///
    /// # Errors
    /// [`SchemaError`]. After [`BrokerError::UnknownOutcome`], the change may have been made.
    #[boxed]
    pub async fn change_schemas(
        &self,
        session: &Session,
        change: Change,
    ) -> Result<Outcome, SchemaError> {
        let local = self.gate.admit_user(session)?;
        change.check()?;
        permissions::authorize(&self.gate.guard, session, &change)?;
        self.gate.guard.audit(session, &permissions::describe(&change))?;
        if matches!(change, Change::SetMode { .. } | Change::Import(..)) {
            local.metadata().state().require(FeatureLevel::EIGHT).map_err(BrokerError::from)?;
        }
        if matches!(change, Change::Revise { .. }) {
            local.metadata().state().require(FeatureLevel::TEN).map_err(BrokerError::from)?;
        }
        if matches!(change, Change::SetNormalize { .. }) {
            local.metadata().state().require(FeatureLevel::FOURTEEN).map_err(BrokerError::from)?;
        }
        let change = match change {
            Change::RegisterForm { subject, schema, .. } if !knows_forms(local) => {
                Change::Register(subject, schema)
            }
            change => change,
        };
        let has_old_nodes = local.metadata().state().require(FeatureLevel::SEVEN).is_err();
        if has_old_nodes && let Change::Register(_, schema) = &change {
            let schema = schema.clone();
            self.compute(local, session, move |registry, budget| {
                registry.check_defaults(schema, budget)
            })
            .await?;
        }
        let topic = match find_topic(local).await? {
            Some(topic) => topic,
            None => {
                // A backup can be restored only while the topic is missing.
                let (first, slot) = (change.clone(), reserve(&self.plans, session).await?);
                let plan = slot
                    .run("schema-plan", move |budget| Registry::default().plan(first, "", budget));
                let plan = plan.await?;
                if plan.records.is_empty() {
                    return Ok(plan.outcome);
                }
                create_topic(local).await?
            }
        };
        let (id, call) = (partition(&topic)?, LeaderCall::Schemas(Box::new(change.clone())));
        let here = || self.execute(local, Some(session), id, change.clone());
        match route(local, Some(session), id, &call, limits::LEADER_WAIT, here).await? {
            Answer::Schemas(result) => Ok(result?),
            _ => Err(BrokerError::UnexpectedAnswer.into()),
        }
    }

    /// Returns the current state.
    async fn current(&self, local: &Arc<ServingNode>) -> Result<Arc<Registry>, BrokerError> {
        let Some(topic) = find_topic(local).await? else { return Ok(Arc::default()) };
        let reading = timeout(limits::SCHEMAS_WAIT, self.catch_up(local, partition(&topic)?));
        Ok(reading.await.map_err(|_| BrokerError::Deadline(limits::SCHEMAS_WAIT))??.0)
    }

    /// Runs work that parses schemas. The slot is taken first, so that waiting calls hold no state.
    async fn compute<T: Send + 'static>(
        &self,
        local: &Arc<ServingNode>,
        caller: &Caller,
        work: impl FnOnce(&Registry, &mut Budget) -> Result<T, RegistryError> + Send + 'static,
    ) -> Result<T, SchemaError> {
        let slot = reserve(&self.checks, caller).await?;
        let registry = self.current(local).await?;
        Ok(slot.run("schema-check", move |budget| work(&registry, budget)).await?)
    }
}

/// Whether all nodes recognize the spellings of a Protobuf schema.
fn knows_forms(local: &ServingNode) -> bool {
    local.metadata().state().require(FeatureLevel::FOURTEEN).is_ok()
}

async fn reserve<'a>(slots: &'a SharedSlots, caller: &Caller) -> Result<Slot<'a>, BrokerError> {
    timeout(limits::SCHEMAS_WAIT, slots.reserve(caller.name()))
        .await
        .map_err(|_| BrokerError::Overloaded)
}

async fn find_topic(local: &ServingNode) -> Result<Option<Arc<Topic>>, BrokerError> {
    Ok(find_fresh(local, |state| state.topic(SCHEMAS_TOPIC).cloned()).await?)
}

fn partition(topic: &Topic) -> Result<TopicPartition, BrokerError> {
    if topic.is_restoring() {
        return Err(BrokerError::Restoring);
    }
    Ok(TopicPartition { topic: topic.id, partition: PartitionId::new(0) })
}

/// Creates the topic, unless another call has just done so.
async fn create_topic(local: &ServingNode) -> Result<Arc<Topic>, BrokerError> {
    let planned = {
        let state = local.metadata().state();
        check_founders(local, &state, "schemas")?;
        let (avoid, now) = (local.nodes_to_avoid(&state), local.host.time().now());
        plan_create_schemas_topic(&state, avoid, now, &mut || local.env.random.next_u64())
    };
    if !matches!(planned, Err(PlanError::TopicExists { .. })) {
        let (index, outcome) = local.writer.propose_harmless(&planned?).await?;
        local.metadata().wait_for(index).await?;
        match outcome {
            Created::TopicCreated { topic } => drop(wait_formed(local, topic, index).await),
            Created::Refused(Refusal::TopicExists { .. }) => {}
            outcome => return Err(refused(outcome)),
        }
    }
    local.find_topic(SCHEMAS_TOPIC, TopicId::NIL)
}
