//! Converts users, ACLs and quotas from and to their wire format.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use duramen_auth::{
    ANY, Access, Acl, Change, Decision, Operation, Pattern, Permission, QuotaEntity, QuotaKind,
    Quotas, Resource, ResourceKind, Selector,
};
use duramen_broker::BrokerError;
use duramen_proto::v1;

use crate::limits;
use crate::translate::invalid;

pub(super) fn users(access: &Access) -> v1::ListUsersResponse {
    let mut keys: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (id, key) in access.keys() {
        keys.entry(&key.user).or_default().push(v1::ApiKey {
            id: id.to_string(),
            signing: key.is_signing,
            created_at: key.created_at.as_millis(),
        });
    }
    let users = access.users().iter().map(|(name, user)| v1::User {
        name: name.clone(),
        admin: user.is_admin,
        has_password: !user.verifiers.is_empty(),
        created_at: user.created_at.as_millis(),
        keys: keys.remove(name.as_str()).unwrap_or_default(),
    });
    v1::ListUsersResponse { users: users.collect() }
}

pub(super) fn acls_from_wire(wire: v1::AclList) -> Result<BTreeSet<Acl>, BrokerError> {
    wire.acls.into_iter().map(acl_from_wire).collect()
}

fn acl_from_wire(wire: v1::Acl) -> Result<Acl, BrokerError> {
    let (kind, operation) = (kind(wire.kind())?, operation(wire.operation())?);
    let name = if wire.name.is_empty() { Resource::new(kind, "").parts().1 } else { &wire.name };
    let acl = Acl {
        user: wire.user,
        kind,
        name: name.to_owned(),
        pattern: if wire.prefixed { Pattern::Prefixed } else { Pattern::Literal },
        operation,
        host: host(&wire.host)?,
        permission: if wire.deny { Permission::Deny } else { Permission::Allow },
    };
    acl.check()?;
    Ok(acl)
}

fn kind(wire: v1::ResourceKind) -> Result<ResourceKind, BrokerError> {
    Ok(match wire {
        v1::ResourceKind::Unspecified => return Err(invalid("kind", "must be a known value")),
        v1::ResourceKind::Cluster => ResourceKind::Cluster,
        v1::ResourceKind::Topic => ResourceKind::Topic,
        v1::ResourceKind::Group => ResourceKind::Group,
        v1::ResourceKind::Queue => ResourceKind::Queue,
        v1::ResourceKind::TransactionalId => ResourceKind::TransactionalId,
    })
}

fn operation(wire: v1::AclOperation) -> Result<Operation, BrokerError> {
    Ok(match wire {
        v1::AclOperation::Unspecified => return Err(invalid("operation", "must be a known value")),
        v1::AclOperation::All => Operation::All,
        v1::AclOperation::Read => Operation::Read,
        v1::AclOperation::Write => Operation::Write,
        v1::AclOperation::Create => Operation::Create,
        v1::AclOperation::Delete => Operation::Delete,
        v1::AclOperation::Alter => Operation::Alter,
        v1::AclOperation::Describe => Operation::Describe,
        v1::AclOperation::ClusterAction => Operation::ClusterAction,
        v1::AclOperation::DescribeConfigs => Operation::DescribeConfigs,
        v1::AclOperation::AlterConfigs => Operation::AlterConfigs,
        v1::AclOperation::IdempotentWrite => Operation::IdempotentWrite,
    })
}

fn host(wire: &str) -> Result<Option<IpAddr>, BrokerError> {
    let host = (!wire.is_empty()).then(|| wire.parse());
    host.transpose().map_err(|_| invalid("host", "must be empty or an IP address"))
}

pub(super) fn acls<'a>(acls: impl Iterator<Item = &'a Acl>) -> v1::AclList {
    v1::AclList { acls: acls.map(acl).collect() }
}

