//! The security service: users, API keys, ACLs and quotas. Its messages contain secrets, so they
//! must not be logged.

mod translate;

use std::sync::Arc;

use async_trait::async_trait;
use duramen_auth::Operation::{Alter, Describe, DescribeConfigs};
use duramen_auth::{Change, KeyId, Mode, Resource, Secret};
use duramen_broker::{Broker, BrokerError};
use duramen_proto::v1;
use duramen_proto::v1::security_service_server::SecurityService;
use tonic::{Request, Response, Status};

use crate::error::status;
use crate::gate::split;
use crate::service::answered;
use crate::translate::invalid;

type Reply<T> = Result<Response<T>, Status>;

/// The security service of a node.
pub(crate) struct SecurityApi {
    broker: Arc<Broker>,
}

impl SecurityApi {
    pub(crate) const fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }
}

fn changed(result: Result<(), BrokerError>) -> Reply<v1::AccessChanged> {
    answered(result.map(|()| v1::AccessChanged {}))
}

#[async_trait]
impl SecurityService for SecurityApi {
    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        let (session, _) = split(request);
        let mode = match self.broker.gate().security_mode() {
            Mode::Off => "off",
            Mode::Permissive => "permissive",
            Mode::Enforce => "enforce",
        };
        Ok(Response::new(v1::WhoAmIResponse {
            user: session.name().to_owned(),
            credential: session.identity().proof.to_string(),
            admin: session.is_admin(),
            mode: mode.to_owned(),
        }))
    }

    async fn create_user(
        &self,
        request: Request<v1::CreateUserRequest>,
    ) -> Reply<v1::AccessChanged> {
        let (session, request) = split(request);
        let password = request.password.map(Secret::new);
        changed(
            self.broker.users().create_user(&session, &request.name, password, request.admin).await,
        )
    }

    async fn set_password(
        &self,
        request: Request<v1::SetPasswordRequest>,
    ) -> Reply<v1::AccessChanged> {
        let (session, request) = split(request);
        let password = Secret::new(request.password);
        changed(self.broker.users().set_password(&session, &request.name, password).await)
    }

    async fn delete_user(
        &self,
        request: Request<v1::DeleteUserRequest>,
    ) -> Reply<v1::AccessChanged> {
        let (session, request) = split(request);
        changed(self.broker.users().change_access(&session, Change::DeleteUser(request.name)).await)
    }

    async fn list_users(
        &self,
        request: Request<v1::ListUsersRequest>,
    ) -> Reply<v1::ListUsersResponse> {
        let (session, _) = split(request);
        answered(
            self.broker.users().access(&session, Describe).map(|access| translate::users(&access)),
        )
    }

    async fn create_key(
        &self,
        request: Request<v1::CreateKeyRequest>,
    ) -> Reply<v1::CreateKeyResponse> {
        let (session, request) = split(request);
        let created =
            self.broker.users().create_key(&session, &request.user, request.signing).await;
        answered(created.map(|(id, key)| v1::CreateKeyResponse {
            id: id.to_string(),
            key: key.expose().to_owned(),
        }))
    }

    async fn delete_key(&self, request: Request<v1::DeleteKeyRequest>) -> Reply<v1::AccessChanged> {
        let (session, request) = split(request);
        let Some(id) = KeyId::parse(&request.id) else {
            return changed(Err(invalid("id", "must be 16 hexadecimal digits")));
        };
        changed(self.broker.users().change_access(&session, Change::DeleteKey(id)).await)
    }

    async fn add_acls(&self, request: Request<v1::AclList>) -> Reply<v1::AccessChanged> {
        let (session, request) = split(request);
        let acls = translate::acls_from_wire(request).map_err(|it| status(&it))?;
        let (kind, name) = Resource::Cluster.parts();
        if acls.iter().any(|acl| acl.kind == kind && !acl.matches_name(name)) {
            return changed(Err(invalid("name", "must be empty or kafka-cluster for the cluster")));
        }
        changed(self.broker.users().change_access(&session, Change::AddAcls(acls)).await)
    }

    async fn remove_acls(&self, request: Request<v1::AclList>) -> Reply<v1::AclList> {
        let (session, request) = split(request);
        let removed = async {
            let access = self.broker.users().access(&session, Alter)?;
            let acls = translate::acls_from_wire(request)?;
            let existing = translate::acls(acls.iter().filter(|acl| access.acls().contains(acl)));
            // This node may be behind, so it also removes the ACLs that it does not know.
            self.broker.users().change_access(&session, Change::RemoveAcls(acls)).await?;
            Ok(existing)
        };
        answered(removed.await)
    }

    async fn list_acls(
        &self,
        request: Request<v1::ListAclsRequest>,
    ) -> Reply<v1::ListAclsResponse> {
        let (session, request) = split(request);
        let access = self.broker.users().access(&session, Describe);
        answered(access.and_then(|access| translate::acl_page(&access, request)))
    }

    async fn test_acl(&self, request: Request<v1::TestAclRequest>) -> Reply<v1::TestAclResponse> {
        let (session, request) = split(request);
        let access = self.broker.users().access(&session, Describe);
        answered(access.and_then(|access| translate::decision(&access, &request)))
    }

    async fn set_quota(&self, request: Request<v1::Quota>) -> Reply<v1::AccessChanged> {
        let (session, request) = split(request);
        changed(self.broker.users().change_access(&session, translate::quota_change(request)).await)
    }

    async fn list_quotas(
        &self,
        request: Request<v1::ListQuotasRequest>,
    ) -> Reply<v1::ListQuotasResponse> {
        let (session, request) = split(request);
        let access = self.broker.users().access(&session, DescribeConfigs);
        answered(
            access.map(|access| translate::quota_page(access.quotas(), request.after.as_ref())),
        )
    }
}
