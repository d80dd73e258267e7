//! Configures the clients of S3-compatible storage.

use std::ffi::OsString;
use std::sync::Arc;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::{BackoffConfig, RetryConfig};

use crate::limits;
use crate::request::Patience;
use crate::transport::{BucketConnector, PlainConnector};

/// The clients of one bucket. They share their connections and credentials.
pub(crate) struct Clients {
    pub(crate) single: AmazonS3,
    /// Deletes many objects with one request. It does not retry: not every provider has this call.
    pub(crate) batch: AmazonS3,
}

/// Reads the `AWS_*` variables.
pub(crate) fn settings(variables: impl Iterator<Item = (OsString, OsString)>) -> AmazonS3Builder {
    let mut settings = AmazonS3Builder::new();
    let mut checksum = None;
    for (name, value) in variables {
        let name = name.to_str().filter(|name| name.starts_with("AWS_"));
        let key = name.and_then(|name| name.to_ascii_lowercase().parse().ok());
        match (key, value.into_string()) {
            (Some(AmazonS3ConfigKey::Checksum), Ok(value)) => checksum = Some(value),
            (Some(key), Ok(value)) => settings = settings.with_config(key, value),
            _ => {}
        }
    }
    match checksum.as_deref() {
        // Signing the payload needs SHA-256, which is much slower. The CRC's header is signed.
        None => settings.with_checksum_algorithm(Checksum::CRC64NVME).with_unsigned_payload(true),
        // The signature then covers the payload.
        Some("none") => settings,
        Some(name) => settings.with_config(AmazonS3ConfigKey::Checksum, name),
    }
}

/// Makes no request. The credentials of a role are renewed before they expire.
pub(crate) fn connect(
    settings: AmazonS3Builder,
    patience: Patience,
) -> object_store::Result<Clients> {
    let endpoint = settings
        .get_config_value(&AmazonS3ConfigKey::S3Endpoint)
        .or_else(|| settings.get_config_value(&AmazonS3ConfigKey::Endpoint));
    let plain = PlainConnector { needs_cas: !endpoint.is_some_and(|it| it.starts_with("http://")) };
    let backoff =
        BackoffConfig { max_backoff: limits::RETRY_PAUSE_MAX, ..BackoffConfig::default() };
    let retry =
        RetryConfig { backoff, retry_timeout: patience.retry_time(), ..RetryConfig::default() };
    // Requests for credentials are not counted, and they fail soon on a machine without a role.
    let login = settings.clone().with_http_connector(plain).with_retry(retry.clone()).build()?;
    let stall = std::env::var_os("AWS_TIMEOUT").is_none().then_some(limits::S3_STALL);
    let settings = settings
        .with_credentials(Arc::clone(login.credentials()))
        .with_http_connector(BucketConnector::new(plain, stall, patience));
    let with_retries =
        |max_retries| settings.clone().with_retry(RetryConfig { max_retries, ..retry.clone() });
    Ok(Clients {
        single: with_retries(usize::MAX).with_disable_bulk_delete(true).build()?,
        batch: with_retries(0).build()?,
    })
}
