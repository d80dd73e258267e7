//! Logins with SASL and with tokens. A connection can have a token for each entity.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_auth::Mode;
use duramen_broker::{BrokerError, Credential, Session};
use duramen_net::Remote;
use duramen_types::Timestamp;
use percent_encoding::percent_decode_str;
use ring::hmac;

use crate::entity::path_of;
use crate::error::{Condition, Failure};
use crate::limits;
use crate::memory::Share;
use crate::node::Node;

const SCHEME: &str = "SharedAccessSignature ";

/// An identity, for the entities below a path and for a limited time.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) session: Session,
    scope: String,
    until: Option<Timestamp>,
}

impl Grant {
    pub(crate) const fn unlimited(session: Session) -> Self {
        Self { session, scope: String::new(), until: None }
    }

    pub(crate) fn covers(&self, path: &str) -> bool {
        let Some((start, rest)) = path.split_at_checked(self.scope.len()) else { return false };
        start.eq_ignore_ascii_case(&self.scope)
            && (start.is_empty() || rest.is_empty() || rest.starts_with('/'))
    }

    fn is_valid(&self, now: Timestamp) -> bool {
        self.until.is_none_or(|until| now < until) && self.session.require_identity().is_ok()
    }
}

/// The grants of a connection, by the paths for which its client has given them.
#[derive(Debug, Default)]
pub(crate) struct Logins(BTreeMap<String, (Grant, Share)>);

impl Logins {
    pub(crate) fn add(&mut self, node: &Node, path: &str, grant: Grant) -> Result<(), Failure> {
        let path = path.to_ascii_lowercase();
        if path.len() > limits::ADDRESS_BYTES_MAX || !grant.covers(&path) {
            return Err(Condition::Unauthorized.because("the token was signed for another entity"));
        }
        if self.0.len() >= limits::LINKS_MAX.into() && !self.0.contains_key(&path) {
            return Err(Condition::Limit.because("the connection has too many tokens"));
        }
        // A renewal must not fail for lack of memory.
        let charge = match self.0.remove(&path) {
            Some((_, charge)) => charge,
            None => node.charge(limits::ENTRY_BYTES + 2 * path.len())?,
        };
        self.0.insert(path, (grant, charge));
        Ok(())
    }

    /// Returns the session of a call about an entity, from the nearest path with a valid grant.
    pub(crate) fn session(&self, path: &str, now: Timestamp) -> Result<Session, Failure> {
        let path = path.to_ascii_lowercase();
        let paths =
            std::iter::successors(Some(&*path), |it| Some(it.rsplit_once('/')?.0)).chain([""]);
        let grant = paths.filter_map(|it| Some(&self.0.get(it)?.0)).find(|it| it.is_valid(now));
        grant.map(|it| it.session.for_call("")).ok_or_else(|| {
            Condition::Unauthorized
                .because(format!("the connection has no valid token for '{path}'"))
        })
    }

    /// Returns the session that pays for work which concerns no entity.
    pub(crate) fn payer(&self) -> Option<Session> {
        self.0.values().next().map(|(it, _)| it.session.for_call(""))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets the grants that have ended. Returns whether the last one was among them.
    pub(crate) fn have_ended(&mut self, now: Timestamp) -> bool {
        self.0.extract_if(.., |_, (it, _)| !it.is_valid(now)).count() > 0 && self.0.is_empty()
    }
}

impl Node {
    /// Checks a shared access signature, an API key or a JWT.
    pub(crate) async fn log_in(&self, remote: &Remote, token: &str) -> Result<Grant, BrokerError> {
        let Some(fields) = token.strip_prefix(SCHEME).filter(|_| self.checks(remote)) else {
            let token = token.strip_prefix("Bearer ").unwrap_or(token);
            return self.log_in_with(remote, Credential::Bearer(token)).await.map(Grant::unlimited);
        };
        let (gate, now) = (self.broker.gate(), self.env.clock.now());
        let signed = Signature::parse(fields).ok_or_else(|| {
            gate.reject_login(remote, "", "the shared access signature is malformed")
        })?;
        if signed.until <= now {
            return Err(gate.reject_login(remote, "", "the shared access signature has expired"));
        }
        let login = gate.start_signed_login(remote, &signed.key_id, now)?;
        let session = gate.finish_signed_login(remote, login, |key| signed.is_by(key.expose()))?;
        Ok(Grant { session, scope: signed.scope, until: Some(signed.until) })
    }

    pub(crate) async fn log_in_with(
        &self,
        remote: &Remote,
        credential: Credential<'_>,
    ) -> Result<Session, BrokerError> {
        let gate = self.broker.gate();
        let session = if self.checks(remote) {
            gate.login(remote, credential).await?
        } else {
            gate.anonymous(remote.address)
        };
        session.require_identity().map(|()| session)
    }

    /// The clients cannot omit credentials, so those without TLS are ignored.
    fn checks(&self, remote: &Remote) -> bool {
        remote.is_encrypted && self.broker.gate().security_mode() != Mode::Off
    }
}

pub(crate) struct Signature {
    key_id: String,
    scope: String,
    until: Timestamp,
    signed: String,
    tag: Vec<u8>,
}

impl Signature {
    pub(crate) fn parse(fields: &str) -> Option<Self> {
        let get = |name| fields.split('&').find_map(|it| it.strip_prefix(name));
        let decoded = |name| Some(percent_decode_str(get(name)?).decode_utf8().ok()?.into_owned());
        let resource = decoded("sr=")?;
        // Some clients sign a host without a scheme.
        let scope = if resource.contains("://") {
            path_of(&resource)
        } else {
            path_of(&format!("sb://{resource}"))
        };
        let until = Timestamp::from_millis(get("se=")?.parse::<i64>().ok()?.saturating_mul(1_000));
        Some(Self {
            key_id: decoded("skn=")?,
            scope,
            until,
            signed: format!("{}\n{}", get("sr=")?, get("se=")?),
            tag: STANDARD.decode(decoded("sig=")?).ok()?,
        })
    }

    fn is_by(&self, key: &str) -> bool {
        hmac::verify(
            &hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()),
            self.signed.as_bytes(),
            &self.tag,
        )
        .is_ok()
    }
}