pub(super) fn acl_page(
    access: &Access,
    request: v1::ListAclsRequest,
) -> Result<v1::ListAclsResponse, BrokerError> {
    /// The order in which the ACLs are stored.
    fn rank(acl: &Acl) -> (&str, &str, &Acl) {
        (&acl.user, &acl.name, acl)
    }
    let (user, after) = (request.user, request.after.map(acl_from_wire).transpose()?);
    let rest = access.acls().iter().skip_while(|it| Some(rank(it)) <= after.as_ref().map(rank));
    let (acls, more) =
        page(rest.filter(|it| user.is_empty() || it.user == user || it.user == ANY).map(acl));
    Ok(v1::ListAclsResponse { acls, more })
}

/// Returns the items of a response, and whether there are more.
fn page<T>(mut items: impl Iterator<Item = T>) -> (Vec<T>, bool) {
    (items.by_ref().take(limits::ACCESS_PAGE_ITEMS).collect(), items.next().is_some())
}

fn acl(acl: &Acl) -> v1::Acl {
    let kind = match acl.kind {
        ResourceKind::Cluster => v1::ResourceKind::Cluster,
        ResourceKind::Topic => v1::ResourceKind::Topic,
        ResourceKind::Group => v1::ResourceKind::Group,
        ResourceKind::Queue => v1::ResourceKind::Queue,
        ResourceKind::TransactionalId => v1::ResourceKind::TransactionalId,
    };
    let operation = match acl.operation {
        Operation::All => v1::AclOperation::All,
        Operation::Read => v1::AclOperation::Read,
        Operation::Write => v1::AclOperation::Write,
        Operation::Create => v1::AclOperation::Create,
        Operation::Delete => v1::AclOperation::Delete,
        Operation::Alter => v1::AclOperation::Alter,
        Operation::Describe => v1::AclOperation::Describe,
        Operation::ClusterAction => v1::AclOperation::ClusterAction,
        Operation::DescribeConfigs => v1::AclOperation::DescribeConfigs,
        Operation::AlterConfigs => v1::AclOperation::AlterConfigs,
        Operation::IdempotentWrite => v1::AclOperation::IdempotentWrite,
    };
    v1::Acl {
        user: acl.user.clone(),
        kind: kind.into(),
        name: acl.name.clone(),
        prefixed: acl.pattern == Pattern::Prefixed,
        operation: operation.into(),
        host: acl.host.map(|host| host.to_string()).unwrap_or_default(),
        deny: acl.permission == Permission::Deny,
    }
}

/// Returns the decision for a user that logs in with a password or an API key.
pub(super) fn decision(
    access: &Access,
    test: &v1::TestAclRequest,
) -> Result<v1::TestAclResponse, BrokerError> {
    let resource = Resource::new(kind(test.kind())?, &test.name);
    let operation = operation(test.operation())?;
    let host = host(&test.host)?.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let decision = match access.users().get(&test.user) {
        Some(user) if user.is_admin => Decision::Administrator,
        _ => access.decide(&test.user, host, operation, resource),
    };
    let acl = if let Decision::Rule(rule) = decision { Some(acl(rule)) } else { None };
    Ok(v1::TestAclResponse { allowed: decision.is_allowed(), reason: decision.to_string(), acl })
}

pub(super) fn quota_change(wire: v1::Quota) -> Change {
    let selector = |name: String| match name.as_str() {
        "" => Selector::All,
        ANY => Selector::Each,
        _ => Selector::Named(name),
    };
    let entity = QuotaEntity { user: selector(wire.user), client_id: selector(wire.client_id) };
    let rates = [
        (QuotaKind::ProduceBytes, wire.produce_bytes),
        (QuotaKind::FetchBytes, wire.fetch_bytes),
        (QuotaKind::Requests, wire.requests),
    ];
    let present = rates.into_iter().filter(|(_, rate)| rate.is_some());
    let rates = present.map(|(kind, rate)| (kind, rate.filter(|rate| *rate > 0)));
    Change::SetQuotas(entity, rates.collect())
}

