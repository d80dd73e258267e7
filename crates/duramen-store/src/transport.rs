//! Sends and counts the HTTP requests to S3-compatible storage, also over slow links.
//!
//! A request fails when it stops moving, however long it has run. A download stops when no byte
//! arrives for a while. An upload stops when TCP cannot deliver a byte for 30 seconds, which
//! `reqwest` sets as `TCP_USER_TIMEOUT`. Buffers and proxies hide the progress of an upload's last
//! megabytes, so the wait for its response depends on its size.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use http::header::CONTENT_LENGTH;
use http::{Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};

use crate::limits;
use crate::metrics::{Attempt, Operation, Outcome};
use crate::request::Patience;

fn install_tls() {
    #[allow(deprecated, reason = "the nodes' TLS uses the same provider")]
    let provider = rustls::crypto::ring::default_provider();
    // This fails only if a provider is installed already.
    drop(provider.install_default());
}

/// Creates clients with the timeouts of their options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlainConnector {
    /// Whether the store's address has TLS. Otherwise, the machine may lack CAs.
    pub(crate) needs_cas: bool,
}

impl HttpConnector for PlainConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        install_tls();
        let connector = ReqwestConnector::default();
        match connector.connect(options) {
            // This client trusts no certificate.
            Err(_) if !self.needs_cas => {
                connector.connect(&options.clone().with_no_system_certificates(true))
            }
            connected => connected,
        }
    }
}

/// Creates the client for a bucket. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct BucketConnector {
    plain: PlainConnector,
    /// The longest time without progress; `None` keeps the timeouts of the options.
    stall: Option<Duration>,
    patience: Patience,
    client: Arc<OnceLock<HttpClient>>,
}

impl BucketConnector {
    pub(crate) fn new(plain: PlainConnector, stall: Option<Duration>, patience: Patience) -> Self {
        Self { plain, stall, patience, client: Arc::default() }
    }
}

impl HttpConnector for BucketConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let unlimited = options.clone().with_timeout_disabled();
        let inner = match self.stall {
            None => self.plain.connect(options)?,
            Some(stall) => HttpClient::new(PatientClient {
                downloads: self.plain.connect(&unlimited.clone().with_read_timeout(stall))?,
                // The read timeout would include the whole upload.
                uploads: self.plain.connect(&unlimited.with_read_timeout_disabled())?,
                stall,
            }),
        };
        let client = BucketClient {
            inner,
            patience: self.patience,
            has_answered: AtomicBool::new(false),
            failures: AtomicU32::new(0),
        };
        Ok(self.client.get_or_init(|| HttpClient::new(client)).clone())
    }
}

/// Counts each attempt, and ends the library's retries where they cannot help.
#[derive(Debug)]
struct BucketClient {
    inner: HttpClient,
    patience: Patience,
    has_answered: AtomicBool,
    /// Failed attempts in a row.
    failures: AtomicU32,
}

impl BucketClient {
    async fn send_counted(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let operation = operation_of(&request);
        let sent_bytes = request.body().content_length() as u64;
        let attempt = Attempt::start(operation);
        let result = self.inner.execute(request).await;
        attempt.finish(match &result {
            Ok(response) if response.status().is_success() => Outcome::Done(match operation {
                Operation::Put => sent_bytes,
                Operation::Get => content_length(response).unwrap_or(0),
                Operation::Size | Operation::Delete | Operation::List => 0,
            }),
            Err(error) if error.kind() == HttpErrorKind::Connect => Outcome::NotSent,
            _ => Outcome::Failed,
        });
        result
    }

    /// Returns the number of failures in a row.
    fn note_failure(&self, reason: &str) -> u32 {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        if self.patience == Patience::Long && failures.is_multiple_of(limits::ATTEMPTS_PER_WARNING)
        {
            tracing::warn!(reason, failures, "still trying to use the store");
        }
        failures
    }
}

