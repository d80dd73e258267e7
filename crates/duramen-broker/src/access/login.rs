//! Turns the credentials of a connection into a session.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_auth::limits::PASSWORD_BYTES_MAX;
use duramen_auth::scram::{Challenge, ClientFirst, Mechanism};
use duramen_auth::{
    API_KEY_PREFIX, Digest, Identity, Proof, SETUP_TOKEN_PREFIX, check_user_name, jwt,
};
use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_net::Remote;
use duramen_types::{FeatureLevel, Timestamp};
use tokio::time::Instant;

use super::authorize::{Caller, Event};
use super::gate::Gate;
use super::logins::{UserConnection, random_digest};
use super::session::Session;
use crate::error::BrokerError;
use crate::limits;

/// The same for unknown users, so that a login does not reveal which users exist.
const WRONG_PASSWORD: &str = "the user name or the password is wrong";

/// A secret that a client has sent.
#[derive(Clone, Copy)]
pub enum Credential<'a> {
    /// A user and its password, or one of its API keys.
    Password(&'a str, &'a str),
    /// An API key, a setup token or a JWT.
    Bearer(&'a str),
}

/// A SCRAM login that waits for the client's proof.
pub struct ScramLogin {
    identity: Identity,
    challenge: Challenge,
}

/// The logins of one connection.
#[derive(Default)]
struct ConnectionLogins {
    /// The hash of the last `Authorization` header, and its caller.
    last: Option<(Digest, Caller)>,
    /// The users that the connection counts for, each with the marker that its callers hold.
    users: BTreeMap<String, (UserConnection, Arc<()>)>,
}

impl Gate {
    /// Declares that keys for JWTs will be loaded. Until then, such logins get a retryable error.
    pub fn expect_token_verifier(&self) {
        self.logins.expects_tokens.store(true, Ordering::Relaxed);
    }

    /// Sets or replaces the keys that verify JWTs. They expire unless they are set again.
    pub fn set_token_verifier(&self, verifier: jwt::Verifier) {
        self.set_token_verifier_as_of(verifier, Instant::now());
    }

    /// Like [`Self::set_token_verifier`], for keys whose loading began at `as_of`.
    pub fn set_token_verifier_as_of(&self, verifier: jwt::Verifier, as_of: Instant) {
        self.logins.set_token_verifier(verifier, as_of);
    }

    /// Completes when a token has named an unknown key. Its login waits for new keys.
    #[boxed]
    pub async fn unknown_token_key(&self) {
        self.logins.unknown_key.notified().await;
    }

    /// Returns the session that the connection's certificate identifies, or an anonymous one.
    ///
    /// # Errors
    /// [`BrokerError::TooManyConnections`].
    pub fn login_with_certificate(
        self: &Arc<Self>,
        remote: &Remote,
    ) -> Result<Session, BrokerError> {
        let identity = remote.certificate.as_ref().and_then(|certificate| {
            let end = Timestamp::from_millis(certificate.expires_at_ms);
            if let Some(node) = certificate.node {
                return Some(Identity { name: format!("node:{node}"), proof: Proof::Node(end) });
            }
            let name = self.options.security.name_rules.name(&certificate.names)?;
            check_user_name(&name).ok()?;
            Some(Identity { name, proof: Proof::Certificate(end) })
        });
        identity
            .map_or_else(|| Ok(self.anonymous(remote.address)), |it| self.accept_login(remote, it))
    }

