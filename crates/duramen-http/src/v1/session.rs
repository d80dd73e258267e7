//! Logins of browsers. A cookie holds a random token, and the node remembers its caller.

use std::collections::VecDeque;
use std::sync::Mutex;

use axum::body::Body;
use duramen_auth::{Digest, Mode};
use duramen_broker::{Broker, BrokerError, Caller, Credential};
use duramen_env::panics::lock;
use duramen_net::Remote;
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Response};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::route::{Nothing, Output, Reply};
use super::{ApiError, Context};
use crate::limits;

/// The logins, oldest first.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<VecDeque<Login>>);

#[derive(Debug)]
struct Login {
    /// The hash of the token.
    hash: Digest,
    user: String,
    caller: Caller,
    started: Instant,
}

/// A user and a password, or a token.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Credentials {
    user: Option<String>,
    password: Option<String>,
    /// An API key or a JWT.
    token: Option<String>,
}

/// The caller.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Session {
    /// `off`, `permissive` or `enforce`.
    security: &'static str,
    user: Option<String>,
    /// Whether the caller may do everything.
    admin: bool,
    needs_login: bool,
    /// The node that answers.
    node: u64,
    version: String,
}

/// A session and its `Set-Cookie` header.
pub(super) struct WithCookie(Session, String);

impl Sessions {
    /// Returns the caller of a request's cookie, if its login and its credential are still valid.
    pub(super) fn resume(
        &self,
        broker: &Broker,
        remote: &Remote,
        headers: &HeaderMap,
    ) -> Result<Option<duramen_broker::Session>, BrokerError> {
        let Some(earlier) = sent_token(broker, headers).and_then(|hash| self.find(hash)) else {
            return Ok(None);
        };
        match broker.gate().resume_login(remote, &earlier) {
            Err(BrokerError::Unauthenticated { .. }) => Ok(None),
            resumed => resumed.map(Some),
        }
    }

    fn find(&self, hash: Digest) -> Option<Caller> {
        let logins = lock(&self.0);
        let login = logins.iter().find(|login| login.hash == hash)?;
        (login.started.elapsed() < limits::SESSION_LIFE).then(|| login.caller.clone())
    }

    fn add(&self, hash: Digest, caller: Caller) {
        let mut logins = lock(&self.0);
        let own = (0..logins.len()).filter(|at| logins[*at].user == caller.name());
        if let Some(oldest) = own.rev().nth(limits::USER_SESSIONS_MAX - 1) {
            logins.remove(oldest);
        }
        if logins.len() >= limits::SESSIONS_MAX {
            logins.pop_front();
        }
        logins.push_back(Login {
            hash,
            user: caller.name().to_owned(),
            caller,
            started: Instant::now(),
        });
    }

    fn remove(&self, hash: Option<Digest>) {
        lock(&self.0).retain(|login| Some(login.hash) != hash);
    }
}

/// Browsers share cookies between the ports of a host, so each node has its own name. The prefix
/// keeps other hosts of the domain from setting the cookie.
fn cookie_name(broker: &Broker) -> String {
    format!("__Host-duramen-{}", broker.identify().node_id)
}

fn sent_token(broker: &Broker, headers: &HeaderMap) -> Option<Digest> {
    let lines = headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut cookies = lines.flat_map(|line| line.split(';')).peekable();
    cookies.peek()?;
    let name = cookie_name(broker);
    let token = cookies.find_map(|it| it.trim().strip_prefix(&name)?.strip_prefix('='))?;
    Some(Digest::of(token.as_bytes()))
}

fn session(broker: &Broker, caller: &duramen_broker::Session) -> Session {
    let (mode, node) = (broker.gate().security_mode(), broker.identify());
    Session {
        security: match mode {
            Mode::Off => "off",
            Mode::Permissive => "permissive",
            Mode::Enforce => "enforce",
        },
        user: (!caller.is_anonymous()).then(|| caller.name().to_owned()),
        admin: mode == Mode::Off || caller.is_admin(),
        needs_login: mode == Mode::Enforce && caller.is_anonymous(),
        node: node.node_id,
        version: node.version,
    }
}

fn with_cookie(broker: &Broker, caller: &duramen_broker::Session, token: &str) -> WithCookie {
    let seconds = if token.is_empty() { 0 } else { limits::SESSION_LIFE.as_secs() };
    let rules = format!("Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Strict");
    WithCookie(session(broker, caller), format!("{}={token}; {rules}", cookie_name(broker)))
}

pub(super) async fn get(context: Context, _: Nothing, _: Nothing) -> Reply<Session> {
    Ok(session(&context.broker, &context.session))
}

pub(super) async fn log_in(context: Context, _: Nothing, body: Credentials) -> Reply<WithCookie> {
    let Context { broker, shared, .. } = &context;
    if broker.gate().security_mode() == Mode::Off {
        return Err(BrokerError::SecurityDisabled.into());
    }
    let credential = match (&body.user, &body.password, &body.token) {
        (Some(user), Some(password), None) => Credential::Password(user, password),
        (None, None, Some(token)) => Credential::Bearer(token),
        _ => return Err(ApiError::invalid("send either user and password, or token")),
    };
    let caller = broker.gate().login(&context.remote, credential).await?;
    let mut token = Digest([0; 32]);
    shared.env.random.fill(&mut token.0);
    let token = token.to_hex();
    shared.sessions.remove(sent_token(broker, &context.headers));
    shared.sessions.add(Digest::of(token.as_bytes()), caller.caller().clone());
    Ok(with_cookie(broker, &caller, &token))
}

pub(super) async fn log_out(context: Context, _: Nothing, _: Nothing) -> Reply<WithCookie> {
    context.shared.sessions.remove(sent_token(&context.broker, &context.headers));
    let anonymous = context.broker.gate().anonymous(context.remote.address);
    Ok(with_cookie(&context.broker, &anonymous, ""))
}

impl Output for WithCookie {
    fn respond(self, context: &Context) -> Reply<Response<Body>> {
        let mut response = self.0.respond(context)?;
        response
            .headers_mut()
            .extend(HeaderValue::try_from(self.1).ok().map(|it| (SET_COOKIE, it)));
        Ok(response)
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        Session::describe(generator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn logins_are_limited_and_expire() {
        let (sessions, hash) =
            (Sessions::default(), |number: usize| Digest::of(&number.to_le_bytes()));
        (0..=limits::USER_SESSIONS_MAX).for_each(|it| sessions.add(hash(it), Caller::default()));
        assert_eq!([0, 1].map(|it| sessions.find(hash(it)).is_some()), [false, true]);
        tokio::time::advance(limits::SESSION_LIFE).await;
        assert!(sessions.find(hash(1)).is_none());
        let caller = Caller::default();
        let login = |it| Login {
            hash: hash(it),
            user: it.to_string(),
            caller: caller.clone(),
            started: Instant::now(),
        };
        *lock(&sessions.0) = (0..limits::SESSIONS_MAX).map(login).collect();
        sessions.add(hash(usize::MAX), caller);
        assert_eq!([0, 1].map(|it| sessions.find(hash(it)).is_some()), [false, true]);
    }
}
