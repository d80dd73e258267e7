//! Lists and changes users, API keys and permissions. Requests contain secrets, so their types have
//! no `Debug`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use duramen_auth::{
    ANY, Acl, Change, KeyId, Operation, Pattern, Permission, Resource, ResourceKind, Secret,
};
use duramen_broker::BrokerError;
use duramen_report::time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::list::{self, ListQuery, Page};
use super::route::{Deleted, Nothing, Reply};
use super::{ApiError, Context};

#[derive(Serialize, JsonSchema)]
pub(super) struct UserList {
    users: Vec<UserRow>,
    #[serde(flatten)]
    page: Page,
}

#[derive(Serialize, JsonSchema)]
struct UserRow {
    user: String,
    admin: bool,
    has_password: bool,
    /// RFC 3339.
    created_at: String,
    keys: Vec<KeyRow>,
}

#[derive(Serialize, JsonSchema)]
struct KeyRow {
    id: String,
    signing: bool,
    created_at: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewUser {
    user: String,
    /// Absent for a user that has only API keys.
    password: Option<String>,
    #[serde(default)]
    admin: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPassword {
    password: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ChangedUser {
    user: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct NewKey {
    id: String,
    user: String,
    /// It cannot be read again.
    token: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AclQuery {
    /// Only the permissions that apply to this user.
    user: Option<String>,
    /// The number of rows: 100 by default, at most 1,000.
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct AclList {
    acls: Vec<AclJson>,
    #[serde(flatten)]
    page: Page,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Acls {
    acls: Vec<AclJson>,
}

/// A permission.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct AclJson {
    /// `*` for all users.
    user: String,
    /// `allow` (the default) or `deny`.
    permission: Option<String>,
    operation: String,
    /// `cluster`, `topic`, `group`, `queue` or `transactional-id`.
    kind: String,
    /// `*` for all of the kind. The cluster needs no name.
    name: Option<String>,
    /// `literal` (the default) or `prefixed`.
    pattern: Option<String>,
    /// An IP address, or `*` (the default).
    host: Option<String>,
}

pub(super) async fn users(context: Context, query: ListQuery, _: Nothing) -> Reply<UserList> {
    let access = context.broker.users().access(&context.session, Operation::Describe)?;
    let mut keys = BTreeMap::<&str, Vec<_>>::new();
    for (id, key) in access.keys() {
        let row = KeyRow {
            id: id.to_string(),
            signing: key.is_signing,
            created_at: time::show(key.created_at),
        };
        keys.entry(&key.user).or_default().push(row);
    }
    let (users, page) = query.page(access.users().iter().collect(), |(name, _)| name)?;
    let users = users.into_iter().map(|(name, user)| UserRow {
        user: name.clone(),
        admin: user.is_admin,
        has_password: !user.verifiers.is_empty(),
        created_at: time::show(user.created_at),
        keys: keys.remove(name.as_str()).unwrap_or_default(),
    });
    Ok(UserList { users: users.collect(), page })
}

pub(super) async fn create_user(context: Context, _: Nothing, body: NewUser) -> Reply<ChangedUser> {
    let NewUser { user, password, admin } = body;
    context
        .broker
        .users()
        .create_user(&context.session, &user, password.map(Secret::new), admin)
        .await?;
    Ok(ChangedUser { user })
}

pub(super) async fn delete_user(context: Context, _: Nothing, _: Nothing) -> Reply<Deleted> {
    let deleted: String = context.path("user")?;
    context
        .broker
        .users()
        .change_access(&context.session, Change::DeleteUser(deleted.clone()))
        .await?;
    Ok(Deleted { deleted })
}

pub(super) async fn set_password(
    context: Context,
    _: Nothing,
    body: NewPassword,
) -> Reply<ChangedUser> {
    let user: String = context.path("user")?;
    context
        .broker
        .users()
        .set_password(&context.session, &user, Secret::new(body.password))
        .await?;
    Ok(ChangedUser { user })
}

pub(super) async fn create_key(context: Context, _: Nothing, _: Nothing) -> Reply<NewKey> {
    let user: String = context.path("user")?;
    let (id, key) = context.broker.users().create_key(&context.session, &user, false).await?;
    Ok(NewKey { id: id.to_string(), user, token: key.expose().to_owned() })
}

pub(super) async fn delete_key(context: Context, _: Nothing, _: Nothing) -> Reply<Deleted> {
    let deleted: String = context.path("key")?;
    let id = KeyId::parse(&deleted)
        .ok_or_else(|| ApiError::invalid("a key's id has 16 hexadecimal digits"))?;
    context.broker.users().change_access(&context.session, Change::DeleteKey(id)).await?;
    Ok(Deleted { deleted })
}

pub(super) async fn acls(context: Context, query: AclQuery, _: Nothing) -> Reply<AclList> {
    let access = context.broker.users().access(&context.session, Operation::Describe)?;
    let applies =
        |acl: &&Acl| query.user.as_ref().is_none_or(|it| acl.user == *it || acl.user == ANY);
    let all = access.acls().iter().filter(applies).collect();
    let first = query.after.map_or(0, |last| last.saturating_add(1));
    let (acls, page) = list::page(all, first, query.limit, |index, _| index.to_string())?;
    Ok(AclList { acls: acls.into_iter().map(AclJson::new).collect(), page })
}

pub(super) async fn add_acls(context: Context, _: Nothing, body: Acls) -> Reply<Acls> {
    let acls = body.parse()?;
    let (kind, name) = Resource::Cluster.parts();
    if acls.iter().any(|acl| acl.kind == kind && !acl.matches_name(name)) {
        return Err(ApiError::invalid(format_args!("the name of the cluster is {name}")));
    }
    let added = Acls { acls: acls.iter().map(AclJson::new).collect() };
    context.broker.users().change_access(&context.session, Change::AddAcls(acls)).await?;
    Ok(added)
}

/// Returns those that existed.
pub(super) async fn remove_acls(context: Context, _: Nothing, body: Acls) -> Reply<Acls> {
    let (access, acls) =
        (context.broker.users().access(&context.session, Operation::Alter)?, body.parse()?);
    let existing =
        acls.iter().filter(|acl| access.acls().contains(acl)).map(AclJson::new).collect();
    context.broker.users().change_access(&context.session, Change::RemoveAcls(acls)).await?;
    Ok(Acls { acls: existing })
}

impl Acls {
    fn parse(self) -> Reply<BTreeSet<Acl>> {
        self.acls.into_iter().map(AclJson::parse).collect()
    }
}

impl AclJson {
    fn new(acl: &Acl) -> Self {
        Self {
            user: acl.user.clone(),
            permission: Some(acl.permission.to_string()),
            operation: acl.operation.to_string(),
            kind: acl.kind.to_string(),
            name: Some(acl.name.clone()),
            pattern: Some(acl.pattern.to_string()),
            host: Some(acl.host.map_or_else(|| ANY.to_owned(), |host| host.to_string())),
        }
    }

    fn parse(self) -> Reply<Acl> {
        use {Operation as O, ResourceKind as K};
        let operations = [
            O::All,
            O::Read,
            O::Write,
            O::Create,
            O::Delete,
            O::Alter,
            O::Describe,
            O::ClusterAction,
            O::DescribeConfigs,
            O::AlterConfigs,
            O::IdempotentWrite,
        ];
        let kinds = [K::Cluster, K::Topic, K::Group, K::Queue, K::TransactionalId];
        let kind = one_of("kind", Some(self.kind), &kinds)?;
        let host = self.host.filter(|host| host != ANY).map(|host| host.parse());
        let acl = Acl {
            user: self.user,
            kind,
            name: self.name.unwrap_or_else(|| Resource::new(kind, "").parts().1.to_owned()),
            pattern: one_of("pattern", self.pattern, &[Pattern::Literal, Pattern::Prefixed])?,
            operation: one_of("operation", Some(self.operation), &operations)?,
            host: host
                .transpose()
                .map_err(|_| ApiError::invalid("host must be * or an IP address"))?,
            permission: one_of(
                "permission",
                self.permission,
                &[Permission::Allow, Permission::Deny],
            )?,
        };
        acl.check().map_err(BrokerError::from)?;
        Ok(acl)
    }
}

/// Returns the value with a name. Without a name, returns the first one.
fn one_of<T: Copy + Display>(field: &str, name: Option<String>, all: &[T]) -> Reply<T> {
    let found = all.iter().find(|it| name.as_ref().is_none_or(|name| *name == it.to_string()));
    let names = || duramen_report::numbers::list(all);
    found
        .copied()
        .ok_or_else(|| ApiError::invalid(format_args!("{field} must be one of {}", names())))
}
