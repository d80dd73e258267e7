//! A store below a prefix of an S3 bucket.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use duramen_command::error::full_text;
use duramen_env::store::{Page, Sink, Store, StoreError};
use duramen_env::{Boxed, Tasks};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore as _, ObjectStoreExt as _, PutMode, PutPayload};

use crate::error::classify;
use crate::location::key_prefix;
use crate::request::{Patience, check_name};
use crate::upload::Uploader;
use crate::{limits, s3};

pub(crate) struct Bucket {
    client: AmazonS3,
    batch_client: AmazonS3,
    uploader: Uploader,
    patience: Patience,
    /// Empty, or ends with a slash.
    prefix: String,
}

// The client contains credentials.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bucket").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl Bucket {
    pub(crate) fn open(
        settings: s3::Settings,
        bucket: &str,
        prefix: &str,
        patience: Patience,
        tasks: &Tasks,
    ) -> Result<Self, StoreError> {
        let mut prefix = key_prefix(prefix);
        if !prefix.is_empty() {
            prefix.push('/');
        }
        let clients = s3::connect(settings, bucket, patience).map_err(|error| {
            let mut text = full_text(&error);
            if text.contains("CA certificates") {
                text.push_str("; install them, or set SSL_CERT_FILE");
            }
            StoreError::Other(text)
        })?;
        let uploader = Uploader::new(clients.single.clone(), clients.fallback, tasks.clone());
        Ok(Self { client: clients.single, batch_client: clients.batch, uploader, patience, prefix })
    }

    fn delete_batch<'a>(&'a self, names: &'a [String]) -> Boxed<'a, Result<(), StoreError>> {
        self.patience.limit(0, async move {
            let mut keys = Vec::new();
            for name in names {
                keys.push(Ok(self.key(name)?));
            }
            let deleted = self.batch_client.delete_stream(stream::iter(keys).boxed());
            deleted.try_collect::<Vec<Path>>().await.map(drop).map_err(classify)
        })
    }

    fn key(&self, name: &str) -> Result<Path, StoreError> {
        check_name(name)?;
        Path::parse(format!("{}{name}", self.prefix)).map_err(|it| classify(it.into()))
    }
}

