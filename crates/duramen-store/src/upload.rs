//! Uploads to S3 with a checksum that the provider accepts.

use std::sync::OnceLock;

use duramen_env::store::StoreError;
use duramen_env::{Boxed, Tasks};
use futures::FutureExt as _;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{ObjectStore as _, PutMode, PutPayload};

use crate::error::{classify, is_rejection};

/// Tries two clients with different checksums, until the store has accepted one.
pub(crate) struct Uploader {
    preferred: AmazonS3,
    fallback: Option<AmazonS3>,
    accepted: OnceLock<AmazonS3>,
    tasks: Tasks,
}

impl Uploader {
    pub(crate) const fn new(preferred: AmazonS3, fallback: Option<AmazonS3>, tasks: Tasks) -> Self {
        Self { preferred, fallback, accepted: OnceLock::new(), tasks }
    }

    pub(crate) async fn put(
        &self,
        key: &Path,
        payload: &PutPayload,
        mode: PutMode,
    ) -> Result<(), StoreError> {
        let send = |client| self.send(client, key.clone(), payload.clone(), mode.clone());
        if let Some(client) = self.accepted.get() {
            return send(client).await.map_err(classify);
        }
        let Err(error) = send(&self.preferred).await else { return Ok(()) };
        let Some(fallback) = self.fallback.as_ref().filter(|_| is_rejection(&error)) else {
            return Err(classify(error));
        };
        match send(fallback).await {
            // The checksum was not the cause.
            Err(second) if is_rejection(&second) => Err(classify(error)),
            sent => sent.map_err(classify),
        }
    }

    async fn send(
        &self,
        client: &AmazonS3,
        key: Path,
        payload: PutPayload,
        mode: PutMode,
    ) -> object_store::Result<()> {
        let sender = client.clone();
        let request = async move { sender.put_opts(&key, payload, mode.into()).await };
        start_on_thread(&self.tasks, Box::pin(request)).await?;
        self.accepted.get_or_init(|| client.clone());
        Ok(())
    }
}

/// Makes the first poll outside the async threads. The library hashes the whole payload in it, which
/// would delay a node's heartbeats.
async fn start_on_thread<T: Send + 'static>(tasks: &Tasks, mut request: Boxed<'static, T>) -> T {
    match tasks.compute("store-checksum", move || (request.as_mut().now_or_never(), request)).await
    {
        (Some(result), _) => result,
        (None, request) => request.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_first_poll_leaves_the_async_thread() {
        let thread = || std::thread::current().id();
        let request = async move {
            let first = thread();
            tokio::task::yield_now().await;
            [first, thread()]
        };
        let threads = start_on_thread(&Tasks::real(), Box::pin(request)).await;
        assert_eq!(threads.map(|it| it == thread()), [false, true]);
    }
}
