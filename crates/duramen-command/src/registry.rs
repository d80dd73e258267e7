//! Calls a schema registry with Confluent's API.

use bytes::Bytes;
pub use http::Method;
use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::error::CliError;
use crate::http_client::HttpClient;
use crate::limits::THROTTLED_PAUSE;

/// A schema registry.
#[derive(Debug)]
pub struct Registry(pub HttpClient);

/// Escapes a subject or a version for a path.
pub fn segment(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

impl Registry {
    /// Reads a resource.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CliError> {
        self.decode(self.send(Method::GET, path, None).await?)
    }

    /// Reads a resource that may not exist.
    pub async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, CliError> {
        match self.send(Method::GET, path, None).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            answer => self.decode(answer).map(Some),
        }
    }

    /// Like [`Self::find`], but what the user may not read counts as missing.
    pub async fn find_visible<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Option<T>, CliError> {
        match self.send(Method::GET, path, None).await? {
            (StatusCode::NOT_FOUND | StatusCode::FORBIDDEN, _) => Ok(None),
            answer => self.decode(answer).map(Some),
        }
    }

    /// Sends any request.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, CliError> {
        self.decode(self.send(method, path, body).await?)
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Bytes), CliError> {
        let (body, begun) =
            (Bytes::from(body.map(Value::to_string).unwrap_or_default()), Instant::now());
        loop {
            let answer = self.0.send(method.clone(), path, body.clone()).await?;
            if answer.0 != StatusCode::TOO_MANY_REQUESTS || begun.elapsed() >= self.0.timeout {
                return Ok(answer);
            }
            sleep(THROTTLED_PAUSE).await;
        }
    }

    fn decode<T: DeserializeOwned>(
        &self,
        (status, body): (StatusCode, Bytes),
    ) -> Result<T, CliError> {
        if status.is_success()
            && let Ok(answer) = serde_json::from_slice(&body)
        {
            return Ok(answer);
        }
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let unexpected = format!("the answer ({status}) is not that of a schema registry");
        Err(self.0.failed(error["message"].as_str().unwrap_or(&unexpected)))
    }
}
