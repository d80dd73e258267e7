//! The administration of users, API keys, ACLs and quotas.

use duramen_client::{self as sdk, AclOperation, ResourceKind};
use pyo3::prelude::*;

use crate::arguments::{Any, Argument, Keywords, Options, read, wrong_type};
use crate::call::{Call, NONE};
use crate::client::Client;
use crate::descriptions::{Acl, NewKey, Quota, User, class};
use crate::error::invalid;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Security(pub(crate) Client);

#[pymethods]
impl Security {
    /// Returns the name of the user of this connection.
    fn who_am_i(&self) -> PyResult<Call> {
        self.0.call(|client| async move { Ok(client.security().who_am_i().await?.user) })
    }

    /// Creates a user, who needs a password, a key or a certificate to log in.
    #[pyo3(signature = (name, **options))]
    fn create_user(&self, name: String, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let (password, admin) = Options::parse(options, |options| {
            Ok((options.get::<String>("password")?, options.or("admin", false)?))
        })?;
        self.0.call(|client| async move {
            client.security().create_user(&name, password.as_deref(), admin).await.map(|()| NONE)
        })
    }

    /// Replaces the password of a user.
    fn set_password(&self, name: String, password: String) -> PyResult<Call> {
        self.0.call(|client| async move {
            client.security().set_password(&name, &password).await.map(|()| NONE)
        })
    }

    /// Deletes a user.
    fn delete_user(&self, name: String) -> PyResult<Call> {
        self.0
            .call(|client| async move { client.security().delete_user(&name).await.map(|()| NONE) })
    }

    /// Returns the users.
    fn list_users(&self) -> PyResult<Call> {
        self.0.call(|client| async move {
            Ok(Vec::from_iter(client.security().list_users().await?.into_iter().map(User::from)))
        })
    }

    /// Creates an API key. `signing` is for protocols that sign their requests.
    #[pyo3(signature = (user, *, signing = false))]
    fn create_key(&self, user: String, signing: bool) -> PyResult<Call> {
        self.0.call(|client| async move {
            client.security().create_key(&user, signing).await.map(NewKey::from)
        })
    }

    /// Deletes an API key.
    fn delete_key(&self, id: String) -> PyResult<Call> {
        self.0.call(|client| async move { client.security().delete_key(&id).await.map(|()| NONE) })
    }

    /// Adds all of the ACLs, or none.
    fn add_acls(&self, acls: &Any<'_>) -> PyResult<Call> {
        let acls = read("acls", acls)?;
        self.0.call(|client| async move { client.security().add_acls(acls).await.map(|()| NONE) })
    }

    /// Removes exactly these ACLs, and returns those that existed.
    fn remove_acls(&self, acls: &Any<'_>) -> PyResult<Call> {
        let acls = read("acls", acls)?;
        self.0.call(|client| async move {
            Ok(Vec::from_iter(
                client.security().remove_acls(acls).await?.into_iter().map(Acl::from),
            ))
        })
    }

    /// Returns all ACLs, or those that apply to a user.
    #[pyo3(signature = (user = None))]
    fn list_acls(&self, user: Option<String>) -> PyResult<Call> {
        self.0.call(|client| async move {
            let acls = client.security().list_acls(user.as_deref()).await?;
            Ok(Vec::from_iter(acls.into_iter().map(Acl::from)))
        })
    }

    /// Changes the given rates per second. A rate of 0 removes its limit.
    #[pyo3(signature = (**options))]
    fn set_quota(&self, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let quota = Options::parse(options, |options| {
            Ok(sdk::Quota {
                user: options.or("user", String::new())?,
                client_id: options.or("client_id", String::new())?,
                produce_bytes: options.get("produce_bytes")?,
                fetch_bytes: options.get("fetch_bytes")?,
                requests: options.get("requests")?,
            })
        })?;
        self.0.call(|client| async move { client.security().set_quota(quota).await.map(|()| NONE) })
    }

    /// Returns the quotas.
    fn list_quotas(&self) -> PyResult<Call> {
        self.0.call(|client| async move {
            Ok(Vec::from_iter(client.security().list_quotas().await?.into_iter().map(Quota::from)))
        })
    }
}

impl Argument for sdk::Acl {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if !value.is_instance(&class(value.py(), "Acl")?)? {
            return Err(wrong_type(name, "Acl objects", value));
        }
        let text = |field: &str| read::<String>(field, &value.getattr(field)?);
        let constant = |prefix: &str, field: &str| {
            text(field).map(|word| format!("{prefix}{}", word.to_uppercase().replace('-', "_")))
        };
        let kind = ResourceKind::from_str_name(&constant("RESOURCE_KIND_", "kind")?);
        let kinds = "be 'cluster', 'topic', 'group', 'queue' or 'transactional-id'";
        let operation = AclOperation::from_str_name(&constant("ACL_OPERATION_", "operation")?);
        let operations = "be an operation of the command, such as 'all', 'read' or 'write'";
        Ok(Self {
            user: text("user")?,
            kind: kind.ok_or_else(|| invalid("kind", kinds))?.into(),
            name: text("name")?,
            prefixed: read("prefixed", &value.getattr("prefixed")?)?,
            operation: operation.ok_or_else(|| invalid("operation", operations))?.into(),
            host: text("host")?,
            deny: read("deny", &value.getattr("deny")?)?,
        })
    }
}
