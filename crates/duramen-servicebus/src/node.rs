//! What all connections of a node share.

use std::sync::{Arc, Mutex};

use duramen_auth::Mode;
use duramen_broker::{Broker, BrokerError};
use duramen_env::Env;
use duramen_net::{Account, Charge};
use duramen_types::FeatureLevel;

use crate::error::{Failure, persist};
use crate::memory::Share;
use crate::rules;

pub(crate) struct Node {
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) creates_entities: bool,
    pub(crate) rules: rules::Cache,

    memory: Arc<Mutex<Charge>>,
}

impl Node {
    pub(crate) fn new(env: &Env, broker: &Arc<Broker>, creates_entities: bool) -> Self {
        let creates_entities = creates_entities && broker.gate().security_mode() == Mode::Off;
        Self {
            env: env.clone(),
            broker: Arc::clone(broker),
            creates_entities,
            rules: rules::Cache::default(),

            memory: Arc::new(Mutex::new(Account::open(broker.client_memory()).empty())),
        }
    }

    /// Charges memory without making a connection look stalled.
    pub(crate) fn charge(&self, bytes: usize) -> Result<Share, Failure> {
        Share::take(&self.memory, bytes)
    }

    /// A node that has not caught up would route by old rules.
    pub(crate) fn check_ready(&self) -> Result<(), BrokerError> {
        self.broker.ready().map_err(|reason| BrokerError::Starting { reason })
    }

    /// Waits for a node that is starting. The clients of one that is cut off should move at once.
    pub(crate) async fn wait_until_ready(&self) -> Result<(), Failure> {
        if self.broker.is_cut_off() {
            return Ok(self.check_ready()?);
        }
        persist(|| async { self.check_ready() }).await
    }

    pub(crate) fn check_level(&self) -> Result<(), Failure> {
        let checked = self.broker.metadata().read(|state| state.require(FeatureLevel::TWELVE))?;
        Ok(checked.map_err(BrokerError::from)?)
    }
}
