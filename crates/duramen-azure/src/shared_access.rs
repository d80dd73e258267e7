//! Shared access signatures, for one queue or for the account. A request runs as the user whose key has
//! signed it, so a signature can only narrow that user's permissions.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_broker::{BrokerError, Gate, Session};
use duramen_net::http1::Request;
use duramen_types::Timestamp;
use ring::hmac::{self, HMAC_SHA256, Key};

use crate::call::Call;
use crate::error::{Code, Failure};
use crate::format::parse_time;
use crate::operation::Operation;
use crate::target::{self, Query, Resource};

#[derive(Clone, Copy)]
pub(crate) struct SharedAccess<'a>(&'a Query);

impl<'a> SharedAccess<'a> {
    /// Like all credentials, a signature on a connection without TLS is ignored.
    pub(crate) fn of(request: &Request, query: &'a Query) -> Option<Self> {
        let has_key = request
            .header("authorization")
            .is_some_and(|it| it.starts_with(crate::signature::SCHEME));
        (request.remote.is_encrypted && query.get("sig").is_some() && !has_key)
            .then_some(Self(query))
    }

    /// A missing field is signed like an empty one, so both must mean the same.
    fn field(self, name: &str) -> &'a str {
        self.0.get(name).unwrap_or_default()
    }

    fn is_for_account(self) -> bool {
        !self.field("ss").is_empty()
    }

    fn signed_text(self, account: &str, queue: &str) -> Result<String, &'static str> {
        if !self.field("skoid").is_empty() {
            return Err("user delegation is not supported: sign with the account key");
        }
        if self.field("sv") < "2015-04-05" {
            return Err("the signature needs version 2015-04-05 or later");
        }
        let fields = |names: &[&str]| Vec::from_iter(names.iter().map(|it| self.field(it)));
        let path = format!("/queue/{account}/{queue}");
        let lines = if self.is_for_account() {
            let scope = fields(if self.field("sv") >= "2020-12-06" { &["ses"] } else { &[] });
            [
                vec![account],
                fields(&["sp", "ss", "srt", "st", "se", "sip", "spr", "sv"]),
                scope,
                vec![""],
            ]
            .concat()
        } else {
            [fields(&["sp", "st", "se"]), vec![&path], fields(&["si", "sip", "spr", "sv"])].concat()
        };
        if lines.iter().any(|it| it.contains('\n')) {
            return Err("a field of the signature has a line break");
        }
        Ok(lines.join("\n"))
    }

    /// Verifies the signature. The caller must also call [`Self::authorize`].
    pub(crate) fn log_in(
        self,
        gate: &Arc<Gate>,
        request: &Request,
        resource: &Resource,
        now: Timestamp,
    ) -> Result<Session, BrokerError> {
        let account = target::account(request.head.uri.path());
        let remote = &request.remote;
        let account = account.trim_end_matches("-secondary");
        let text = self
            .signed_text(account, resource.queue())
            .map_err(|reason| gate.reject_login(remote, "", reason))?;
        let tag = STANDARD.decode(self.field("sig")).unwrap_or_default();
        gate.finish_signed_login(remote, gate.start_signed_login(remote, account, now)?, |key| {
            hmac::verify(&Key::new(HMAC_SHA256, key.expose().as_bytes()), text.as_bytes(), &tag)
                .is_ok()
        })
    }

    /// Checks the time, the address and the permissions that were signed.
    pub(crate) async fn authorize(
        self,
        call: &Call<'_>,
        operation: Operation,
        resource: &Resource,
    ) -> Result<(), Failure> {
        let [start, expiry, granted] = self.terms(call, resource.queue()).await?;
        let now = call.env.clock.now();
        let has_begun = start.is_empty() || parse_time(&start).is_some_and(|it| it <= now);
        if !has_begun || parse_time(&expiry).is_none_or(|it| it <= now) {
            return Err(Code::AuthenticationFailed.because(format!(
                "the signature is not valid now: its start is {start:?} and its expiry {expiry:?}"
            )));
        }
        let address = call.request.remote.address.to_canonical();
        if !is_within(address, self.field("sip")) {
            return Err(Code::AuthorizationSourceIPMismatch
                .because(format!("the signature does not allow {address}")));
        }
        if self.is_for_account() {
            let kind = match resource {
                Resource::Account => 's',
                Resource::Queue(_) => 'c',
                Resource::Messages(_) | Resource::Message { .. } => 'o',
            };
            if !self.field("ss").contains('q') {
                return Err(
                    Code::AuthorizationServiceMismatch.because("the signature is not for queues")
                );
            }
            if !self.field("srt").contains(kind) {
                return Err(Code::AuthorizationResourceTypeMismatch
                    .because(format!("the signature lacks the resource type {kind}")));
            }
        }
        if !granted.contains(self.permissions(operation)) {
            return Err(Code::AuthorizationPermissionMismatch
                .because("the signature does not allow this operation"));
        }
        Ok(())
    }

    /// Returns the start, the expiry and the permissions, each from the signature or its stored policy.
    async fn terms(self, call: &Call<'_>, queue: &str) -> Result<[String; 3], Failure> {
        let mut terms = ["st", "se", "sp"].map(|it| self.field(it).to_owned());
        let id = self.field("si");
        if id.is_empty() || self.is_for_account() {
            return Ok(terms);
        }
        let all = call.policies(queue).await?;
        let policy = all.children.iter().find(|it| it.trimmed_at(&["Id"]) == Some(id));
        let policy = policy.ok_or_else(|| {
            Code::AuthenticationFailed.because(format!("the queue has no access policy {id:?}"))
        })?;
        for (term, name) in terms.iter_mut().zip(["Start", "Expiry", "Permission"]) {
            let Some(stored) = policy.trimmed_at(&["AccessPolicy", name]) else { continue };
            if !term.is_empty() {
                return Err(Code::InvalidQueryParameterValue
                    .because(format!("both the signature and its policy have {name}")));
            }
            term.push_str(stored);
        }
        Ok(terms)
    }

    /// Returns the permissions of which an operation needs one.
    fn permissions(self, operation: Operation) -> &'static [char] {
        match operation {
            Operation::GetMetadata | Operation::Peek => &['r'],
            Operation::Put => &['a'],
            Operation::Update => &['u'],
            Operation::Get | Operation::Delete => &['p'],
            _ if !self.is_for_account() => &[],
            Operation::ListQueues => &['l'],
            Operation::GetService | Operation::GetStatistics => &['r'],
            Operation::SetService | Operation::SetMetadata => &['w'],
            Operation::CreateQueue => &['c', 'w'],
            Operation::DeleteQueue | Operation::Clear => &['d'],
            Operation::GetPolicies | Operation::SetPolicies => &[],
        }
    }
}

/// The range is empty for all addresses, one address, or `FIRST-LAST`.
fn is_within(address: IpAddr, range: &str) -> bool {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    range.is_empty()
        || (first.parse().is_ok_and(|it: IpAddr| it <= address)
            && last.parse().is_ok_and(|it: IpAddr| address <= it))
}
