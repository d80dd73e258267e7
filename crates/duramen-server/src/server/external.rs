//! The options of the listeners for clients in another network.

use clap::Args;
use duramen_broker::ExternalAddresses;
use duramen_command::error::CliError;
use serde::Deserialize;

use super::address::{OFF, advertised, check_reach, missing};

/// The environment variables, in the order of the fields in `ExternalLayer`.
pub(super) const EXTERNAL_ENVIRONMENT: [&str; 4] = [
    "DURAMEN_EXTERNAL_LISTEN",
    "DURAMEN_EXTERNAL_ADVERTISE",
    "DURAMEN_KAFKA_EXTERNAL_LISTEN",
    "DURAMEN_KAFKA_EXTERNAL_ADVERTISE",
];

/// The options from one source. The field names are the keys in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize)]
#[command(next_help_heading = "Clients in another network")]
pub(super) struct ExternalLayer {
    /// Second address for clients, which receive the external addresses of all nodes [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    external_listen: Option<String>,
    /// Address at which clients reach --external-listen, if different
    #[arg(long, value_name = "HOST:PORT")]
    external_advertise: Option<String>,
    /// The same as --external-listen, for Kafka clients [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    kafka_external_listen: Option<String>,
    /// Address at which Kafka clients reach --kafka-external-listen, if different
    #[arg(long, value_name = "HOST:PORT")]
    kafka_external_advertise: Option<String>,
}

impl ExternalLayer {
    pub(super) fn from_environment(text: impl Fn(&str) -> Option<String>) -> Self {
        let [external_listen, external_advertise, kafka_external_listen, kafka_external_advertise] =
            EXTERNAL_ENVIRONMENT.map(text);
        Self {
            external_listen,
            external_advertise,
            kafka_external_listen,
            kafka_external_advertise,
        }
    }

    /// Removes these options from the contents of a configuration file.
    pub(super) fn take_from(file: &mut toml::Table) -> Result<Self, toml::de::Error> {
        let keys =
            EXTERNAL_ENVIRONMENT.map(|name| name.trim_start_matches("DURAMEN_").to_lowercase());
        keys.iter().filter_map(|key| file.remove_entry(key)).collect::<toml::Table>().try_into()
    }

    /// Combines this layer with one of lower priority.
    pub(super) fn or(self, below: Self) -> Self {
        Self {
            external_listen: self.external_listen.or(below.external_listen),
            external_advertise: self.external_advertise.or(below.external_advertise),
            kafka_external_listen: self.kafka_external_listen.or(below.kafka_external_listen),
            kafka_external_advertise: self
                .kafka_external_advertise
                .or(below.kafka_external_advertise),
        }
    }
}

/// The validated options. A disabled listener is `None`.
#[derive(Clone, Debug)]
pub(super) struct ExternalConfig {
    pub(super) listen: Option<String>,
    pub(super) kafka_listen: Option<String>,
    pub(super) advertised: ExternalAddresses,
}

impl ExternalConfig {
    pub(super) fn new(
        layer: ExternalLayer,
        internal_kafka: Option<&str>,
        may_expose: bool,
    ) -> Result<Self, CliError> {
        let check = |name: &str, listen: Option<String>, advertise: Option<String>| {
            let option = format!("{name}_listen");
            match listen {
                None if advertise.is_some() => Err(missing(&option, "the listener to advertise")),
                Some(listen) if listen != OFF => {
                    check_reach(&option, &listen, may_expose)?;
                    let address = advertised(&format!("{name}_advertise"), advertise, &listen)?;
                    Ok((Some(listen), address))
                }
                _ => Ok((None, String::new())),
            }
        };
        let (listen, client) = check("external", layer.external_listen, layer.external_advertise)?;
        let (kafka_listen, kafka) =
            check("kafka_external", layer.kafka_external_listen, layer.kafka_external_advertise)?;
        if kafka_listen.is_some() && internal_kafka.is_none() {
            return Err(CliError::Usage("--kafka-external-listen needs --kafka-listen".into()));
        }
        Ok(Self { listen, kafka_listen, advertised: ExternalAddresses { client, kafka } })
    }
}