#[async_trait]
impl HttpService for BucketClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_batch = request.method() == Method::POST;
        let mut response = self.send_counted(request).await.map_err(|error| {
            let failures = self.note_failure("no answer");
            if self.has_answered.load(Ordering::Relaxed)
                || failures < limits::FIRST_CONTACT_ATTEMPTS
            {
                return error;
            }
            // The library does not retry this kind.
            HttpError::new(HttpErrorKind::Unknown, error)
        })?;
        self.has_answered.store(true, Ordering::Relaxed);
        let status = response.status();
        if status == StatusCode::NOT_IMPLEMENTED {
            // The library would retry it like any other error of a server.
            *response.status_mut() = StatusCode::BAD_REQUEST;
        } else if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            self.note_failure(&status.to_string());
        } else {
            self.failures.store(0, Ordering::Relaxed);
        }
        if is_batch { reject_partial_deletion(response).await } else { Ok(response) }
    }
}

/// Fails a whole batch if it has any error. The library panics at an error for an unexpected key.
async fn reject_partial_deletion(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let (mut head, body) = response.into_parts();
    let body = body.bytes().await?;
    if String::from_utf8_lossy(&body).contains("Error>") {
        head.status = StatusCode::BAD_REQUEST;
    }
    Ok(HttpResponse::from_parts(head, body.into()))
}

fn operation_of(request: &HttpRequest) -> Operation {
    match *request.method() {
        Method::PUT => Operation::Put,
        Method::HEAD => Operation::Size,
        Method::DELETE | Method::POST => Operation::Delete,
        _ if request.uri().query().is_some_and(|it| it.contains("list-type=")) => Operation::List,
        _ => Operation::Get,
    }
}

fn content_length(response: &HttpResponse) -> Option<u64> {
    response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

#[derive(Debug)]
struct PatientClient {
    downloads: HttpClient,
    uploads: HttpClient,
    stall: Duration,
}

#[async_trait]
impl HttpService for PatientClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        if bytes == 0 {
            return self.downloads.execute(request).await;
        }
        let uploading = async {
            let (head, body) = self.uploads.execute(request).await?.into_parts();
            Ok(HttpResponse::from_parts(head, body.bytes().await?.into()))
        };
        let wait = self.stall + Duration::from_secs(bytes / limits::S3_BYTES_PER_SECOND_MIN);
        let answered = tokio::time::timeout(wait, uploading).await;
        answered.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const STALL: Duration = Duration::from_secs(1);
    const PIECE: usize = 16 << 10;
    const PIECES: usize = 15;

    /// Sends a request to a server that pauses after each piece, and is silent after `pieces`.
    async fn transfer(is_upload: bool, pieces: usize) -> Result<usize, HttpErrorKind> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}/file", listener.local_addr().unwrap());
        let serving = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            let (mut piece, mut pace) = (vec![0; PIECE], tokio::time::interval(STALL / 10));
            let head = |bytes| format!("HTTP/1.1 200 OK\r\ncontent-length: {bytes}\r\n\r\n");
            if !is_upload {
                socket.read_u8().await.unwrap();
                socket.write_all(head(PIECE * PIECES).as_bytes()).await.unwrap();
            }
            for _ in 0..pieces {
                pace.tick().await;
                match is_upload {
                    true => drop(socket.read_exact(&mut piece).await.unwrap()),
                    false => socket.write_all(&piece).await.unwrap(),
                }
            }
            if is_upload && pieces > 0 {
                socket.write_all(head(0).as_bytes()).await.unwrap();
            }
            std::future::pending().await
        };
        let options = ClientOptions::new().with_allow_http(true).with_timeout(STALL);
        let plain = PlainConnector { needs_cas: false };
        let client =
            BucketConnector::new(plain, Some(STALL), Patience::Long).connect(&options).unwrap();
        let body = vec![0; if is_upload { (PIECE * pieces).max(1) } else { 0 }];
        let request = http::Request::put(uri).body(body.into()).unwrap();
        let sending = async { client.execute(request).await?.into_body().bytes().await };
        tokio::select! {
            sent = sending => sent.map(|body| body.len()).map_err(|error| error.kind()),
            never = serving => never,
        }
    }

    #[tokio::test]
    async fn slow_transfers_outlast_the_timeout_and_silent_ones_fail() {
        let (up, down, silent_up, silent_down) = tokio::join!(
            transfer(true, PIECES),
            transfer(false, PIECES),
            transfer(true, 0),
            transfer(false, 2)
        );
        assert_eq!((up, down), (Ok(0), Ok(PIECE * PIECES)));
        assert_eq!([silent_up, silent_down], [Err(HttpErrorKind::Timeout); 2]);
    }
}
