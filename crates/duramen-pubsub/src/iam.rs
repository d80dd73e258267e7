//! The IAM calls. A policy is stored but not enforced; a test of permissions reports the ACLs.

use std::sync::Arc;

use duramen_broker::{Operation, Resource, hashed_id};
use duramen_metadata::{Queue, Topic};
use googleapis_tonic_google_iam_v1::google::iam::v1;
use tonic::Code;

use crate::call::Call;
use crate::error::CallError;
use crate::labels::IAM_POLICY;
use crate::names::{SUBSCRIPTIONS, TOPICS};
use crate::{labels, projects};

enum Target {
    Topic(Arc<Topic>),
    Subscription(Arc<Queue>),
}

impl Target {
    async fn find(call: &Call, path: &str) -> Result<Self, CallError> {
        let target = match path.split('/').nth(2) {
            Some(TOPICS) => Self::Topic(projects::find_fresh(call, path).await?.1),
            Some(SUBSCRIPTIONS) => Self::Subscription(projects::find_fresh(call, path).await?.1),
            _ => {
                return Err(CallError::unsupported(
                    "IAM calls other than for topics and subscriptions",
                ));
            }
        };
        call.session.authorize(Operation::Describe, target.resource())?;
        Ok(target)
    }

    fn resource(&self) -> Resource<'_> {
        match self {
            Self::Topic(it) => Resource::Topic(&it.name),
            Self::Subscription(it) => Resource::Queue(&it.name),
        }
    }

    fn policy(&self, call: &Call) -> Result<v1::Policy, CallError> {
        let settings = match self {
            Self::Topic(it) => {
                call.session.authorize(Operation::DescribeConfigs, self.resource())?;
                &it.settings
            }
            Self::Subscription(it) => &it.settings,
        };
        Ok(with_etag(labels::unpack(settings, IAM_POLICY).unwrap_or_default()))
    }

    fn operation(&self, permission: &str) -> Option<Operation> {
        let (collection, verb) = permission.strip_prefix("pubsub.")?.split_once('.')?;
        let own = if matches!(self, Self::Topic(_)) { TOPICS } else { SUBSCRIPTIONS };
        Some(match (own, verb) {
            _ if collection != own => return None,
            (TOPICS, "publish") => Operation::Write,
            (TOPICS, "attachSubscription" | "detachSubscription") | (SUBSCRIPTIONS, "consume") => {
                Operation::Read
            }
            (TOPICS, "getIamPolicy") => Operation::DescribeConfigs,
            (_, "get" | "getIamPolicy") => Operation::Describe,
            (_, "update" | "setIamPolicy") => Operation::AlterConfigs,
            (_, "delete") => Operation::Delete,
            _ => return None,
        })
    }
}

fn with_etag(policy: v1::Policy) -> v1::Policy {
    v1::Policy { etag: hashed_id(&labels::pack(&policy)).into(), ..policy }
}

pub(crate) async fn get(
    call: Call,
    request: v1::GetIamPolicyRequest,
) -> Result<v1::Policy, CallError> {
    Target::find(&call, &request.resource).await?.policy(&call)
}

pub(crate) async fn set(
    call: Call,
    request: v1::SetIamPolicyRequest,
) -> Result<v1::Policy, CallError> {
    let target = Target::find(&call, &request.resource).await?;
    let mut policy = request.policy.ok_or_else(|| CallError::invalid("policy", "is missing"))?;
    let etag = std::mem::take(&mut policy.etag);
    if !etag.is_empty() && etag != target.policy(&call)?.etag {
        return Err(CallError::new(Code::Aborted, "the policy has changed since it was read"));
    }
    let policy = Some(policy).filter(|it| !it.bindings.is_empty());
    let changes = [(IAM_POLICY, policy.as_ref().map(labels::pack))].into();
    match target {
        Target::Topic(it) => call.alter_topic(&it.name, changes).await?,
        Target::Subscription(it) => call.alter_queue(&it.name, changes).await?,
    }
    Ok(with_etag(policy.unwrap_or_default()))
}

pub(crate) async fn test(
    call: Call,
    request: v1::TestIamPermissionsRequest,
) -> Result<v1::TestIamPermissionsResponse, CallError> {
    let target = Target::find(&call, &request.resource).await?;
    let mut permissions = request.permissions;
    permissions.retain(|it| {
        target.operation(it).is_some_and(|it| call.session.allows(it, target.resource()))
    });
    Ok(v1::TestIamPermissionsResponse { permissions })
}
