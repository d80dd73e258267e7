//! The server side of SCRAM (RFC 5802, RFC 7677), and the verifiers that replace stored passwords.
//!
//! ```text
//! client: n,,n=USER,r=NONCE                     ClientFirst::parse
//! server: r=NONCE+OURS,s=SALT,i=ITERATIONS      ClientFirst::challenge
//! client: c=biws,r=NONCE+OURS,p=PROOF           Challenge::finish
//! server: v=SIGNATURE
//! ```
//!
//! Each step consumes its state, so a message cannot be repeated or skipped. As in Kafka, there is
//! no channel binding, and names and passwords are not normalized. The caller supplies all random
//! values.

mod client;

use std::fmt;
use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Deserializer, Serialize};
use subtle::ConstantTimeEq;

pub use self::client::ScramClient;
use crate::limits::{ITERATIONS_MAX, ITERATIONS_MIN, SALT_BYTES_MAX, SCRAM_MESSAGE_BYTES_MAX};

/// Twice Kafka's default. A client repeats the iterations for every connection.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(8192).expect("it is not zero");

/// Why a SCRAM message or credential is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// The message is too long or violates the grammar.
    #[error("the SCRAM message is malformed")]
    Malformed,
    /// The client requires a feature that does not exist.
    #[error("channel binding and delegation tokens are not supported")]
    Unsupported,
    /// The client wants to act as another user.
    #[error("the authorization id differs from the user name")]
    Impersonation,
    /// The nonce or the header differs from that of the earlier messages.
    #[error("the SCRAM message belongs to another exchange")]
    OtherExchange,
    /// The proof is wrong, or the verifier is a decoy.
    #[error("wrong user name or password")]
    WrongProof,
    /// The number of iterations is out of range.
    #[error("a credential needs {ITERATIONS_MIN} to {ITERATIONS_MAX} iterations")]
    Iterations,
    /// The salt or the salted password has a wrong length.
    #[error("a credential needs 1 to {SALT_BYTES_MAX} bytes of salt and one hash as its password")]
    Length,
}

/// The hash function of an exchange. The order of the variants is part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Mechanism {
    /// `SCRAM-SHA-256`.
    Sha256,
    /// `SCRAM-SHA-512`.
    Sha512,
}

impl Mechanism {
    /// All mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Returns the mechanism's name in SASL.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn hash_bytes(self) -> usize {
        self.algorithm().digest_algorithm().output_len()
    }

    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithm().digest_algorithm(), bytes).as_ref().to_vec()
    }

    fn sign(self, key: &[u8], text: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), text.as_bytes()).as_ref().to_vec()
    }

    fn salt_password(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.hash_bytes()];
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }
}

/// The stored form of a password. It can check a password, but it does not suffice to log in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier {
    mechanism: Mechanism,
    #[serde(deserialize_with = "decode_iterations")]
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Verifier {
    /// Derives a verifier from a password and a random salt. Takes milliseconds of CPU time.
    #[must_use]
    pub fn from_password(mechanism: Mechanism, password: &str, salt: &[u8]) -> Self {
        let salted = mechanism.salt_password(password, salt, ITERATIONS);
        Self::derive(mechanism, &salted, salt, ITERATIONS)
    }

    /// Derives a verifier from a password that the client has salted, as in Kafka's
    /// `AlterUserScramCredentials`.
    ///
    /// # Errors
    /// [`ScramError::Iterations`] or [`ScramError::Length`].
    pub fn from_salted(
        mechanism: Mechanism,
        salted_password: &[u8],
        salt: &[u8],
        iterations: u32,
    ) -> Result<Self, ScramError> {
        let iterations = check_iterations(iterations)?;
        if salted_password.len() != mechanism.hash_bytes()
            || !(1..=SALT_BYTES_MAX).contains(&salt.len())
        {
            return Err(ScramError::Length);
        }
        Ok(Self::derive(mechanism, salted_password, salt, iterations))
    }

    /// Returns a verifier for an unknown user. It rejects every password with the same messages and
    /// the same work as a real one. The salt must be unpredictable, and constant for each name.
    #[must_use]
    pub fn decoy(mechanism: Mechanism, salt: &[u8]) -> Self {
        // A match would need an input whose hash is zero.
        let stored_key = vec![0; mechanism.hash_bytes()];
        let server_key = stored_key.clone();
        Self { mechanism, iterations: ITERATIONS, salt: salt.to_vec(), stored_key, server_key }
    }

    fn derive(mechanism: Mechanism, salted: &[u8], salt: &[u8], iterations: NonZeroU32) -> Self {
        let stored_key = mechanism.hash(&mechanism.sign(salted, "Client Key"));
        let server_key = mechanism.sign(salted, "Server Key");
        Self { mechanism, iterations, salt: salt.to_vec(), stored_key, server_key }
    }

    /// Returns the mechanism that the verifier was derived for.
    #[must_use]
    pub const fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Whether the salt and the keys have the lengths of a derived verifier.
    pub(crate) fn is_well_formed(&self) -> bool {
        (1..=SALT_BYTES_MAX).contains(&self.salt.len())
            && [&self.stored_key, &self.server_key]
                .iter()
                .all(|key| key.len() == self.mechanism.hash_bytes())
    }

    /// Returns how often the password was hashed.
    #[must_use]
    pub const fn iterations(&self) -> u32 {
        self.iterations.get()
    }

    /// Returns a number that changes with the password and with the salt. It must not be shown to
    /// clients, which could use it to test guessed passwords.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.stored_key.first_chunk().copied().map_or(0, u64::from_le_bytes)
    }

    /// Checks a password in constant time. Takes milliseconds of CPU time.
    #[must_use]
    pub fn matches(&self, password: &str) -> bool {
        let salted = self.mechanism.salt_password(password, &self.salt, self.iterations);
        self.matches_client_key(&self.mechanism.sign(&salted, "Client Key"))
    }

    fn matches_client_key(&self, client_key: &[u8]) -> bool {
        self.mechanism.hash(client_key).ct_eq(&self.stored_key).into()
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Verifier({}, {} iterations)", self.mechanism.name(), self.iterations)
    }
}

