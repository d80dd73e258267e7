//! One key of a JSON Web Key Set (RFC 7517, RFC 7518, RFC 8037), and the algorithms that fit it.

use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::Value;

use super::decode;

/// A public key for signatures.
#[derive(Clone, Debug)]
pub(super) struct PublicKey {
    pub(super) id: Option<String>,
    /// The only algorithm that the issuer uses with this key, if it names one.
    algorithm: Option<String>,
    material: Material,
}

impl PublicKey {
    /// Returns `None` for a key that is malformed, symmetric, too short or meant for encryption.
    pub(super) fn parse(key: &Value) -> Option<Self> {
        let may_verify = |all: &Vec<Value>| all.iter().any(|operation| operation == "verify");
        if key.get("use").is_some_and(|purpose| purpose != "sig")
            || key.get("key_ops").is_some_and(|all| !all.as_array().is_some_and(may_verify))
        {
            return None;
        }
        let text = |field: &str| key[field].as_str();
        let bytes = |field| decode(text(field)?.trim_end_matches('=')).ok();
        let fixed = |field, length| bytes(field).filter(|bytes| bytes.len() == length);
        // The byte 4 starts an uncompressed point.
        let point = |length| Some([vec![4], fixed("x", length)?, fixed("y", length)?].concat());
        // Some issuers write a leading zero, which ring rejects.
        let integer = |field| Some(bytes(field)?.into_iter().skip_while(|it| *it == 0).collect());
        let material = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                let n =
                    integer("n").filter(|n: &Vec<u8>| (2048..=8192).contains(&(n.len() * 8)))?;
                Material::Rsa(RsaPublicKeyComponents { n, e: integer("e")? })
            }
            ("EC", Some("P-256")) => Material::P256(point(32)?),
            ("EC", Some("P-384")) => Material::P384(point(48)?),
            ("OKP", Some("Ed25519")) => Material::Ed25519(fixed("x", 32)?),
            _ => return None,
        };
        let (id, algorithm) = (text("kid").map(str::to_owned), text("alg").map(str::to_owned));
        Some(Self { id, algorithm, material })
    }

    /// Whether the algorithm fits this key and `proof` is the key's signature of the message.
    pub(super) fn verifies(&self, algorithm: &str, message: &[u8], proof: &[u8]) -> bool {
        if self.algorithm.as_ref().is_some_and(|only| only != algorithm) {
            return false;
        }
        let rsa = |key: &RsaPublicKeyComponents<_>, how| key.verify(how, message, proof).is_ok();
        let curve = |key, how: &'static dyn VerificationAlgorithm| {
            UnparsedPublicKey::new(how, key).verify(message, proof).is_ok()
        };
        match (&self.material, algorithm) {
            (Material::Rsa(key), "RS256") => rsa(key, &signature::RSA_PKCS1_2048_8192_SHA256),
            (Material::Rsa(key), "RS384") => rsa(key, &signature::RSA_PKCS1_2048_8192_SHA384),
            (Material::Rsa(key), "RS512") => rsa(key, &signature::RSA_PKCS1_2048_8192_SHA512),
            (Material::Rsa(key), "PS256") => rsa(key, &signature::RSA_PSS_2048_8192_SHA256),
            (Material::Rsa(key), "PS384") => rsa(key, &signature::RSA_PSS_2048_8192_SHA384),
            (Material::Rsa(key), "PS512") => rsa(key, &signature::RSA_PSS_2048_8192_SHA512),
            (Material::P256(key), "ES256") => curve(key, &signature::ECDSA_P256_SHA256_FIXED),
            (Material::P384(key), "ES384") => curve(key, &signature::ECDSA_P384_SHA384_FIXED),
            (Material::Ed25519(key), "EdDSA") => curve(key, &signature::ED25519),
            _ => false,
        }
    }
}

#[derive(Clone, Debug)]
enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    P256(Vec<u8>),
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}
