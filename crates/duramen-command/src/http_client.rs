//! A client of HTTP/1, for the HTTP port of a node and for other schema registries.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use duramen_client::Credentials;
use duramen_env::Env;
use duramen_net::http_client::{HttpConnection, HttpError, HttpResponse};
use duramen_report::escape;
use duramen_report::objects::ErrorJson;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, StatusCode};
use tokio::time::timeout;

use crate::connect::ClientArgs;
use crate::context::Context;
use crate::error::{CliError, full_text};
use crate::limits::HTTP_ANSWER_BYTES;

/// Options of the commands that call the HTTP port of a node.
#[derive(Debug, Args)]
#[expect(missing_docs, reason = "the comments of flattened fields would replace the help")]
pub struct HttpArgs {
    /// HTTP address of a node [default: the address that a node advertises]
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    #[command(flatten)]
    pub client: ClientArgs,
}

impl HttpArgs {
    /// Finds the first node that accepts, beginning with the one that describes the cluster.
    pub async fn connect(&self, context: &Context) -> Result<HttpClient, CliError> {
        let addresses = match &self.http {
            Some(url) if url.starts_with("https://") && context.login.tls.is_none() => {
                return Err(CliError::Usage(
                    "an address with https:// needs --tls or --tls-ca".into(),
                ));
            }
            Some(url) => {
                let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
                vec![address.trim_end_matches('/').to_owned()]
            }
            None => {
                let mut cluster =
                    self.client.connect(context).await?.admin().describe_cluster().await?;
                cluster.nodes.retain(|node| node.alive && !node.http_address.is_empty());
                cluster.nodes.sort_by_key(|node| node.id != cluster.this_node);
                cluster.nodes.into_iter().map(|node| node.http_address).collect()
            }
        };
        let env = match &context.login.tls {
            Some(tls) => tls.secure(context.env.clone())?,
            None => context.env.clone(),
        };
        let (credentials, mut errors) = (context.login.credentials.clone(), String::new());
        for address in addresses {
            let connected =
                timeout(duramen_net::limits::HANDSHAKE_TIMEOUT, env.net.connect(&address)).await;
            match connected {
                Ok(Ok(_)) => {
                    let (root, timeout) = (String::new(), self.client.timeout);
                    return Ok(HttpClient { env, address, root, credentials, timeout });
                }
                Ok(Err(error)) => errors += &format!("\n  {address}: {error}"),
                Err(_) => errors += &format!("\n  {address}: no answer"),
            }
        }
        Err(CliError::Failed(format!(
            "could not reach the HTTP port of a node; use --http{errors}"
        )))
    }
}

/// Calls one server, with a connection for each request. It follows no redirect.
#[derive(Debug)]
pub struct HttpClient {
    /// Its network decides whether TLS is used.
    pub env: Env,
    /// The server's `host:port`.
    pub address: String,
    /// The start of all paths.
    pub root: String,
    /// Sent with every request.
    pub credentials: Option<Credentials>,
    /// The time for one request.
    pub timeout: Duration,
}

impl HttpClient {
    /// Sends a request whose body is JSON or empty.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), CliError> {
        let exchange = async {
            let (_connection, response) = self.open(method, path, body).await?;
            Ok((response.status, response.read(HTTP_ANSWER_BYTES).await?))
        };
        self.in_time(Box::pin(exchange)).await
    }

    /// Requests an answer that arrives in lines. The timeout applies to each part of it.
    pub async fn get_lines(&self, path: &str) -> Result<Lines<'_>, CliError> {
        let opening = Box::pin(self.open(Method::GET, path, Bytes::new()));
        let (connection, response) = self.in_time(opening).await?;
        Ok(Lines { client: self, response, unread: Vec::new(), _connection: connection })
    }

    /// Converts an error of the JSON API.
    pub fn refused(&self, ErrorJson { text, hint, .. }: ErrorJson) -> CliError {
        match hint {
            Some(hint) => self.failed(&format!("{text}; {hint}")),
            None => self.failed(&text),
        }
    }

    /// Returns an error that names the server.
    pub fn failed(&self, text: &str) -> CliError {
        CliError::Failed(format!("{}: {}", self.address, escape::line(text)))
    }

    async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, CliError> {
        let answer = timeout(self.timeout, work).await;
        answer.unwrap_or_else(|it| Err(it.into())).map_err(|error| self.failed(&full_text(&*error)))
    }

    async fn open(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(HttpConnection, HttpResponse), HttpError> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.root))
            .header(HOST, &self.address)
            .header(CONTENT_TYPE, "application/json")
            .body(body)?;
        request
            .headers_mut()
            .extend(self.credentials.iter().map(|it| (AUTHORIZATION, it.header())));
        let connection = self.env.net.connect(&self.address).await?;
        let mut connection = HttpConnection::open(&self.env.tasks, connection).await?;
        let response = connection.send(request).await?;
        Ok((connection, response))
    }
}

/// An answer that is read line by line.
#[derive(Debug)]
pub struct Lines<'a> {
    client: &'a HttpClient,
    response: HttpResponse,
    unread: Vec<u8>,
    _connection: HttpConnection,
}

impl Lines<'_> {
    /// Returns the next line, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, CliError> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.unread[searched..].iter().position(|byte| *byte == b'\n') {
                return Ok(Some(self.unread.drain(..=searched + end).collect()));
            }
            searched = self.unread.len();
            if searched > HTTP_ANSWER_BYTES {
                return Err(self.client.failed("a line of the answer is too long"));
            }
            match self.client.in_time(self.response.chunk()).await? {
                Some(chunk) => self.unread.extend_from_slice(&chunk),
                None if searched == 0 => return Ok(None),
                None => return Ok(Some(std::mem::take(&mut self.unread))),
            }
        }
    }
}
