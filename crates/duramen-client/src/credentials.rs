//! Passwords, API keys and tokens.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;

use crate::ClientError;

/// Identifies the client's user. Credentials need [TLS](crate::ClientOptions::tls),
/// and take precedence over a client certificate.
#[derive(Clone)]
pub struct Credentials(Source);

#[derive(Clone)]
enum Source {
    Fixed(HeaderValue),
    Provider(Arc<dyn Fn() -> Credentials + Send + Sync>),
}

impl Credentials {
    /// Uses a user's password.
    ///
    /// # Errors
    /// If the name is empty or contains a colon.
    pub fn password(user: &str, password: &str) -> Result<Self, ClientError> {
        if user.is_empty() || user.contains(':') {
            let rule = "must not be empty or contain a colon";
            return Err(ClientError::InvalidOption { option: "user", rule });
        }
        Self::fixed("Basic", &STANDARD.encode(format!("{user}:{password}")))
    }

    /// Uses an API key, a JWT or a setup token. Surrounding white space is ignored.
    ///
    /// # Errors
    /// If the token is not one word of visible ASCII.
    pub fn token(token: &str) -> Result<Self, ClientError> {
        Self::fixed("Bearer", token.trim())
    }

    /// Uses credentials that change. `current` is called for every call and stream, so it must
    /// return quickly: fetch new tokens in another task.
    ///
    /// If a token expires or a password changes, calls and streams continue with the new
    /// credentials. They fail if `current` has no valid ones within five seconds.
    #[must_use]
    pub fn provider(current: impl Fn() -> Self + Send + Sync + 'static) -> Self {
        Self(Source::Provider(Arc::new(current)))
    }

    /// Returns the current value of the `authorization` header, for other gRPC or HTTP clients.
    #[must_use]
    pub fn header(&self) -> HeaderValue {
        match &self.0 {
            Source::Fixed(header) => header.clone(),
            Source::Provider(current) => current().header(),
        }
    }

    pub(crate) const fn may_change(&self) -> bool {
        matches!(self.0, Source::Provider(_))
    }

    fn fixed(scheme: &str, word: &str) -> Result<Self, ClientError> {
        let is_word = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
        let header = HeaderValue::try_from(format!("{scheme} {word}")).ok().filter(|_| is_word);
        let rule = "must be one word of visible ASCII";
        let mut header = header.ok_or(ClientError::InvalidOption { option: "token", rule })?;
        header.set_sensitive(true);
        Ok(Self(Source::Fixed(header)))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Credentials(..)")
    }
}

#[cfg(test)]
mod tests;
