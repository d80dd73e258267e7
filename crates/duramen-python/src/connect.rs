//! The options of a connection: addresses, TLS and logins.

use std::io;
use std::path::{Path, PathBuf};

use duramen_client::{ClientOptions, Credentials, Pem, TlsOptions};
use futures::TryFutureExt;
use pyo3::prelude::*;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::Call;
use crate::client::Client;
use crate::error::{convert, invalid};

/// Connects to a cluster. The default for `servers` is DURAMEN_SERVERS, or else 127.0.0.1:7650.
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
    let options = Options::parse(options, |options| {
        let credentials = credentials(options)?;
        Ok(ClientOptions {
            client_id: options.or("client_id", "duramen-python".into())?,
            request_timeout: options.or("request_timeout", base.request_timeout)?,
            tls: tls(options, credentials.is_some())?,
            credentials,
            ..base
        })
    })?;
    Call::spawn(duramen_client::Client::connect(options).map_ok(Client::new))
}

fn is_address(text: &str) -> bool {
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
}

fn tls(options: &mut Options<'_>, has_login: bool) -> PyResult<Option<TlsOptions>> {
    let mut file = |name| options.get(name)?.map(pem).transpose();
    let ca = file("tls_ca")?;
    let identity = match (file("tls_cert")?, file("tls_key")?) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return Err(invalid("tls_cert and tls_key", "be given together")),
    };
    let is_on = options.or("tls", false)? || has_login || ca.is_some() || identity.is_some();
    Ok(is_on.then_some(TlsOptions { ca, identity }))
}

/// Reads the file for each connection, so that a renewed certificate takes effect.
fn pem(path: PathBuf) -> PyResult<Pem> {
    contents(&path)?;
    Ok(Pem::provider(move || contents(&path).unwrap_or_default().into()))
}

fn credentials(options: &mut Options<'_>) -> PyResult<Option<Credentials>> {
    let mut text = |name| options.get::<String>(name);
    let given = (text("user")?, text("password")?, text("token")?);
    let credentials = match (given, options.get::<PathBuf>("token_file")?) {
        ((None, None, None), None) => return Ok(None),
        ((Some(user), Some(password), None), None) => Credentials::password(&user, &password),
        ((None, None, Some(token)), None) => Credentials::token(&token),
        ((None, None, None), Some(path)) => Credentials::token(&contents(&path)?).map(|first| {
            let current = move || Credentials::token(&contents(&path).ok()?).ok();
            Credentials::provider(move || current().unwrap_or_else(|| first.clone()))
        }),
        _ => return Err(invalid("a login", "be one of: user and password, token, token_file")),
    };
    credentials.map(Some).map_err(convert)
}

fn contents(path: &Path) -> io::Result<String> {
    std::fs::read_to_string(path).map_err(|error| {
        io::Error::new(error.kind(), format!("could not read {}: {error}", path.display()))
    })
}
