//! Decides when failures of TLS and authentication are final.
//!
//! One node may have an old certificate or may not know a new user yet, so its failure is retried.
//! Only a call to any node makes the decision. Streams and other calls make one after a failure.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_proto::v1::ErrorCode;
use tokio::time::{Instant, timeout_at};

use super::{Cluster, lock};
use crate::credentials::Credentials;
use crate::failure::Failure;
use crate::{ClientError, limits};

/// Whether the cluster accepts the client's credentials.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Login {
    #[default]
    NeverAccepted,
    Accepted,
    RejectedSince(Instant),
}

/// The failed logins of one call.
#[derive(Debug, Default)]
pub(super) struct FailedLogins {
    credentials: usize,
    tls: BTreeSet<Arc<str>>,
}

impl Cluster {
    /// After a failed login at one node, fails if the other nodes reject the client too.
    pub(crate) async fn check_login(
        &self,
        failure: &Failure,
        deadline: Instant,
    ) -> Result<(), ClientError> {
        if failure.is_about_login()
            && let Ok(Err(error)) = timeout_at(deadline, Box::pin(self.describe_cluster())).await
            && error.is_about_access()
        {
            return Err(error);
        }
        Ok(())
    }
}

impl FailedLogins {
    /// Counts a failure of TLS or authentication. Returns whether the call must fail.
    pub(super) fn count(&mut self, cluster: &Cluster, node: &Arc<str>, failure: &Failure) -> bool {
        if failure.code() != Some(ErrorCode::Unauthenticated) {
            self.tls.insert(Arc::clone(node));
            return self.tls.len() >= limits::LOGIN_ATTEMPTS.min(cluster.addresses().len() / 2 + 1);
        }
        self.credentials += 1;
        let mut login = lock(&cluster.login);
        if matches!(*login, Login::Accepted) {
            *login = Login::RejectedSince(Instant::now());
        }
        let awaits_provider = cluster.options.credentials.iter().any(Credentials::may_change)
            && matches!(*login, Login::RejectedSince(at) if at.elapsed() < limits::PROVIDER_WAIT);
        self.credentials >= limits::LOGIN_ATTEMPTS && !awaits_provider
    }
}
