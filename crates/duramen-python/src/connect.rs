//! The options of a connection: addresses, TLS and logins.

use std::io;

use duramen_client::{ClientOptions, LoginError, LoginOptions, LoginSecret};
use pyo3::prelude::*;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::Call;
use crate::client::Client;
use crate::error::{self, convert, invalid};

/// Connects to a cluster. Without `servers`, the variables of the command name it and the login.
#[pyfunction]
#[pyo3(signature = (servers = None, **options))]
pub(crate) fn connect(servers: Option<&Any<'_>>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
    let lists: Vec<String> = match servers {
        Some(servers) => read("servers", servers)?,
        None => vec![std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into())],
    };
    let base = ClientOptions::new(lists.iter().flat_map(|list| list.split(',')).map(str::trim));
    if base.seeds.is_empty() || !base.seeds.iter().all(|seed| is_address(seed)) {
        return Err(invalid("servers", "be addresses of the form host:port"));
    }
    let (options, rack) = Options::parse(options, |options| {
        let mut login = login(options)?;
        // The login in the variables is not meant for any other cluster.
        if servers.is_none() {
            login = with_variables(login).map_err(explain)?;
        }
        let (tls, credentials) = login.load().map_err(explain)?;
        let client = ClientOptions {
            client_id: options.or("client_id", "duramen-python".into())?,
            request_timeout: options.or("request_timeout", base.request_timeout)?,
            tls,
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

fn login(options: &mut Options<'_>) -> PyResult<LoginOptions> {
    let mut login = LoginOptions::default();
    login.tls = options.get("tls")?;
    login.tls_ca = options.get("tls_ca")?;
    login.tls_cert = options.get("tls_cert")?;
    login.tls_key = options.get("tls_key")?;
    login.user = options.get("user")?;
    login.password = secret(options, "password")?;
    login.token = secret(options, "token")?;
    Ok(login)
}

fn secret(options: &mut Options<'_>, name: &str) -> PyResult<Option<LoginSecret>> {
    match (options.get(name)?, options.get(&format!("{name}_file"))?) {
        (None, None) => Ok(None),
        (Some(value), None) => Ok(Some(LoginSecret::Value(value))),
        (None, Some(path)) => Ok(Some(LoginSecret::File(path))),
        (Some(_), Some(_)) => Err(invalid(name, &format!("not be given with {name}_file"))),
    }
}

/// Ignores `DURAMEN_USER` without a password, so that anonymous programs keep working beside it.
/// Likewise, a program that passes a password or a token gets no certificate from the variables.
fn with_variables(given: LoginOptions) -> Result<LoginOptions, LoginError> {
    let user = given.user.clone();
    let has_secret = given.password.is_some() || given.token.is_some();
    let has_certificate = given.tls_cert.is_some() || given.tls_key.is_some();
    let mut login = given.or_variables(|name| std::env::var(name).ok())?;
    if has_secret && !has_certificate {
        login.tls_cert = None;
        login.tls_key = None;
    }
    if login.password.is_none() {
        login.user = user;
    }
    Ok(login)
}

fn explain(cause: LoginError) -> PyErr {
    let text = cause.to_string();
    match cause {
        LoginError::File { source, .. } => io::Error::new(source.kind(), text).into(),
        LoginError::Credentials(cause) => convert(cause),
        _ => error::new("InvalidError", &text),
    }
}