impl Store for Bucket {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Boxed<'a, Result<(), StoreError>> {
        let payload: PutPayload = parts.into_iter().collect();
        self.patience.limit(payload.content_length() as u64, async move {
            let key = self.key(name)?;
            self.uploader.put(&key, &payload, PutMode::Overwrite).await
        })
    }

    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> Boxed<'a, Result<(), StoreError>> {
        self.patience.limit(content.len() as u64, async move {
            let key = self.key(name)?;
            self.uploader.put(&key, &content.into(), PutMode::Create).await
        })
    }

    fn read<'a>(&'a self, name: &'a str, bytes_max: u64) -> Boxed<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let key = self.key(name)?;
            let head = async { self.client.get(&key).await.map_err(classify) };
            let response = self.patience.limit(0, head).await?;
            let bytes = response.meta.size;
            if bytes > bytes_max {
                return Err(StoreError::TooLarge);
            }
            self.patience.limit(bytes, async { response.bytes().await.map_err(classify) }).await
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> Boxed<'a, Result<Bytes, StoreError>> {
        let length = range.end.saturating_sub(range.start);
        self.patience.limit(length, async move {
            let key = self.key(name)?;
            let bytes = self.client.get_range(&key, range.clone()).await.map_err(classify)?;
            if bytes.len() as u64 != length {
                return Err(StoreError::bad_range(&range));
            }
            Ok(bytes)
        })
    }

    fn stream<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
        sink: Sink<'a>,
    ) -> Boxed<'a, Result<(), StoreError>> {
        self.patience.limit(range.end.saturating_sub(range.start), async move {
            let options = GetOptions::new().with_range(Some(range.clone()));
            let response =
                self.client.get_opts(&self.key(name)?, options).await.map_err(classify)?;
            let (mut body, mut end) = (response.into_stream(), range.start);
            while let Some(bytes) = body.try_next().await.map_err(classify)? {
                end = end.saturating_add(bytes.len() as u64);
                if end > range.end {
                    break;
                }
                sink(&bytes);
            }
            if end == range.end { Ok(()) } else { Err(StoreError::bad_range(&range)) }
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<u64, StoreError>> {
        self.patience.limit(0, async move {
            let key = self.key(name)?;
            self.client.head(&key).await.map(|object| object.size).map_err(classify)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<(), StoreError>> {
        self.patience.limit(0, async move {
            let key = self.key(name)?;
            match self.client.delete(&key).await.map_err(classify) {
                Err(StoreError::Missing) => Ok(()),
                other => other,
            }
        })
    }

    fn delete_all<'a>(&'a self, names: &'a [String]) -> Boxed<'a, Result<(), StoreError>> {
        Box::pin(async move {
            for names in names.chunks(limits::DELETION_OBJECTS) {
                if names.len() > 1 && self.delete_batch(names).await.is_ok() {
                    continue;
                }
                for names in names.chunks(limits::DELETIONS_IN_PARALLEL) {
                    let deletions: Vec<_> = names.iter().map(|name| self.delete(name)).collect();
                    try_join_all(deletions).await?;
                }
            }
            Ok(())
        })
    }

    fn folders(&self) -> Boxed<'_, Result<Vec<String>, StoreError>> {
        self.patience.limit(0, async move {
            let root = Path::parse(&self.prefix).map_err(|it| classify(it.into()))?;
            let found = self.client.list_with_delimiter(Some(&root)).await.map_err(classify)?;
            Ok(found.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        page: Option<&'a str>,
    ) -> Boxed<'a, Result<Page, StoreError>> {
        self.patience.limit(0, async move {
            let prefix = format!("{}{prefix}", self.prefix);
            let options =
                PaginatedListOptions { page_token: page.map(str::to_owned), ..Default::default() };
            let found = self
                .client
                .list_paginated(Some(prefix.as_str()), options)
                .await
                .map_err(classify)?;
            let objects = found.result.objects.into_iter().filter_map(|object| {
                let key = String::from(object.location);
                Some((key.strip_prefix(self.prefix.as_str())?.to_owned(), object.size))
            });
            Ok(Page { objects: objects.collect(), next: found.page_token })
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn start() -> (Bucket, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        // Fixed keys switch the search for the machine's role off.
        let mut settings = s3::settings(std::iter::empty());
        settings.builder = settings
            .builder
            .with_access_key_id("dummy")
            .with_secret_access_key("dummy")
            .with_metadata_endpoint(endpoint.as_str())
            .with_endpoint(endpoint)
            .with_allow_http(true);
        (
            Bucket::open(settings, "bucket", "tier/", Patience::Brief, &Tasks::real()).unwrap(),
            listener,
        )
    }

    /// Responds to one request, and returns its text.
    async fn respond(listener: &TcpListener, status: &str, body: &str) -> String {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut request = String::new();
        while !request.ends_with(if request.starts_with("PUT") { "\n123456789" } else { "\n\r\n" })
        {
            request.push(char::from(socket.read_u8().await.unwrap()));
        }
        let headers = format!("etag: 1\r\nconnection: close\r\ncontent-length: {}", body.len());
        let response = format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}");
        socket.write_all(response.as_bytes()).await.unwrap();
        request
    }

    #[tokio::test]
    async fn upload_carries_a_crc_of_all_parts() {
        let (store, server) = start().await;
        let put = store.put("a/b", vec!["1234".into(), "56789".into()]);
        let (put, request) = tokio::join!(put, respond(&server, "200 OK", ""));
        put.unwrap();
        for part in ["PUT /bucket/tier/a/b ", "crc64nvme: rosUhgp5mIg=", "UNSIGNED-PAYLOAD"] {
            assert!(request.contains(part), "{request}");
        }
    }

    #[tokio::test]
    async fn missing_and_denied_objects_are_told_apart() {
        let (store, server) = start().await;
        for (status, body, expected) in [
            ("404 Not Found", "NoSuchKey", "Missing"),
            ("404 Not Found", "NoSuchBucket", "Other"),
            ("403 Forbidden", "", "Denied"),
            ("400 Bad Request", "ExpiredToken", "Denied"),
        ] {
            let (read, _) = tokio::join!(store.get("a", 0..1), respond(&server, status, body));
            let error = format!("{:?}", read.unwrap_err());
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn listing_hides_the_prefix_and_passes_tokens() {
        let (store, server) = start().await;
        let body = "<ListBucketResult><Contents><Key>tier/a/b</Key><Size>3</Size>\
                    <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>\
                    <NextContinuationToken>two</NextContinuationToken></ListBucketResult>";
        let (page, request) =
            tokio::join!(store.list("a/", Some("one")), respond(&server, "200 OK", body));
        assert_eq!(page, Ok(Page { objects: vec![("a/b".into(), 3)], next: Some("two".into()) }));
        assert!(request.contains("token=one") && request.contains("=tier%2Fa%2F"), "{request}");
    }

    #[tokio::test]
    async fn stream_fails_unless_it_has_exactly_its_range() {
        let (store, server) = start().await;
        let status = "206 Partial Content\r\ncontent-range: bytes 2-4/9\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT";
        for body in ["abc", "ab", "abcd"] {
            let mut received = Vec::new();
            let mut sink = |bytes: &[u8]| received.extend_from_slice(bytes);
            let (read, _) =
                tokio::join!(store.stream("a", 2..5, &mut sink), respond(&server, status, body));
            assert_eq!(read.ok().map(|()| received), (body == "abc").then(|| b"abc".to_vec()));
        }
    }
}
