//! The client side of SCRAM, for imports from a Kafka cluster.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Mechanism, ScramError, Verifier, attribute, check_iterations, text, xor};

/// One exchange of a client.
#[derive(Debug)]
pub struct ScramClient {
    mechanism: Mechanism,
    nonce: String,
    /// The first message without its header.
    bare: String,
}

impl ScramClient {
    /// Returns the exchange and its first message. `nonce` must be new, random and without commas.
    #[must_use]
    pub fn start(mechanism: Mechanism, user: &str, nonce: String) -> (Self, String) {
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let message = format!("n,,{bare}");
        (Self { mechanism, nonce, bare }, message)
    }

    /// Returns the final message, and the answer of a server that knows the password.
    ///
    /// # Errors
    /// [`ScramError`] if the challenge is invalid.
    pub fn prove(self, password: &str, challenge: &[u8]) -> Result<(String, String), ScramError> {
        let (mechanism, challenge) = (self.mechanism, text(challenge)?);
        let mut parts = challenge.split(',');
        let nonce = attribute(parts.next(), "r=")?;
        let salt =
            STANDARD.decode(attribute(parts.next(), "s=")?).map_err(|_| ScramError::Malformed)?;
        let iterations = check_iterations(attribute(parts.next(), "i=")?.parse().unwrap_or(0))?;
        if !nonce.starts_with(&self.nonce) {
            return Err(ScramError::OtherExchange);
        }
        let salted = mechanism.salt_password(password, &salt, iterations);
        let verifier = Verifier::derive(mechanism, &salted, &salt, iterations);
        let signed = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{signed}", self.bare);
        let proof = xor(
            &mechanism.sign(&salted, "Client Key"),
            &mechanism.sign(&verifier.stored_key, &transcript),
        );
        let signature = STANDARD.encode(mechanism.sign(&verifier.server_key, &transcript));
        Ok((format!("{signed},p={}", STANDARD.encode(proof)), format!("v={signature}")))
    }
}
