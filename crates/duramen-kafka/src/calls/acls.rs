//! `DescribeAcls`, `CreateAcls` and `DeleteAcls`, and the authorized operations in other responses.

use std::collections::{BTreeMap, BTreeSet};

use duramen_auth::{ANY, Acl, Change, Operation, Pattern, Permission, Resource, ResourceKind};

use super::Table;
use crate::context::Context;
use crate::error::{Failure, access_failure, error_fields, invalid};
use crate::format::RequestHeader;
use crate::limits::ACL_FILTERS_MAX;
use crate::messages::*;

const USER_PREFIX: &str = "User:";
/// Kafka has no queues, so a queue appears as a group whose name has this prefix.
const QUEUE_PREFIX: &str = "queue:";

/// In a filter, this number matches all others.
const ANY_NUMBER: i8 = 1;
/// The pattern type of a filter for all ACLs that affect a resource.
const MATCH: i8 = 2;

const KINDS: Table<i8, ResourceKind> = Table(&[
    (2, ResourceKind::Topic),
    (3, ResourceKind::Group),
    (3, ResourceKind::Queue),
    (4, ResourceKind::Cluster),
    (5, ResourceKind::TransactionalId),
]);
const PATTERNS: Table<i8, Pattern> = Table(&[(3, Pattern::Literal), (4, Pattern::Prefixed)]);
const PERMISSIONS: Table<i8, Permission> = Table(&[(2, Permission::Deny), (3, Permission::Allow)]);
const OPERATIONS: Table<i8, Operation> = Table(&[
    (2, Operation::All),
    (3, Operation::Read),
    (4, Operation::Write),
    (5, Operation::Create),
    (6, Operation::Delete),
    (7, Operation::Alter),
    (8, Operation::Describe),
    (9, Operation::ClusterAction),
    (10, Operation::DescribeConfigs),
    (11, Operation::AlterConfigs),
    (12, Operation::IdempotentWrite),
]);

/// Returns the caller's operations as a bit set of their numbers, if the client has requested them.
pub(super) fn operations(context: &Context, are_requested: bool, resource: Resource<'_>) -> i32 {
    let applicable = match resource {
        _ if !are_requested => return i32::MIN,
        Resource::Topic(_) => 0b1101_1111_1000,
        Resource::Group(_) | Resource::Queue(_) => 0b1_0100_1000,
        Resource::Cluster => 0b1_1111_1010_0000,
        Resource::TransactionalId(_) => 0b1_0001_0000,
    };
    let allowed = OPERATIONS.0.iter().filter(|(_, operation)| context.allows(*operation, resource));
    applicable & allowed.map(|(number, _)| 1_i32 << number).sum::<i32>()
}

pub(super) async fn describe_acls(
    context: &Context,
    _: &RequestHeader,
    filter: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let access = context
        .broker
        .users()
        .access(&context.session, Operation::Describe)
        .map_err(access_failure);
    let mut resources = BTreeMap::<_, Vec<_>>::new();
    let all = access.iter().flat_map(|access| access.acls().iter());
    for acl in all.filter(|acl| matches(&filter, acl)).map(encode) {
        let DeleteAclsMatchingAcl { principal, host, operation, permission_type, .. } = acl;
        let acls =
            resources.entry((acl.resource_type, acl.resource_name, acl.pattern_type)).or_default();
        acls.push(AclDescription { principal, host, operation, permission_type });
    }
    let resource = |((resource_type, resource_name, pattern_type), acls)| DescribeAclsResource {
        resource_type,
        resource_name,
        pattern_type,
        acls,
    };
    let resources = resources.into_iter().map(resource).collect();
    let (error_code, error_message) = error_fields(&access);
    DescribeAclsResponse { error_code, error_message, resources, ..Default::default() }
}