    /// Returns the session of a gRPC or HTTP request, by its `Authorization` header or else by the
    /// connection's certificate. A header that the connection repeats is verified only once.
    ///
    /// # Errors
    /// As [`Self::login`].
    #[boxed]
    pub async fn login_with_header(
        self: &Arc<Self>,
        remote: &Remote,
        header: Option<&[u8]>,
    ) -> Result<Session, BrokerError> {
        let Some(header) = header.filter(|_| !self.guard.is_off()) else {
            return self.login_with_certificate(remote);
        };
        let (logins, hash) =
            (remote.attached::<Mutex<ConnectionLogins>>(), self.logins.hash(header));
        if let Some((known, caller)) = &lock(&logins).last
            && *known == hash
            && self.guard.check_identity(caller).is_ok()
        {
            return Ok(self.session(caller.for_call("")));
        }
        let (scheme, value) =
            str::from_utf8(header).ok().and_then(|text| text.split_once(' ')).unwrap_or_default();
        let decoded = STANDARD.decode(value.trim()).ok().and_then(|it| String::from_utf8(it).ok());
        let credential =
            match (
                scheme.to_ascii_lowercase().as_str(),
                decoded.as_ref().and_then(|it| it.split_once(':')),
            ) {
                ("bearer", _) => Credential::Bearer(value.trim()),
                ("basic", Some((user, password))) => Credential::Password(user, password),
                _ => return Err(self.reject_login(
                    remote,
                    "",
                    "the Authorization header must be Bearer KEY or Basic BASE64(USER:PASSWORD)",
                )),
            };
        let session = self.login(remote, credential).await?;
        lock(&logins).last = Some((hash, session.caller().for_call("")));
        Ok(session)
    }

    /// Verifies a credential.
    ///
    /// # Errors
    /// [`BrokerError::Unauthenticated`] if it is wrong. The client should retry after other errors.
    #[boxed]
    pub async fn login(
        self: &Arc<Self>,
        remote: &Remote,
        credential: Credential<'_>,
    ) -> Result<Session, BrokerError> {
        self.check_may_log_in(remote)?;
        let identity = match credential {
            Credential::Password(user, password) => {
                self.verify_password(remote, user, password).await?
            }
            Credential::Bearer(key)
                if key.starts_with(API_KEY_PREFIX) || key.starts_with(SETUP_TOKEN_PREFIX) =>
            {
                let unknown = || {
                    self.reject_login(
                        remote,
                        "",
                        "the API key or setup token is wrong, deleted or used",
                    )
                };
                self.guard.access().identify_key(key).ok_or_else(unknown)?
            }
            Credential::Bearer(token) => self.verify_token(remote, token).await?,
        };
        self.accept_login(remote, identity)
    }

    /// Continues an earlier login on another connection, if its credential is still valid.
    ///
    /// # Errors
    /// As [`Self::login`].
    pub fn resume_login(
        self: &Arc<Self>,
        remote: &Remote,
        earlier: &Caller,
    ) -> Result<Session, BrokerError> {
        self.check_may_log_in(remote)?;
        self.guard.check_identity(earlier)?;
        self.accept_login(remote, earlier.identity().clone())
    }

    /// Answers the first message of a SCRAM login.
    ///
    /// # Errors
    /// As [`Self::login`].
    pub fn start_scram(
        &self,
        remote: &Remote,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<(ScramLogin, Vec<u8>), BrokerError> {
        self.check_may_log_in(remote)?;
        let first = ClientFirst::parse(message)
            .map_err(|_| self.reject_login(remote, "", "the SCRAM message is invalid"))?;
        let verifier = self.guard.access().verifier(first.user(), mechanism);
        let identity = Identity {
            name: first.user().to_owned(),
            proof: Proof::Password(verifier.fingerprint()),
        };
        let (challenge, answer) =
            first.challenge(verifier, &random_digest(&*self.env.random).to_hex());
        Ok((ScramLogin { identity, challenge }, answer))
    }

    /// Verifies the client's proof. Returns the session and the server's last message.
    ///
    /// # Errors
    /// As [`Self::login`].
    pub fn finish_scram(
        self: &Arc<Self>,
        remote: &Remote,
        login: ScramLogin,
        message: &[u8],
    ) -> Result<(Session, Vec<u8>), BrokerError> {
        let wrong = |_| self.reject_login(remote, &login.identity.name, WRONG_PASSWORD);
        let answer = login.challenge.finish(message).map_err(wrong)?;
        Ok((self.accept_login(remote, login.identity)?, answer))
    }

    /// Writes a failed login to the audit log, and returns its error.
    #[must_use]
    pub fn reject_login(&self, remote: &Remote, user: &str, reason: &'static str) -> BrokerError {
        // An unknown name may be a password that was typed into the wrong field.
        let text = if self.guard.access().users().contains_key(user) {
            format!("{reason} (user {user:?})")
        } else {
            reason.to_owned()
        };
        self.guard.log.write(Event::LoginFailed, &Caller::anonymous(remote.address), &text);
        BrokerError::Unauthenticated { reason }
    }

    pub(super) fn check_may_log_in(&self, remote: &Remote) -> Result<(), BrokerError> {
        if !remote.is_encrypted {
            return Err(self.reject_login(remote, "", "credentials are accepted only over TLS"));
        }
        // The usual reason names other nodes, and this caller has no identity yet.
        self.local().map(drop).map_err(|error| match error {
            BrokerError::Starting { .. } => {
                BrokerError::Starting { reason: "it does not know the users yet".to_owned() }
            }
            error => error,
        })
    }

    async fn verify_password(
        &self,
        remote: &Remote,
        user: &str,
        password: &str,
    ) -> Result<Identity, BrokerError> {
        let wrong = || self.reject_login(remote, user, WRONG_PASSWORD);
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(wrong());
        }
        let access = self.guard.access();
        if let Some(identity) =
            access.identify_key(password).filter(|identity| identity.name == user)
        {
            return Ok(identity);
        }
        let stored = access.users().get(user).and_then(|user| user.verifiers.keys().next());
        let verifier = access.verifier(user, stored.copied().unwrap_or(Mechanism::Sha256));
        let proof = Proof::Password(verifier.fingerprint());
        let matching = self.logins.matches(remote.address, verifier, password);
        match tokio::time::timeout(limits::LOGIN_WAIT, matching).await {
            Ok(true) => Ok(Identity { name: user.to_owned(), proof }),
            Ok(false) => Err(wrong()),
            Err(_) => Err(BrokerError::Deadline(limits::LOGIN_WAIT)),
        }
    }

