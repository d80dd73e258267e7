//! Known exchanges, and attacks on an exchange.

use super::Mechanism::{Sha256, Sha512};
use super::*;

const SALTED: [u8; 32] = [7; 32];

fn verifier() -> Verifier {
    Verifier::from_salted(Sha256, &SALTED, b"salt", 8192).unwrap()
}

fn start(first: &str, verifier: Verifier, nonce: &str) -> (Challenge, Vec<u8>) {
    ClientFirst::parse(first.as_bytes()).unwrap().challenge(verifier, nonce)
}

fn challenge() -> Challenge {
    start("n,,n=ada,r=client", verifier(), "server").0
}

/// Returns the proof of a client that knows the password and has received [`challenge`].
fn proof(signed: &str) -> Vec<u8> {
    let key = Sha256.sign(&SALTED, "Client Key");
    let transcript = format!("n=ada,r=client,r=clientserver,s=c2FsdA==,i=8192,{signed}");
    xor(&key, &Sha256.sign(&Sha256.hash(&key), &transcript))
}

fn last(signed: &str) -> Vec<u8> {
    format!("{signed},p={}", STANDARD.encode(proof(signed))).into_bytes()
}

/// The values for SHA-512 were computed from the same input with Python's `hashlib`.
#[test]
fn exchange_of_rfc_7677_succeeds() {
    let (client, server) = ("rOprNGfwEbeRWgbNEkqO", "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
    let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
    for (mechanism, proof, signature) in [
        (
            Sha256,
            "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
        ),
        (
            Sha512,
            "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw\
             +3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==",
            "ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0v\
             SVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==",
        ),
    ] {
        let salted = mechanism.salt_password("pencil", &salt, 4096.try_into().unwrap());
        let verifier = Verifier::from_salted(mechanism, &salted, &salt, 4096).unwrap();
        assert!(verifier.matches("pencil"));
        let (challenge, sent) = start(&format!("n,,n=user,r={client}"), verifier, server);
        let expected = format!("r={client}{server},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        assert_eq!(sent, expected.as_bytes());
        let sent = challenge.finish(format!("c=biws,r={client}{server},p={proof}").as_bytes());
        assert_eq!(sent.unwrap(), format!("v={signature}").as_bytes());
    }
}

/// CVE-2017-12610.
#[test]
fn authorization_id_must_be_the_user() {
    let error = ClientFirst::parse(b"n,a=admin,n=ada,r=x").unwrap_err();
    assert_eq!(error, ScramError::Impersonation);
    let (challenge, _) = start("n,a=ada,n=ada,r=client", verifier(), "server");
    challenge.finish(&last("c=bixhPWFkYSw=,r=clientserver")).unwrap();
}

/// CVE-2024-56128.
#[test]
fn nonce_must_be_repeated_exactly_or_in_the_form_of_librdkafka() {
    let finish = |nonce| challenge().finish(&last(&format!("c=biws,r={nonce}")));
    finish("clientserver").unwrap();
    finish("clientclientserver").unwrap();
    for nonce in ["client", "server", "xclientserver", "clientserverx", "clientclientclientserver"]
    {
        assert_eq!(finish(nonce), Err(ScramError::OtherExchange), "{nonce}");
    }
}

#[test]
fn recorded_proof_cannot_be_replayed() {
    let recorded = String::from_utf8(last("c=biws,r=clientserver")).unwrap();
    let finish = |last: &str| start("n,,n=ada,r=client", verifier(), "new").0.finish(last.as_ref());
    assert_eq!(finish(&recorded), Err(ScramError::OtherExchange));
    assert_eq!(finish(&recorded.replace("server", "new")), Err(ScramError::WrongProof));
}

#[test]
fn downgraded_header_is_rejected() {
    let last = last("c=eSws,r=clientserver");
    start("y,,n=ada,r=client", verifier(), "server").0.finish(&last).unwrap();
    assert_eq!(challenge().finish(&last), Err(ScramError::OtherExchange));
}

#[test]
fn changed_proof_is_rejected() {
    let right = proof("c=biws,r=clientserver");
    for proof in [vec![], right[..31].to_vec(), [&right[..], &[0]].concat(), xor(&right, &[1; 32])]
    {
        let last = format!("c=biws,r=clientserver,p={}", STANDARD.encode(proof));
        assert_eq!(challenge().finish(last.as_bytes()), Err(ScramError::WrongProof));
    }
    assert_eq!(challenge().finish(b"n,,n=ada,r=client"), Err(ScramError::Malformed));
}

#[test]
fn decoy_looks_like_a_user_with_another_password() {
    let (decoy, real) =
        (Verifier::decoy(Sha256, b"salt"), Verifier::from_password(Sha256, "x", b"salt"));
    assert!(!decoy.matches(""));
    let [decoy, real] = [decoy, real].map(|verifier| {
        let (challenge, sent) = start("n,,n=ada,r=client", verifier, "server");
        (sent, challenge.finish(&last("c=biws,r=clientserver")).unwrap_err())
    });
    assert_eq!(decoy, real);
}

#[test]
fn first_message_follows_the_grammar() {
    let user = |text: &str| ClientFirst::parse(text.as_bytes()).map(|first| first.user);
    assert_eq!(user("n,,n=a=2Cb=3D2C,r=x,tokenauth=false").unwrap(), "a,b=2C");
    for text in [
        "",
        "n,,",
        "x,,n=a,r=x",
        "n,a,n=a,r=x",
        "n,,n=,r=x",
        "n,,n=a",
        "n,,n=a,r=",
        "n,,r=x,n=a",
        "n,,n=a=,r=x",
        "n,,n=a\0,r=x",
        "n,,n=a,r=x y",
        "n,,m=x,n=a,r=x",
        "c=biws,r=x,p=AA==",
    ] {
        assert_eq!(user(text), Err(ScramError::Malformed), "{text}");
    }
    for text in ["p=tls-unique,,n=a,r=x", "n,,n=a,r=x,tokenauth=true"] {
        assert_eq!(user(text), Err(ScramError::Unsupported), "{text}");
    }
}

#[test]
fn scram_message_has_a_limit() {
    let parse = |bytes: usize| ClientFirst::parse(format!("{:x<bytes$}", "n,,n=a,r=").as_bytes());
    parse(SCRAM_MESSAGE_BYTES_MAX).unwrap();
    assert_eq!(parse(SCRAM_MESSAGE_BYTES_MAX + 1).unwrap_err(), ScramError::Malformed);
}

#[test]
fn iterations_and_salt_have_limits() {
    let error = |salt, count| Verifier::from_salted(Sha256, &SALTED, &vec![1; salt], count).err();
    assert_eq!([error(1, ITERATIONS_MIN), error(SALT_BYTES_MAX, ITERATIONS_MAX)], [None; 2]);
    for count in [0, ITERATIONS_MIN - 1, ITERATIONS_MAX + 1] {
        assert_eq!(error(1, count), Some(ScramError::Iterations));
    }
    assert_eq!([error(0, 4096), error(SALT_BYTES_MAX + 1, 4096)], [Some(ScramError::Length); 2]);
    assert_eq!(Verifier::from_salted(Sha512, &SALTED, b"s", 4096), Err(ScramError::Length));
    let endless = Verifier { iterations: NonZeroU32::MAX, ..verifier() };
    postcard::from_bytes::<Verifier>(&postcard::to_vec(&endless).unwrap()).unwrap_err();
}

#[test]
fn verifier_depends_on_password_and_salt_and_prints_neither() {
    let derive = |password, salt| Verifier::from_password(Sha256, password, salt);
    let verifier = derive("pencil", b"a");
    assert!(verifier.matches("pencil") && !verifier.matches("Pencil"));
    assert_ne!(verifier.fingerprint(), derive("pencil", b"b").fingerprint());
    assert_ne!(verifier.fingerprint(), derive("pen", b"a").fingerprint());
    assert_eq!(format!("{verifier:?}"), "Verifier(SCRAM-SHA-256, 8192 iterations)");
}