pub(super) fn quota_page(quotas: &Quotas, after: Option<&v1::Quota>) -> v1::ListQuotasResponse {
    /// Orders names before the defaults.
    fn rank(quota: &v1::Quota) -> [(bool, bool, &String); 2] {
        [&quota.user, &quota.client_id].map(|name| (name.is_empty(), name == ANY, name))
    }
    let name = |selector: &Selector| match selector {
        Selector::All => String::new(),
        Selector::Each => ANY.to_owned(),
        Selector::Named(name) => name.clone(),
    };
    let entities: BTreeSet<_> = quotas.keys().map(|(_, entity)| entity).collect();
    let listed = entities.into_iter().map(|entity| {
        let rate = |kind| quotas.get(&(kind, entity.clone())).copied();
        v1::Quota {
            user: name(&entity.user),
            client_id: name(&entity.client_id),
            produce_bytes: rate(QuotaKind::ProduceBytes),
            fetch_bytes: rate(QuotaKind::FetchBytes),
            requests: rate(QuotaKind::Requests),
        }
    });
    let mut rest: Vec<_> = listed.filter(|it| Some(rank(it)) > after.map(rank)).collect();
    rest.sort_by(|one, other| rank(one).cmp(&rank(other)));
    let (quotas, more) = page(rest.into_iter());
    v1::ListQuotasResponse { quotas, more }
}

#[cfg(test)]
mod tests {
    use duramen_auth::limits::{KEYS_MAX, NAME_BYTES_MAX, QUOTAS_MAX, USERS_MAX};
    use prost::Message as _;

    use super::*;

    fn wire(kind: i32, operation: i32) -> v1::Acl {
        let [user, name, host] = ["ada", "orders", "::1"].map(str::to_owned);
        v1::Acl { user, kind, name, prefixed: kind == 2, operation, host, deny: operation == 2 }
    }

    #[test]
    fn known_acls_are_converted_without_loss_and_others_are_rejected() {
        for (kind, operation) in (0..=6).flat_map(|kind| (0..=12).map(move |it| (kind, it))) {
            let is_known = (1..=5).contains(&kind) && (1..=11).contains(&operation);
            let converted = acl_from_wire(wire(kind, operation)).ok().as_ref().map(acl);
            assert_eq!(converted, is_known.then(|| wire(kind, operation)));
        }
        assert!(acl_from_wire(v1::Acl { host: "10.0.0.0/8".into(), ..wire(2, 2) }).is_err());
    }

    #[test]
    fn only_the_cluster_needs_no_name() {
        let unnamed = |kind| acl_from_wire(v1::Acl { name: String::new(), ..wire(kind, 1) });
        assert_eq!(unnamed(1).unwrap().name, "kafka-cluster");
        assert!(unnamed(2).is_err());
    }

    #[test]
    fn all_quotas_are_listed_in_pages_below_four_mebibytes() {
        let name = |number: usize| format!("{number:0NAME_BYTES_MAX$}");
        let entity = |it| QuotaEntity {
            user: Selector::Named(name(it / 3)),
            client_id: Selector::Named(name(it)),
        };
        let quotas = (0..QUOTAS_MAX).map(|it| ((QuotaKind::Requests, entity(it)), 1)).collect();
        let mut listed = Vec::new();
        for more in [true, true, false] {
            let page = quota_page(&quotas, listed.last());
            assert!(page.encoded_len() < 4 << 20 && page.more == more);
            listed.extend(page.quotas);
        }
        assert!(listed.into_iter().map(|it| it.client_id).eq((0..QUOTAS_MAX).map(name)));
    }

    #[test]
    fn all_users_and_keys_fit_into_four_mebibytes() {
        let key = v1::ApiKey {
            id: duramen_auth::KeyId(u64::MAX).to_string(),
            signing: true,
            created_at: -1,
        };
        let (name, keys) = ("u".repeat(NAME_BYTES_MAX), vec![key; KEYS_MAX.div_ceil(USERS_MAX)]);
        let user = v1::User { name, admin: true, has_password: true, created_at: -1, keys };
        assert!(v1::ListUsersResponse { users: vec![user; USERS_MAX] }.encoded_len() < 4 << 20);
    }
}