/// The client's first message.
#[derive(Debug)]
pub struct ClientFirst {
    user: String,
    nonce: String,
    /// The GS2 header, which the client repeats in its final message.
    header: String,
    /// The message after the header.
    bare: String,
}

impl ClientFirst {
    /// Parses the message.
    ///
    /// # Errors
    /// [`ScramError::Malformed`], [`ScramError::Unsupported`] or [`ScramError::Impersonation`].
    pub fn parse(message: &[u8]) -> Result<Self, ScramError> {
        let (binding, rest) = text(message)?.split_once(',').ok_or(ScramError::Malformed)?;
        let (acts_as, bare) = rest.split_once(',').ok_or(ScramError::Malformed)?;
        let mut parts = bare.split(',');
        let user = unescape(attribute(parts.next(), "n=")?)?;
        let nonce = attribute(parts.next(), "r=")?;
        if binding.starts_with("p=") || parts.any(|extension| extension == "tokenauth=true") {
            return Err(ScramError::Unsupported);
        }
        if !matches!(binding, "n" | "y") || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ScramError::Malformed);
        }
        if !acts_as.is_empty() && unescape(attribute(Some(acts_as), "a=")?)? != user {
            return Err(ScramError::Impersonation);
        }
        let header = format!("{binding},{acts_as},");
        Ok(Self { user, nonce: nonce.to_owned(), header, bare: bare.to_owned() })
    }

    /// Returns the name that the client claims. Only [`Challenge::finish`] proves it.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the next state and the server's first message. `server_nonce` must be new and
    /// random, and consist of printable ASCII characters other than the comma.
    #[must_use]
    pub fn challenge(self, verifier: Verifier, server_nonce: &str) -> (Challenge, Vec<u8>) {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let salt = STANDARD.encode(&verifier.salt);
        let server_first = format!("r={nonce},s={salt},i={}", verifier.iterations);
        let message = server_first.clone().into_bytes();
        (Challenge { first: self, server_first, nonce, verifier }, message)
    }
}

/// An exchange that waits for the client's proof.
#[derive(Debug)]
pub struct Challenge {
    first: ClientFirst,
    server_first: String,
    /// The client's nonce followed by the server's.
    nonce: String,
    verifier: Verifier,
}

impl Challenge {
    /// Checks the client's final message and returns the server's.
    ///
    /// # Errors
    /// [`ScramError::Malformed`], [`ScramError::OtherExchange`] or [`ScramError::WrongProof`].
    pub fn finish(self, message: &[u8]) -> Result<Vec<u8>, ScramError> {
        let Self { first, server_first, nonce, verifier } = self;
        let mechanism = verifier.mechanism;
        let (signed, proof) = text(message)?.rsplit_once(",p=").ok_or(ScramError::Malformed)?;
        let proof = STANDARD.decode(proof).map_err(|_| ScramError::Malformed)?;
        let mut parts = signed.split(',');
        let header = attribute(parts.next(), "c=")?;
        let repeated = attribute(parts.next(), "r=")?;
        // Old versions of librdkafka put their own nonce in front a second time.
        let has_nonce = repeated == nonce || repeated.strip_prefix(&first.nonce) == Some(&nonce);
        if !has_nonce || header != STANDARD.encode(&first.header) {
            return Err(ScramError::OtherExchange);
        }
        let transcript = format!("{},{server_first},{signed}", first.bare);
        let signature = mechanism.sign(&verifier.stored_key, &transcript);
        if proof.len() != signature.len() || !verifier.matches_client_key(&xor(&proof, &signature))
        {
            return Err(ScramError::WrongProof);
        }
        let signature = mechanism.sign(&verifier.server_key, &transcript);
        Ok(format!("v={}", STANDARD.encode(signature)).into_bytes())
    }
}

fn check_iterations(iterations: u32) -> Result<NonZeroU32, ScramError> {
    NonZeroU32::new(iterations)
        .filter(|_| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations))
        .ok_or(ScramError::Iterations)
}

fn decode_iterations<'de, D: Deserializer<'de>>(input: D) -> Result<NonZeroU32, D::Error> {
    check_iterations(u32::deserialize(input)?).map_err(serde::de::Error::custom)
}

fn text(message: &[u8]) -> Result<&str, ScramError> {
    if message.len() > SCRAM_MESSAGE_BYTES_MAX || message.contains(&0) {
        return Err(ScramError::Malformed);
    }
    str::from_utf8(message).map_err(|_| ScramError::Malformed)
}

/// Returns the value of a required attribute.
fn attribute<'a>(part: Option<&'a str>, prefix: &str) -> Result<&'a str, ScramError> {
    let value = part.and_then(|part| part.strip_prefix(prefix));
    value.filter(|value| !value.is_empty()).ok_or(ScramError::Malformed)
}

fn unescape(name: &str) -> Result<String, ScramError> {
    if name.split('=').skip(1).all(|rest| rest.starts_with("2C") || rest.starts_with("3D")) {
        Ok(name.replace("=2C", ",").replace("=3D", "="))
    } else {
        Err(ScramError::Malformed)
    }
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

#[cfg(test)]
mod tests;
