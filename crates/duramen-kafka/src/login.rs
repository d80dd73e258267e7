//! The identity of a connection, and the SASL exchange that proves it.
//!
//! | state | accepts | next state |
//! |---|---|---|
//! | `New` | `ApiVersions` | `New` |
//! | | `SaslHandshake` | `Started` |
//! | | other requests, with a certificate or if the node needs no identity | `Serving` |
//! | `Started` | a token | `Serving`, or `Challenged` for SCRAM |
//! | `Challenged` | a token | `Serving` |
//! | `Serving` | other requests, while the identity is valid | `Serving` |
//! | | `SaslHandshake` that renews an earlier login (KIP-368) | `Started` |
//!
//! Anything else closes the connection. Tokens are in `SaslAuthenticate` requests, or in frames
//! without a header after version 0 of `SaslHandshake`. SASL replaces a certificate's identity.

use duramen_auth::{Mode, scram};
use duramen_broker::{BrokerError, Credential, ScramLogin, SelfMetered, Session};

use crate::api::Api;
use crate::context::Context;
use crate::error::code;
use crate::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};

const OUT_OF_ORDER: &str = "the SASL messages are out of order";
const MALFORMED: &str = "the SASL message is invalid";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mechanism {
    Plain,
    Scram(scram::Mechanism),
    Bearer,
}

