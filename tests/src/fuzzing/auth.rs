//! Decoders for users and permissions, and the parsers that run before a client is authenticated.

use std::sync::LazyLock;

use duramen_auth::scram::{self, ClientFirst, Mechanism, ScramError};
use duramen_auth::{Access, Change, NameRules, jwt};
use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict, round_trip};
use duramen_types::{NameKind, Timestamp};
use serde_json::{Value, json};

use super::queue::verdict;

/// A key set, and a token for each algorithm.
const VECTORS: &[u8] = include_bytes!("../../../crates/duramen-auth/src/jwt/vectors.json");

/// An ACL of 8 bytes can start two trees, and a round trip copies them.
const TREES: MemoryLimit = MemoryLimit { base: 64 << 10, per_byte: 1 << 10 };

/// The decoders of `duramen-auth`.
pub(super) const DECODERS: &[Decoder] = &[
    Decoder { name: "auth-change", run: change, seeds: changes, seal: None, memory: TREES },
    Decoder {
        name: "auth-state",
        run: |bytes| round_trip(bytes, |bytes| Access::decode(bytes).ok(), Access::encode),
        seeds: || vec![state().encode()],
        seal: None,
        memory: TREES,
    },
    Decoder {
        name: "auth-scram",
        run: exchange,
        seeds: || vec![b"n,a=u,n=u,r=c,x=y\nc=bixhPXUs,r=cs,p=AAAA".to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "auth-token",
        run: |token| verdict(is_valid(VECTORS, &String::from_utf8_lossy(token))),
        seeds: || tokens().map(Vec::from).collect(),
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "auth-key-set",
        run: |keys| verdict(tokens().any(|token| is_valid(keys, token))),
        seeds: key_sets,
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "auth-name-rule",
        run: name_rule,
        seeds: || vec![b"dns:*.example=app\na.example".to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
];

static PARSED: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_slice(VECTORS).expect("the file is valid"));

/// Returns changes as `docs/internals/format/access.md` describes them.
fn changes() -> Vec<Vec<u8>> {
    let acl = [1, 1, b'u', 3, 1, b'q', 0, 2, 1, 0, 10, 0, 0, 2, 1];
    vec![
        [&[0][..], &[8; 32], &[1], &[7; 32]].concat(),
        vec![3, 1, b'u'],
        vec![1, 1, b'u', 0, 0, 6, 0],
        [&[2, 1, b'u', 1, 0, 1, 0, 0x80, 0x40, 1, b's'][..], &[32; 66]].concat(),
        vec![5, 9],
        [&[4, 9, 1, b'u'][..], &[7; 32], &[1, 6]].concat(),
        [&[7][..], &acl].concat(),
        [&[6][..], &acl].concat(),
        vec![8, 0, 1, b'u', 1, 1, 2, 1, 5],
    ]
}

fn state() -> Access {
    let mut access = Access::default();
    for bytes in changes() {
        Change::decode(&bytes).and_then(|change| access.apply(&change)).expect("seeds are valid");
    }
    access
}

fn change(bytes: &[u8]) -> Verdict {
    let Ok(change) = Change::decode(bytes) else { return Verdict::Refused };
    let mut access = state();
    if access.apply(&change).is_ok() && Access::decode(&access.encode()) != Ok(access) {
        return Verdict::Broken("the state after a change cannot be decoded");
    }
    round_trip(bytes, |bytes| Change::decode(bytes).ok(), Change::encode)
}

/// The input has one line for each of the client's two messages.
fn exchange(bytes: &[u8]) -> Verdict {
    let mut lines = bytes.splitn(2, |byte| *byte == b'\n');
    let Some(Ok(first)) = lines.next().map(ClientFirst::parse) else { return Verdict::Refused };
    let (challenge, _) = first.challenge(scram::Verifier::decoy(Mechanism::Sha256, b"salt"), "s");
    match challenge.finish(lines.next().unwrap_or_default()) {
        Ok(_) => Verdict::Broken("a decoy has accepted a proof"),
        Err(error) => verdict(error == ScramError::WrongProof),
    }
}

fn tokens() -> impl Iterator<Item = &'static str> {
    PARSED["tokens"].as_object().into_iter().flatten().filter_map(|(_, token)| token.as_str())
}

fn key_sets() -> Vec<Vec<u8>> {
    let keys = PARSED["keys"].as_array().into_iter().flatten();
    keys.map(|key| json!({"keys": [key]}).to_string().into_bytes()).collect()
}

fn is_valid(keys: &[u8], token: &str) -> bool {
    let [issuer, audience, name_claim] = ["issuer", "duramen", "sub"].map(str::to_owned);
    let verifier = jwt::Verifier::new(keys, jwt::Expected { issuer, audience, name_claim });
    verifier.and_then(|verifier| verifier.verify(token, Timestamp::EPOCH)).is_ok()
}

/// The input has a line with a rule and a line with a host name.
fn name_rule(bytes: &[u8]) -> Verdict {
    let text = String::from_utf8_lossy(bytes);
    let Some((rule, host)) = text.split_once('\n') else { return Verdict::Refused };
    let Ok(rules) = NameRules::parse(&[rule.to_owned()]) else { return Verdict::Refused };
    verdict(rules.name(&[(NameKind::Dns, host.to_owned())]).is_some())
}
