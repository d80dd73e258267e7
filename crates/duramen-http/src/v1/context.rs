//! An admitted request, and the state that all requests share.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duramen_broker::{Broker, ErrorCode, Session};
use duramen_env::Env;
use duramen_env::panics::lock;
use duramen_net::{Account, Remote};
use duramen_types::Timestamp;
use duramen_types::time::TimeSpec;
use http::{HeaderMap, Method};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::ApiError;
use super::session::Sessions;
use crate::limits;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) env: Env,
    pub(super) sessions: Sessions,
    surveys: Arc<Semaphore>,
    pub(super) search_threads: Arc<Semaphore>,
    /// Each read of a user holds a clone of the user's marker.
    reads: Mutex<BTreeMap<String, Arc<()>>>,
}

#[derive(Clone)]
pub(super) struct Context {
    pub(super) shared: Arc<Shared>,
    pub(super) broker: Arc<Broker>,
    pub(super) remote: Arc<Remote>,
    pub(super) session: Session,
    pub(super) account: Account,
    pub(super) method: Method,
    pub(super) headers: HeaderMap,
    /// The names and values of the parameters in the path.
    pub(super) path: Vec<(String, String)>,
    pub(super) query: String,
    pub(super) body: Bytes,
}

impl Shared {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            env: env.clone(),
            sessions: Sessions::default(),
            surveys: Arc::new(Semaphore::new(limits::SURVEYS_IN_PARALLEL)),
            search_threads: Arc::new(Semaphore::new(limits::SEARCH_THREADS)),
            reads: Mutex::default(),
        }
    }

    /// Waits for a limited time until a request may hold the answers of all nodes in memory.
    pub(super) async fn start_survey(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let turn = timeout(limits::SURVEY_WAIT, Arc::clone(&self.surveys).acquire_owned()).await;
        turn.ok().and_then(Result::ok).ok_or_else(|| {
            ApiError::new(ErrorCode::Overloaded, "too many requests are waiting at this node")
        })
    }

    /// Counts a read until the result is dropped.
    pub(super) fn start_read(&self, user: &str) -> Result<Arc<()>, ApiError> {
        let mut reads = lock(&self.reads);
        reads.retain(|_, marker| Arc::strong_count(marker) > 1);
        let all: usize = reads.values().map(|marker| Arc::strong_count(marker) - 1).sum();
        let marker = reads.entry(user.to_owned()).or_default();
        if all >= limits::READS_MAX || Arc::strong_count(marker) > limits::USER_READS_MAX {
            return Err(ApiError::new(
                ErrorCode::Overloaded,
                "too many reads are open at this node",
            ));
        }
        Ok(Arc::clone(marker))
    }
}

impl Context {
    /// Returns a parameter of the path.
    pub(super) fn path<T: FromStr>(&self, name: &str) -> Result<T, ApiError> {
        let found = self.path.iter().find(|(known, _)| known == name);
        let value = found.and_then(|(_, value)| value.parse().ok());
        value.ok_or_else(|| ApiError::invalid(format_args!("invalid {name} in the path")))
    }

    pub(super) async fn time(&self, text: &str) -> Result<Timestamp, ApiError> {
        self.resolve(TimeSpec::parse(text).map_err(ApiError::invalid)?.0).await
    }

    pub(super) async fn resolve(&self, time: TimeSpec) -> Result<Timestamp, ApiError> {
        match time {
            TimeSpec::At(time) => Ok(time),
            relative => Ok(relative.resolve(self.broker.agreed_now().await?)),
        }
    }

    pub(super) async fn optional_time(
        &self,
        text: Option<&str>,
    ) -> Result<Option<Timestamp>, ApiError> {
        match text {
            Some(text) => Ok(Some(self.time(text).await?)),
            None => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn survey_waits_for_its_turn_for_a_limited_time() {
        let (shared, mut turns) = (Shared::new(&Env::real()), Vec::new());
        while let Ok(turn) = shared.start_survey().await {
            turns.push(turn);
        }
        assert_eq!(turns.len(), limits::SURVEYS_IN_PARALLEL);
        turns.pop();
        assert!(shared.start_survey().await.is_ok());
    }

    #[test]
    fn reads_are_limited_for_each_user_and_for_the_node() {
        let shared = Shared::new(&Env::real());
        let open = |user: usize| -> Vec<_> {
            std::iter::from_fn(|| shared.start_read(&user.to_string()).ok()).collect()
        };
        let mut all: Vec<_> = (0..10).map(open).collect();
        assert_eq!(all[0].len(), limits::USER_READS_MAX);
        assert_eq!(all.iter().map(Vec::len).sum::<usize>(), limits::READS_MAX);
        all[0].pop();
        assert_eq!(open(9).len(), 1);
    }
}
