//! The security options of a server.

use std::path::PathBuf;

use duramen_auth::jwt::Expected;
use duramen_auth::{Mode, NameRules};
use duramen_command::error::CliError;
use duramen_net::MemoryLimits;
use duramen_net::limits::{CLIENT_BYTES_MIN, SHORT_RESPONSE_BYTES};

use super::jwks::{Jwks, Source};
use super::options::{ModeName, Options};

/// The default number of connections per address on a secured node: a tenth of all places.
const CONNECTIONS_PER_ADDRESS: usize = 1_000;

/// The default number of connections per user on a secured node.
const CONNECTIONS_PER_USER: usize = 10_000;

impl Options {
    pub(super) const fn mode(&self) -> Mode {
        match (self.security, self.tls_dir.is_some()) {
            (Some(ModeName::Off), _) | (None, false) => Mode::Off,
            (Some(ModeName::Permissive), _) => Mode::Permissive,
            (Some(ModeName::Enforce), _) | (None, true) => Mode::Enforce,
        }
    }

    fn client_memory(&self) -> Result<MemoryLimits, CliError> {
        let default = self.budget().clients();
        let node_bytes = self.client_memory_bytes.unwrap_or(default.node_bytes);
        let connection_bytes = self.connection_memory_bytes.unwrap_or(default.connection_bytes);
        // One connection must leave room for other clients. Whether an option is valid must not
        // depend on the machine.
        let stated_bytes = self.client_memory_bytes.unwrap_or(MemoryLimits::default().node_bytes);
        let (node_min, connection_max) =
            (crate::limits::CLIENT_MEMORY_SETTING_MIN, stated_bytes / 2);
        if node_bytes < node_min {
            return Err(usage(format!("--client-memory-bytes must be at least {node_min}")));
        }
        if !(SHORT_RESPONSE_BYTES..=connection_max).contains(&connection_bytes) {
            return Err(usage(format!(
                "--connection-memory-bytes must be from {SHORT_RESPONSE_BYTES} to {connection_max}"
            )));
        }
        Ok(MemoryLimits {
            node_bytes: node_bytes.max(CLIENT_BYTES_MIN),
            connection_bytes,
            ..default
        })
    }

    fn jwks(&self) -> Result<Option<Jwks>, CliError> {
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        match [&self.jwks, &self.jwt_issuer, &self.jwt_audience, &self.jwt_name_claim].map(given) {
            [None, None, None, None] => Ok(None),
            [Some(source), Some(issuer), Some(audience), claim] => {
                let name_claim = claim.unwrap_or_else(|| "sub".to_owned());
                let expected = Expected { issuer, audience, name_claim };
                Ok(Some(Jwks { source: Source::parse(&source)?, expected }))
            }
            _ => Err(usage("tokens need all of --jwks, --jwt-issuer and --jwt-audience")),
        }
    }
}

/// The validated security options.
#[derive(Clone, Debug)]
pub(super) struct SecurityConfig {
    pub(super) mode: Mode,
    /// `None` exactly if the mode is off.
    pub(super) tls_dir: Option<PathBuf>,
    pub(super) name_rules: NameRules,
    /// 0 = no limit.
    pub(super) connections_per_address: usize,
    /// 0 = no limit.
    pub(super) connections_per_user: usize,
    pub(super) memory: MemoryLimits,
    pub(super) jwks: Option<Jwks>,
}

impl SecurityConfig {
    pub(super) fn new(options: &Options) -> Result<Self, CliError> {
        let (mode, memory, jwks) = (options.mode(), options.client_memory()?, options.jwks()?);
        let is_on = mode != Mode::Off;
        if options.tls_dir.is_none()
            && (is_on || jwks.is_some() || options.certificate_name.is_some())
        {
            return Err(usage(
                "--security, --jwks and --certificate-name need --tls-dir; see duramen certs create",
            ));
        }
        let name_rules = NameRules::parse(options.certificate_name.as_deref().unwrap_or_default())
            .map_err(|error| usage(format!("--certificate-name: {error}")))?;
        let per_address = if is_on { CONNECTIONS_PER_ADDRESS } else { 0 };
        let per_user = if is_on { CONNECTIONS_PER_USER } else { 0 };
        Ok(Self {
            mode,
            tls_dir: options.tls_dir.clone().filter(|_| is_on),
            name_rules,
            connections_per_address: options.connections_per_address.unwrap_or(per_address),
            connections_per_user: options.connections_per_user.unwrap_or(per_user),
            memory,
            jwks: jwks.filter(|_| is_on),
        })
    }
}

fn usage(text: impl Into<String>) -> CliError {
    CliError::Usage(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Options {
        Options::from_toml(text).unwrap()
    }

    #[test]
    fn security_variables_override_the_file() {
        let read = |name: &str| (name == "DURAMEN_SECURITY").then(|| "permissive".to_owned());
        let below = file("tls_dir = 'a'\nsecurity = 'off'\nconnections_per_user = 7");
        assert_eq!(SecurityConfig::new(&below).unwrap().tls_dir, None);
        let options = below.with_variables(read).unwrap();
        let config = SecurityConfig::new(&options).unwrap();
        assert_eq!((config.mode, config.connections_per_user), (Mode::Permissive, 7));
    }

    #[test]
    fn incomplete_or_unsafe_security_options_are_rejected() {
        for (text, expected) in [
            ("security = 'enforce'", "--tls-dir"),
            ("jwks = 'a'\njwt_issuer = 'b'\njwt_audience = 'c'", "--tls-dir"),
            ("jwks = 'a'\njwt_issuer = 'b'\njwt_audience = ''", "--jwt-audience"),
            ("jwks = 'http://a/'\njwt_issuer = 'b'\njwt_audience = 'c'", "https"),
            ("tls_dir = 'a'\ncertificate_name = ['ou']", "invalid name rule"),
            ("client_memory_bytes = 1", "--client-memory-bytes"),
            ("connection_memory_bytes = 1", "--connection-memory-bytes"),
        ] {
            let error = SecurityConfig::new(&file(text)).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn one_address_cannot_take_all_places_by_default() {
        let config = SecurityConfig::new(&file("tls_dir = 'a'")).unwrap();
        let tenth = duramen_broker::limits::CONNECTIONS_MAX / 10;
        assert!((1..=tenth).contains(&config.connections_per_address));
    }
}
