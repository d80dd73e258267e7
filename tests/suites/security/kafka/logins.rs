//! SASL, its abuse, and client certificates.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_auth::jwt;

use super::*;

/// A key, and a token of `ada` that expires in the year 2100.
const JWKS: &str = r#"{"keys": [
    {"kty": "OKP", "crv": "Ed25519", "x": "mt8gzpZDHm6-yJ5_8y2vJQ-4v7BiqHPIrTpppyZi-lg"}
]}"#;
const JWT: &str = "eyJhbGciOiJFZERTQSJ9.\
    eyJpc3MiOiJ0ZXN0IiwiYXVkIjoidGVzdCIsInN1YiI6ImFkYSIsImV4cCI6NDEwMjQ0NDgwMH0.\
    U0ZzB-WMQbsqNfGzEy41Z0S1ZsLb2n8LVkIQXC36qqpn1J3HgKDC8yQRSyuo4IdWgK5yj-vohM38DsVGKObPBw";

const SCRAM_FIRST: &str = "n,,n=carol,r=nonce";

/// Returns the client's last message of SCRAM-SHA-256.
fn scram_proof(challenge: &[u8]) -> String {
    let challenge = str::from_utf8(challenge).unwrap();
    let last = format!("c=biws,{}", challenge.split_once(',').unwrap().0);
    let key = SALTED_PASSWORD.sign(b"Client Key");
    let signature =
        Digest::of(&key.0).sign(format!("{},{challenge},{last}", &SCRAM_FIRST[3..]).as_bytes());
    let proof: Vec<_> = key.0.iter().zip(signature.0).map(|(left, right)| left ^ right).collect();
    format!("{last},p={}", STANDARD.encode(proof))
}

async fn raw_token(wire: &mut Wire, token: &str) -> io::Result<Bytes> {
    wire.stream.write_u32(token.len().try_into().unwrap()).await?;
    wire.stream.write_all(token.as_bytes()).await?;
    wire.stream.flush().await?;
    wire.frame().await
}

async fn is_served(wire: &mut Wire) -> bool {
    !is_closed(wire.call(&metadata(), 12).await)
}

#[tokio::test]
async fn scram_works_with_both_handshakes_and_cannot_be_replayed() {
    let node = KafkaNode::start(Mode::Enforce).await;
    node.allow_only(&[(Alter, Cluster)]).await;
    assert_eq!(code_of(&mut node.ada().await, &set_credential(), 0).await, 0);
    let mut wire = node.connect().await;
    let proof = scram_proof(&log_in(&mut wire, "SCRAM-SHA-256", SCRAM_FIRST).await.auth_bytes);
    assert!(send_token(&mut wire, &proof).await.auth_bytes.starts_with(b"v="));
    assert!(is_served(&mut wire).await);
    for replays in [false, true] {
        let mut wire = node.connect().await;
        assert_eq!(code_of(&mut wire, &handshake("SCRAM-SHA-256"), 0).await, 0);
        let fresh = scram_proof(&raw_token(&mut wire, SCRAM_FIRST).await.unwrap());
        assert_eq!(
            is_closed(raw_token(&mut wire, if replays { &proof } else { &fresh }).await),
            replays
        );
        assert_eq!(is_served(&mut wire).await, !replays);
    }
    let mut unproved = node.connect().await;
    assert_eq!(log_in(&mut unproved, "SCRAM-SHA-512", SCRAM_FIRST).await.error_code, 0);
    assert!(!is_served(&mut unproved).await);
}

#[tokio::test]
async fn client_cannot_act_as_another_user() {
    let node = KafkaNode::start(Mode::Enforce).await;
    let key = &node.key;
    for (mechanism, token, code) in [
        ("PLAIN", format!("ada\0ada\0{key}"), 0),
        ("PLAIN", format!("admin\0ada\0{key}"), 58),
        ("PLAIN", format!("\0admin\0{key}"), 58),
        ("OAUTHBEARER", bearer("a=ada", key), 0),
        ("OAUTHBEARER", bearer("a=admin", key), 58),
        ("SCRAM-SHA-256", "n,a=admin,n=ada,r=nonce".to_owned(), 58),
    ] {
        let mut wire = node.connect().await;
        assert_eq!(log_in(&mut wire, mechanism, &token).await.error_code, code, "{token:?}");
        assert_eq!(is_served(&mut wire).await, code == 0, "{token:?}");
    }
}

#[tokio::test]
async fn session_is_renewed_only_as_the_same_user() {
    let node = KafkaNode::start(Mode::Enforce).await;
    let [issuer, audience, name_claim] = ["test", "test", "sub"].map(str::to_owned);
    node.broker.gate().set_token_verifier(
        jwt::Verifier::new(JWKS.as_bytes(), jwt::Expected { issuer, audience, name_claim })
            .unwrap(),
    );
    let mut wire = node.connect().await;
    for (token, expires) in [(JWT, true), (node.key.as_str(), false)] {
        let answer = log_in(&mut wire, "OAUTHBEARER", &bearer("", token)).await;
        assert_eq!((answer.error_code, answer.session_lifetime_ms > 0), (0, expires));
        assert!(is_served(&mut wire).await);
    }
    let other = node.create_user("bob").await;
    assert_eq!(log_in(&mut wire, "OAUTHBEARER", &bearer("", &other)).await.error_code, 58);
    assert!(!is_served(&mut wire).await);
}

#[tokio::test]
async fn frames_are_small_until_the_client_has_logged_in() {
    let node = KafkaNode::start(Mode::Enforce).await;
    let sized = |bytes| {
        request!(ApiVersionsRequest:
        client_software_name = text(&"x".repeat(bytes)))
    };
    assert_eq!(code_of(&mut node.connect().await, &sized(63 << 10), 3).await, 0);
    assert!(is_closed(node.connect().await.call(&sized(64 << 10), 3).await));
    assert_eq!(code_of(&mut node.ada().await, &sized(256 << 10), 3).await, 0);
}

#[tokio::test]
async fn certificate_identifies_a_client_that_does_not_use_sasl() {
    let node = KafkaNode::start(Mode::Enforce).await;
    node.allow_only(&[(Describe, TOPIC)]).await;
    assert_eq!(code_of(&mut node.connect_as("ada").await, &metadata(), 12).await, 0);
    let mut wire = node.connect_as("ada").await;
    log_in(&mut wire, "OAUTHBEARER", &bearer("", &node.create_user("bob").await)).await;
    assert_eq!(code_of(&mut wire, &metadata(), 12).await, 29);
}

#[tokio::test]
async fn permissive_node_serves_plaintext_without_logins_and_acls() {
    let node = KafkaNode::start(Mode::Permissive).await;
    let mut wire = node.connect_plaintext().await;
    assert_eq!(code_of(&mut wire, &produce(-1, 10), 9).await, 0);
    assert_eq!(code_of(&mut wire, &create_acl(), 3).await, 31);
    assert_eq!(code_of(&mut node.connect_plaintext().await, &handshake("PLAIN"), 1).await, 33);
    assert!(is_served(&mut node.ada().await).await);
}
