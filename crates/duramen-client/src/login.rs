//! Builds a client's certificates and credentials from options, files and `DURAMEN_*` variables.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{fmt, io};

use duramen_env::panics::lock;
use tokio::time::Instant;

use crate::{ClientError, ClientOptions, Credentials, Pem, TlsOptions};

/// The address of `duramen dev`.
const DEFAULT_SERVER: &str = "127.0.0.1:7650";

/// A file is read again after this time. Reading it for each call would slow down a busy client.
const FILE_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the text of a file.
type ReadFile = fn(&Path) -> io::Result<String>;

impl ClientOptions {
    /// Creates options from the variables of the command `duramen`: `DURAMEN_SERVERS`, by default
    /// `127.0.0.1:7650`, and those of [`LoginOptions`].
    ///
    /// # Errors
    /// If the variables contradict each other, or a file cannot be used.
    pub fn from_env() -> Result<Self, LoginError> {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self, LoginError> {
        let servers = variable("DURAMEN_SERVERS").filter(|value| !value.is_empty());
        let seeds = servers.as_deref().unwrap_or(DEFAULT_SERVER).split(',').map(str::trim);
        let (tls, credentials) = LoginOptions::default().or_variables(variable)?.load()?;
        Ok(Self { tls, credentials, ..Self::new(seeds) })
    }
}

/// Where a client finds its certificates and credentials. Each field names its variable.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct LoginOptions {
    /// Whether to use TLS even if no other field implies it: `DURAMEN_TLS`. `Some(false)` only
    /// overrides the variable.
    pub tls: Option<bool>,
    /// The file with the only CAs to trust: `DURAMEN_TLS_CA`.
    pub tls_ca: Option<PathBuf>,
    /// The file with the client's certificate: `DURAMEN_TLS_CERT`.
    pub tls_cert: Option<PathBuf>,
    /// The file with the certificate's key: `DURAMEN_TLS_KEY`.
    pub tls_key: Option<PathBuf>,
    /// The user of the password: `DURAMEN_USER`.
    pub user: Option<String>,
    /// `DURAMEN_PASSWORD`, or else `DURAMEN_PASSWORD_FILE`.
    pub password: Option<LoginSecret>,
    /// An API key or a token: `DURAMEN_TOKEN`, or else `DURAMEN_TOKEN_FILE`.
    pub token: Option<LoginSecret>,
}

/// A password or a token.
#[derive(Clone)]
#[non_exhaustive]
pub enum LoginSecret {
    /// The secret itself.
    Value(String),
    /// A file with the secret. Its final line break is ignored.
    File(PathBuf),
}

/// The reason why [`LoginOptions`] cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoginError {
    /// There is a user, but no password.
    #[error("a user needs a password, for example in DURAMEN_PASSWORD_FILE")]
    NoPassword,
    /// There is a password, but no user.
    #[error("a password needs a user, for example in DURAMEN_USER")]
    NoUser,
    /// There is a token, and also a user or a password.
    #[error(
        "a token cannot be combined with a user or a password; check the DURAMEN_* variables too"
    )]
    TwoIdentities,
    /// There is a certificate without its key, or a key without its certificate.
    #[error("tls_cert and tls_key must be given together; check the DURAMEN_* variables too")]
    IncompleteCertificate,
    /// `DURAMEN_TLS` has an invalid value.
    #[error("DURAMEN_TLS must be true or false")]
    InvalidTlsVariable,
    /// A file could not be read.
    #[error("could not read {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The user's name or the token is malformed.
    #[error(transparent)]
    Credentials(#[from] ClientError),
}

