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
    /// Uploads with the other kind of checksum, unless a variable has chosen one.
    pub(crate) fallback: Option<AmazonS3>,
}

/// The values of the `AWS_*` variables.
pub(crate) struct Settings {
    pub(crate) builder: AmazonS3Builder,
    /// Whether they name a checksum, or `none`.
    has_checksum: bool,
}

/// Reads the `AWS_*` variables.
pub(crate) fn settings(variables: impl Iterator<Item = (OsString, OsString)>) -> Settings {
    let mut builder = AmazonS3Builder::new();
    let mut has_checksum = false;
    for (name, value) in variables {
        let name = name.to_str().filter(|name| name.starts_with("AWS_"));
        let key = name.and_then(|name| name.to_ascii_lowercase().parse().ok());
        has_checksum |= key == Some(AmazonS3ConfigKey::Checksum);
        match (key, value.into_string()) {
            // The signature then covers the payload.
            (Some(AmazonS3ConfigKey::Checksum), Ok(value)) if value == "none" => {}
            (Some(key), Ok(value)) => builder = builder.with_config(key, value),
            _ => {}
        }
    }
    Settings { builder, has_checksum }
}

/// Makes no request. The credentials of a role are renewed before they expire.
pub(crate) fn connect(
    Settings { builder, has_checksum }: Settings,
    bucket: &str,
    patience: Patience,
) -> object_store::Result<Clients> {
    let settings = builder.with_bucket_name(bucket);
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
    let signed = with_retries(usize::MAX).with_disable_bulk_delete(true);
    let with_crc = signed.clone().with_checksum_algorithm(Checksum::CRC64NVME);
    let (single, fallback) = match patience {
        _ if has_checksum => (signed, None),
        // Signing the payload needs SHA-256, which is much slower. The CRC's header is signed.
        Patience::Brief => (with_crc.with_unsigned_payload(true), Some(signed)),
        // Some providers reject or ignore the CRC, but Object Lock needs it.
        Patience::Long => (signed, Some(with_crc)),
    };
    Ok(Clients {
        single: single.build()?,
        batch: with_retries(0).build()?,
        fallback: fallback.map(AmazonS3Builder::build).transpose()?,
    })
}