/// Adds the valid ACLs in one change, so that a permission is never in effect without its denials.
pub(super) async fn create_acls(
    context: &Context,
    _: &RequestHeader,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let access =
        context.broker.users().access(&context.session, Operation::Alter).map_err(access_failure);
    let acls: Vec<_> =
        request.creations.iter().map(|it| access.clone().and_then(|_| decode(it))).collect();
    let added = change(context, Change::AddAcls, acls.iter().flatten().cloned().collect()).await;
    let results = acls.into_iter().map(|acl| {
        let (error_code, error_message) = error_fields(&acl.and_then(|_| added.clone()));
        AclCreationResult { error_code, error_message }
    });
    CreateAclsResponse { results: results.collect(), ..Default::default() }
}

pub(super) async fn delete_acls(
    context: &Context,
    _: &RequestHeader,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let filter_results =
        delete(context, &request.filters).await.unwrap_or_else(|(error_code, reason)| {
            let refused = DeleteAclsFilterResult {
                error_code,
                error_message: Some(reason),
                ..Default::default()
            };
            vec![refused; request.filters.len()]
        });
    DeleteAclsResponse { filter_results, ..Default::default() }
}

/// Reports each ACL only for its first filter, which limits the size of the response.
async fn delete(
    context: &Context,
    filters: &[AclFilter],
) -> Result<Vec<DeleteAclsFilterResult>, Failure> {
    let access =
        context.broker.users().access_to_alter(&context.session).await.map_err(access_failure)?;
    if filters.len() > ACL_FILTERS_MAX {
        return Err(invalid(&format!("a request has at most {ACL_FILTERS_MAX} filters")));
    }
    let (mut found, mut results) = (BTreeSet::new(), Vec::new());
    for filter in filters {
        let matching_acls = access
            .acls()
            .iter()
            .filter(|acl| matches(filter, acl) && found.insert(*acl))
            .map(encode)
            .collect();
        results.push(DeleteAclsFilterResult { matching_acls, ..Default::default() });
        tokio::task::yield_now().await;
    }
    change(context, Change::RemoveAcls, found.into_iter().cloned().collect()).await?;
    Ok(results)
}

async fn change(
    context: &Context,
    command: fn(BTreeSet<Acl>) -> Change,
    acls: BTreeSet<Acl>,
) -> Result<(), Failure> {
    if acls.is_empty() {
        return Ok(());
    }
    context
        .broker
        .users()
        .change_access(&context.session, command(acls))
        .await
        .map_err(access_failure)
}

fn matches(filter: &AclFilter, acl: &Acl) -> bool {
    let has = |wanted, number| wanted == ANY_NUMBER || wanted == number;
    let is_match = filter.pattern_type_filter == MATCH;
    let has_name = |name: &str| match (acl.kind, name.strip_prefix(QUEUE_PREFIX), name) {
        (ResourceKind::Queue, None, _) => false,
        (ResourceKind::Group, Some(_), name) => acl.name == name,
        (ResourceKind::Queue, Some(name), _) | (_, _, name) => {
            acl.name == name || is_match && acl.matches_name(name)
        }
    };
    let has_host = |host: &str| acl.host.map_or(host == ANY, |own| host.parse() == Ok(own));
    has(filter.resource_type_filter, KINDS.encode(acl.kind))
        && has(filter.operation, OPERATIONS.encode(acl.operation))
        && has(filter.permission_type, PERMISSIONS.encode(acl.permission))
        && (is_match || has(filter.pattern_type_filter, PATTERNS.encode(acl.pattern)))
        && filter.resource_name_filter.as_deref().is_none_or(has_name)
        && filter
            .principal_filter
            .as_deref()
            .is_none_or(|it| it.strip_prefix(USER_PREFIX) == Some(&acl.user))
        && filter.host_filter.as_deref().is_none_or(has_host)
}

