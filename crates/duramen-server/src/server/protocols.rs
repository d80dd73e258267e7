//! The listeners for the clients of other queue systems: their options, and their start.

use std::sync::Arc;

use duramen_amqp::AmqpOptions;
use duramen_broker::Broker;
use duramen_command::error::CliError;
use duramen_env::{Env, Listener, TaskHandle};
use duramen_pubsub::PushHosts;

use super::address::{OFF, check_reach};
use super::config::ServerConfig;
use super::options::Options;

/// The protocol of another queue system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Google Cloud Pub/Sub.
    PubSub,
    /// Amazon SQS.
    Sqs,
    /// AMQP 0-9-1, and on the same port AMQP 1.0 for Azure Service Bus.
    Amqp,
    /// Azure Storage Queue.
    Azure,
}

impl Protocol {
    /// All protocols.
    pub const ALL: [Self; 4] = [Self::PubSub, Self::Sqs, Self::Amqp, Self::Azure];

    /// The option with the listener's address.
    pub const fn flag(self) -> &'static str {
        match self {
            Self::PubSub => "pubsub-listen",
            Self::Sqs => "sqs-listen",
            Self::Amqp => "amqp-listen",
            Self::Azure => "azure-listen",
        }
    }

    /// The name in JSON output.
    pub fn name(self) -> &'static str {
        self.flag().trim_end_matches("-listen")
    }

    /// Serves clients until `shutdown` completes.
    pub(super) fn serve(
        self,
        env: &Env,
        listener: Arc<dyn Listener>,
        broker: Arc<Broker>,
        config: &ServerConfig,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> TaskHandle<()> {
        let (own, amqp, push_hosts) = (env.clone(), config.amqp, config.push_hosts.clone());
        let creates_entities = config.auto_create_topics;
        env.tasks.critical(self.flag(), async move {
            match self {
                Self::PubSub => {
                    duramen_pubsub::serve(&own, listener, broker, push_hosts, Box::pin(shutdown))
                        .await
                }
                Self::Sqs => duramen_sqs::serve(&own, listener, broker, Box::pin(shutdown)).await,
                Self::Amqp => {
                    let guest = duramen_servicebus::guest(&own, &broker, creates_entities);
                    duramen_amqp::serve(&own, listener, broker, amqp, guest, Box::pin(shutdown))
                        .await
                }
                Self::Azure => {
                    duramen_azure::serve(&own, listener, broker, Box::pin(shutdown)).await
                }
            }
        })
    }
}

impl Options {
    pub(super) fn push_hosts(&self) -> Result<PushHosts, CliError> {
        PushHosts::parse(self.push_hosts.as_deref().unwrap_or_default()).map_err(|entry| {
            CliError::Usage(format!("push_hosts takes HOST, HOST:PORT or *.DOMAIN, not {entry:?}"))
        })
    }

    pub(super) fn amqp(&self) -> AmqpOptions {
        let share = self.budget().exclusive_queue_bytes();
        AmqpOptions { exclusive_bytes: self.exclusive_queue_bytes.unwrap_or(share) }
    }

    /// Returns the validated addresses of the enabled listeners.
    pub(super) fn protocols(&self, may_expose: bool) -> Result<Vec<(Protocol, String)>, CliError> {
        let addresses =
            [&self.pubsub_listen, &self.sqs_listen, &self.amqp_listen, &self.azure_listen];
        let mut enabled = Vec::new();
        for (protocol, address) in Protocol::ALL.into_iter().zip(addresses) {
            if let Some(address) = address.clone().filter(|address| address != OFF) {
                check_reach(&protocol.flag().replace('-', "_"), &address, may_expose)?;
                enabled.push((protocol, address));
            }
        }
        Ok(enabled)
    }
}
