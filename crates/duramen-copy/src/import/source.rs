//! The options for the Kafka cluster and the schema registry that an import reads.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use duramen_auth::scram::Mechanism;
use duramen_client::Credentials;
use duramen_command::error::{CliError, full_text};
use duramen_command::http_client::HttpClient;
use duramen_command::registry::Registry;
use duramen_command::secret_file;
use duramen_env::Env;
use duramen_kafka::{KafkaSource, SourceLogin};
use duramen_net::tls::{ClientTls, TlsNet};
use http::Uri;

#[derive(Debug, Args)]
#[command(next_help_heading = "The source")]
pub(super) struct SourceArgs {
    /// Addresses of some nodes of the Kafka cluster; the others are discovered
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOST:PORT")]
    from: Vec<String>,
    /// Use TLS; a CA, a certificate or a user implies it
    #[arg(long)]
    from_tls: bool,
    /// Do not use TLS for Kafka, even with a user (SASL_PLAINTEXT)
    #[arg(long, conflicts_with = "from_tls")]
    from_plaintext: bool,
    /// Trust these CAs instead of the system's, in PEM format
    #[arg(long, value_name = "FILE")]
    from_tls_ca: Option<PathBuf>,
    /// Client certificate
    #[arg(long, value_name = "FILE", requires = "from_tls_key")]
    from_tls_cert: Option<PathBuf>,
    /// Key of the client certificate
    #[arg(long, value_name = "FILE", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
    /// Log in to Kafka as this user
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// File with the user's password
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
    /// The mechanism of SASL
    #[arg(
        long,
        value_name = "NAME",
        default_value = "PLAIN",
        ignore_case = true,
        requires = "from_user"
    )]
    #[arg(value_parser = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])]
    from_mechanism: String,
    /// Also copy all schemas of this registry, with their ids
    #[arg(long, value_name = "URL")]
    from_registry: Option<Uri>,
    /// File with USER:PASSWORD for the registry
    #[arg(long, value_name = "FILE", requires = "from_registry")]
    from_registry_login_file: Option<PathBuf>,
}

impl SourceArgs {
    pub(super) async fn kafka(&self, env: &Env) -> Result<KafkaSource, CliError> {
        let scram = Mechanism::ALL
            .into_iter()
            .find(|it| it.name().eq_ignore_ascii_case(&self.from_mechanism));
        let login = self.from_user.clone().zip(read(&self.from_password_file)?);
        let login = login.map(|(user, password)| SourceLogin { user, password, scram });
        let implies_tls =
            login.is_some() || self.from_tls_ca.is_some() || self.from_tls_cert.is_some();
        let has_tls = self.from_tls || (implies_tls && !self.from_plaintext);
        let protocol = format!(
            "{}{}",
            if login.is_some() { "SASL_" } else { "" },
            if has_tls { "SSL" } else { "PLAINTEXT" }
        );
        let env = if has_tls { self.secure(env)? } else { env.clone() };
        KafkaSource::connect(env, self.from.clone(), login).await.map_err(|error| {
            CliError::Failed(format!(
                "{}; the options --from-* have selected {protocol}",
                full_text(&error)
            ))
        })
    }

    pub(super) fn registry(
        &self,
        env: &Env,
        timeout: Duration,
    ) -> Result<Option<Registry>, CliError> {
        let Some(url) = &self.from_registry else { return Ok(None) };
        let usage = |text: &str| CliError::Usage(text.to_owned());
        let (env, host, port) = match (url.scheme_str(), url.authority()) {
            (_, Some(it)) if it.as_str().contains('@') => {
                return Err(usage("put the registry's login into --from-registry-login-file"));
            }
            (Some("http"), Some(it)) => (env.clone(), it.host(), 80),
            (Some("https"), Some(it)) => (self.secure(env)?, it.host(), 443),
            _ => return Err(usage("--from-registry must begin with http:// or https://")),
        };
        let credentials =
            match read(&self.from_registry_login_file)?.as_ref().map(|it| it.split_once(':')) {
                Some(Some((user, password))) => Some(Credentials::password(user, password)?),
                Some(None) => {
                    return Err(usage("--from-registry-login-file must contain USER:PASSWORD"));
                }
                None => None,
            };
        let address = format!("{host}:{}", url.port_u16().unwrap_or(port));
        let root = url.path().trim_end_matches('/').to_owned();
        Ok(Some(Registry(HttpClient { env, address, root, credentials, timeout })))
    }

    fn secure(&self, env: &Env) -> Result<Env, CliError> {
        let files =
            [read(&self.from_tls_ca)?, read(&self.from_tls_cert)?, read(&self.from_tls_key)?];
        let [ca, chain, key] = files.each_ref().map(|it| it.as_deref().map(str::as_bytes));
        let net = TlsNet::new(Arc::clone(&env.net), ClientTls { ca, identity: chain.zip(key) });
        Ok(Env { net: Arc::new(net.map_err(CliError::failed)?.without_http2()), ..env.clone() })
    }
}

fn read(file: &Option<PathBuf>) -> Result<Option<String>, CliError> {
    file.as_deref().map(secret_file::read).transpose()
}
