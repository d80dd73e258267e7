//! What all connections of a node share.

use std::sync::{Arc, Mutex};

use duramen_auth::Mode;
use duramen_broker::{Broker, BrokerError, Turns};
use duramen_env::{Boxed, Env};
use duramen_net::{Account, Charge, Guest, Opened, http1};
use duramen_types::FeatureLevel;
use tokio::sync::watch;

use crate::error::{Failure, persist};
use crate::format::{AMQP_HEADER, SASL_HEADER};
use crate::memory::Share;
use crate::{connection, rules};

/// Returns the protocol for the AMQP port. With `creates_entities`, a node without security creates
/// an entity at its first use.
#[must_use]
pub fn guest(env: &Env, broker: &Arc<Broker>, creates_entities: bool) -> Arc<dyn Guest> {
    let creates_entities = creates_entities && broker.gate().security_mode() == Mode::Off;
    Arc::new(Node {
        env: env.clone(),
        broker: Arc::clone(broker),
        creates_entities,
        rules: rules::Cache::default(),
        turns: Turns::default(),
        memory: Arc::new(Mutex::new(Account::open(broker.client_memory()).empty())),
    })
}

pub(crate) struct Node {
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) creates_entities: bool,
    pub(crate) rules: rules::Cache,
    pub(crate) turns: Turns,
    memory: Arc<Mutex<Charge>>,
}

impl Node {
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
        let checked = self
            .broker
            .housekeeping()
            .with_metadata(|state| state.require(FeatureLevel::TWELVE))?;
        Ok(checked.map_err(BrokerError::from)?)
    }
}

fn is_http(start: [u8; 8]) -> bool {
    ["GET /", "PUT /", "POST /", "DELETE /"].iter().any(|it| start.starts_with(it.as_bytes()))
}

impl Guest for Node {
    fn claims(&self, start: [u8; 8]) -> bool {
        matches!(start, AMQP_HEADER | SASL_HEADER) || is_http(start)
    }

    fn serve(self: Arc<Self>, opened: Opened, stopping: watch::Receiver<bool>) -> Boxed<'static> {
        if is_http(opened.start) {
            let memory = Arc::clone(self.broker.client_memory());
            return Box::pin(
                async move { http1::serve_opened(opened, &memory, self, stopping).await },
            );
        }
        Box::pin(async move {
            let address = opened.remote.address;
            if let Err(error) = connection::serve(self, opened, stopping).await {
                tracing::debug!(%address, %error, "closed the connection of an AMQP 1.0 client");
            }
        })
    }
}