    async fn verify_token(&self, remote: &Remote, token: &str) -> Result<Identity, BrokerError> {
        let verifying = self.logins.verify_token(remote.address, token, self.env.clock.now());
        let verified = tokio::time::timeout(limits::LOGIN_WAIT, verifying).await;
        let Some(verified) = verified.map_err(|_| BrokerError::Deadline(limits::LOGIN_WAIT))?
        else {
            if self.logins.expects_tokens.load(Ordering::Relaxed) {
                let reason = "it has no current keys for JWTs (--jwks)".to_owned();
                return Err(BrokerError::Starting { reason });
            }
            return Err(self.reject_login(
                remote,
                "",
                "the token is not an API key, and this node has no current keys for JWTs (--jwks)",
            ));
        };
        let claims = verified.map_err(|error| {
            self.guard.log.write(Event::LoginFailed, &Caller::anonymous(remote.address), &error);
            BrokerError::Unauthenticated { reason: "the token is invalid or has expired" }
        })?;
        // Below this level, no ACL could deny such a name.
        if claims.name.contains(':') && self.local()?.metadata().level() < FeatureLevel::SEVEN {
            let reason =
                "a name with a colon needs feature level 7: run `duramen cluster finalize`";
            return Err(self.reject_login(remote, "", reason));
        }
        Ok(Identity { name: claims.name, proof: Proof::Token(claims.expires_at) })
    }

    /// Counts the connection for its user, and lifts the limits of unauthenticated connections.
    pub(super) fn accept_login(
        self: &Arc<Self>,
        remote: &Remote,
        identity: Identity,
    ) -> Result<Session, BrokerError> {
        let logins = remote.attached::<Mutex<ConnectionLogins>>();
        let users = &mut lock(&logins).users;
        if !users.contains_key(&identity.name) && !matches!(identity.proof, Proof::Node(_)) {
            let most = self.options.security.connections_per_user;
            let connection = self.logins.connect(&identity.name, most);
            let connection = connection.ok_or(BrokerError::TooManyConnections { most })?;
            if users.len() >= limits::USERS_COUNTED_PER_CONNECTION {
                users.retain(|_, (_, marker)| Arc::strong_count(marker) > 1);
            }
            users.insert(identity.name.clone(), (connection, Arc::default()));
        }
        remote.mark_authenticated();
        let marker = users.get(&identity.name).map(|(_, marker)| Arc::clone(marker));
        Ok(self.session(Caller::new(identity, remote.address).with_login(marker)))
    }
}
