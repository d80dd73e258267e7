//! Tokens of another implementation, and forged ones.

use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

use super::*;

const NOW: Timestamp = Timestamp::from_millis(1_000_000);

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn key(seed: u8) -> Value {
    let x = encode(pair(seed).public_key());
    json!({"kty": "OKP", "crv": "Ed25519", "kid": seed.to_string(), "x": x})
}

fn verifier(keys: &[Value]) -> Result<Verifier, JwtError> {
    let [issuer, audience, name_claim] = ["issuer", "duramen", "sub"].map(str::to_owned);
    let set = json!({"keys": keys}).to_string();
    Verifier::new(set.as_bytes(), Expected { issuer, audience, name_claim })
}

fn claims() -> Value {
    json!({"iss": "issuer", "aud": "duramen", "sub": "ada", "exp": 2000})
}

fn with(mut object: Value, field: &str, value: impl Into<Value>) -> Value {
    object[field] = value.into();
    object
}

fn unsigned(header: &Value, claims: &Value) -> String {
    format!("{}.{}", encode(header.to_string()), encode(claims.to_string()))
}

fn sign(seed: u8, header: &Value, claims: &Value) -> String {
    let text = unsigned(header, claims);
    format!("{text}.{}", encode(pair(seed).sign(text.as_bytes())))
}

fn token(claims: &Value) -> String {
    sign(1, &json!({"alg": "EdDSA"}), claims)
}

fn error(token: &str) -> Option<JwtError> {
    verifier(&[key(1), key(2)]).unwrap().verify(token, NOW).err()
}

/// PyJWT has signed [`claims`] with each algorithm.
#[test]
fn every_algorithm_accepts_its_token_and_rejects_changed_ones() {
    let vectors: Value = serde_json::from_str(include_str!("vectors.json")).unwrap();
    let verifier = verifier(vectors["keys"].as_array().unwrap()).unwrap();
    let tokens = vectors["tokens"].as_object().unwrap();
    assert_eq!(tokens.len(), 9);
    for (algorithm, token) in tokens {
        let token = token.as_str().unwrap();
        let expected = Claims { name: "ada".into(), expires_at: Timestamp::from_millis(2_000_000) };
        assert_eq!(verifier.verify(token, NOW), Ok(expected), "{algorithm}");
        let parts: Vec<_> = token.split('.').collect();
        let admin = encode(with(claims(), "sub", "admin").to_string());
        let zeros = "A".repeat(parts[2].len());
        for forged in [token.replace(parts[1], &admin), token.replace(parts[2], &zeros)] {
            assert_eq!(verifier.verify(&forged, NOW), Err(JwtError::Signature), "{algorithm}");
        }
    }
}

#[test]
fn algorithm_none_and_algorithms_of_other_keys_are_rejected() {
    for algorithm in ["none", "None", "", "ES256", "RS256"] {
        let header = json!({"alg": algorithm});
        assert_eq!(error(&(unsigned(&header, &claims()) + ".")), Some(JwtError::Signature));
        assert_eq!(error(&sign(1, &header, &claims())), Some(JwtError::Signature));
    }
    let restricted = verifier(&[with(key(1), "alg", "ES256")]).unwrap();
    assert_eq!(restricted.verify(&token(&claims()), NOW), Err(JwtError::Signature));
}

#[test]
fn public_key_is_not_accepted_as_a_shared_secret() {
    let text = unsigned(&json!({"alg": "HS256"}), &claims());
    let secret = hmac::Key::new(hmac::HMAC_SHA256, pair(1).public_key().as_ref());
    let signature = encode(hmac::sign(&secret, text.as_bytes()));
    assert_eq!(error(&format!("{text}.{signature}")), Some(JwtError::Signature));
}