impl LoginOptions {
    /// Fills the unset fields from variables, and ignores empty variables. A field for one kind of
    /// identity disables the variables for the credentials of the other kinds.
    ///
    /// # Errors
    /// [`LoginError::InvalidTlsVariable`].
    pub fn or_variables(
        mut self,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, LoginError> {
        let text = |name: &str| variable(name).filter(|value| !value.is_empty());
        let path = |name: &str| text(name).map(PathBuf::from);
        let secret = |name: &str| {
            let file = path(&format!("{name}_FILE")).map(LoginSecret::File);
            text(name).map(LoginSecret::Value).or(file)
        };
        let by_password = self.user.is_some() || self.password.is_some();
        let by_any = !by_password && self.token.is_none() && self.tls_cert.is_none();
        if by_password || by_any {
            self.user = self.user.or(text("DURAMEN_USER"));
            self.password = self.password.or(secret("DURAMEN_PASSWORD"));
        }
        if by_any {
            self.token = secret("DURAMEN_TOKEN");
        }
        self.tls_ca = self.tls_ca.or(path("DURAMEN_TLS_CA"));
        self.tls_cert = self.tls_cert.or(path("DURAMEN_TLS_CERT"));
        self.tls_key = self.tls_key.or(path("DURAMEN_TLS_KEY"));
        match text("DURAMEN_TLS").as_deref() {
            None | Some("false" | "0") => {}
            Some("true" | "1") => self.tls = self.tls.or(Some(true)),
            Some(_) => return Err(LoginError::InvalidTlsVariable),
        }
        Ok(self)
    }

    /// Returns the values for [`ClientOptions::tls`] and [`ClientOptions::credentials`]. A client
    /// reads the files again while it runs, so that renewed ones take effect.
    ///
    /// # Errors
    /// If the fields contradict each other, or a file cannot be used.
    pub fn load(self) -> Result<(Option<TlsOptions>, Option<Credentials>), LoginError> {
        self.load_with(|path| std::fs::read_to_string(path))
    }

    /// Like [`load`](Self::load), with a function that returns the text of a file.
    ///
    /// # Errors
    /// Those of `load`.
    #[doc(hidden)]
    pub fn load_with(
        self,
        read: fn(&Path) -> io::Result<String>,
    ) -> Result<(Option<TlsOptions>, Option<Credentials>), LoginError> {
        let credentials = match (self.user, self.password, self.token) {
            (None, None, None) => None,
            (None, None, Some(token)) => Some(token.load(read, Credentials::token)?),
            (Some(user), Some(password), None) => {
                Some(password.load(read, move |password| Credentials::password(&user, password))?)
            }
            (Some(_), None, None) => return Err(LoginError::NoPassword),
            (None, Some(_), None) => return Err(LoginError::NoUser),
            (.., Some(_)) => return Err(LoginError::TwoIdentities),
        };
        let identity = match (self.tls_cert, self.tls_key) {
            (Some(chain), Some(key)) => Some((pem(chain, read)?, pem(key, read)?)),
            (None, None) => None,
            _ => return Err(LoginError::IncompleteCertificate),
        };
        let ca = self.tls_ca.map(|path| pem(path, read)).transpose()?;
        let is_implied = ca.is_some() || identity.is_some() || credentials.is_some();
        let is_on = is_implied || self.tls == Some(true);
        Ok((is_on.then_some(TlsOptions { ca, identity }), credentials))
    }
}

impl LoginSecret {
    fn load(
        self,
        read: ReadFile,
        parse: impl Fn(&str) -> Result<Credentials, ClientError> + Send + Sync + 'static,
    ) -> Result<Credentials, LoginError> {
        match self {
            Self::Value(value) => Ok(parse(&value)?),
            Self::File(path) => follow(path, read, parse).map(Credentials::provider),
        }
    }
}

impl fmt::Debug for LoginSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LoginSecret(..)")
    }
}

fn pem(path: PathBuf, read: ReadFile) -> Result<Pem, LoginError> {
    follow(path, read, |text| Ok(format!("{text}\n").into())).map(Pem::provider)
}

/// Returns a function that returns the latest valid contents of a file. A pipe is read only once.
fn follow<T: Clone + Send>(
    path: PathBuf,
    read: ReadFile,
    parse: impl Fn(&str) -> Result<T, ClientError> + Send + Sync,
) -> Result<impl Fn() -> T + Send + Sync, LoginError> {
    let trimmed =
        move |path: &Path| read(path).map(|text| text.trim_end_matches(['\r', '\n']).to_owned());
    let first = trimmed(&path).map_err(|source| LoginError::File { path: path.clone(), source })?;
    let latest = Mutex::new((parse(&first)?, Instant::now()));
    Ok(move || {
        let (value, read_at) = &mut *lock(&latest);
        if read_at.elapsed() >= FILE_INTERVAL {
            *read_at = Instant::now();
            // A file is empty for a moment while it is rewritten.
            if path.is_file()
                && let Ok(text) = trimmed(&path)
                && !text.is_empty()
                && let Ok(new) = parse(&text)
            {
                *value = new;
            }
        }
        value.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(variables: &[(&str, &str)]) -> Result<ClientOptions, LoginError> {
        let value = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        ClientOptions::from_variables(value)
    }

    #[test]
    fn variables_name_the_servers_and_the_login() {
        let local = options(&[("DURAMEN_TOKEN", ""), ("DURAMEN_TLS", "false")]).unwrap();
        assert_eq!(local.seeds, [DEFAULT_SERVER]);
        assert!(local.tls.is_none() && local.credentials.is_none());
        assert!(options(&[("DURAMEN_TLS", "1")]).unwrap().tls.is_some());
        let secured = options(&[
            ("DURAMEN_SERVERS", "a:1, b:2"),
            ("DURAMEN_TLS", "false"),
            ("DURAMEN_TOKEN", "key"),
            ("DURAMEN_TOKEN_FILE", "missing"),
        ]);
        let secured = secured.unwrap();
        assert_eq!(secured.seeds, ["a:1", "b:2"]);
        assert!(secured.tls.is_some(), "credentials imply TLS");
        assert_eq!(secured.credentials.unwrap().header(), "Bearer key");
    }

    #[test]
    fn unusable_variables_are_rejected() {
        let error = |variables: &[(&str, &str)]| options(variables).unwrap_err();
        assert!(matches!(error(&[("DURAMEN_USER", "a")]), LoginError::NoPassword));
        assert!(matches!(error(&[("DURAMEN_PASSWORD", "p")]), LoginError::NoUser));
        let both = [("DURAMEN_USER", "a"), ("DURAMEN_TOKEN", "t")];
        assert!(matches!(error(&both), LoginError::TwoIdentities));
        assert!(matches!(error(&[("DURAMEN_TLS_KEY", "k")]), LoginError::IncompleteCertificate));
        assert!(matches!(error(&[("DURAMEN_TLS", "yes")]), LoginError::InvalidTlsVariable));
        let missing = error(&[("DURAMEN_TLS_CA", "missing")]);
        assert!(missing.to_string().starts_with("could not read missing: "), "{missing}");
    }
}
