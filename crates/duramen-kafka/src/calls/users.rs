//! `DescribeUserScramCredentials` and `AlterUserScramCredentials`.

use std::collections::BTreeMap;

use duramen_auth::scram::{Mechanism, Verifier};
use duramen_auth::{Access, AccessError, Change, Operation, User, check_user_name};
use duramen_broker::BrokerError;
use duramen_metadata::Refusal;
use tokio::task::coop::consume_budget;

use super::Table;
use crate::context::Context;
use crate::error::{Failure, access_failure, code, error_fields};
use crate::format::RequestHeader;
use crate::messages::*;

const MECHANISMS: Table<i8, Mechanism> = Table(&[(1, Mechanism::Sha256), (2, Mechanism::Sha512)]);

/// The mechanisms to change for one user, each with its new credential or `None` to delete it.
type Edits<'a> = Vec<(i8, Option<&'a ScramCredentialUpsertion>)>;

pub(super) async fn describe(
    context: &Context,
    _: &RequestHeader,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let access = context
        .broker
        .users()
        .access(&context.session, Operation::Describe)
        .map_err(access_failure);
    let (error_code, error_message) = error_fields(&access);
    let results = access
        .map(|access| describe_users(&access, &request.users.unwrap_or_default()))
        .unwrap_or_default();
    DescribeUserScramCredentialsResponse {
        error_code,
        error_message,
        results,
        ..Default::default()
    }
}

/// An empty list stands for all users with a password.
fn describe_users(access: &Access, asked: &[UserName]) -> Vec<DescribedUser> {
    let find = |name: &String| access.users().get(name).filter(|user| !user.verifiers.is_empty());
    let mut users = BTreeMap::new();
    if asked.is_empty() {
        users.extend(access.users().keys().filter_map(|name| Some((name, Ok(find(name)?)))));
    }
    for UserName { name } in asked {
        let user = if users.contains_key(name) {
            Err(duplicate())
        } else {
            find(name).ok_or_else(missing)
        };
        users.insert(name, user);
    }
    let info = |it: &Verifier| CredentialInfo {
        mechanism: MECHANISMS.encode(it.mechanism()),
        iterations: it.iterations().cast_signed(),
    };
    let described = users.into_iter().map(|(name, user)| {
        let (error_code, error_message) = error_fields(&user);
        let credential_infos = user.iter().flat_map(|it| it.verifiers.values()).map(info).collect();
        DescribedUser { user: name.clone(), error_code, error_message, credential_infos }
    });
    described.collect()
}

pub(super) async fn alter(
    context: &Context,
    _: &RequestHeader,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut users = BTreeMap::<&str, Edits<'_>>::new();
    for old in &request.deletions {
        users.entry(&old.name).or_default().push((old.mechanism, None));
    }
    for new in &request.upsertions {
        users.entry(&new.name).or_default().push((new.mechanism, Some(new)));
    }
    let mut results = Vec::with_capacity(users.len());
    for (name, edits) in users {
        consume_budget().await;
        let (error_code, error_message) = error_fields(&alter_user(context, name, edits).await);
        results.push(AlteredUser { user: name.to_owned(), error_code, error_message });
    }
    AlterUserScramCredentialsResponse { results, ..Default::default() }
}

/// Applies all edits or none. Creates the user if it does not exist.
async fn alter_user(context: &Context, name: &str, edits: Edits<'_>) -> Result<(), Failure> {
    let Context { broker, session, env, .. } = context;
    let access = broker.users().access_to_alter(session).await.map_err(access_failure)?;
    check_user_name(name).map_err(unacceptable)?;
    let known = access.users().get(name);
    let changes = plan(known, edits)?;
    if known.is_none() {
        let verifiers = changes.values().flatten().map(|it| (it.mechanism(), it.clone())).collect();
        let user = User { is_admin: false, verifiers, created_at: env.clock.now() };
        let create = Change::CreateUser { name: name.to_owned(), user, setup_token: None };
        match broker.users().change_access(session, create).await {
            Err(BrokerError::Refused(Refusal::Access(AccessError::UserExists))) => {}
            created => return created.map_err(access_failure),
        }
    }
    broker
        .users()
        .change_access(session, Change::SetVerifiers(name.to_owned(), changes))
        .await
        .map_err(access_failure)
}

fn plan(
    user: Option<&User>,
    edits: Edits<'_>,
) -> Result<BTreeMap<Mechanism, Option<Verifier>>, Failure> {
    let mut changes = BTreeMap::new();
    for (number, new) in edits {
        let unknown = || (code::UNSUPPORTED_SASL_MECHANISM, "the mechanism is unknown".to_owned());
        let mechanism = MECHANISMS.decode(number).ok_or_else(unknown)?;
        if new.is_none() && !user.is_some_and(|user| user.verifiers.contains_key(&mechanism)) {
            return Err(missing());
        }
        let verifier = new.map(|it| {
            Verifier::from_salted(
                mechanism,
                &it.salted_password,
                &it.salt,
                it.iterations.cast_unsigned(),
            )
        });
        if changes.insert(mechanism, verifier.transpose().map_err(unacceptable)?).is_some() {
            return Err(duplicate());
        }
    }
    Ok(changes)
}

fn missing() -> Failure {
    (code::RESOURCE_NOT_FOUND, "the credential does not exist".to_owned())
}

fn duplicate() -> Failure {
    (code::DUPLICATE_RESOURCE, "the request names the credential twice".to_owned())
}

fn unacceptable(error: impl ToString) -> Failure {
    (code::UNACCEPTABLE_CREDENTIAL, error.to_string())
}
