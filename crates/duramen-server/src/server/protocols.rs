//! The listeners for the clients of other queue systems: their options, and their start.

use std::sync::Arc;

use clap::Args;
use duramen_broker::Broker;
use duramen_command::error::CliError;
use duramen_env::{Env, Listener, TaskHandle};
use serde::Deserialize;

use super::address::{OFF, check_reach};

/// The protocol of another queue system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Google Cloud Pub/Sub.
    PubSub,
    /// Amazon SQS.
    Sqs,
    /// AMQP 0-9-1.
    Amqp,
    /// Azure Storage Queue.
    Azure,
}

impl Protocol {
    /// All protocols, in the order of the fields in `ProtocolLayer`.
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
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> TaskHandle<()> {
        let own = env.clone();
        env.tasks.critical(self.flag(), async move {
            match self {
                Self::PubSub => {
                    duramen_pubsub::serve(&own, listener, broker, Box::pin(shutdown)).await
                }
                Self::Sqs => duramen_sqs::serve(&own, listener, broker, Box::pin(shutdown)).await,
                Self::Amqp => duramen_amqp::serve(&own, listener, broker, Box::pin(shutdown)).await,
                Self::Azure => {
                    duramen_azure::serve(&own, listener, broker, Box::pin(shutdown)).await
                }
            }
        })
    }
}

/// The environment variables, in the order of the fields in `ProtocolLayer`.
pub(super) const PROTOCOL_ENVIRONMENT: [&str; 4] =
    ["DURAMEN_PUBSUB_LISTEN", "DURAMEN_SQS_LISTEN", "DURAMEN_AMQP_LISTEN", "DURAMEN_AZURE_LISTEN"];

/// The options from one source. The field names are the keys in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize)]
#[command(next_help_heading = "Clients of other queue systems")]
pub(super) struct ProtocolLayer {
    /// Address for clients of Google Cloud Pub/Sub [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    pubsub_listen: Option<String>,
    /// Address for clients of Amazon SQS [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    sqs_listen: Option<String>,
    /// Address for clients of RabbitMQ (AMQP 0-9-1) [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    amqp_listen: Option<String>,
    /// Address for clients of Azure Storage Queue [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    azure_listen: Option<String>,
}

impl ProtocolLayer {
    pub(super) fn from_environment(text: impl Fn(&str) -> Option<String>) -> Self {
        let [pubsub_listen, sqs_listen, amqp_listen, azure_listen] = PROTOCOL_ENVIRONMENT.map(text);
        Self { pubsub_listen, sqs_listen, amqp_listen, azure_listen }
    }

    /// Removes these options from the contents of a configuration file.
    pub(super) fn take_from(file: &mut toml::Table) -> Result<Self, toml::de::Error> {
        let keys = Protocol::ALL.map(|protocol| protocol.flag().replace('-', "_"));
        keys.iter().filter_map(|key| file.remove_entry(key)).collect::<toml::Table>().try_into()
    }

    /// Combines this layer with one of lower priority.
    pub(super) fn or(self, below: Self) -> Self {
        Self {
            pubsub_listen: self.pubsub_listen.or(below.pubsub_listen),
            sqs_listen: self.sqs_listen.or(below.sqs_listen),
            amqp_listen: self.amqp_listen.or(below.amqp_listen),
            azure_listen: self.azure_listen.or(below.azure_listen),
        }
    }

    /// Returns the validated addresses of the enabled listeners.
    pub(super) fn enabled(self, may_expose: bool) -> Result<Vec<(Protocol, String)>, CliError> {
        let addresses = [self.pubsub_listen, self.sqs_listen, self.amqp_listen, self.azure_listen];
        let mut enabled = Vec::new();
        for (protocol, address) in Protocol::ALL.into_iter().zip(addresses) {
            if let Some(address) = address.filter(|address| address != OFF) {
                check_reach(&protocol.flag().replace('-', "_"), &address, may_expose)?;
                enabled.push((protocol, address));
            }
        }
        Ok(enabled)
    }
}
