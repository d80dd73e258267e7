//! The options of a connection: addresses, TLS and logins.

use std::io;
use std::path::{Path, PathBuf};

use duramen_client::{ClientError, ClientOptions, Credentials, Pem, TlsOptions};
use pyo3::prelude::*;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::Call;
use crate::client::Client;
use crate::error::{convert, invalid};

/// Connects to a cluster. Without `servers`, the variables of the command name it and the login.
#[pyfunction]
#[pyo3(signature = (servers = None, **options))]
pub(crate) fn connect(servers: Option<&Any<'_>>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
    // The login in the variables is not meant for any other cluster.
    let variables = Variables { apply: servers.is_none() };
    let lists: Vec<String> = match servers {
        Some(servers) => read("servers", servers)?,
        None => vec![std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into())],
    };
    let base = ClientOptions::new(lists.iter().flat_map(|list| list.split(',')).map(str::trim));
    if base.seeds.is_empty() || !base.seeds.iter().all(|seed| is_address(seed)) {
        return Err(invalid("servers", "be addresses of the form host:port"));
    }
    let (options, rack) = Options::parse(options, |options| {
        let mut login = Login::parse(options)?;
        login.complete(variables)?;
        let credentials = login.credentials()?;
        let client = ClientOptions {
            client_id: options.or("client_id", "duramen-python".into())?,
            request_timeout: options.or("request_timeout", base.request_timeout)?,
            tls: login.tls(credentials.is_some())?,
            credentials,
            ..base
        };
        Ok((client, options.or("rack", String::new())?))
    })?;
    Call::spawn(async move {
        let client = duramen_client::Client::connect(options).await?;
        client.set_rack(rack);
        Ok(Client::new(client))
    })
}

fn is_address(text: &str) -> bool {
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
}

#[derive(Clone, Copy)]
struct Variables {
    apply: bool,
}

impl Variables {
    fn get<T: From<String>>(self, name: &str) -> Option<T> {
        let value = std::env::var(name).ok().filter(|value| self.apply && !value.is_empty());
        value.map(T::from)
    }

    /// Returns the value in a variable, or else the file in its sibling.
    fn secret(self, name: &str) -> Option<Secret> {
        let file = || self.get(&format!("{name}_FILE")).map(Secret::File);
        self.get(name).map(Secret::Value).or_else(file)
    }
}

enum Secret {
    Value(String),
    File(PathBuf),
}

impl Secret {
    fn parse(options: &mut Options<'_>, name: &str) -> PyResult<Option<Self>> {
        match (options.get(name)?, options.get(&format!("{name}_file"))?) {
            (None, None) => Ok(None),
            (Some(value), None) => Ok(Some(Self::Value(value))),
            (None, Some(path)) => Ok(Some(Self::File(path))),
            (Some(_), Some(_)) => Err(invalid(name, &format!("not be given with {name}_file"))),
        }
    }

    /// Reads a file for each call, so that a renewed secret takes effect.
    fn load(
        &self,
        parse: impl Fn(&str) -> Result<Credentials, ClientError> + Send + Sync + 'static,
    ) -> PyResult<Credentials> {
        let path = match self {
            Self::Value(value) => return parse(value).map_err(convert),
            Self::File(path) => path.clone(),
        };
        let parse = move |text: String| parse(text.trim_end_matches(['\r', '\n']));
        let first = parse(contents(&path)?).map_err(convert)?;
        let current = move || parse(contents(&path).ok()?).ok();
        Ok(Credentials::provider(move || current().unwrap_or_else(|| first.clone())))
    }
}

struct Login {
    tls: Option<bool>,
    ca: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    user: Option<String>,
    password: Option<Secret>,
    token: Option<Secret>,
}

impl Login {
    fn parse(options: &mut Options<'_>) -> PyResult<Self> {
        Ok(Self {
            tls: options.get("tls")?,
            ca: options.get("tls_ca")?,
            certificate: options.get("tls_cert")?,
            key: options.get("tls_key")?,
            user: options.get("user")?,
            password: Secret::parse(options, "password")?,
            token: Secret::parse(options, "token")?,
        })
    }

    /// Adds the variables. An argument for one kind of identity overrides those of the other kinds.
    fn complete(&mut self, variables: Variables) -> PyResult<()> {
        let by_password = self.user.is_some() || self.password.is_some();
        let by_certificate = self.certificate.is_some() || self.key.is_some();
        let by_any = !by_password && !by_certificate && self.token.is_none();
        if by_password || by_any {
            self.password = self.password.take().or(variables.secret("DURAMEN_PASSWORD"));
        }
        if self.password.is_some() {
            self.user = self.user.take().or(variables.get("DURAMEN_USER"));
        }
        if by_certificate || by_any {
            self.certificate = self.certificate.take().or(variables.get("DURAMEN_TLS_CERT"));
            self.key = self.key.take().or(variables.get("DURAMEN_TLS_KEY"));
        }
        if by_any {
            self.token = variables.secret("DURAMEN_TOKEN");
        }
        self.ca = self.ca.take().or(variables.get("DURAMEN_TLS_CA"));
        match variables.get::<String>("DURAMEN_TLS").as_deref() {
            None | Some("false" | "0") => {}
            Some("true" | "1") => self.tls = self.tls.or(Some(true)),
            Some(_) => return Err(invalid("DURAMEN_TLS", "be true or false")),
        }
        Ok(())
    }

    fn credentials(&self) -> PyResult<Option<Credentials>> {
        match (self.user.clone(), &self.password, &self.token) {
            (None, None, None) => Ok(None),
            (Some(user), Some(password), None) => {
                password.load(move |password| Credentials::password(&user, password)).map(Some)
            }
            (None, None, Some(token)) => token.load(Credentials::token).map(Some),
            _ => {
                Err(invalid("a login", "be a user with a password, or a token; see also DURAMEN_*"))
            }
        }
    }

    fn tls(self, has_login: bool) -> PyResult<Option<TlsOptions>> {
        let ca = self.ca.map(pem).transpose()?;
        let identity = match (self.certificate, self.key) {
            (Some(certificate), Some(key)) => Some((pem(certificate)?, pem(key)?)),
            (None, None) => None,
            _ => return Err(invalid("tls_cert and tls_key", "be given together")),
        };
        let is_on = self.tls == Some(true) || has_login || ca.is_some() || identity.is_some();
        Ok(is_on.then_some(TlsOptions { ca, identity }))
    }
}

/// Reads the file for each connection, so that a renewed certificate takes effect.
fn pem(path: PathBuf) -> PyResult<Pem> {
    contents(&path)?;
    Ok(Pem::provider(move || contents(&path).unwrap_or_default().into()))
}

fn contents(path: &Path) -> io::Result<String> {
    std::fs::read_to_string(path).map_err(|error| {
        io::Error::new(error.kind(), format!("could not read {}: {error}", path.display()))
    })
}
