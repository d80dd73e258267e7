//! The rules for all requests: a valid name and a deadline.

use std::time::Duration;

use duramen_env::Boxed;
use duramen_env::store::StoreError;

use crate::limits;

/// Rejects a name that could leave the store. Names can come from a damaged object.
pub(crate) fn check_name(name: &str) -> Result<(), StoreError> {
    if name.split('/').any(|segment| segment.is_empty() || segment.starts_with('.')) {
        return Err(StoreError::Other(format!("{name:?} is not the name of an object")));
    }
    Ok(())
}

/// How long a request may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// For a node, which reports a failure and repeats its work.
    Brief,
    /// For a command, which a failure would end.
    Long,
}

impl Patience {
    pub(crate) const fn retry_time(self) -> Duration {
        match self {
            Self::Brief => limits::RETRY_TIME,
            Self::Long => limits::COMMAND_RETRY_TIME,
        }
    }

    /// Limits the duration of a request that transfers this many bytes.
    pub(crate) fn limit<'a, T: Send + 'a>(
        self,
        bytes: u64,
        request: impl Future<Output = Result<T, StoreError>> + Send + 'a,
    ) -> Boxed<'a, Result<T, StoreError>> {
        if self == Self::Long {
            return Box::pin(request);
        }
        let time = limits::REQUEST_TIME + Duration::from_secs(bytes / limits::BYTES_PER_SECOND_MIN);
        Box::pin(async move {
            tokio::time::timeout(time, request).await.map_err(|_| StoreError::TimedOut)?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_request_times_out() {
        assert_eq!(
            Patience::Brief.limit::<()>(1, std::future::pending()).await,
            Err(StoreError::TimedOut)
        );
    }

    #[test]
    fn names_stay_within_the_store() {
        check_name("a/b.c").unwrap();
        assert!(["", "/a", "a/", "a/../b", ".a"].iter().all(|name| check_name(name).is_err()));
    }
}
