//! Checks signed JSON Web Tokens (RFC 7519, RFC 8725) against the public keys of one issuer.
//!
//! Only the configured keys are used: keys and addresses in a token's header are ignored. No claim
//! is parsed before the signature is verified.

mod public_key;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use duramen_types::Timestamp;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use self::public_key::PublicKey;
use crate::identity::check_caller_name;
use crate::limits::{TOKEN_BYTES_MAX, TOKEN_KEYS_MAX};

/// A new token must be usable at once, even if the issuer's clock is this far ahead.
const CLOCK_SKEW_MS: i64 = 60_000;

/// Why a token or a key set is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// The key set is malformed, or has no or too many usable keys.
    #[error(
        "expected a JSON Web Key Set with 1 to {TOKEN_KEYS_MAX} signing keys: RSA of 2048 to 8192 \
         bits, P-256, P-384 or Ed25519"
    )]
    KeySet,
    /// The token is malformed or too long, or it requires an extension.
    #[error("the token is not a signed JSON Web Token of at most {TOKEN_BYTES_MAX} bytes")]
    Malformed,
    /// The token names a key that the set lacks. The issuer may have added it since.
    #[error("the token names a key that the issuer has not published")]
    UnknownKey,
    /// The algorithm is not allowed, or the signature is wrong.
    #[error("the token is not signed with a known key of the issuer")]
    Signature,
    /// A claim is missing, or has a wrong type or value.
    #[error("the token's {0} is missing or not accepted")]
    Claim(&'static str),
    /// The time in `exp` has passed.
    #[error("the token has expired")]
    Expired,
    /// The time in `nbf` is in the future.
    #[error("the token is not valid yet")]
    NotYetValid,
}

/// The claims that every token must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    /// The value of `iss`.
    pub issuer: String,
    /// The value of `aud`, or one of its values.
    pub audience: String,
    /// The claim that contains the user's name, usually `sub`.
    pub name_claim: String,
}

/// The content of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The user's name.
    pub name: String,
    /// The first moment at which the token is no longer valid.
    pub expires_at: Timestamp,
}

/// Checks the tokens of one issuer.
#[derive(Clone, Debug)]
pub struct Verifier {
    keys: Vec<PublicKey>,
    expected: Expected,
}

impl Verifier {
    /// Reads a JSON Web Key Set. Unusable keys are skipped, as RFC 7517 recommends.
    ///
    /// # Errors
    /// [`JwtError::KeySet`].
    pub fn new(jwks: &[u8], expected: Expected) -> Result<Self, JwtError> {
        let set: KeySet = serde_json::from_slice(jwks).map_err(|_| JwtError::KeySet)?;
        let keys: Vec<_> = set.keys.iter().filter_map(PublicKey::parse).collect();
        if !(1..=TOKEN_KEYS_MAX).contains(&keys.len()) {
            return Err(JwtError::KeySet);
        }
        Ok(Self { keys, expected })
    }

    /// Checks a token's signature, issuer, audience and times.
    ///
    /// # Errors
    /// Returns the first check that fails.
    pub fn verify(&self, token: &str, now: Timestamp) -> Result<Claims, JwtError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(JwtError::Malformed);
        }
        let (signed, signature) = token.rsplit_once('.').ok_or(JwtError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(JwtError::Malformed)?;
        let Header { alg, kid, crit: None } = decode_json(header)? else {
            return Err(JwtError::Malformed);
        };
        let signature = decode(signature)?;
        if kid.is_some() && self.keys.iter().all(|key| key.id != kid) {
            return Err(JwtError::UnknownKey);
        }
        let mut keys = self.keys.iter().filter(|key| kid.is_none() || key.id == kid);
        if !keys.any(|key| key.verifies(&alg, signed.as_bytes(), &signature)) {
            return Err(JwtError::Signature);
        }
        self.check_claims(&decode_json(claims)?, now)
    }

    fn check_claims(&self, claims: &Value, now: Timestamp) -> Result<Claims, JwtError> {
        let Expected { issuer, audience, name_claim } = &self.expected;
        if claims["iss"] != *issuer {
            return Err(JwtError::Claim("issuer"));
        }
        let has_audience = match &claims["aud"] {
            Value::Array(all) => all.iter().any(|one| one == audience),
            one => one == audience,
        };
        if !has_audience {
            return Err(JwtError::Claim("audience"));
        }
        let expires_at = time(&claims["exp"]).ok_or(JwtError::Claim("expiry time"))?;
        if expires_at <= now {
            return Err(JwtError::Expired);
        }
        if let Some(start) = claims.get("nbf") {
            let start = time(start).ok_or(JwtError::Claim("start time"))?;
            if start > now.saturating_add_millis(CLOCK_SKEW_MS) {
                return Err(JwtError::NotYetValid);
            }
        }
        let name = claims[name_claim].as_str().filter(|name| check_caller_name(name).is_ok());
        Ok(Claims { name: name.ok_or(JwtError::Claim("user name"))?.to_owned(), expires_at })
    }
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that the recipient must understand. None is supported.
    crit: Option<IgnoredAny>,
}

fn decode(part: &str) -> Result<Vec<u8>, JwtError> {
    URL_SAFE_NO_PAD.decode(part).map_err(|_| JwtError::Malformed)
}

fn decode_json<T: DeserializeOwned>(part: &str) -> Result<T, JwtError> {
    serde_json::from_slice(&decode(part)?).map_err(|_| JwtError::Malformed)
}

/// Converts seconds since the epoch, which may have a fraction.
fn time(seconds: &Value) -> Option<Timestamp> {
    let since_epoch = Duration::try_from_secs_f64(seconds.as_f64()?).ok()?;
    i64::try_from(since_epoch.as_millis()).ok().map(Timestamp::from_millis)
}

#[cfg(test)]
mod tests;
