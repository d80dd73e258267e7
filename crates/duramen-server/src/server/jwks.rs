//! Loads the public keys that verify tokens, from a file or a URL.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use duramen_auth::jwt::{Expected, Verifier};
use duramen_command::error::{CliError, full_text};
use duramen_env::{Connection, Env, Net as _};
use duramen_net::http_client::HttpConnection;
use duramen_net::tls::{ClientTls, TlsNet};
use http::header::{ACCEPT, HOST, USER_AGENT};
use http::{Request, StatusCode, Uri};
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;

use crate::limits;

type Failure = Box<dyn Error + Send + Sync>;

/// The location of the keys.
#[derive(Clone, Debug)]
pub(super) enum Source {
    File(PathBuf),
    Url(Uri),
}

impl Source {
    pub(super) fn parse(text: &str) -> Result<Self, CliError> {
        if !text.contains("://") {
            return Ok(Self::File(text.into()));
        }
        let url = text.parse().ok().filter(|url: &Uri| {
            url.scheme_str() == Some("https")
                && url.authority().is_some_and(|host| !host.as_str().contains('@'))
        });
        let wrong = "--jwks must be a file, or an https URL without credentials";
        url.map(Self::Url).ok_or_else(|| CliError::Usage(wrong.into()))
    }
}

/// The keys and the claims of acceptable tokens.
#[derive(Clone, Debug)]
pub(super) struct Jwks {
    pub(super) source: Source,
    pub(super) expected: Expected,
}

impl Jwks {
    /// Reads the keys once. The network of `env` must not add TLS.
    pub(super) async fn load(&self, env: &Env) -> Result<Verifier, CliError> {
        let loading = async {
            let keys =
                tokio::time::timeout(limits::JWKS_TIMEOUT, Box::pin(self.read(env))).await??;
            Ok::<_, Failure>(Verifier::new(&keys, self.expected.clone())?)
        };
        loading.await.map_err(|error| {
            CliError::Failed(format!("could not load the keys of --jwks: {}", full_text(&*error)))
        })
    }

    async fn read(&self, env: &Env) -> Result<Bytes, Failure> {
        match &self.source {
            Source::File(path) => {
                let (file, mut keys) = (tokio::fs::File::open(path).await?, Vec::new());
                file.take(limits::JWKS_BYTES_MAX as u64 + 1).read_to_end(&mut keys).await?;
                if keys.len() > limits::JWKS_BYTES_MAX {
                    return Err("the file is too large".into());
                }
                Ok(keys.into())
            }
            Source::Url(url) => {
                let net = Arc::clone(&env.net);
                let secure = move || TlsNet::new(net, ClientTls::default());
                let net = env.tasks.blocking("system-roots", secure).await?.without_http2();
                let (host, port) = (url.host().unwrap_or_default(), url.port_u16().unwrap_or(443));
                let connection = net.connect(&format!("{host}:{port}")).await?;
                get(env, connection, url).await
            }
        }
    }

    /// Loads the keys periodically, and when `unknown_key` completes. `apply` receives them with the
    /// start of their loading. After a failure, the previous keys are used until they expire.
    pub(super) async fn refresh<F: Future<Output = ()>>(
        self,
        env: Env,
        unknown_key: impl Fn() -> F,
        apply: impl Fn(Verifier, Instant),
    ) {
        let mut reported = None;
        loop {
            let started = Instant::now();
            let loaded = self.load(&env).await.map(|keys| apply(keys, started));
            let failure = loaded.err().map(|error| error.to_string());
            if let Some(error) = failure.as_ref().filter(|_| failure != reported) {
                tracing::warn!(%error, "the keys that verify tokens were not updated");
            }
            let is_fetched = failure.is_none() && matches!(self.source, Source::Url(_));
            let wait =
                if is_fetched { limits::JWKS_FETCH_INTERVAL } else { limits::JWKS_READ_INTERVAL };
            reported = failure;
            tokio::time::sleep(limits::JWKS_PAUSE).await;
            tokio::select! {
                biased;
                () = unknown_key() => {}
                () = tokio::time::sleep(wait.saturating_sub(limits::JWKS_PAUSE)) => {}
            }
        }
    }
}

/// Requests a document. Redirects are not followed.
async fn get(env: &Env, connection: Connection, url: &Uri) -> Result<Bytes, Failure> {
    let request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, url.authority().map_or("", |host| host.as_str()))
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "duramen")
        .body(Bytes::new())?;
    let mut connection = HttpConnection::open(&env.tasks, connection).await?;
    let response = connection.send(request).await?;
    if response.status != StatusCode::OK {
        return Err(format!("the server answered {}", response.status).into());
    }
    response.read(limits::JWKS_BYTES_MAX).await
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn redirects_and_oversized_key_sets_are_rejected() {
        let (env, url) = (Env::real(), Uri::from_static("https://example.org/keys?a"));
        let max = limits::JWKS_BYTES_MAX;
        for (status, bytes, expected) in
            [(200, max, Some(max)), (200, max + 1, None), (302, 1, None)]
        {
            let (client, mut server) = tokio::io::duplex(2 * max);
            let answering = async move {
                let mut start = [0; 12];
                server.read_exact(&mut start).await.unwrap();
                assert_eq!(&start, b"GET /keys?a ");
                let response = format!("HTTP/1.1 {status} A\r\n\r\n{}", " ".repeat(bytes));
                server.write_all(response.as_bytes()).await.unwrap();
            };
            let (body, ()) = tokio::join!(get(&env, Box::new(client), &url), answering);
            assert_eq!(body.ok().map(|body| body.len()), expected);
        }
    }

    /// Returns how often the keys are loaded in 29 seconds.
    async fn loads<F: Future<Output = ()>>(unknown_key: impl Fn() -> F) -> usize {
        let file = tempfile::NamedTempFile::new().unwrap();
        let keys = r#"{"keys": [{"kty": "OKP", "crv": "Ed25519",
            "x": "RxNDb6WnYrlFEH3vHmYytCWQ3K5oF4C3OPobBGtZ6hM"}]}"#;
        std::fs::write(file.path(), keys).unwrap();
        let [issuer, audience, name_claim] = ["a", "b", "sub"].map(str::to_owned);
        let expected = Expected { issuer, audience, name_claim };
        let jwks = Jwks { source: Source::File(file.path().into()), expected };
        let count = std::cell::Cell::new(0);
        let refresh = jwks.refresh(Env::real(), unknown_key, |_, _| count.set(count.get() + 1));
        tokio::time::timeout(std::time::Duration::from_secs(29), refresh).await.unwrap_err();
        count.get()
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_keys_cause_loads_at_a_limited_rate() {
        assert_eq!(loads(std::future::pending).await, 6);
        assert_eq!(loads(|| std::future::ready(())).await, 10);
    }
}