const MECHANISMS: [(&str, Mechanism); 4] = [
    ("PLAIN", Mechanism::Plain),
    ("SCRAM-SHA-256", Mechanism::Scram(scram::Mechanism::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(scram::Mechanism::Sha512)),
    ("OAUTHBEARER", Mechanism::Bearer),
];

enum State {
    New,
    Started(Mechanism),
    Challenged(Mechanism, Box<ScramLogin>),
    Serving,
    Failed,
}

pub(crate) struct Login {
    session: SelfMetered,
    state: State,
    /// The mechanism of the last successful exchange.
    proved_by: Option<Mechanism>,
    has_raw_tokens: bool,
}

impl Login {
    /// Starts with the identity of the connection's certificate, or with none.
    pub(crate) const fn new(session: SelfMetered) -> Self {
        Self { session, state: State::New, proved_by: None, has_raw_tokens: false }
    }

    pub(crate) const fn session(&self) -> &SelfMetered {
        &self.session
    }

    /// Whether the client must complete a login before it may send other requests.
    pub(crate) fn is_pending(&self, context: &Context) -> bool {
        self.expects_token()
            || context.broker.gate().security_mode() == Mode::Enforce && self.session.is_anonymous()
    }

    pub(crate) const fn expects_raw_token(&self) -> bool {
        self.has_raw_tokens && self.expects_token()
    }

    /// Whether the connection must be closed after the response.
    pub(crate) const fn has_failed(&self) -> bool {
        matches!(self.state, State::Failed)
    }

    const fn expects_token(&self) -> bool {
        matches!(self.state, State::Started(_) | State::Challenged(..))
    }

    /// Checks that the connection may send a request now.
    pub(crate) fn admit(&mut self, context: &Context, api: Api) -> Result<(), BrokerError> {
        match (&self.state, api) {
            (_, Api::SaslHandshake | Api::SaslAuthenticate) | (State::New, Api::ApiVersions) => {
                Ok(())
            }
            (State::New | State::Serving, _) => {
                self.session.require_identity()?;
                self.state = State::Serving;
                Ok(())
            }
            _ => Err(reject(context, OUT_OF_ORDER)),
        }
    }

    pub(crate) fn handshake(
        &mut self,
        context: &Context,
        version: i16,
        name: &str,
    ) -> SaslHandshakeResponse {
        // Without a mechanism, the client does not send its password.
        let offered: &[_] = if context.remote.is_encrypted { &MECHANISMS } else { &[] };
        let chosen = offered.iter().find(|(known, _)| *known == name).map(|(_, it)| *it);
        let started = match (&self.state, chosen) {
            (_, None) if offered.is_empty() => {
                Err((code::UNSUPPORTED_SASL_MECHANISM, "SASL needs TLS"))
            }
            (_, None) => Err((code::UNSUPPORTED_SASL_MECHANISM, "the SASL mechanism is unknown")),
            (State::New, Some(it)) => Ok(it),
            (State::Serving, Some(it)) if version > 0 && self.proved_by == chosen => Ok(it),
            _ => Err((code::ILLEGAL_SASL_STATE, OUT_OF_ORDER)),
        };
        self.state = started.map_or(State::Failed, State::Started);
        self.has_raw_tokens = version == 0;
        let error_code = started.err().map_or(code::NONE, |(code, reason)| {
            reject(context, reason);
            code
        });
        let mechanisms = offered.iter().map(|(name, _)| (*name).to_owned()).collect();
        SaslHandshakeResponse { error_code, mechanisms }
    }

    /// Answers `SaslAuthenticate`. A temporary error gets no response, because clients give up
    /// after any error code, but retry if the connection is closed.
    pub(crate) async fn authenticate(
        &mut self,
        context: &Context,
        token: &[u8],
    ) -> Result<SaslAuthenticateResponse, BrokerError> {
        let error_code = if self.expects_token() {
            code::SASL_AUTHENTICATION_FAILED
        } else {
            code::ILLEGAL_SASL_STATE
        };
        match self.exchange(context, token).await {
            Ok(answer) => {
                let end =
                    self.session.identity().proof.expires_at().filter(|_| !self.expects_token());
                let now = context.env.clock.now();
                // Java clients convert the lifetime to nanoseconds, which must not overflow.
                let lifetime = end.map_or(0, |end| end.millis_since(now).clamp(1, u32::MAX.into()));
                Ok(SaslAuthenticateResponse {
                    auth_bytes: answer.into(),
                    session_lifetime_ms: lifetime.cast_signed(),
                    ..Default::default()
                })
            }
            Err(error @ BrokerError::Unauthenticated { .. }) => {
                let error_message = Some(error.to_string());
                Ok(SaslAuthenticateResponse { error_code, error_message, ..Default::default() })
            }
            Err(error) => Err(error),
        }
    }

    /// Verifies the client's next token, and returns the server's.
    pub(crate) async fn exchange(
        &mut self,
        context: &Context,
        token: &[u8],
    ) -> Result<Vec<u8>, BrokerError> {
        let Context { broker, remote, .. } = context;
        let (mechanism, (session, answer)) = match std::mem::replace(&mut self.state, State::Failed)
        {
            State::Started(it @ Mechanism::Scram(hash)) => {
                let (login, answer) = broker.gate().start_scram(remote, hash, token)?;
                self.state = State::Challenged(it, Box::new(login));
                return Ok(answer);
            }
            State::Started(it) => (it, (verify(context, it, token).await?, Vec::new())),
            State::Challenged(it, login) => {
                (it, broker.gate().finish_scram(remote, *login, token)?)
            }
            State::New | State::Serving | State::Failed => {
                return Err(reject(context, OUT_OF_ORDER));
            }
        };
        if self.proved_by.is_some() && session.name() != self.session.name() {
            return Err(broker.gate().reject_login(
                remote,
                session.name(),
                "a connection cannot change its user",
            ));
        }
        (self.session, self.state, self.proved_by) =
            (session.self_metered(), State::Serving, Some(mechanism));
        Ok(answer)
    }
}

/// Writes a violation of the protocol to the audit log, and returns its error.
pub(crate) fn reject(context: &Context, reason: &'static str) -> BrokerError {
    if !context.is_secured() {
        return BrokerError::Unauthenticated { reason };
    }
    context.broker.gate().reject_login(&context.remote, "", reason)
}

/// Verifies the only token of PLAIN or OAUTHBEARER.
async fn verify(
    context: &Context,
    mechanism: Mechanism,
    token: &[u8],
) -> Result<Session, BrokerError> {
    let parse = if mechanism == Mechanism::Plain { parse_plain } else { parse_bearer };
    let parsed = str::from_utf8(token).ok().and_then(parse);
    let (acts_as, credential) = parsed.ok_or_else(|| reject(context, MALFORMED))?;
    let session = context.broker.gate().login(&context.remote, credential).await?;
    if !acts_as.is_empty() && acts_as != session.name() {
        let reason = "the authorization id differs from the user name";
        return Err(context.broker.gate().reject_login(&context.remote, session.name(), reason));
    }
    Ok(session)
}

/// Returns the authorization id and the credential in a token of RFC 4616.
fn parse_plain(token: &str) -> Option<(String, Credential<'_>)> {
    let (acts_as, rest) = token.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    let is_valid = !user.is_empty() && !password.is_empty() && !password.contains('\0');
    is_valid.then(|| (acts_as.to_owned(), Credential::Password(user, password)))
}

/// Like [`parse_plain`], for RFC 7628. Extensions are ignored.
fn parse_bearer(token: &str) -> Option<(String, Credential<'_>)> {
    let (acts_as, pairs) =
        token.strip_prefix("n,")?.strip_suffix("\x01\x01")?.split_once(",\x01")?;
    let acts_as = if acts_as.is_empty() { "" } else { acts_as.strip_prefix("a=")? };
    let mut values = pairs.split('\x01').filter_map(|pair| pair.strip_prefix("auth="));
    let (scheme, bearer) = values.next()?.split_once(' ')?;
    let is_valid = scheme.eq_ignore_ascii_case("bearer") && values.next().is_none();
    is_valid.then(|| {
        (acts_as.replace("=2C", ",").replace("=3D", "="), Credential::Bearer(bearer.trim()))
    })
}

#[cfg(test)]
mod tests {
    use duramen_net::Remote;

    use super::*;

    fn anonymous(context: &Context) -> Login {
        Login::new(context.session())
    }

    fn started(context: &Context) -> Login {
        let mut login = anonymous(context);
        assert_eq!(login.handshake(context, 1, "PLAIN").error_code, code::NONE);
        login
    }

    fn admitted(context: &Context, login: impl Fn(&Context) -> Login) -> Vec<Api> {
        Api::ALL.iter().copied().filter(|api| login(context).admit(context, *api).is_ok()).collect()
    }

    #[tokio::test]
    async fn only_a_login_is_admitted_without_an_identity() {
        let expected = [Api::SaslHandshake, Api::ApiVersions, Api::SaslAuthenticate];
        assert_eq!(admitted(&Context::starting_in(Mode::Enforce), anonymous), expected);
    }

    #[tokio::test]
    async fn started_login_must_be_completed_even_on_a_permissive_node() {
        let context = Context::starting_in(Mode::Permissive);
        assert_eq!(admitted(&context, anonymous), Api::ALL);
        assert_eq!(admitted(&context, started), [Api::SaslHandshake, Api::SaslAuthenticate]);
    }

    #[tokio::test]
    async fn messages_out_of_order_fail_the_login() {
        let context = Context::starting_in(Mode::Permissive);
        let (mut repeated, mut late, mut early) =
            (started(&context), anonymous(&context), anonymous(&context));
        late.admit(&context, Api::Metadata).unwrap();
        let codes = [
            repeated.handshake(&context, 1, "PLAIN").error_code,
            late.handshake(&context, 1, "PLAIN").error_code,
            early.authenticate(&context, b"\0ada\0secret").await.unwrap().error_code,
        ];
        assert_eq!(codes, [code::ILLEGAL_SASL_STATE; 3]);
        assert!([repeated, late, early].iter().all(Login::has_failed));
    }

    #[tokio::test]
    async fn renewal_needs_the_same_mechanism_and_tokens_with_headers() {
        let context = Context::starting_in(Mode::Enforce);
        let renews = |(version, name)| {
            let mut login = Login {
                state: State::Serving,
                proved_by: Some(Mechanism::Bearer),
                ..anonymous(&context)
            };
            login.handshake(&context, version, name).error_code == code::NONE
        };
        assert_eq!(
            [(1, "OAUTHBEARER"), (0, "OAUTHBEARER"), (1, "PLAIN")].map(renews),
            [true, false, false]
        );
    }

    #[tokio::test]
    async fn no_mechanism_is_offered_without_tls() {
        let remote = Remote::plaintext([127, 0, 0, 1].into()).into();
        let context = Context { remote, ..Context::starting_in(Mode::Permissive) };
        let answer = anonymous(&context).handshake(&context, 1, "PLAIN");
        assert_eq!(
            (answer.error_code, answer.mechanisms.len()),
            (code::UNSUPPORTED_SASL_MECHANISM, 0)
        );
    }

    #[tokio::test]
    async fn starting_node_does_not_report_a_wrong_password() {
        let context = Context::starting_in(Mode::Enforce);
        let answer = started(&context).authenticate(&context, b"\0ada\0secret").await;
        assert!(matches!(answer, Err(BrokerError::Starting { .. })), "{answer:?}");
    }

    #[test]
    fn ambiguous_tokens_are_rejected() {
        for token in ["", "ada\0secret", "\0\0secret", "\0ada\0", "\0ada\0secret\0"] {
            assert!(parse_plain(token).is_none(), "{token:?}");
        }
        for token in [
            "n,,|auth=Bearer a|",
            "n,,|auth=Basic a||",
            "n,x,|auth=Bearer a||",
            "n,,|auth=Bearer a|auth=Bearer b||",
        ] {
            assert!(parse_bearer(&token.replace('|', "\x01")).is_none(), "{token}");
        }
        let parsed = parse_bearer("n,a=a=2Cb,\x01host=x\x01auth=Bearer key\x01\x01");
        assert!(matches!(parsed, Some((name, Credential::Bearer("key"))) if name == "a,b"));
    }
}
