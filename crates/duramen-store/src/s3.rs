//! Connects to S3-compatible storage, also over slow links.
//!
//! A request fails when it stops moving, however long it has run. A download stops when no byte
//! arrives for a while. An upload stops when TCP cannot deliver a byte for 30 seconds, which
//! `reqwest` sets as `TCP_USER_TIMEOUT`. Buffers and proxies hide the progress of an upload's last
//! megabytes, so the wait for its response depends on its size.

use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientOptions, RetryConfig};

use crate::limits;

/// Opens a bucket with the settings in the `AWS_*` variables, without a request. Failed requests
/// are repeated for `retry_timeout`. The credentials of a role are renewed before they expire.
///
/// # Errors
/// Fails if a variable is invalid.
pub fn open(bucket: &str, retry_timeout: Duration) -> object_store::Result<AmazonS3> {
    build(AmazonS3Builder::from_env(), bucket, retry_timeout)
}

pub(crate) fn build(
    settings: AmazonS3Builder,
    bucket: &str,
    retry_timeout: Duration,
) -> object_store::Result<AmazonS3> {
    install_tls();
    let mut builder = settings
        .with_bucket_name(bucket)
        // Not every provider has this call, and files are deleted one by one anyway.
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig { retry_timeout, ..Default::default() });
    if std::env::var_os("AWS_TIMEOUT").is_none() {
        builder = builder.with_http_connector(PatientConnector { stall: limits::S3_STALL });
    }
    builder.build()
}

fn install_tls() {
    #[allow(deprecated, reason = "the nodes' TLS uses the same provider")]
    let provider = rustls::crypto::ring::default_provider();
    // This fails only if a provider is installed already.
    drop(provider.install_default());
}

#[derive(Debug)]
struct PatientConnector {
    stall: Duration,
}

impl HttpConnector for PatientConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect = |options| ReqwestConnector::default().connect(&options);
        let unlimited = options.clone().with_timeout_disabled();
        Ok(HttpClient::new(PatientClient {
            downloads: connect(unlimited.clone().with_read_timeout(self.stall))?,
            // The read timeout would include the whole upload.
            uploads: connect(unlimited.with_read_timeout_disabled())?,
            stall: self.stall,
        }))
    }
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
        install_tls();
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
        let client = PatientConnector { stall: STALL }.connect(&options).unwrap();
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