fn decode(new: &AclCreation) -> Result<Acl, Failure> {
    let unknown = |field| invalid(&format!("the {field} is not supported"));
    let kind = KINDS.decode(new.resource_type).ok_or_else(|| unknown("resource type"))?;
    let (kind, name) = match (kind, new.resource_name.strip_prefix(QUEUE_PREFIX)) {
        (ResourceKind::Group, Some(queue)) => (ResourceKind::Queue, queue),
        _ => (kind, new.resource_name.as_str()),
    };
    if kind == ResourceKind::Cluster && (kind, name) != Resource::Cluster.parts() {
        return Err(invalid("the name of the cluster must be kafka-cluster"));
    }
    let user = new.principal.strip_prefix(USER_PREFIX);
    let host = (new.host != ANY).then(|| new.host.parse()).transpose();
    let acl = Acl {
        user: user.ok_or_else(|| invalid("the principal must be User:NAME"))?.to_owned(),
        kind,
        name: name.to_owned(),
        pattern: PATTERNS
            .decode(new.resource_pattern_type)
            .ok_or_else(|| unknown("pattern type"))?,
        operation: OPERATIONS.decode(new.operation).ok_or_else(|| unknown("operation"))?,
        host: host.map_err(|_| invalid("the host must be an IP address or *"))?,
        permission: PERMISSIONS
            .decode(new.permission_type)
            .ok_or_else(|| unknown("permission type"))?,
    };
    acl.check().map_err(|error| invalid(&error.to_string()))?;
    Ok(acl)
}

fn encode(acl: &Acl) -> DeleteAclsMatchingAcl {
    let prefix = if acl.kind == ResourceKind::Queue { QUEUE_PREFIX } else { "" };
    DeleteAclsMatchingAcl {
        resource_type: KINDS.encode(acl.kind),
        resource_name: [prefix, &acl.name].concat(),
        pattern_type: PATTERNS.encode(acl.pattern),
        principal: [USER_PREFIX, &acl.user].concat(),
        host: acl.host.map_or_else(|| ANY.to_owned(), |host| host.to_string()),
        operation: OPERATIONS.encode(acl.operation),
        permission_type: PERMISSIONS.encode(acl.permission),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group_acl((name, resource_pattern_type): (&str, i8)) -> Acl {
        let new = AclCreation {
            resource_type: 3,
            resource_name: name.into(),
            resource_pattern_type,
            principal: "User:ada".into(),
            host: "::1".into(),
            operation: 3,
            permission_type: 3,
        };
        decode(&new).unwrap()
    }

    fn any() -> AclFilter {
        AclFilter {
            resource_type_filter: 1,
            pattern_type_filter: 1,
            operation: 1,
            permission_type: 1,
            ..Default::default()
        }
    }

    #[test]
    fn filters_match_patterns_and_keep_queues_and_groups_apart() {
        let acls = [("ab", 3), ("ab", 4), ("a", 4), ("*", 3), ("queue:a", 4), ("queue:*", 3)]
            .map(group_acl);
        let found = |name: &str, pattern_type_filter| -> Vec<_> {
            let filter =
                AclFilter { resource_name_filter: Some(name.into()), pattern_type_filter, ..any() };
            (0..acls.len()).filter(|at| matches(&filter, &acls[*at])).collect()
        };
        assert_eq!([found("ab", 3), found("ab", 4), found("*", 3)], [[0], [1], [3]]);
        assert_eq!(found("ab", ANY_NUMBER), [0, 1]);
        assert_eq!(found("ab", MATCH), [0, 1, 2, 3]);
        assert_eq!(found("queue:ab", MATCH), [4, 5]);
    }

    #[test]
    fn each_field_of_a_filter_can_exclude_an_acl() {
        let acl = group_acl(("a", 3));
        assert!(matches(
            &AclFilter {
                host_filter: Some("0:0:0:0:0:0:0:1".into()),
                principal_filter: Some("User:ada".into()),
                ..any()
            },
            &acl
        ));
        for filter in [
            AclFilter { resource_type_filter: 2, ..any() },
            AclFilter { pattern_type_filter: 0, ..any() },
            AclFilter { operation: 2, ..any() },
            AclFilter { permission_type: 2, ..any() },
            AclFilter { host_filter: Some("*".into()), ..any() },
            AclFilter { principal_filter: Some("User:*".into()), ..any() },
        ] {
            assert!(!matches(&filter, &acl), "{filter:?}");
        }
    }
}
