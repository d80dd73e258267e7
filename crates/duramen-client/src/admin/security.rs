//! Administers users, API keys, ACLs and quotas.

use std::fmt;
use std::sync::Arc;

use duramen_proto::v1::security_service_client::SecurityServiceClient;
use duramen_proto::v1::{self, Acl, ErrorCode, Quota, User};
use tonic::{Response, Status};

use crate::ClientError;
use crate::cluster::{Cluster, Named};
use crate::retry::Attempts;

type Service = SecurityServiceClient<Named>;

/// Administers users, API keys, ACLs and quotas. A change is in effect on all reachable nodes when
/// its call returns.
///
/// Calls fail with [`ClientError::Denied`] without the permission on the cluster, and with the code
/// `SECURITY_DISABLED` if the node runs without security. Calls with a password or a key need TLS.
#[derive(Clone, Debug)]
pub struct SecurityAdmin {
    cluster: Arc<Cluster>,
}

/// A new API key.
#[derive(Clone)]
pub struct NewKey {
    /// The id, which is not secret.
    pub id: String,
    /// The key. The cluster cannot return it again.
    pub key: String,
}

impl fmt::Debug for NewKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("NewKey").field("id", &self.id).finish_non_exhaustive()
    }
}

impl SecurityAdmin {
    pub(crate) const fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Returns the client's identity. This needs no permission.
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, ClientError> {
        let send = |mut node: Service, request| async move { node.who_am_i(request).await };
        self.call("identify the user", v1::WhoAmIRequest {}, send).await
    }

    /// Creates a user. An administrator may do everything, regardless of the ACLs.
    pub async fn create_user(
        &self,
        name: &str,
        password: Option<&str>,
        admin: bool,
    ) -> Result<(), ClientError> {
        if password.is_some() {
            self.cluster.options.require_tls()?;
        }
        let password = password.map(str::to_owned);
        let request = v1::CreateUserRequest { name: name.to_owned(), password, admin };
        let send = |mut node: Service, request| async move { node.create_user(request).await };
        self.call("create the user", request, send).await.map(drop)
    }

    /// Replaces a user's password. Calls that use the old one end within seconds.
    pub async fn set_password(&self, name: &str, password: &str) -> Result<(), ClientError> {
        self.cluster.options.require_tls()?;
        let request = v1::SetPasswordRequest { name: name.into(), password: password.into() };
        let send = |mut node: Service, request| async move { node.set_password(request).await };
        self.call("set the password", request, send).await.map(drop)
    }

    /// Deletes a user, its API keys and the ACLs that allow it something.
    pub async fn delete_user(&self, name: &str) -> Result<(), ClientError> {
        let request = v1::DeleteUserRequest { name: name.to_owned() };
        let send = |mut node: Service, request| async move { node.delete_user(request).await };
        self.call("delete the user", request, send).await.map(drop)
    }

    /// Returns the users and the ids of their API keys.
    pub async fn list_users(&self) -> Result<Vec<User>, ClientError> {
        let send = |mut node: Service, request| async move { node.list_users(request).await };
        Ok(self.call("list the users", v1::ListUsersRequest {}, send).await?.users)
    }

    /// Creates an API key. `signing` is for protocols that sign their requests. If a response is
    /// lost, the user gets an additional key that no client knows.
    pub async fn create_key(&self, user: &str, signing: bool) -> Result<NewKey, ClientError> {
        self.cluster.options.require_tls()?;
        let request = v1::CreateKeyRequest { user: user.to_owned(), signing };
        let send = |mut node: Service, request| async move { node.create_key(request).await };
        let v1::CreateKeyResponse { id, key } = self.call("create the key", request, send).await?;
        Ok(NewKey { id, key })
    }

    /// Deletes an API key.
    pub async fn delete_key(&self, id: &str) -> Result<(), ClientError> {
        let send = |mut node: Service, request| async move { node.delete_key(request).await };
        self.call("delete the key", v1::DeleteKeyRequest { id: id.into() }, send).await.map(drop)
    }

    /// Adds all of the ACLs, or none.
    pub async fn add_acls(&self, acls: Vec<Acl>) -> Result<(), ClientError> {
        let send = |mut node: Service, request| async move { node.add_acls(request).await };
        self.call("add the ACLs", v1::AclList { acls }, send).await.map(drop)
    }

    /// Removes exactly these ACLs. Returns those that existed before the last attempt.
    pub async fn remove_acls(&self, acls: Vec<Acl>) -> Result<Vec<Acl>, ClientError> {
        let send = |mut node: Service, request| async move { node.remove_acls(request).await };
        Ok(self.call("remove the ACLs", v1::AclList { acls }, send).await?.acls)
    }

    /// Returns all ACLs, or those that apply to a user.
    pub async fn list_acls(&self, user: Option<&str>) -> Result<Vec<Acl>, ClientError> {
        let send = |mut node: Service, request| async move { node.list_acls(request).await };
        let (mut acls, mut more) = (Vec::new(), true);
        while more {
            let request = v1::ListAclsRequest {
                user: user.unwrap_or_default().to_owned(),
                after: acls.last().cloned(),
            };
            let page = self.call("list the ACLs", request, send).await?;
            more = page.more && !page.acls.is_empty();
            acls.extend(page.acls);
        }
        Ok(acls)
    }

    /// Explains whether a user may perform an operation.
    pub async fn test_acl(
        &self,
        test: v1::TestAclRequest,
    ) -> Result<v1::TestAclResponse, ClientError> {
        let send = |mut node: Service, request| async move { node.test_acl(request).await };
        self.call("test the permission", test, send).await
    }

    /// Changes the rates that are present. A rate of 0 removes its limit.
    pub async fn set_quota(&self, quota: Quota) -> Result<(), ClientError> {
        let send = |mut node: Service, request| async move { node.set_quota(request).await };
        self.call("set the quota", quota, send).await.map(drop)
    }

    /// Returns the quotas.
    pub async fn list_quotas(&self) -> Result<Vec<Quota>, ClientError> {
        let send = |mut node: Service, request| async move { node.list_quotas(request).await };
        let (mut quotas, mut more) = (Vec::new(), true);
        while more {
            let request = v1::ListQuotasRequest { after: quotas.last().cloned() };
            let page = self.call("list the quotas", request, send).await?;
            more = page.more && !page.quotas.is_empty();
            quotas.extend(page.quotas);
        }
        Ok(quotas)
    }

    async fn call<R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        what: &'static str,
        request: R,
        send: impl Fn(Service, R) -> F,
    ) -> Result<T, ClientError> {
        use ErrorCode::{Denied, Unauthenticated, UnknownUser, UserExists};
        let cluster = &self.cluster;
        let mut attempts = Attempts::new(what, cluster.options.request_timeout);
        let call =
            cluster.call_any_counted(&mut attempts, |node| send(node.security(), request.clone()));
        Box::pin(call).await.map_err(|error| match error.code() {
            // The effect of an earlier attempt may have caused the rejection.
            Some(UserExists | UnknownUser | Unauthenticated | Denied) if attempts.maybe_done() => {
                ClientError::UnknownOutcome { what, source: Some(Arc::new(error)) }
            }
            _ => error,
        })
    }
}
