//! The security options of a server.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use duramen_auth::jwt::Expected;
use duramen_auth::{Mode, NameRules};
use duramen_command::error::CliError;
use duramen_net::MemoryLimits;
use duramen_net::limits::{MESSAGE_BYTES_MAX, SHORT_RESPONSE_BYTES};
use serde::Deserialize;

use super::jwks::{Jwks, Source};

/// The default number of connections per address on a secured node: a tenth of all places.
const CONNECTIONS_PER_ADDRESS: usize = 1_000;

/// The default number of connections per user on a secured node.
const CONNECTIONS_PER_USER: usize = 10_000;

/// The environment variables, in the order of the fields in `SecurityLayer`.
pub(super) const SECURITY_ENVIRONMENT: [&str; 11] = [
    "DURAMEN_TLS_DIR",
    "DURAMEN_SECURITY",
    "DURAMEN_CERTIFICATE_NAME",
    "DURAMEN_CONNECTIONS_PER_ADDRESS",
    "DURAMEN_CONNECTIONS_PER_USER",
    "DURAMEN_CLIENT_MEMORY_BYTES",
    "DURAMEN_CONNECTION_MEMORY_BYTES",
    "DURAMEN_JWKS",
    "DURAMEN_JWT_ISSUER",
    "DURAMEN_JWT_AUDIENCE",
    "DURAMEN_JWT_NAME_CLAIM",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ModeName {
    Off,
    Permissive,
    Enforce,
}

/// The security options from one source. The field names are the keys in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize)]
#[command(next_help_heading = "Security")]
#[serde(deny_unknown_fields)]
pub(super) struct SecurityLayer {
    /// Directory with ca.pem, node.pem and node.key, and optionally client-ca.pem and crl.pem
    #[arg(long, value_name = "DIR")]
    pub(super) tls_dir: Option<PathBuf>,
    /// Whether TLS, identities and permissions are required [default: enforce with --tls-dir,
    /// otherwise off]
    #[arg(long, value_enum, value_name = "MODE")]
    security: Option<ModeName>,
    /// Rule that derives a user from a client certificate; can be repeated [default: cn:*]
    #[arg(long, value_name = "RULE")]
    certificate_name: Option<Vec<String>>,
    /// Client connections from one IP address; 0 = no limit [default: 1000 unless security is off]
    #[arg(long, value_name = "N")]
    connections_per_address: Option<usize>,
    /// Connections of one user; 0 = no limit [default: 10000]
    #[arg(long, value_name = "N")]
    connections_per_user: Option<usize>,
    /// Memory for the requests and unread responses of all clients [default: 134217728]
    #[arg(long, value_name = "BYTES")]
    client_memory_bytes: Option<usize>,
    /// Share of one connection in that memory [default: 8388608]
    #[arg(long, value_name = "BYTES")]
    connection_memory_bytes: Option<usize>,
    /// File or https URL with the public keys that verify tokens (JWT)
    #[arg(long, value_name = "FILE|URL")]
    jwks: Option<String>,
    /// Issuer that tokens must have; required with --jwks
    #[arg(long, value_name = "ISSUER")]
    jwt_issuer: Option<String>,
    /// Audience that tokens must have; required with --jwks
    #[arg(long, value_name = "AUDIENCE")]
    jwt_audience: Option<String>,
    /// Claim of a token that contains the user's name [default: sub]
    #[arg(long, value_name = "CLAIM")]
    jwt_name_claim: Option<String>,
}

impl SecurityLayer {
    /// Reads the environment variables. Rules are separated by commas.
    pub(super) fn from_environment(
        text: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, CliError> {
        let number = |name: &str| {
            let number = text(name).map(|text| text.parse::<usize>()).transpose();
            number.map_err(|_| CliError::Usage(format!("{name} must be an integer")))
        };
        let mode = text("DURAMEN_SECURITY").map(|name| ModeName::from_str(&name, true)).transpose();
        let rules = |text: String| text.split(',').map(|rule| rule.trim().to_owned()).collect();
        Ok(Self {
            tls_dir: text("DURAMEN_TLS_DIR").map(PathBuf::from),
            security: mode
                .map_err(|_| usage("DURAMEN_SECURITY must be off, permissive or enforce"))?,
            certificate_name: text("DURAMEN_CERTIFICATE_NAME").map(rules),
            connections_per_address: number("DURAMEN_CONNECTIONS_PER_ADDRESS")?,
            connections_per_user: number("DURAMEN_CONNECTIONS_PER_USER")?,
            client_memory_bytes: number("DURAMEN_CLIENT_MEMORY_BYTES")?,
            connection_memory_bytes: number("DURAMEN_CONNECTION_MEMORY_BYTES")?,
            jwks: text("DURAMEN_JWKS"),
            jwt_issuer: text("DURAMEN_JWT_ISSUER"),
            jwt_audience: text("DURAMEN_JWT_AUDIENCE"),
            jwt_name_claim: text("DURAMEN_JWT_NAME_CLAIM"),
        })
    }

    /// Removes the security options from the contents of a configuration file.
    pub(super) fn take_from(file: &mut toml::Table) -> Result<Self, toml::de::Error> {
        let keys =
            SECURITY_ENVIRONMENT.map(|name| name.trim_start_matches("DURAMEN_").to_lowercase());
        let own = keys.into_iter().filter_map(|key| file.remove(&key).map(|value| (key, value)));
        own.collect::<toml::Table>().try_into()
    }

    /// Combines this layer with one of lower priority.
    pub(super) fn or(self, below: Self) -> Self {
        Self {
            tls_dir: self.tls_dir.or(below.tls_dir),
            security: self.security.or(below.security),
            certificate_name: self.certificate_name.or(below.certificate_name),
            connections_per_address: self.connections_per_address.or(below.connections_per_address),
            connections_per_user: self.connections_per_user.or(below.connections_per_user),
            client_memory_bytes: self.client_memory_bytes.or(below.client_memory_bytes),
            connection_memory_bytes: self.connection_memory_bytes.or(below.connection_memory_bytes),
            jwks: self.jwks.or(below.jwks),
            jwt_issuer: self.jwt_issuer.or(below.jwt_issuer),
            jwt_audience: self.jwt_audience.or(below.jwt_audience),
            jwt_name_claim: self.jwt_name_claim.or(below.jwt_name_claim),
        }
    }

    pub(super) const fn mode(&self) -> Mode {
        match (self.security, self.tls_dir.is_some()) {
            (Some(ModeName::Off), _) | (None, false) => Mode::Off,
            (Some(ModeName::Permissive), _) => Mode::Permissive,
            (Some(ModeName::Enforce), _) | (None, true) => Mode::Enforce,
        }
    }

    fn memory(&self) -> Result<MemoryLimits, CliError> {
        let default = MemoryLimits::default();
        let node_bytes = self.client_memory_bytes.unwrap_or(default.node_bytes);
        let connection_bytes = self.connection_memory_bytes.unwrap_or(default.connection_bytes);
        // The largest message, or one connection, must leave room for other clients.
        let (node_min, connection_max) = (2 * MESSAGE_BYTES_MAX, node_bytes / 2);
        if node_bytes < node_min {
            return Err(usage(format!("--client-memory-bytes must be at least {node_min}")));
        }
        if !(SHORT_RESPONSE_BYTES..=connection_max).contains(&connection_bytes) {
            return Err(usage(format!(
                "--connection-memory-bytes must be from {SHORT_RESPONSE_BYTES} to {connection_max}"
            )));
        }
        Ok(MemoryLimits { node_bytes, connection_bytes })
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
    pub(super) fn new(layer: SecurityLayer) -> Result<Self, CliError> {
        let (mode, memory, jwks) = (layer.mode(), layer.memory()?, layer.jwks()?);
        let is_on = mode != Mode::Off;
        if layer.tls_dir.is_none() && (is_on || jwks.is_some() || layer.certificate_name.is_some())
        {
            return Err(usage(
                "--security, --jwks and --certificate-name need --tls-dir; see duramen certs create",
            ));
        }
        let name_rules = NameRules::parse(&layer.certificate_name.unwrap_or_default())
            .map_err(|error| usage(format!("--certificate-name: {error}")))?;
        let per_address = if is_on { CONNECTIONS_PER_ADDRESS } else { 0 };
        let per_user = if is_on { CONNECTIONS_PER_USER } else { 0 };
        Ok(Self {
            mode,
            tls_dir: layer.tls_dir.filter(|_| is_on),
            name_rules,
            connections_per_address: layer.connections_per_address.unwrap_or(per_address),
            connections_per_user: layer.connections_per_user.unwrap_or(per_user),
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

    fn file(text: &str) -> SecurityLayer {
        SecurityLayer::take_from(&mut text.parse().unwrap()).unwrap()
    }

    #[test]
    fn security_variables_override_the_file() {
        let read = |name: &str| (name == "DURAMEN_SECURITY").then(|| "permissive".to_owned());
        let below = file("tls_dir = 'a'\nsecurity = 'off'\nconnections_per_user = 7");
        assert_eq!(SecurityConfig::new(below.clone()).unwrap().tls_dir, None);
        let layer = SecurityLayer::from_environment(read).unwrap().or(below);
        let config = SecurityConfig::new(layer).unwrap();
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
            let error = SecurityConfig::new(file(text)).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn one_address_cannot_take_all_places_by_default() {
        let config = SecurityConfig::new(file("tls_dir = 'a'")).unwrap();
        let tenth = duramen_broker::limits::CONNECTIONS_MAX / 10;
        assert!((1..=tenth).contains(&config.connections_per_address));
    }
}
