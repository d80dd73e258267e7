//! The options of the listeners for clients in another network.

use duramen_broker::ExternalAddresses;
use duramen_command::error::CliError;

use super::address::{OFF, advertised, check_reach, missing};
use super::options::Options;

/// The validated options. A disabled listener is `None`.
#[derive(Clone, Debug)]
pub(super) struct ExternalConfig {
    pub(super) listen: Option<String>,
    pub(super) kafka_listen: Option<String>,
    pub(super) advertised: ExternalAddresses,
}

impl ExternalConfig {
    pub(super) fn new(
        options: &Options,
        internal_kafka: Option<&str>,
        may_expose: bool,
    ) -> Result<Self, CliError> {
        let check = |name: &str, listen: &Option<String>, advertise: &Option<String>| {
            let option = format!("{name}_listen");
            match listen.clone() {
                None if advertise.is_some() => Err(missing(&option, "the listener to advertise")),
                Some(listen) if listen != OFF => {
                    check_reach(&option, &listen, may_expose)?;
                    let address =
                        advertised(&format!("{name}_advertise"), advertise.clone(), &listen)?;
                    Ok((Some(listen), address))
                }
                _ => Ok((None, String::new())),
            }
        };
        let (listen, client) =
            check("external", &options.external_listen, &options.external_advertise)?;
        let (kafka_listen, kafka) = check(
            "kafka_external",
            &options.kafka_external_listen,
            &options.kafka_external_advertise,
        )?;
        if kafka_listen.is_some() && internal_kafka.is_none() {
            return Err(CliError::Usage("--kafka-external-listen needs --kafka-listen".into()));
        }
        Ok(Self { listen, kafka_listen, advertised: ExternalAddresses { client, kafka } })
    }
}