#[test]
fn header_selects_a_key_but_cannot_supply_one() {
    let error = |seed, header| error(&sign(seed, &with(header, "alg", "EdDSA"), &claims()));
    assert_eq!(error(2, json!({"kid": "2"})), None);
    assert_eq!(error(2, json!({"kid": "1"})), Some(JwtError::Signature));
    assert_eq!(error(3, json!({"kid": "3"})), Some(JwtError::UnknownKey));
    assert_eq!(error(3, json!({"jwk": key(3)})), Some(JwtError::Signature));
    assert_eq!(error(1, json!({"crit": ["b64"]})), Some(JwtError::Malformed));
}

#[test]
fn short_symmetric_and_encryption_keys_are_skipped() {
    for unusable in [
        with(key(1), "x", encode([1; 31])),
        with(key(1), "use", "enc"),
        with(key(1), "key_ops", ["encrypt"]),
        json!({"kty": "oct", "k": encode([1; 32])}),
        json!({"kty": "EC", "crv": "P-256", "x": "AA", "y": ""}),
        json!({"kty": "RSA", "e": "AQAB", "n": encode([255; 255])}),
        json!({"kty": "RSA", "e": "AQAB", "n": encode([[0; 128], [255; 128]].concat())}),
        json!(7),
    ] {
        let keys = [unusable, key(1)];
        assert_eq!(verifier(&keys[..1]).err(), Some(JwtError::KeySet), "{}", keys[0]);
        verifier(&keys).unwrap();
    }
}

#[test]
fn missing_mistyped_and_wrong_claims_are_rejected() {
    for (field, name, values) in [
        ("iss", "issuer", json!([null, "Issuer", "issuer/", ["issuer"]])),
        ("aud", "audience", json!([null, "duramen2", [], ["other"], [["duramen"]]])),
        ("exp", "expiry time", json!([null, "2000", true, [2000], -1, 1e300, u64::MAX])),
        ("nbf", "start time", json!([null, "5000", {}, 1e300])),
        ("sub", "user name", json!([null, "", "*", 7, "a\nb", ["ada"], "node:1", "ANONYMOUS"])),
    ] {
        let expected = Some(JwtError::Claim(name));
        for value in values.as_array().unwrap() {
            assert_eq!(error(&token(&with(claims(), field, value.clone()))), expected, "{value}");
        }
        let mut claims = claims();
        let removed = claims.as_object_mut().unwrap().remove(field);
        assert_eq!(error(&token(&claims)), removed.and(expected));
    }
    assert_eq!(error(&token(&with(claims(), "aud", ["other", "duramen"]))), None);
    assert_eq!(error(&token(&json!([]))), Some(JwtError::Claim("issuer")));
}

#[test]
fn token_is_valid_from_a_minute_before_its_start_until_it_expires() {
    let at = |field, seconds: f64| error(&token(&with(claims(), field, seconds)));
    assert_eq!([at("exp", 1000.5), at("exp", 1000.0)], [None, Some(JwtError::Expired)]);
    assert_eq!([at("nbf", 1060.0), at("nbf", 1060.5)], [None, Some(JwtError::NotYetValid)]);
}

#[test]
fn tokens_and_key_sets_have_limits() {
    let padded = |bytes| token(&with(claims(), "pad", "x".repeat(bytes)));
    let mut tokens = ((TOKEN_BYTES_MAX - padded(0).len()) / 4 * 3..).map(padded);
    let longest = tokens.find(|token| token.len() >= TOKEN_BYTES_MAX).unwrap();
    assert_eq!((longest.len(), error(&longest)), (TOKEN_BYTES_MAX, None));
    assert_eq!(error(&tokens.next().unwrap()), Some(JwtError::Malformed));
    verifier(&vec![key(1); TOKEN_KEYS_MAX]).unwrap();
    assert_eq!(verifier(&vec![key(1); TOKEN_KEYS_MAX + 1]).err(), Some(JwtError::KeySet));
}

#[test]
fn name_with_colons_is_kept_and_belongs_to_no_other_credential() {
    for name in ["system:serviceaccount:shop:admin", "spiffe://prod/admin", "admin:"] {
        let token = token(&with(claims(), "sub", name));
        assert_eq!(verifier(&[key(1)]).unwrap().verify(&token, NOW).unwrap().name, name);
        crate::check_user_name(name).unwrap_err();
    }
}
